"""Sends the same generated requests to a real etcd 3.5 and to our nodes, and compares responses and watch events.

Revisions and the order of events must be exactly the same.
"""

import json
import os
import queue
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Callable
from typing import Any

import grpc
from google.protobuf.json_format import MessageToDict

from generator import FUTURE, Generator, has_duplicate
from harness import PATIENT, Cluster, start_etcd, workspace
from wire import PATIENCE, Fields, Grpc, Http, Message, WatchStream, put, rejected, request

EVERYTHING = {"key": b"\0", "range_end": b"\0"}
PATHS = {
    "Put": "kv/put", "Range": "kv/range", "DeleteRange": "kv/deleterange", "Txn": "kv/txn", "Compact": "kv/compaction",
    "LeaseGrant": "lease/grant", "LeaseRevoke": "lease/revoke", "LeaseKeepAlive": "lease/keepalive",
    "LeaseTimeToLive": "lease/timetolive", "LeaseLeases": "lease/leases",
}


def as_json(message: Message, camel_case: bool = False) -> Fields:
    return dict(MessageToDict(message, preserving_proto_field_name=not camel_case))


def comparable(value: Any) -> Any:
    """Drops what differs between two real etcd servers too: identities, hash map order and elapsed time."""
    if isinstance(value, list):
        return [comparable(item) for item in value]
    if not isinstance(value, dict):
        return value
    if 0 < int(value.get("TTL", 0)) <= int(value.get("grantedTTL", 0)) < int(value.get("TTL", 0)) + 600:
        value = value | {"TTL": "running"}
    return {
        name: sorted(item, key=str) if name in ("keys", "leases") else comparable(item)
        for name, item in value.items()
        if name not in ("cluster_id", "member_id", "raft_term")
    }


class Server:
    def __init__(self, address: str) -> None:
        self.grpc, self.http = Grpc(address), Http(f"http://{address}/v3/")

    def ask(self, method: str, fields: Fields, encoding: str = "gRPC") -> Fields:
        if encoding != "gRPC":
            response = self.http.send("POST", PATHS[method], as_json(request(method, fields), encoding == "camelCase"))
            return {"status": response.status_code, **response.json()}
        try:
            return as_json(self.grpc.call(method, **fields))
        except grpc.RpcError as error:
            return {"code": error.code().name, "error": error.details()}

    def replay(self, first: int, last: int) -> list[Fields]:
        """Watches past revisions through the JSON gateway."""
        create = as_json(request("Watch", {"create_request": EVERYTHING | {"start_revision": first, "prev_kv": True}}))
        events: list[Fields] = []
        for line in self.http.lines("POST", "watch", create):
            events += line["result"].get("events", [])
            if events and int(events[-1]["kv"]["mod_revision"]) >= last:
                break
        return events


class Watches:
    """The watches of one stream, and what each has received."""

    def __init__(self, server: Server) -> None:
        self.stream = WatchStream(server.grpc)
        self.inbox: queue.Queue[Message] = queue.Queue()
        self.received: dict[int, list[Fields]] = defaultdict(list)
        self.reached: dict[int, int] = defaultdict(int)
        threading.Thread(target=self.read, daemon=True).start()

    def read(self) -> None:
        try:
            for response in self.stream.responses:
                self.inbox.put(response)
        except grpc.RpcError as error:
            self.inbox.put(error)

    def wait(self, is_awaited: Callable[[Message], bool], seconds: float = PATIENCE) -> Fields:
        while True:
            response = self.inbox.get(timeout=seconds)
            assert not isinstance(response, Exception), response
            if events := response.events:
                assert events[0].kv.mod_revision > self.reached[response.watch_id], f"a revision is split: {response}"
                assert events[-1].kv.mod_revision <= response.header.revision, response
                self.reached[response.watch_id] = events[-1].kv.mod_revision
                self.received[response.watch_id] += map(as_json, events)
            elif is_awaited(response):
                return as_json(response)
            else:
                assert not response.created and not response.canceled, f"unexpected: {response}"

    def create(self, fields: Fields) -> Fields:
        self.stream.send(create_request=fields)
        return self.wait(lambda response: response.created)

    def cancel(self, watch: int) -> Fields:
        self.stream.send(cancel_request={"watch_id": watch})
        return self.wait(lambda response: response.canceled)

    def catch_up(self, revision: int, retry_seconds: float) -> None:
        deadline = time.monotonic() + PATIENCE
        while time.monotonic() < deadline:
            self.stream.send(progress_request={})
            try:
                self.wait(lambda reply: reply.watch_id == -1 and reply.header.revision >= revision, retry_seconds)
                return
            except queue.Empty:
                pass
        raise AssertionError("a progress request got no response")


class Comparison:
    def __init__(self, etcd: Server, nodes: list[Server], seed: int) -> None:
        self.etcd, self.nodes, self.seed = etcd, nodes, seed
        self.random = Generator(seed)
        self.counts: Counter[str] = Counter()
        self.errors: Counter[str] = Counter()
        self.random.first = self.random.newest = 1
        self.random.compacted = 0
        self.random.stored = {}
        self.open: dict[int, Fields] = {}

    def agree(self, what: object, expected: Any, actual: Any) -> None:
        expected, actual = comparable(expected), comparable(actual)
        assert actual == expected, (
            f"seed {self.seed}, request {self.counts['requests']}, compacted at {self.random.compacted}: {what}\n"
            f"etcd: {json.dumps(expected, sort_keys=True)}\nours: {json.dumps(actual, sort_keys=True)}"
        )

    def agree_on_events(self, what: object, expected: list[Fields], actual: list[Fields]) -> None:
        for pair in zip([*expected, None], [*actual, None]):
            self.agree(what, *pair)
        self.counts["watch events"] += len(expected)

    def send(self, method: str, fields: Fields) -> Fields:
        encoding = self.random.choices(["gRPC", "JSON", "camelCase"], [90, 8, 2])[0]
        expected = self.etcd.ask(method, fields, encoding)
        if "message" in expected:
            expected.setdefault("error", expected["message"])  # Debian's build omits this copy, which clients read.
        self.agree((encoding, method, fields), expected, self.random.choice(self.nodes).ask(method, fields, encoding))
        if (revision := int(expected.get("header", {}).get("revision", 0))) > self.random.newest:
            self.note_write(revision)
        self.counts.update({"requests": 1, "as JSON": int(encoding != "gRPC")})
        if "error" in expected:
            self.errors[expected["error"]] += 1
        return expected

    def note_write(self, revision: int) -> None:
        self.random.newest = revision
        self.random.stored = {
            kv.key: {field.name: value for field, value in kv.ListFields()}
            for kv in self.etcd.grpc.call("Range", **EVERYTHING).kvs
        }

    def watch(self, fields: Fields) -> None:
        is_compacted = fields.get("start_revision", FUTURE) < self.random.compacted
        # etcd sends no more progress on a stream that has had a compacted watch.
        streams = (Watches(self.etcd), Watches(self.random.choice(self.nodes))) if is_compacted else self.watches
        created = streams[0].create(fields)
        self.agree(("Watch", fields), created, streams[1].create(fields))
        self.counts.update(["requests", "watches"])
        if is_compacted:
            if "canceled" not in created:
                # etcd leaves the revision out of this header.
                ends = [watches.wait(lambda response: response.canceled) | {"header": None} for watches in streams]
                self.agree(("compacted", fields), *ends)
            for watches in streams:
                watches.stream.close()
        elif "canceled" not in created:
            self.open[int(created.get("watch_id", 0))] = fields

    def compare_watches(self) -> None:
        # etcd ignores a progress request while a watch lags or starts in the future. We must answer the first one.
        self.send("Put", {"key": b"c"})
        self.watches[0].catch_up(self.random.newest, 0.03)
        self.watches[1].catch_up(self.random.newest, PATIENCE)
        for watch, fields in self.open.items():
            self.agree_on_events(("events", fields), *(watches.received.pop(watch, []) for watches in self.watches))
        assert not self.watches[1].received, f"events for no watch: {self.watches[1].received}"

    def etcd_misses_duplicate(self, txn: Fields) -> bool:
        """Has etcd validate the transaction in a branch that does not run."""
        return has_duplicate(txn) and "error" not in self.etcd.ask("Txn", {"failure": [{"request_txn": txn}]})

    def round(self, requests: int) -> None:
        self.watches = Watches(self.etcd), Watches(self.random.choice(self.nodes))
        end = self.counts["requests"] + requests
        self.watch(EVERYTHING | {"prev_kv": True})
        self.send("Range", EVERYTHING)
        while self.counts["requests"] < end:
            method, fields = self.random.request()
            if method == "Watch":
                self.watch(fields)
            elif method == "Compact":
                self.compare_watches()  # Whether a lagging watch survives a compaction is a race.
                if "error" not in self.send(method, fields):
                    self.random.compacted = fields["revision"]
            elif method != "Txn" or not self.etcd_misses_duplicate(fields):
                self.send(method, fields)
        self.compare_watches()
        while self.open:
            watch, fields = self.open.popitem()
            self.agree(("cancel", fields), *(watches.cancel(watch) for watches in self.watches))
        for watches in self.watches:
            watches.stream.close()
        first = max(self.random.compacted + 1, self.random.newest - 10)
        replayed = (server.replay(first, self.random.newest) for server in (self.etcd, self.nodes[0]))
        self.agree_on_events("JSON watch", *replayed)


def check_stricter_duplicates(client: Grpc) -> None:
    """An intended difference: etcd overlooks these, and writes one key twice in a revision."""
    nested = [{"request_txn": {"success": [op]}} for op in (put(b"a"), {"request_delete_range": {"key": b"a"}})]
    for ops in ([put(b"a"), {"request_delete_range": EVERYTHING}], nested):
        with rejected("INVALID_ARGUMENT", "etcdserver: duplicate key given in txn request"):
            client.call("Txn", success=ops)


if __name__ == "__main__":
    is_full = os.environ.get("KV_TEST_SCALE") == "full"
    with workspace():
        cluster = Cluster(3, options=PATIENT)
        seed = int(os.environ.get("KV_TEST_SEED", 1))
        comparison = Comparison(Server(start_etcd()), [Server(address) for address in cluster.addresses], seed)
        while comparison.counts["requests"] < (100_000 if is_full else 1500):
            comparison.round(250)
        check_stricter_duplicates(cluster.client())
        print("agrees with etcd:", ", ".join(f"{count} {what}" for what, count in comparison.counts.items()))
        errors = comparison.errors
        print(f"{comparison.random.newest} revisions, {errors.total()} errors of {len(errors)} kinds")
