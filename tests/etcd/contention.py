"""Contended requests all succeed, and large leases and losses of a follower disturb no session."""

import os
import time
from collections.abc import Callable

from harness import PATIENT, Cluster, equal, kill, repeating, run_checks, workspace
from wire import PATIENCE, Fields, Grpc, prefix, put, rejected, request

ROUNDS = 20 if os.environ.get("KV_TEST_SCALE") == "full" else 2


def concurrently(cluster: Cluster, count: int, make: Callable[[int], tuple[str, Fields]]) -> None:
    """Sends rounds of so many requests at once, through all nodes. Any error fails the test."""
    clients = [cluster.client(node) for node, process in enumerate(cluster.nodes) if process.poll() is None]
    for first in range(0, ROUNDS * count, count):
        requests = [make(number) for number in range(first, first + count)]
        calls = [clients[at % len(clients)].begin(method, **fields) for at, (method, fields) in enumerate(requests)]
        for call in calls:
            call.result()


def renew(client: Grpc, lease: int) -> None:
    renewal = request("LeaseKeepAlive", {"ID": lease})
    [response] = client.stub("stream_stream", "LeaseKeepAlive")(iter([renewal]), PATIENCE)
    assert response.TTL > 0, "the lease has expired"


def transactions(cluster: Cluster) -> None:
    client = cluster.client()
    lease, start = client.call("LeaseGrant", TTL=600).ID, client.call("Put", key=b"start").header.revision
    guard = prefix(b"guarded/") | {"target": "VERSION", "result": "LESS", "version": 2}
    concurrently(cluster, 50, lambda n: ("Txn", {"compare": [guard], "success": [put(b"guarded/%d" % n)]}))
    concurrently(cluster, 300, lambda _: ("Put", {"key": b"leased", "lease": lease}))
    concurrently(cluster, 300, lambda n: ("Txn", {"success": [put(b"shared"), put(b"own/%d" % n)]}))
    equal(client.call("Range", **prefix(b"guarded/")).count, 50 * ROUNDS)
    equal([client.call("Range", key=key).kvs[0].version for key in (b"leased", b"shared")], [300 * ROUNDS] * 2)
    equal(client.call("Range", key=b"start").header.revision, start + 650 * ROUNDS)
    concurrently(cluster, 50, lambda n: ("Put", {"key": b"d/%d" % n}) if n % 2 else ("DeleteRange", prefix(b"d/")))


def large_lease(cluster: Cluster) -> None:
    client, count = cluster.client(), 3200
    lease = client.call("LeaseGrant", TTL=10).ID

    def leased(number: int) -> Fields:
        return {"key": b"large/%d" % (number % count), "lease": lease}

    with repeating(lambda: renew(client, lease)):
        for first in range(0, count, 128):
            client.call("Txn", success=[{"request_put": leased(first + number)} for number in range(128)])
        client.call("Put", key=b"large/" + b"k" * 8000, lease=lease)
        concurrently(cluster, 64, lambda number: ("Put", leased(number)))
    equal(len(client.call("LeaseTimeToLive", ID=lease, keys=True).keys), count + 1)
    watch = client.watch(**prefix(b"large/"))
    revision = client.call("LeaseRevoke", ID=lease).header.revision
    equal({event.kv.mod_revision for event in watch.events(count + 1)}, {revision})
    equal(client.call("LeaseGrant", TTL=9_000_000_000).TTL, 9_000_000_000)


def paged_list(cluster: Cluster) -> None:
    """Each page goes to another node, and has the exact count of the rest."""
    clients, count = [cluster.client(node) for node in range(3)], 1280
    for first in range(0, count, 128):
        revision = clients[0].call("Txn", success=[put(b"page/%04d" % (first + n)) for n in range(128)]).header.revision
    clients[0].call("DeleteRange", key=b"page/0500", range_end=b"page/0700")
    for first in range(0, count, 100):
        span = prefix(b"page/") | {"key": b"page/%04d" % first}
        page = clients[first // 100 % 3].call("Range", **span, revision=revision, limit=100)
        equal((page.kvs[0].key, page.count), (span["key"], count - first))


def lagging_watches(cluster: Cluster) -> None:
    client = cluster.client()
    start = client.call("Put", key=b"lag").header.revision
    for turn in range(100):  # More events than one page of the history has.
        client.call("Txn", success=[put(b"noise/%d" % n) for n in range(120)] + [put(b"lag/%d" % (turn % 50))])
    watches = [cluster.client(2).watch(key=b"lag/%d" % number, start_revision=start) for number in range(50)]
    for number, watch in enumerate(watches):
        equal([event.kv.mod_revision - start for event in watch.events(2)], [number + 1, number + 51])
        watch.close()


def oversized_requests_change_nothing(cluster: Cluster) -> None:
    client = cluster.client()
    for number in range(36):
        revision = client.call("Put", key=b"big/%d" % number, value=bytes(1 << 20)).header.revision
    with rejected("RESOURCE_EXHAUSTED", "too large for this node"):
        client.call("DeleteRange", **prefix(b"big/"), prev_kv=True)
    with rejected("RESOURCE_EXHAUSTED", "nothing was changed"):
        client.call("Txn", success=[{"request_put": {"key": b"big/%d" % n, "ignore_value": True}} for n in range(36)])
    equal(client.call("Range", key=b"big/").header.revision, revision)
    equal(client.call("DeleteRange", **prefix(b"big/")).deleted, 36)


def follower_dies(cluster: Cluster) -> None:
    members = {member.ID: member.clientURLs[0] for member in cluster.client().call("MemberList").members}
    leader = cluster.urls.index(members[cluster.client().call("Status").leader])
    client, victim = cluster.client(leader), (leader + 1) % 3
    lease, doomed = client.call("LeaseGrant", TTL=10).ID, cluster.client(victim)
    with repeating(lambda: renew(client, lease)):
        calls = [doomed.begin("Put", key=b"session/%d" % (number % 4), lease=lease) for number in range(300)]
        calls[0].result()
        kill(cluster.nodes[victim])
        began = time.monotonic()
        client.call("Put", key=b"session/0", lease=lease)
        print(f"the first put after the kill took {time.monotonic() - began:.2f} s")
        concurrently(cluster, 32, lambda number: ("Put", {"key": b"session/%d" % (number % 4), "lease": lease}))
    equal(len(client.values(b"session/")), 4)


if __name__ == "__main__":
    with workspace():
        run_checks(
            Cluster(3, options=PATIENT), transactions, large_lease, paged_list, lagging_watches,
            oversized_requests_change_nothing, follower_dies,
        )
