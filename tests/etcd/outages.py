"""Clients survive a loss of quorum, and watches resume after their history has expired."""

import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from harness import PASSWORD, Cluster, equal, kill, run_checks, spawn, until, workspace
from wire import Grpc, Http, prefix, put, rejected

NO_LEADER = "UNAVAILABLE", "etcdserver: no leader"
NO_QUORUM = "UNAVAILABLE", "cannot reach a quorum"


def requiring_leader(cluster: Cluster) -> Grpc:
    client = cluster.client()
    client.metadata = [("hasleader", "true")]
    return client


@contextmanager
def without_quorum(cluster: Cluster) -> Iterator[None]:
    """Pauses all nodes but the first."""
    for node in cluster.nodes[1:]:
        node.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        for node in cluster.nodes[1:]:
            node.send_signal(signal.SIGCONT)
    cluster.await_service()


def await_isolation(cluster: Cluster) -> None:
    until("the isolation", lambda: "etcd_server_has_leader 0" in Http(cluster.urls[0]).send("GET", "/metrics").text)


def waiters_survive(cluster: Cluster) -> None:
    ctl = f"etcdctl --endpoints {cluster.urls[0]} --cacert certs/ca.crt --user root:{PASSWORD} --dial-timeout 60s"
    client = cluster.client()
    holder = spawn("holder", f"{ctl} lock --ttl 600 mutex")
    until("the lock", lambda: Path("holder.log").read_text().startswith("mutex/"))
    waiter = spawn("waiter", f"{ctl} lock --ttl 600 mutex")
    until("the waiter", lambda: len(client.values(b"mutex/")) == 2)
    held = client.call("Lock", name=b"rpc", lease=client.call("LeaseGrant", TTL=600).ID)
    call = client.begin("Lock", name=b"rpc", lease=client.call("LeaseGrant", TTL=600).ID)
    until("the call", lambda: len(client.values(b"rpc/")) == 2)
    plain, strict = client.watch(key=b"seen"), requiring_leader(cluster).watch(key=b"seen")

    with without_quorum(cluster):
        with rejected(*NO_LEADER):
            strict.events(1)
        with rejected(*NO_QUORUM):
            plain.events(1)
        with rejected(*NO_LEADER):
            requiring_leader(cluster).call("Put", key=b"seen")
        with rejected(*NO_QUORUM):
            client.call("Put", key=b"seen")
        time.sleep(12)  # Until the port's reader of events gives up, too.

    equal([holder.poll(), waiter.poll(), call.done()], [None, None, False])
    holder.send_signal(signal.SIGINT)
    until("the handover", lambda: "\nmutex/" in "\n" + Path("waiter.log").read_text())
    client.call("Unlock", key=held.key)
    assert call.result().key.startswith(b"rpc/")
    kill(waiter)


def local_reads(cluster: Cluster) -> None:
    cluster.add_user("eve", "local/eve/")
    client, gateway = cluster.client(), Http(cluster.urls[0])
    old = client.call("Put", key=b"local/0", value=b"old").header.revision
    for number in range(20):  # More than one page of the store.
        client.call("Put", key=b"local/%d" % number, value=bytes(100_000))
    reads = [prefix(b"local/"), prefix(b"local/") | {"limit": 3}, {"key": b"local/0", "revision": old}, {"key": b"no"}]
    expected = [client.call("Range", **read) for read in reads]
    members = client.call("MemberList").members
    equal({member.peerURLs[0] for member in members}, {f"https://{host}:7101" for host in cluster.hosts})
    time.sleep(1)  # A follower applies an entry when it learns of the commit.

    def check() -> None:
        for read, before in zip(reads, expected):
            now = client.call("Range", **read, serializable=True)
            equal((now.kvs, now.count, now.more), (before.kvs, before.count, before.more))
            assert now.header.revision >= max(kv.mod_revision for kv in expected[0].kvs), now.header
        read = {"request_range": {"key": b"local/0", "serializable": True}}
        response = client.call("Txn", compare=[{"key": b"local/0", "version": 2}], success=[read])
        equal(response.responses[0].response_range.kvs, expected[0].kvs[:1])
        status = client.call("Status")
        equal((status.leader, list(status.errors)), (0, [NO_LEADER[1]]))
        equal(client.call("MemberList").members, members)
        with rejected("PERMISSION_DENIED"):
            cluster.client(0, "eve.user").call("Range", key=b"local/0", serializable=True)
        assert all(gateway.send("GET", path).ok for path in ("/health?serializable=true", "/livez"))

    with without_quorum(cluster):
        check()
        await_isolation(cluster)
        check()
        equal(gateway.send("GET", "/health").status_code, 503)
        with rejected(*NO_QUORUM):
            client.call("Range", key=b"local/0")
        with rejected(*NO_QUORUM):
            client.call("Txn", success=[{"request_range": {"key": b"local/0", "serializable": True}}, put(b"local/0")])


def resume_after_compaction(cluster: Cluster) -> None:
    """As the watch loops of TiKV's PD do, which do not list their keys again."""
    client = cluster.client()

    start, compacted, _ = (client.call("Put", key=b"other").header.revision for _ in range(3))
    client.call("Put", key=b"config", value=b"new")
    client.call("Compact", revision=compacted)
    for old in (1, start):
        equal(next(client.watch(key=b"config", start_revision=old).responses).compact_revision, compacted)
    equal(client.watch(key=b"config", start_revision=compacted).events(1)[0].kv.value, b"new")


def quiet_watch_and_lease_outlast_an_outage(_: Cluster) -> None:
    cluster = Cluster(1, tls=True)
    cluster.kv("keyspace alter etcd --retention 1s")
    client = cluster.client()
    lease = client.call("LeaseGrant", TTL=6).ID
    revision = client.call("Put", key=b"quiet", lease=lease).header.revision
    kill(cluster.nodes[0])
    time.sleep(7)
    cluster.restart(0)
    client = cluster.client()
    began, left = time.monotonic(), client.call("LeaseTimeToLive", ID=lease).TTL
    assert left > 0, "the outage has used up the lease"
    client.call("Put", key=b"other")
    equal([event.type for event in client.watch(key=b"quiet", start_revision=revision).events(2)], [0, 1])
    assert time.monotonic() - began >= left, "the lease ended before its reported TTL"
    kill(cluster.nodes[0])


if __name__ == "__main__":
    with workspace():
        run_checks(
            Cluster(3, tls=True), waiters_survive, local_reads, resume_after_compaction,
            quiet_watch_and_lease_outlast_an_outage,
        )
