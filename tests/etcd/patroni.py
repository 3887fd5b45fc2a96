"""Patroni with two real PostgreSQL servers, through the JSON gateway with TLS and a password.

With the argument `upgrade`, the nodes start as release 0.5.0, and are upgraded first.
"""

import json
import os
import shutil
import signal
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

from harness import PASSWORD, RELEASED, Cluster, cleanup, equal, kill, new_host, repeating, spawn, until, workspace

TTL = 20  # The shortest that Patroni allows, in seconds.
USER = "nobody" if os.geteuid() == 0 else None  # PostgreSQL does not run as root.


class Database:
    def __init__(self, name: str, cluster: Cluster) -> None:
        self.name, self.host, self.home = name, new_host(), Path(name).absolute()
        self.home.mkdir()
        shutil.copyfile("certs/ca.crt", self.home / "ca.crt")
        (self.home / "patroni.yml").write_text(json.dumps({
            "scope": "shop",
            "name": name,
            # Patroni must find the other nodes in the member list.
            "etcd3": {"hosts": cluster.addresses[:1], "protocol": "https", "cacert": f"{self.home}/ca.crt",
                      "username": "patroni", "password": PASSWORD},
            "restapi": {"listen": f"{self.host}:8008", "connect_address": f"{self.host}:8008"},
            "watchdog": {"mode": "off"},
            "bootstrap": {
                "dcs": {"ttl": TTL, "loop_wait": 2, "retry_timeout": 9, "postgresql": {"use_pg_rewind": True}},
                "initdb": ["no-sync", {"locale": "C"}],
            },
            "postgresql": {
                "listen": f"{self.host}:5432",
                "connect_address": f"{self.host}:5432",
                "data_dir": f"{self.home}/data",
                "pgpass": f"{self.home}/pgpass",
                "authentication": {"superuser": {"username": "postgres", "password": PASSWORD},
                                   "replication": {"username": "replicator", "password": PASSWORD}},
                "pg_hba": [f"host {database} all 127.0.0.0/8 scram-sha-256" for database in ("all", "replication")],
                "parameters": {"unix_socket_directories": "", "shared_buffers": "16MB"},
            },
        }))
        if USER:
            shutil.chown(self.home, USER)
        self.start()
        cleanup.callback(self.crash)

    def start(self) -> None:
        environment = {"PATH": os.environ["PATH"], "HOME": str(self.home)}
        self.patroni = spawn(self.name, "patroni patroni.yml", user=USER, cwd=self.home, env=environment)

    def crash(self) -> None:
        kill(self.patroni)
        pid_file = self.home / "data/postmaster.pid"
        with suppress(FileNotFoundError, ProcessLookupError):
            # This ends the backends too, without a checkpoint. A server in single-user mode negates its id.
            os.kill(abs(int(pid_file.read_text().split()[0])), signal.SIGQUIT)
            until("PostgreSQL to end", lambda: not pid_file.exists())

    def sql(self, statement: str) -> str:
        """Returns nothing if the server is down."""
        server = f"host={self.host} port=5432 user=postgres password={PASSWORD} connect_timeout=20"
        return subprocess.run(["psql", "-XAtc", statement, server], capture_output=True, text=True).stdout.strip()

    def is_primary(self) -> bool:
        return self.sql("SELECT pg_is_in_recovery()") == "f"


def replicate(primary: Database, replica: Database, table: str) -> None:
    equal(primary.sql(f"CREATE TABLE {table} AS SELECT 1"), "SELECT 1")
    until(f"{replica.name} to replicate", lambda: replica.sql(f"TABLE {table}") == "1", 180)


def main() -> None:
    os.chmod(".", 0o711)
    cluster = Cluster(3, tls=True, programs=RELEASED if sys.argv[1:] == ["upgrade"] else "")
    cluster.add_user("patroni", "/service/", password=True)
    first = Database("first", cluster)
    until("a primary", first.is_primary)
    second = Database("second", cluster)
    replicate(first, second, "at_start")
    samples: list[tuple[bool, bool]] = []

    def sample() -> None:
        samples.append((first.is_primary(), second.is_primary()))
        assert samples[-1] != (True, True), "there are two primaries"

    with repeating(sample):
        leader = cluster.client().call("Range", key=b"/service/shop/leader").kvs
        if cluster.programs:
            cluster.upgrade(lambda: time.sleep(5))
        for node in range(3):
            kill(cluster.nodes[node])
            time.sleep(TTL + 5)
            replicate(first, second, f"without_node_{node}")
            cluster.restart(node)
            equal(set(samples), {(True, False)})
        equal(cluster.client().call("Range", key=b"/service/shop/leader").kvs, leader)

        begin = time.monotonic()
        first.crash()
        until("the failover", second.is_primary)
        failover = time.monotonic() - begin
        # A primary that was only cut off would go on serving for `retry_timeout`.
        assert failover > TTL - 5, f"the lease ended after {failover:.1f} s"
        first.start()
        replicate(second, first, "after_failover")

        for node in (0, 1):
            kill(cluster.nodes[node])
        until("the primary to step down without a quorum", lambda: not second.is_primary())
        cluster.restart(0, 1)
        until("a primary", lambda: first.is_primary() or second.is_primary())
        primary, replica = (first, second) if first.is_primary() else (second, first)
        replicate(primary, replica, "after_outage")
    print(f"no failover in 3 node kills; failover {failover:.1f} s after the primary died, with a TTL of {TTL} s;",
          f"never two primaries in {len(samples)} samples")


if __name__ == "__main__":
    with workspace():
        main()
