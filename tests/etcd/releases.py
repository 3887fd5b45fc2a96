"""Keys, watches and leases survive an upgrade from 0.5.0, and either `kv` moves them between clusters."""

import time
from pathlib import Path

from contention import renew
from harness import PATIENT, RELEASED, Cluster, equal, kill, run_checks, spawn, start_etcd, until, workspace
from wire import Grpc, Message, prefix, put, rejected

EVERYTHING = {"key": b"\0", "range_end": b"\0"}
COMPACTED = "OUT_OF_RANGE", "etcdserver: mvcc: required revision has been compacted"
LUA_MAX = 10**14  # Lua's JSON library prints only 14 digits.


def content(client: Grpc) -> list[tuple[bytes, bytes, int, int]]:
    return [(kv.key, kv.value, kv.version, kv.create_revision) for kv in client.call("Range", **EVERYTHING).kvs]


def fill(client: Grpc) -> int:
    return max(client.call("Put", key=key, value=key).header.revision for key in (b"c", b"a", b"b", b"b"))


def check_successor(cluster: Cluster, saved: list[tuple[bytes, bytes, int, int]], seen: int) -> int:
    """Checks a cluster whose clients have seen a revision of another one. Returns its next revision."""
    cluster.await_service()
    client = cluster.client()
    until("the keys without those of leases", lambda: content(client) == saved)
    with rejected(*COMPACTED):
        client.call("Range", key=b"a", revision=seen)
    assert next(client.watch(key=b"a", start_revision=seen + 1).responses).compact_revision > seen
    # Otherwise a comparison with a mod revision from there could succeed for another value.
    assert all(kv.mod_revision > seen for kv in client.call("Range", **EVERYTHING).kvs)
    current = client.call("Range", key=b"a")
    watch = client.watch(key=b"a", start_revision=current.header.revision + 1, prev_kv=True)
    unchanged = {"key": b"a", "target": "MOD", "mod_revision": current.kvs[0].mod_revision}
    response = client.call("Txn", compare=[unchanged], success=[put(b"a")])
    assert response.succeeded and response.header.revision > seen, response
    equal(watch.events(1)[0].prev_kv, current.kvs[0])
    kill(cluster.nodes[0])
    return int(response.header.revision)


def upgrade(_: None) -> None:
    cluster = Cluster(3, options="--leader-wait 20", programs=RELEASED)
    client = cluster.client()
    for first in range(0, 2048, 128):
        client.call("Txn", success=[put(b"old/%d" % (first + number)) for number in range(128)])
    kept, keyless = (client.call("LeaseGrant", TTL=600).ID for _ in range(2))
    client.call("Put", key=b"lease/old", lease=kept)
    before = client.call("Range", **EVERYTHING)
    revisions: list[int] = []
    watches: list[Message] = []

    def write_everywhere() -> None:
        revisions.extend(cluster.client(node).call("Put", key=b"log").header.revision for node in range(3))
        if cluster.nodes[2].args[0] == "kv-node" and not watches:
            watches.append(cluster.client(2).watch(key=b"log", start_revision=revisions[0]))

    write_everywhere()
    cluster.upgrade(write_everywhere)
    client = cluster.client(1)
    write_everywhere()
    for watch in (*watches, client.watch(key=b"log", start_revision=before.header.revision)):
        equal([event.kv.mod_revision for event in watch.events(len(revisions))], revisions)
    equal(client.call("Range", **EVERYTHING, revision=before.header.revision).kvs, before.kvs)
    equal(client.call("Range", **prefix(b"old/")).kvs, before.kvs[1:])

    equal(len(client.call("LeaseLeases").leases), 2)
    for lease in (kept, keyless):
        renew(client, lease)
        client.call("Put", key=b"lease/%d" % lease, lease=lease)
    equal(len(client.call("LeaseTimeToLive", ID=kept, keys=True).keys), 2)
    watch = client.watch(**prefix(b"lease/"))
    client.call("LeaseRevoke", ID=kept)
    equal(len({event.kv.mod_revision for event in watch.events(2)}), 1)
    client.call("LeaseRevoke", ID=keyless)
    equal(watch.events(1)[0].kv.key, b"lease/%d" % keyless)
    equal([client.call("LeaseTimeToLive", ID=lease).TTL for lease in (kept, keyless)], [-1, -1])
    for node in cluster.nodes:
        kill(node)


def restores(_: None) -> None:
    """With either release for the source, for `kv backup` and for `kv restore`."""
    mixed = [("", RELEASED), ("", "")]
    for source_programs, pairs in ((RELEASED, [(RELEASED, "")]), ("", mixed)):
        source = Cluster(1, options=PATIENT, programs=source_programs)
        client = source.client()
        fill(client)
        saved = content(client)
        client.call("Put", key=b"lock", lease=client.call("LeaseGrant", TTL=600).ID)
        for number, (saver, restorer) in enumerate(pairs):
            file = f"{source.hosts[0]}-{number}.kvb"
            source.kv(f"backup {file}", programs=saver)
            seen = max(client.call("Put", key=b"lock", ignore_lease=True).header.revision for _ in range(5))
            target = Cluster(1, options=PATIENT, untouched=number == 0)
            if number > 0:  # Its revision is then above the create revisions of the backup.
                fill(target.client())
                target.client().call("DeleteRange", **EVERYTHING)
            target.kv(f"restore {file}", programs=restorer)
            assert check_successor(target, saved, seen) < LUA_MAX
        kill(source.nodes[0])


def standby(_: None) -> None:
    source = Cluster(1, options=f"{PATIENT} --backup-to archive --backup-continuous")
    client, targets = source.client(), [Cluster(1, options=PATIENT, untouched=True) for _ in range(2)]
    until("a backup", lambda: list(Path("archive").glob("*.kvb")))
    followers = [spawn(f"to-{it.hosts[0]}", f"kv restore archive --follow --endpoints {it.founders}") for it in targets]
    fill(client)
    saved = content(client)
    until("the standbys", lambda: all(len(it.kv("--keyspace etcd keys").split()) == len(saved) for it in targets))
    time.sleep(6)  # For the file with the last write, if the writes were split between two.
    with rejected("UNAVAILABLE", "belongs to a standby"):
        targets[0].client().call("Range", key=b"a")
    for follower in followers:
        kill(follower)
    lease = client.call("LeaseGrant", TTL=600).ID
    seen = max(client.call("Put", key=b"lock", lease=lease).header.revision for _ in range(20))
    kill(source.nodes[0])
    for target, ending in zip(targets, ("archive --promote --source-lost", "--abandon")):
        target.kv(f"restore {ending}")
        assert check_successor(target, saved, seen) < LUA_MAX


def migrations(_: None) -> None:
    address = start_etcd()
    client = Grpc(address)
    seen, lease = fill(client), client.call("LeaseGrant", TTL=600).ID
    saved = content(client)
    client.call("Put", key=b"lock", lease=lease)
    for programs, untouched in (("", True), (RELEASED, False)):
        target = Cluster(1, options=PATIENT, untouched=untouched)
        target.kv(f"migrate etcd://{address}", programs=programs)
        equal(content(target.client()), content(client))
        until("the lease", lambda: target.client().call("LeaseTimeToLive", ID=lease, keys=True).keys == [b"lock"])
        target.client().call("LeaseRevoke", ID=lease)
        assert check_successor(target, saved, seen) < LUA_MAX


def repeated_migration(_: None) -> None:
    """However little the source has changed, a watch learns of every new mod revision."""
    address, target = start_etcd(), Cluster(1, options=PATIENT, untouched=True)
    source = Grpc(address)
    fill(source)
    for count in range(1, 5):
        target.kv(f"migrate etcd://{address} --delete-extra")
        before = target.client().call("Range", key=b"a")
        watch = target.client().watch(**EVERYTHING)
        for number in range(count):
            source.call("Put", key=b"b", value=b"%d/%d" % (count, number))
        target.kv(f"migrate etcd://{address} --delete-extra")
        if target.client().call("Range", key=b"a").kvs != before.kvs:
            assert next(watch.responses).compact_revision > before.header.revision + 1
    kill(target.nodes[0])


def recreated_keyspace(_: None) -> None:
    cluster = Cluster(1, options=PATIENT)
    seen = fill(cluster.client())
    cluster.kv("keyspace drop etcd --yes")
    cluster.kv("keyspace create etcd")
    cluster.await_service()
    equal(cluster.client().call("Put", key=b"a").header.revision, seen + 3)
    check_successor(cluster, content(cluster.client()), seen)


if __name__ == "__main__":
    with workspace():
        run_checks(None, upgrade, restores, standby, migrations, repeated_migration, recreated_keyspace)
