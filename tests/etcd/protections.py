"""The etcd port has the protections of the other ports, enforces its limits, and survives stops and restores."""

import json
import os
import re
import sys
from base64 import b64encode, urlsafe_b64encode
from hashlib import sha256
from pathlib import Path

import grpc

from harness import PASSWORD, PATIENT, Cluster, equal, kill, run, run_checks, until, workspace
from wire import PATIENCE, Fields, Grpc, Http, WatchStream, prefix, put, rejected, request

DENIED = "PERMISSION_DENIED", "etcdserver: permission denied"
NO_USER = "INVALID_ARGUMENT", "etcdserver: user name is empty"
BAD_TOKEN = "UNAUTHENTICATED", "etcdserver: invalid auth token"
TOO_MANY_OPS = "INVALID_ARGUMENT", "etcdserver: too many operations in txn request"


def audit_log(cluster: Cluster) -> str:
    return "".join(Path(host, "audit.log").read_text() for host in cluster.hosts)


def await_audit(cluster: Cluster, **fields: str) -> None:
    def is_logged() -> bool:
        return any(fields.items() <= json.loads(line).items() for line in audit_log(cluster).splitlines())

    until(f"an audit line with {fields}", is_logged)


def assert_watch_ends(watch: WatchStream, code: str, text: str) -> None:
    """Either the watch or its stream must end with this error, before any event."""
    try:
        response = next(response for response in watch.responses if response.canceled or response.events)
        assert not response.events and text in response.cancel_reason, response
    except grpc.RpcError as error:
        equal((error.code().name, error.details()), (code, text))
    watch.close()


def certificates(cluster: Cluster) -> None:
    run("kv-node tls init localhost --dir certs/foreign")
    run("kv-node tls issue --user root --dir certs/foreign")
    run("kv-node tls issue --user stranger")
    for client in (Grpc(cluster.addresses[0]), cluster.client(certificate="foreign/root.user")):
        with rejected("UNAVAILABLE"):
            client.call("Put", key=b"tls/a")
    anonymous = cluster.client(certificate="")
    calls: dict[str, Fields] = {"Put": {"key": b"tls/a"}, "Range": {"key": b"tls/a"}, "LeaseGrant": {"TTL": 60}}
    for method, fields in calls.items():
        with rejected(*NO_USER):
            anonymous.call(method, **fields)
    for certificate in ("stranger.user", cluster.hosts[0]):
        code = cluster.client(certificate=certificate).begin("Put", key=b"tls/a").code()
        assert code.name in (DENIED[0], NO_USER[0], BAD_TOKEN[0]), (certificate, code)
    equal(cluster.client().values(b"tls/"), {})
    gateway = Http(cluster.urls[0])
    equal(gateway.send("POST", "/v3/kv/range", {"key": "YQ=="}).json()["error"], NO_USER[1])
    assert gateway.send("POST", "/v3/cluster/member/list", {}).ok  # Patroni 4.1.0 asks before it logs in.
    equal(gateway.send("GET", "/version").json()["etcdserver"], "3.5.30")
    equal(gateway.send("GET", "/health").json()["health"], "true")


def passwords_and_tokens(cluster: Cluster) -> None:
    cluster.add_user("ann", "ann/", password=True)
    anonymous = cluster.client(certificate="")
    for name in ("ann", "nobody"):
        with rejected("INVALID_ARGUMENT", "etcdserver: authentication failed, invalid user ID or password"):
            anonymous.call("Authenticate", name=name, password="wrong-password")
    await_audit(cluster, event="login_failed", port="etcd")
    secrets = [PASSWORD, cluster.kv("user add-token ann laptop")]
    tokens = [anonymous.call("Authenticate", name="ann", password=secret).token for secret in secrets]
    for token in tokens:
        for node, url in enumerate(cluster.urls):
            cluster.client(node, token=token).call("Put", key=b"ann/a")
            assert Http(url, authorization=token).send("POST", "/v3/kv/range", {"key": "YW5uL2E="}).json()["kvs"]

    # Neither a token nor its record reveals a secret, and a record cannot be forged.
    stored = cluster.kv("--keyspace kv.system keys --prefix etcd/token/").split()
    records = [cluster.kv(f"--keyspace kv.system get {key}").splitlines()[0] for key in stored]
    assert len(stored) == 2 and not any(token[-20:] in "".join(stored + records) for token in tokens), stored
    assert all(re.fullmatch("kvt_etcd_[0-9a-f]{48}", token) for token in tokens), tokens
    assert all(cluster.kv(f"--keyspace kv.system ttl {key}").startswith(("1d", "1 d", "899", "900")) for key in stored)
    forged = "kvt_etcd_" + "0" * 48
    cluster.kv(f"--keyspace kv.system put etcd/token/{sha256(forged.encode()).hexdigest()} '{records[0]}'")
    with rejected(*BAD_TOKEN):
        cluster.client(token=forged).call("Range", key=b"ann/a")
    encoded = "kve_" + urlsafe_b64encode(f"ann\0{PASSWORD}".encode()).decode().rstrip("=")  # As 0.4.0 issued them.
    with rejected(*BAD_TOKEN):
        cluster.client(token=encoded).call("Put", key=b"ann/a")

    # A token counts for its own request, not for later ones on the connection.
    client = cluster.client(1, token=tokens[1])
    watch = client.watch(key=b"ann/a")
    for client.metadata, error in (([], NO_USER), ([("token", "garbage")], BAD_TOKEN)):
        with rejected(*error):
            client.call("Range", key=b"ann/a")

    cluster.kv("user remove-token ann laptop")
    cluster.kv("user password ann", "another-password")
    cluster.client().call("Put", key=b"ann/a")
    assert_watch_ends(watch, *BAD_TOKEN)
    for token in tokens:
        client.metadata = [("token", token)]
        with rejected(*BAD_TOKEN):
            client.call("Range", key=b"ann/a")
    logs = audit_log(cluster) + "".join(Path(f"{host}.log").read_text() for host in cluster.hosts)
    assert not any(secret in logs for secret in [*secrets, *tokens, "wrong-password"])


def permissions(cluster: Cluster) -> None:
    cluster.add_user("bob", "p/bob/")
    cluster.kv("role grant bob read etcd --prefix {e}p/public/")
    root, bob = cluster.client(), cluster.client(1, "bob.user")
    lease = root.call("LeaseGrant", TTL=600).ID
    root.call("Put", key=b"p/secret", value=b"hidden", lease=lease)
    root.call("Put", key=b"p/public/a", value=b"1")
    bob.call("Txn", compare=[{"key": b"p/public/a", "result": "GREATER"}], success=[put(b"p/bob/a", b"1")])
    equal(bob.values(b"p/bob/") | bob.values(b"p/public/"), {b"p/bob/a": b"1", b"p/public/a": b"1"})
    before = root.call("Range", **prefix(b"p/")).kvs
    secret, write = {"key": b"p/secret"}, put(b"p/bob/a", b"2")
    forbidden: list[tuple[str, Fields]] = [
        ("Range", secret),
        ("Range", prefix(b"p/") | {"count_only": True}),
        ("Range", {"key": b"p/bob/", "range_end": b"\0"}),
        ("Put", {"key": b"p/public/a"}),
        ("DeleteRange", {"key": b"p/public/a"}),
        ("DeleteRange", prefix(b"p/")),
        ("Txn", {"success": [write, {"request_range": secret}]}),
        ("Txn", {"success": [write, {"request_range": prefix(b"p/")}]}),
        ("Txn", {"success": [write, {"request_txn": {"success": [{"request_range": secret}]}}]}),
        ("Txn", {"success": [write, put(b"p/public/a")]}),
        ("Txn", {"compare": [secret], "success": [write], "failure": [write]}),
        ("Lock", {"name": b"p/lock", "lease": bob.call("LeaseGrant", TTL=600).ID}),
        ("Leader", {"name": b"p"}),
    ]
    for method, fields in forbidden:
        call = bob.begin(method, **fields)
        equal((method, fields, call.code().name, call.details()), (method, fields, *DENIED))
    with rejected("FAILED_PRECONDITION", "etcdserver: lease already exists"):
        bob.call("LeaseGrant", ID=lease, TTL=600)
    assert bob.begin("LeaseRevoke", ID=lease).exception(), "bob revoked the lease of root"
    listing = bob.begin("LeaseTimeToLive", ID=lease, keys=True)
    assert listing.exception() or not listing.result().keys
    equal(root.call("Range", **prefix(b"p/")).kvs, before)
    await_audit(cluster, event="refused", user="bob", port="etcd")

    # A node's cache of counts must not serve another user.
    page = prefix(b"p/") | {"limit": 1}
    revision = cluster.client(1).call("Range", **page).header.revision
    with rejected(*DENIED):
        bob.call("Range", **page, revision=revision, count_only=True)


def shared_leases(cluster: Cluster) -> None:
    """As in etcd, whoever may write all keys of a lease may use it."""
    for name, granted in (("fay", "s/a/"), ("gus", "s/"), ("hal", "s/b/")):
        cluster.add_user(name, granted)
    root, fay, gus, hal = (cluster.client(1, f"{name}.user") for name in ("root", "fay", "gus", "hal"))
    lease = fay.call("LeaseGrant", TTL=600).ID
    fay.call("Put", key=b"s/a/1", lease=lease)
    for client in (root, gus, hal):
        equal(client.call("LeaseTimeToLive", ID=lease).grantedTTL, 600)
        assert lease in [item.ID for item in client.call("LeaseLeases").leases]
    for method, fields in [
        ("Put", {"key": b"s/b/1", "lease": lease}),
        ("LeaseRevoke", {"ID": lease}),
        ("LeaseTimeToLive", {"ID": lease, "keys": True}),
    ]:
        with rejected(*DENIED):
            hal.call(method, **fields)
    gus.call("Put", key=b"s/a/1", ignore_lease=True)
    gus.call("Put", key=b"s/b/1", lease=lease)
    with rejected(*DENIED):  # It may write one of the two keys.
        hal.call("LeaseRevoke", ID=lease)

    # So it outlasts the user who granted it. A native lease has only that user's keys, and does not.
    native = cluster.kv("lease grant 1d", certificate="fay.user").strip()
    cluster.kv("user remove fay")
    until("the native lease has ended", lambda: native not in cluster.kv("lease list"))
    equal(len(root.values(b"s/")), 2)
    gus.call("LeaseRevoke", ID=lease)
    equal(root.values(b"s/"), {})


def watch_permissions(cluster: Cluster) -> None:
    cluster.add_user("cay", "w/cay/")
    root, cay = cluster.client(1), cluster.client(1, "cay.user")
    everything = root.watch(**prefix(b"w/"))  # The node now holds events that cay must not see.
    revision = root.call("Put", key=b"w/secret").header.revision
    for client, span, error in [
        (cay, {"key": b"w/secret"}, DENIED),
        (cay, prefix(b"w/"), DENIED),
        (cluster.client(1, ""), prefix(b"w/"), NO_USER),
    ]:
        watch = WatchStream(client)
        watch.send(create_request=span | {"start_revision": revision})
        assert_watch_ends(watch, *error)
    watch = cay.watch(**prefix(b"w/cay/"), start_revision=revision)
    root.call("Put", key=b"w/cay/before")
    equal([event.kv.key for event in watch.events(1)], [b"w/cay/before"])
    cluster.kv("role revoke cay etcd --prefix {e}w/cay/")
    root.call("Put", key=b"w/cay/after")
    assert_watch_ends(watch, *DENIED)
    equal(len(everything.events(3)), 3)


def rate_limits(cluster: Cluster) -> None:
    cluster.add_user("dan", "dan/")
    cluster.kv("user limit dan --requests 2")
    dan = cluster.client(0, "dan.user")
    calls = {key: dan.begin("Put", key=key) for key in (b"dan/%d" % number for number in range(60))}
    errors = {(call.code().name, call.details()) for call in calls.values() if call.exception()}
    equal(errors, {("RESOURCE_EXHAUSTED", "etcdserver: too many requests")})
    equal(set(cluster.client().values(b"dan/")), {key for key, call in calls.items() if not call.exception()})
    await_audit(cluster, event="refused", user="dan", port="etcd")
    cluster.kv("user limit dan")
    dan.call("Put", key=b"dan/free")


def metrics(cluster: Cluster) -> None:
    admin, client = Http(f"https://{cluster.hosts[2]}:7100", "root.user"), cluster.client(2)

    def totals() -> list[float]:
        text = admin.send("GET", "/metrics").text
        names = ("requests_total", "request_duration_seconds_count", "errors_total")
        return [sum(map(float, re.findall(rf'(?m)^kv_port_{name}{{.*port="etcd".*}} (\S+)', text))) for name in names]

    before = totals()
    client.call("Put", key=b"counted")
    with rejected("INVALID_ARGUMENT"):
        client.call("Put", key=b"")
    until("the counters", lambda: [now - then for now, then in zip(totals(), before)] == [2, 2, 1])


def limits(cluster: Cluster) -> None:
    client, value = cluster.client(), bytes(1536 * 1024 - 1024)
    client.call("Put", key=b"large", value=value)
    equal(client.call("DeleteRange", key=b"large", prev_kv=True).prev_kvs[0].value, value)
    with rejected("INVALID_ARGUMENT", "etcdserver: request is too large"):
        client.call("Put", key=b"limit/large", value=value + bytes(2048))
    with rejected("RESOURCE_EXHAUSTED"):
        client.call("Put", key=b"limit/large", value=value * 2)

    def nested(depth: int) -> Fields:
        return {"success": [{"request_txn": nested(depth - 1)} if depth else put(b"limit/deep")]}

    ops = [put(b"limit/%d" % number) for number in range(129)]
    for fields in ({"success": ops}, {"failure": ops}, {"compare": [{"key": b"a"}] * 129}, nested(33), nested(45)):
        with rejected(*TOO_MANY_OPS):
            client.call("Txn", **fields)
    equal(client.values(b"limit/"), {})
    client.call("Txn", success=ops[:128])
    client.call("Txn", **nested(32))
    equal(len(client.values(b"limit/")), 129)

    malformed = client.channel.unary_unary("/etcdserverpb.KV/Put").future(b"\x0a\x7f", PATIENCE)
    assert malformed.code().name in ("INTERNAL", "INVALID_ARGUMENT"), malformed
    for body in ("{", '{"key": "not base64!"}', '{"key": "YQ==", "lease": "x"}', '{"key":' + "[" * 10_000):
        equal(Http(cluster.urls[0], "root.user").send("POST", "/v3/kv/put", data=body).status_code, 400)


def raised_limits(_: Cluster) -> None:
    cluster = Cluster(1, tls=True, options="--etcd-max-txn-ops 1500 --etcd-max-request-bytes 8000000")
    client, ops = cluster.client(), [put(b"%d" % number) for number in range(1501)]
    watch, value = client.watch(key=b"large"), bytes(7_999_000)
    client.call("Put", key=b"large", value=value)
    assert watch.events(1)[0].kv.value == client.call("Range", key=b"large").kvs[0].value == value
    client.call("Txn", compare=[{"key": b"0"}] * 1500, success=ops[:1500], failure=ops[:1500])
    with rejected(*TOO_MANY_OPS):
        client.call("Txn", success=ops)
    kill(cluster.nodes[0])


def native_clients(_: Cluster) -> None:
    cluster = Cluster(1, tls=True)
    client = cluster.client()
    cluster.kv("lease grant 600")
    equal(list(client.call("LeaseLeases").leases), [])

    text = b"\xfe\xff" + "this begins like the header of a value".encode("utf-16-be")
    Path("text.jsonl").write_text(json.dumps({"key": "{e}text", "value": {"b64": b64encode(text).decode()}}))
    cluster.kv("--keyspace etcd import text.jsonl")
    cluster.kv("keyspace alter etcd --default-ttl 2s")
    client.call("Put", key=b"lock", lease=client.call("LeaseGrant", TTL=600).ID)
    client.call("Put", key=b"plain")
    until("the default TTL", lambda: not client.values(b"plain"))
    equal(client.values(b"lock") | client.values(b"text"), {b"lock": b"", b"text": text})
    kill(cluster.nodes[0])


def call_options(cluster: Cluster) -> None:
    client, gateway = cluster.client(), Http(cluster.urls[0], "root.user")

    def put_compressed(value: bytes) -> None:
        message = request("Put", {"key": b"gzip", "value": value})
        client.stub("unary_unary", "Put")(message, PATIENCE, compression=grpc.Compression.Gzip)

    put_compressed(b"a" * 100_000)
    with rejected("RESOURCE_EXHAUSTED", "after decompression"):
        put_compressed(bytes(50 << 20))
    equal(client.values(b"gzip"), {b"gzip": b"a" * 100_000})
    health = cluster.client(certificate="").channel.unary_unary("/grpc.health.v1.Health/Check")
    equal(health(b"", PATIENCE), b"\x08\x01")

    # This client keeps its connection, so only the deadline can remove it from the queue.
    client.call("Lock", name=b"late", lease=client.call("LeaseGrant", TTL=600).ID)
    response = gateway.send("POST", "/v3/lock/lock", {"name": "bGF0ZQ=="}, headers={"grpc-timeout": "1S"})
    equal(response.json()["code"], grpc.StatusCode.DEADLINE_EXCEEDED.value[0])
    until("the waiter to leave", lambda: len(client.values(b"late/")) == 1, 30)

    equal(gateway.send("POST", "/v3/lease/grant", data='{"TTL": 10.0}').json()["TTL"], "10")
    rounded = gateway.send("POST", "/v3/kv/range", data='{"key": "YQ==", "revision": 3.6842158095483e+15}')
    assert "send it as a string" in rounded.json()["error"], rounded.text


def unimplemented(cluster: Cluster) -> None:
    client = cluster.client()
    for method in "Snapshot MemberAdd MemberRemove UserAdd RoleAdd AuthDisable".split():
        with rejected("UNIMPLEMENTED", "kv "):
            client.call(method)
    assert client.call("Defragment").header.revision
    for path in ("/etcdserverpb.KV/RangeStream", "/etcdserverpb.Maintenance/HashKV", "/no.Such/Method"):
        with rejected("UNIMPLEMENTED"):
            client.channel.unary_unary(path)(b"", PATIENCE)


def slow_watcher(cluster: Cluster) -> None:
    client = cluster.client()
    slow, fast = (cluster.client().watch(**prefix(b"slow/"), prev_kv=True) for _ in range(2))
    events = []
    for number in range(160):  # 40 MiB with the previous values, which no buffer on the way holds.
        value = bytes([number]) * 128 * 1024
        revision = client.call("Put", key=b"slow/%d" % (number % 8), value=value).header.revision
        events += fast.events(1)
        equal((events[-1].kv.mod_revision, events[-1].kv.value), (revision, value))
    late = slow.events(len(events))
    equal([event.kv.mod_revision for event in late], [event.kv.mod_revision for event in events])
    assert late == events
    client.call("DeleteRange", **prefix(b"slow/"))


def many_keepalives(cluster: Cluster) -> None:
    """Go's client renews all its leases on one stream, so renewing them one by one would let some expire."""
    admin, client = Http(f"https://{cluster.hosts[0]}:7100", "root.user"), cluster.client()
    leases: list[int] = []
    while len(leases) < 600:
        leases += [grant.result().ID for grant in [client.begin("LeaseGrant", TTL=3600) for _ in range(50)]]

    def syncs() -> int:
        [count] = re.findall(r"(?m)^kv_wal_fsync_duration_seconds_count\S* (\d+)", admin.send("GET", "/metrics").text)
        return int(count)

    def renew(ids: list[int]) -> None:
        requests = (request("LeaseKeepAlive", {"ID": lease}) for lease in ids)
        responses = client.stub("stream_stream", "LeaseKeepAlive")(requests, 3 * PATIENCE)
        equal(sorted((response.ID, response.TTL) for response in responses), sorted((lease, 3600) for lease in ids))

    before = syncs()
    renew(leases)
    used = syncs() - before
    assert used < len(leases) / 2, f"{len(leases)} renewals took {used} syncs"
    renew(leases * 15)


def backup_and_restore(cluster: Cluster) -> None:
    client = cluster.client()
    for key in (b"saved/once", b"saved/twice", b"saved/twice", b"saved/\0\xff"):
        client.call("Put", key=key, value=key)
    old = client.call("Range", **prefix(b"saved/"))
    client.call("Put", key=b"saved/leased", value=bytes(50_000), lease=client.call("LeaseGrant", TTL=600).ID)
    cluster.kv("backup backups")
    unsaved = max(client.call("Put", key=b"unsaved").header.revision for _ in range(20))
    restored = Cluster(1, tls=True, options="--leader-wait 20", untouched=True)
    restored.kv("restore backups")
    restored.await_service()
    client = restored.client()
    new = client.call("Range", **prefix(b"saved/"))
    assert unsaved < new.header.revision < 10**14, new.header  # Lua prints only 14 digits.
    for before, after in zip(old.kvs, new.kvs, strict=True):
        equal((after.key, after.value, after.version), (before.key, before.value, before.version))
        assert before.mod_revision <= after.mod_revision <= new.header.revision, (before, after)
        equal(after.create_revision, before.create_revision)

    # A client that resumes from the old cluster must learn that the history is gone.
    with rejected("OUT_OF_RANGE", "etcdserver: mvcc: required revision has been compacted"):
        client.call("Range", **prefix(b"saved/"), revision=old.header.revision)
    assert next(client.watch(**prefix(b"saved/"), start_revision=old.header.revision).responses).compact_revision
    kv, watch = new.kvs[0], client.watch(**prefix(b"saved/"), start_revision=new.header.revision + 1, prev_kv=True)
    unchanged = {"key": kv.key, "target": "MOD", "mod_revision": kv.mod_revision}
    assert client.call("Txn", compare=[unchanged], success=[put(kv.key)]).succeeded
    equal(watch.events(1)[0].prev_kv, kv)
    kill(restored.nodes[0])


def shutdown_and_quorum_loss(cluster: Cluster) -> None:
    stopping, isolated = (cluster.client(node).watch(key=b"stop") for node in (0, 2))
    revision = cluster.client(2).call("Put", key=b"stop").header.revision
    equal(stopping.events(1), isolated.events(1))
    cluster.nodes[0].terminate()
    with rejected("UNAVAILABLE", "etcdserver"):  # A dropped connection would have the client library's text.
        stopping.events(1)
    equal(cluster.nodes[0].wait(PATIENCE), 0)

    kill(cluster.nodes[1])
    with rejected("UNAVAILABLE", "cannot reach a quorum"):
        isolated.events(1)
    until("a failing health check", lambda: Http(cluster.urls[2]).send("GET", "/health").status_code == 503)
    cluster.restart(0, 1)
    resumed = until("a watch", lambda: cluster.client(2).watch(key=b"stop", start_revision=revision).events(1))
    equal(resumed[0].kv.mod_revision, revision)


if __name__ == "__main__":
    slow = [many_keepalives] if os.environ.get("KV_TEST_SCALE") == "full" or sys.argv[1:] else []
    with workspace():
        run_checks(
            Cluster(3, tls=True, options=PATIENT), certificates, passwords_and_tokens, permissions, shared_leases,
            watch_permissions, rate_limits, metrics, limits, raised_limits, call_options, unimplemented, slow_watcher,
            native_clients, backup_and_restore, *slow, shutdown_and_quorum_loss,
        )
