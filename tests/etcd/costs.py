"""A benchmark: the servers' CPU time for loads whose cost must not grow, ours divided by etcd's.

Each figure is the median of interleaved rounds. Run it with optimized programs on an idle machine.
"""

import sys
import time
from collections.abc import Callable
from itertools import count
from pathlib import Path
from statistics import median

from harness import Cluster, Etcd, equal, kill, workspace
from wire import Fields, Grpc, WatchStream, prefix, put

ROUNDS = 5
Store = Cluster | Etcd
Load = Callable[[Store], Callable[[], int]]  # Prepares a store, and returns a round that tells its number of requests.
numbers = count()


def cpu_ms(store: Store) -> float:
    threads = (path for node in store.nodes for path in Path(f"/proc/{node.pid}/task").glob("*/schedstat"))
    return sum(int(path.read_text().split()[0]) for path in threads) / 1e6


def fill(client: Grpc, name: bytes, keys: int) -> None:
    for first in range(0, keys, 100):
        client.call("Txn", success=[put(b"%s%06d" % (name, first + n), bytes(1000)) for n in range(100)])


def at_once(client: Grpc, clients: int, total: int, make: Callable[[int], tuple[str, Fields]]) -> int:
    for _ in range(total // clients):
        requests = [make(next(numbers)) for _ in range(clients)]
        for call in [client.begin(method, **fields) for method, fields in requests]:
            call.result()
    return total


def contended(clients: int, make: Callable[[int], tuple[str, Fields]]) -> Load:
    def prepare(store: Store) -> Callable[[], int]:
        client = store.client()
        client.call("LeaseGrant", ID=1, TTL=3600)
        return lambda: at_once(client, clients, 600, make)

    return prepare


def guarded_put(number: int) -> tuple[str, Fields]:
    name = b"guarded/%d/" % (number // 600)
    guard = prefix(name) | {"target": "VERSION", "result": "LESS", "version": 2}
    return "Txn", {"compare": [guard], "success": [put(name + b"%d" % number)]}


def put_or_delete(number: int) -> tuple[str, Fields]:
    return ("Put", {"key": b"d/%d" % number}) if number % 2 else ("DeleteRange", prefix(b"d/"))


def resumed_watches(store: Store) -> Callable[[], int]:
    client = store.client()
    start = client.call("Put", key=b"start").header.revision
    at_once(client, 200, 20_000, lambda n: ("Put", {"key": b"other/%d" % n, "value": bytes(1000)}))
    client.call("Txn", success=[put(b"watched/%d" % number) for number in range(100)])

    def resume() -> int:
        stream = WatchStream(client)
        for number in range(100):
            stream.send(create_request={"key": b"watched/%d" % number, "start_revision": start})
        stream.events(100)
        stream.close()
        return 1

    return resume


def idle_streams(store: Store) -> Callable[[], int]:
    client = store.client()
    streams = [client.watch(**prefix(b"idle/%d/" % number)) for number in range(1000)]
    return lambda: at_once(client, 1, len(streams), lambda _: ("Put", {"key": b"busy"}))


def paged_list(store: Store) -> Callable[[], int]:
    clients = [store.client(node) for node in range(3)]
    fill(clients[0], b"list/", 50_000)

    def read() -> int:
        revision = clients[0].call("Put", key=b"new").header.revision
        for page in range(100):
            span = prefix(b"list/") | {"key": b"list/%06d" % (500 * page)}
            equal(len(clients[page % 3].call("Range", **span, limit=500, revision=revision).kvs), 500)
        return 1

    return read


LOADS: dict[str, tuple[int, Load]] = {
    "prefix-compare": (1, contended(50, guarded_put)),
    "prefix-delete": (1, contended(50, put_or_delete)),
    "leased-key": (1, contended(300, lambda _: ("Put", {"key": b"leased", "lease": 1}))),
    "shared-key": (1, contended(300, lambda n: ("Txn", {"success": [put(b"shared"), put(b"own/%d" % n)]}))),
    "resumed-watches": (1, resumed_watches),
    "idle-streams": (1, idle_streams),
    "paged-list": (3, paged_list),
}


def measure(name: str) -> None:
    size, load = LOADS[name]
    stores: list[Store] = [Cluster(size), Etcd(size, durable=True)]
    rounds = [load(store) for store in stores]
    time.sleep(2)  # For the background work after the preparation.
    costs: list[list[float]] = [[], []]
    for side in (side for turn in range(ROUNDS) for side in (turn % 2, 1 - turn % 2)):
        before = cpu_ms(stores[side])
        requests = rounds[side]()
        costs[side].append((cpu_ms(stores[side]) - before) / requests)
    ratio = median(ours / theirs for ours, theirs in zip(*costs))
    print(f"{name}: {median(costs[0]):.3f} ms, etcd {median(costs[1]):.3f} ms, ratio {ratio:.2f}")
    for node in (node for store in stores for node in store.nodes):
        kill(node)


if __name__ == "__main__":
    with workspace():
        for chosen in sys.argv[1:] or LOADS:
            measure(chosen)
