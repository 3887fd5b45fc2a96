"""Unchanged etcd clients against three nodes with TLS, and the Lock and Election services."""

import asyncio
import json
import os
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import aetcd
import etcd3gw

from harness import HERE, PASSWORD, PATIENT, Cluster, equal, new_host, run, run_checks, spawn, until, workspace
from wire import PATIENCE, Grpc, Http, prefix, rejected


def etcdctl(cluster: Cluster, login: str = "--cert certs/root.user/tls.crt --key certs/root.user/tls.key") -> str:
    timeouts = " ".join(f"--{name}-timeout {PATIENCE}s" for name in ("dial", "command", "keepalive"))
    return f"etcdctl --endpoints {','.join(cluster.urls)} --cacert certs/ca.crt {timeouts} {login}"


def printed(name: str) -> list[str]:
    return Path(f"{name}.log").read_text().split()


def etcdctl_keys(cluster: Cluster) -> None:
    ctl = etcdctl(cluster)
    revision = json.loads(run(f"{ctl} put ctl/a 1 -w json"))["header"]["revision"]
    spawn("watch", f"{ctl} watch --prefix ctl/ --prev-kv --rev {revision}")
    txn = 'value("ctl/a") = "1"\n\nput ctl/a 2\n\nget ctl/a\n\n'
    equal(run(f"{ctl} txn", txn).split(), ["SUCCESS", "OK"])
    equal(run(f"{ctl} txn", txn).split(), ["FAILURE", "ctl/a", "2"])
    equal(run(f"{ctl} get ctl/a --rev {revision}"), "ctl/a\n1")
    lease = run(f"{ctl} lease grant 600").split()[1]
    run(f"{ctl} put ctl/b 3 --lease {lease}")
    equal(run(f"{ctl} get --prefix ctl/ --order DESCEND --print-value-only"), "3\n2")
    assert "attached keys([ctl/b])" in run(f"{ctl} lease timetolive {lease} --keys")
    assert "TTL(600)" in run(f"{ctl} lease keep-alive --once {lease}")
    assert lease in run(f"{ctl} lease list")
    run(f"{ctl} lease revoke {lease}")
    equal(run(f"{ctl} del --prefix ctl/"), "1")
    events = "PUT ctl/a 1  PUT ctl/a 1 ctl/a 2  PUT ctl/b 3  DELETE ctl/b 3 ctl/b  DELETE ctl/a 2 ctl/a".split()
    until("the events", lambda: printed("watch") == events)
    equal(run(f"{etcdctl(cluster, f'--user root:{PASSWORD}')} put user 1"), "OK")
    assert "authentication failed" in run(f"{etcdctl(cluster, '--user root:wrong-password')} put user 2", code=2)


def etcdctl_cluster(cluster: Cluster) -> None:
    ctl = etcdctl(cluster)

    def members() -> dict[str, int]:
        listed = json.loads(run(f"{ctl} member list -w json"))["members"]
        return {url: member["ID"] for member in listed for url in member["clientURLs"]}

    until("all members to publish their URLs", lambda: members().keys() == set(cluster.urls))
    equal([node["health"] for node in json.loads(run(f"{ctl} endpoint health --cluster -w json"))], [True] * 3)
    statuses = {node["Endpoint"]: node["Status"] for node in json.loads(run(f"{ctl} endpoint status -w json"))}
    ids = {url: status["header"]["member_id"] for url, status in statuses.items()}
    equal(ids, members())
    equal(len({status["header"]["cluster_id"] for status in statuses.values()}), 1)
    for status in statuses.values():
        assert status["leader"] in ids.values() and status["version"].startswith("3.5."), status
    assert "Authentication Status: true" in run(f"{ctl} auth status")


def etcdctl_lock_and_elect(cluster: Cluster) -> None:
    ctl = etcdctl(cluster)
    holder = f"{ctl} lock --ttl 600 mutex -- sh -c 'echo in >>held.log; sleep 0.2; echo out >>held.log'"
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(run, [holder] * 4))
    equal(printed("held"), ["in", "out"] * 4)

    first = spawn("first", f"{ctl} elect chair ann")
    until("the first leader", lambda: "ann" in printed("first"))
    spawn("second", f"{ctl} elect chair bob")
    spawn("listener", f"{ctl} elect --listen chair")
    until("the second candidate", lambda: len(cluster.client().values(b"chair/")) == 2 and "ann" in printed("listener"))
    equal(printed("second"), [])
    first.send_signal(signal.SIGINT)
    until("the second leader", lambda: "bob" in printed("second") and "bob" in printed("listener"))


def lock_service(cluster: Cluster) -> None:
    one, other = cluster.client(0), cluster.client(1)
    leases = [one.call("LeaseGrant", TTL=600).ID for _ in range(3)]

    def await_queue(length: int) -> None:
        until(f"a queue of {length}", lambda: len(one.values(b"door/")) == length)

    key = one.call("Lock", name=b"door", lease=leases[0]).key
    equal(key, b"door/%x" % leases[0])
    equal(other.call("Lock", name=b"door", lease=leases[0]).key, key)
    second = other.begin("Lock", name=b"door", lease=leases[1])
    await_queue(2)
    impatient = other.begin("Lock", name=b"door", lease=leases[2])
    await_queue(3)
    impatient.cancel()
    await_queue(2)
    # etcdctl does not use the service, but must wait in the same queue.
    third = spawn("third", f"{etcdctl(cluster)} lock --ttl 600 door echo entered")
    await_queue(3)
    assert not second.done()
    one.call("Unlock", key=key)
    equal(second.result().key, b"door/%x" % leases[1])
    equal(printed("third"), [])
    one.call("LeaseRevoke", ID=leases[1])
    equal(third.wait(PATIENCE), 0)

    gateway = Http(f"{cluster.urls[2]}/v3/lock/", "root.user")
    held = gateway.send("POST", "lock", {"name": "ZG9vcg==", "lease": leases[0]}).json()
    equal(list(one.values(b"door/")), [key])
    assert gateway.send("POST", "unlock", {"key": held["key"]}).ok
    equal(one.values(b"door/"), {})


def election_service(cluster: Cluster) -> None:
    one, other = cluster.client(0), cluster.client(1)
    leases = [one.call("LeaseGrant", TTL=600).ID for _ in range(2)]
    with rejected("UNKNOWN", "election: no leader"):
        one.call("Leader", name=b"mayor")
    leader = one.call("Campaign", name=b"mayor", lease=leases[0], value=b"ann").leader
    observed = other.stream("Observe", name=b"mayor")
    equal(next(observed).kv.value, b"ann")
    rival = other.begin("Campaign", name=b"mayor", lease=leases[1], value=b"bob")
    until("the rival", lambda: len(one.values(b"mayor/")) == 2)
    one.call("Proclaim", leader=leader, value=b"ann again")
    equal(next(observed).kv.value, b"ann again")
    current = other.call("Leader", name=b"mayor").kv
    equal((current.key, current.create_revision, current.lease), (leader.key, leader.rev, leases[0]))
    assert not rival.done()
    one.call("Resign", leader=leader)
    equal(rival.result().leader.lease, leases[1])
    equal(next(observed).kv.value, b"bob")
    with rejected("UNKNOWN", "election: not leader"):
        one.call("Proclaim", leader=leader, value=b"too late")


def lease_expiry(cluster: Cluster) -> None:
    client, watch = cluster.client(0), cluster.client(1).watch(**prefix(b"brief/"), filters=["NOPUT"])

    def attach() -> tuple[float, int]:
        begin, lease = time.monotonic(), client.call("LeaseGrant", TTL=3).ID
        client.call("Txn", success=[{"request_put": {"key": key, "lease": lease}} for key in (b"brief/1", b"brief/2")])
        return begin, lease

    begin, lease = until("a put before its lease expires", attach)
    first, second = watch.events(2)
    assert time.monotonic() - begin >= 3, "the lease expired early"
    equal(first.kv.mod_revision, second.kv.mod_revision)
    equal(client.call("LeaseTimeToLive", ID=lease).TTL, -1)


def node_etcd3(cluster: Cluster) -> None:
    equal(run(f"node '{HERE}/client.cjs' {','.join(cluster.hosts)} {PASSWORD}"), "ok")


async def use_aetcd(host: str, port: int) -> None:
    async with aetcd.Client(host, port) as client:
        watch = await client.watch_prefix(b"py/")
        lease = await client.lease(600)
        await client.put(b"py/a", b"1", lease=lease)
        await client.put(b"py/b", b"2")
        equal([await client.replace(b"py/b", b"2", b"3") for _ in range(2)], [True, False])
        equal([kv.value for kv in await client.get_prefix(b"py/")], [b"1", b"3"])
        equal((await lease.refresh()).TTL, 600)
        await lease.revoke()
        events = aiter(watch)
        equal([(await anext(events)).kv.value for _ in range(4)], [b"1", b"2", b"3", b""])
        await watch.cancel()
        async with client.lock(b"py", ttl=600) as lock:
            assert await lock.is_acquired()


def use_etcd3gw(host: str, port: int) -> None:
    client = etcd3gw.client(host, port, timeout=PATIENCE)
    lease = client.lease(600)
    equal([client.create("gw/a", "1", lease) for _ in range(2)], [True, False])
    equal((lease.refresh(), lease.keys()), (600, [b"gw/a"]))
    [(value, metadata)] = client.get_prefix("gw/")
    event = client.watch_once("gw/a", PATIENCE, start_revision=int(metadata["mod_revision"]))
    equal((value, event["kv"]["value"]), (b"1", b"1"))
    assert client.replace("gw/a", "1", "2") and client.delete("gw/a")
    with client.lock("gw", 600):
        assert not client.lock("gw", 600).acquire()


def python_clients(_: Cluster) -> None:
    """aetcd has no TLS, so these use `kv-node dev`."""
    host, port = new_host(), 30000 + os.getpid() % 2000
    dev = spawn("dev", f"kv-node dev --nodes 1 --base-port {port} --redis {host}:6379 --etcd {host}:2379")
    try:
        until("kv-node dev", lambda: Grpc(f"{host}:2379").call("Range", key=b"ready"))
        asyncio.run(asyncio.wait_for(use_aetcd(host, 2379), PATIENCE))
        use_etcd3gw(host, 2379)
    finally:
        dev.terminate()
        dev.wait(PATIENCE)


if __name__ == "__main__":
    with workspace():
        run_checks(
            Cluster(3, tls=True, options=PATIENT), etcdctl_keys, etcdctl_cluster, etcdctl_lock_and_elect, lock_service,
            election_service, lease_expiry, node_etcd3, python_clients,
        )
