"""A real kube-apiserver stores its objects on three nodes, over mutual TLS, while they are killed in turn.

With the argument `upgrade`, the nodes start as release 0.5.0, and are upgraded first.
"""

import random
import sys
import time
from collections import Counter
from pathlib import Path
from typing import Any

from harness import PASSWORD, RELEASED, Cluster, equal, kill, new_host, repeating, run, spawn, until, workspace
from wire import Fields, Http, rejected

MAPS, EVENTS = (f"/api/v1/namespaces/default/{kind}" for kind in ("configmaps", "events"))
KILLS = 6


class Apiserver:
    def __init__(self, cluster: Cluster, cache: bool) -> None:
        self.host = new_host()
        self.process = spawn(f"apiserver-{self.host}", f"""kube-apiserver
            --etcd-servers {','.join(cluster.urls)} --etcd-cafile certs/ca.crt
            --etcd-certfile certs/kubernetes.user/tls.crt --etcd-keyfile certs/kubernetes.user/tls.key
            --etcd-compaction-interval 15s --event-ttl 10s --lease-reuse-duration-seconds 1 --watch-cache={cache}
            --bind-address {self.host} --advertise-address {self.host} --endpoint-reconciler-type none
            --cert-dir {self.host} --token-auth-file tokens.csv --authorization-mode RBAC
            --service-account-key-file accounts.key --service-account-signing-key-file accounts.key
            --service-account-issuer https://{self.host} --service-cluster-ip-range 127.79.0.0/24""")
        until("kube-apiserver", lambda: self.http().send("GET", "/readyz").ok, 300)
        until("the default namespace", lambda: self.get("/api/v1/namespaces/default"))

    def http(self) -> Http:
        return Http(f"https://{self.host}:6443", authorization=f"Bearer {PASSWORD}", ca=f"{self.host}/apiserver.crt")

    def get(self, path: str, **query: Any) -> Fields:
        response = self.http().send("GET", path, params=query)
        assert response.ok, response.text
        return dict(response.json())

    def pages(self) -> list[Fields]:
        pages = [self.get(MAPS, limit=37)]
        while token := pages[-1]["metadata"].get("continue"):
            pages.append(self.get(MAPS, limit=37, **{"continue": token}))
        return pages

    def objects(self) -> dict[str, Fields]:
        pages = until("a paged list", self.pages)
        objects = {item["metadata"]["name"]: content(item) for page in pages for item in page["items"]}
        remaining = len(objects)
        for page in pages:
            remaining -= len(page["items"])
            equal(page["metadata"].get("remainingItemCount", 0), remaining)
            equal(version(page), version(pages[0]))
        return objects


def version(item: Fields) -> int:
    return int(item["metadata"]["resourceVersion"])


def content(item: Fields) -> Fields:
    return {"version": version(item), "data": item.get("data")}


class Watcher:
    """Builds its view from events alone. It never lists again, since that would hide a lost event."""

    def __init__(self, server: Apiserver) -> None:
        self.server, self.version = server, version(server.get(MAPS))
        self.view: dict[str, Fields] = {}
        self.seen: list[int] = []

    def follow(self) -> None:
        query = {"watch": 1, "resourceVersion": self.version, "timeoutSeconds": 8}
        for event in self.server.http().lines("GET", MAPS, params=query):
            kind, item = event["type"], event["object"]
            assert kind != "ERROR" and version(item) > self.version, event
            name, self.version = item["metadata"]["name"], version(item)
            assert (self.view.pop(name, None) is None) == (kind == "ADDED"), event
            if kind != "DELETED":
                self.view[name] = content(item)
            self.seen.append(self.version)


class Load:
    def __init__(self, servers: list[Apiserver]) -> None:
        self.servers, self.created = servers, 0
        self.outcomes: list[tuple[str, int]] = []
        self.acknowledged: dict[str, Fields | None] = {}  # None for a deleted object.
        self.versions: set[int] = set()
        assert self.write("POST", MAPS, {"metadata": {"name": "counter"}, "data": {"count": "0"}})

    def write(self, method: str, path: str, body: Fields | None = None) -> Fields | None:
        response = random.choice(self.servers).http().send(method, path, body)
        self.outcomes.append((method, min(response.status_code, 500)))
        assert response.ok or self.outcomes[-1] in (("PUT", 409), (method, 500)), response.text
        if response.ok and method != "DELETE":
            self.versions.add(version(response.json()))
        return response.json() if response.ok else None

    def create(self) -> None:
        self.created += 1
        name = f"map-{self.created}"
        if item := self.write("POST", MAPS, {"metadata": {"name": name}, "data": {"text": name * 50}}):
            if self.created % 4:
                self.acknowledged[name] = content(item)
            elif self.write("DELETE", f"{MAPS}/{name}"):
                self.acknowledged[name] = None

    def increment(self) -> None:
        item = until("the counter", lambda: random.choice(self.servers).get(f"{MAPS}/counter"))
        time.sleep(random.random() / 10)  # Leaves time for a conflict.
        self.write("PUT", f"{MAPS}/counter", item | {"data": {"count": str(int(item["data"]["count"]) + 1)}})

    def check_list(self, server: Apiserver) -> dict[str, Fields]:
        acknowledged, objects = dict(self.acknowledged), server.objects()
        for name, expected in acknowledged.items():
            equal((name, objects.get(name)), (name, expected))
        return objects

    def await_progress(self) -> None:
        goal = len(self.acknowledged) + 30
        until("more objects", lambda: len(self.acknowledged) >= goal)
        for server in self.servers:
            self.check_list(server)


def create_event(server: Apiserver) -> bool:
    event = {"metadata": {"generateName": "event-"}, "involvedObject": {"namespace": "default"}}
    return server.http().send("POST", EVENTS, event).ok and bool(server.get(EVENTS)["items"])


def main() -> None:
    cluster = Cluster(3, tls=True, programs=RELEASED if sys.argv[1:] == ["upgrade"] else "")
    cluster.add_user("kubernetes", "")
    run("openssl genrsa -out accounts.key 2048")
    Path("tokens.csv").write_text(f"{PASSWORD},tester,1,system:masters\n")
    # The watch cache is the default and depends on progress requests. Without it, every list and watch reaches us.
    servers = [Apiserver(cluster, cache=True), Apiserver(cluster, cache=False)]
    watchers, load = [Watcher(server) for server in servers], Load(servers)
    with repeating(*(watcher.follow for watcher in watchers)):
        with repeating(load.create, load.increment, load.increment):
            if cluster.programs:
                cluster.upgrade(lambda: (until("an event", lambda: create_event(servers[0])), load.await_progress()))
            for turn in range(KILLS):
                until("an event", lambda: create_event(servers[0]))
                kill(cluster.nodes[turn % 3])
                load.await_progress()
                cluster.restart(turn % 3)
                load.await_progress()
            first = min(load.versions)
            until("a compaction", lambda: cluster.client().begin("Range", key=b"a", revision=first).exception())
        for watcher in watchers:
            until("a watcher's view to equal a list", lambda: watcher.view == servers[1].objects())
            equal(load.versions - set(watcher.seen), set())
    equal(watchers[0].seen, watchers[1].seen)
    objects = load.check_list(servers[0])
    equal(load.check_list(servers[1]), objects)

    outcomes, count = Counter(load.outcomes), int(objects["counter"]["data"]["count"])
    assert outcomes["PUT", 409] and 0 <= count - outcomes["PUT", 200] <= outcomes["PUT", 500], (count, outcomes)
    equal(servers[0].http().send("POST", MAPS, {"metadata": {"name": "counter"}}).status_code, 409)
    with rejected("OUT_OF_RANGE", "etcdserver: mvcc: required revision has been compacted"):
        cluster.client().call("Range", key=b"a", revision=first)
    old = {"resourceVersion": first, "resourceVersionMatch": "Exact"}
    equal(servers[1].http().send("GET", MAPS, params=old).status_code, 410)
    until("the events to expire", lambda: not servers[0].get(EVENTS)["items"])
    print(f"{KILLS} kills: {len(load.versions)} acknowledged creates and updates, {outcomes['PUT', 409]} conflicts,",
          f"{sum(status == 500 for _, status in load.outcomes)} unknown outcomes,",
          f"{len(watchers[0].seen)} events at each watcher, {len(objects)} objects")


if __name__ == "__main__":
    with workspace():
        main()
