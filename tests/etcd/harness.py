"""Processes and clusters for one test, in a temporary directory and on loopback addresses of its own."""

import os
import random
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, TypeVar

from wire import PATIENCE, Grpc

T = TypeVar("T")
HERE = Path(__file__).resolve().parent
SERVERS = (HERE.parents[1] / "target/servers").resolve()
RELEASED = f"{HERE.parents[1]}/target/releases/cee25f5/bin/"  # The programs of 0.5.0.
PASSWORD = "a:long-password"
cleanup = ExitStack()


@contextmanager
def workspace() -> Iterator[None]:
    """Ends all spawned processes afterwards. After a failure, shows their logs and keeps the directory."""
    home = Path(tempfile.mkdtemp(prefix="kv-etcd-"))
    os.chdir(home)
    os.environ["PATH"] = os.pathsep.join(
        [*(f"{SERVERS}/{name}/bin" for name in ("etcd", "kubernetes", "patroni")), os.environ["PATH"]]
    )
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    try:
        with cleanup:
            yield
    except BaseException:
        for log in sorted(home.glob("*.log")):
            print(f"--- {log}", *log.read_text(errors="replace").splitlines()[-8:], sep="\n")
        raise
    shutil.rmtree(home)


def run_checks(subject: T, *checks: Callable[[T], None]) -> None:
    chosen = [check for check in checks if sys.argv[1:] in ([], [check.__name__])]
    assert chosen, f"there is no check {sys.argv[1]}"
    for check in chosen:
        begin = time.monotonic()
        check(subject)
        print(f"{check.__name__}: ok, {time.monotonic() - begin:.1f} s")


def equal(actual: object, expected: object) -> None:
    assert actual == expected, f"\n     got {actual!r:.2000}\nexpected {expected!r:.2000}"


def until(what: str, probe: Callable[[], T], seconds: float = PATIENCE) -> T:
    """Retries until the probe neither fails nor returns something false."""
    deadline, failure = time.monotonic() + seconds, None
    while time.monotonic() < deadline:
        try:
            if result := probe():
                return result
        except Exception as error:
            failure = error
        time.sleep(0.2)
    raise AssertionError(f"timed out waiting for {what}") from failure


@contextmanager
def repeating(*steps: Callable[[], None]) -> Iterator[None]:
    """Repeats each step on its own thread while the block runs. A step that fails, fails the test."""
    done = threading.Event()

    def repeat(step: Callable[[], None]) -> None:
        while not done.wait(0.1):
            step()

    with ThreadPoolExecutor(len(steps)) as pool:
        futures = [pool.submit(repeat, step) for step in steps]
        try:
            yield
        finally:
            done.set()
            for future in futures:
                future.result()


def run(command: str, stdin: str = "", code: int = 0) -> str:
    """Returns the standard output, or the standard error if there is none."""
    result = subprocess.run(shlex.split(command), input=stdin, capture_output=True, text=True, timeout=3 * PATIENCE)
    assert result.returncode == code, result
    return (result.stdout or result.stderr).strip()


def spawn(name: str, command: str, **options: Any) -> subprocess.Popen[bytes]:
    with open(f"{name}.log", "ab") as log:
        process = subprocess.Popen(shlex.split(command), stdin=subprocess.DEVNULL, stdout=log, stderr=log, **options)
    cleanup.callback(kill, process)
    return process


def kill(process: subprocess.Popen[bytes]) -> None:
    process.kill()
    process.wait()


def new_host() -> str:
    """An address of its own lets a server keep fixed ports across restarts, whatever else runs on this machine."""
    return f"127.{random.randrange(80, 250)}.{random.randrange(256)}.{random.randrange(1, 255)}"


class Etcd:
    """A real etcd cluster. Unless it is `durable`, it does not sync."""

    def __init__(self, size: int = 1, durable: bool = False) -> None:
        hosts = [new_host() for _ in range(size)]
        members = ",".join(f"{host}=http://{host}:2380" for host in hosts)
        self.addresses = [f"{host}:2379" for host in hosts]
        self.nodes = [
            spawn("etcd", f"""etcd --name {host} --data-dir {host} --unsafe-no-fsync={not durable} --log-level error
                --listen-client-urls http://{host}:2379 --advertise-client-urls http://{host}:2379
                --listen-peer-urls http://{host}:2380 --initial-advertise-peer-urls http://{host}:2380
                --initial-cluster {members}""")
            for host in hosts
        ]
        until("etcd", lambda: self.client().call("Range", key=b"ready"))

    def client(self, node: int = 0) -> Grpc:
        return Grpc(self.addresses[node])


def start_etcd() -> str:
    return Etcd().addresses[0]


class Cluster:
    """Running nodes. With TLS, the administrator `root` has a password and a certificate."""

    def __init__(
        self, size: int, tls: bool = False, options: str = "", untouched: bool = False, programs: str = ""
    ) -> None:
        """An `untouched` cluster gets no etcd request, so it has no keyspace yet. `programs` may be `RELEASED`."""
        self.programs = programs
        self.hosts = [new_host() for _ in range(size)]
        self.addresses = [f"{host}:2379" for host in self.hosts]
        self.urls = [f"{'https' if tls else 'http'}://{address}" for address in self.addresses]
        self.founders = ",".join(f"{host}:7101" for host in self.hosts)
        self.tls, self.options = tls, options
        if tls:
            run(f"kv-node tls {'issue' if Path('certs').exists() else 'init'} {' '.join(self.hosts)}")
        self.nodes = [self.spawn(host) for host in self.hosts]
        if tls:
            run("kv-node tls issue --user root")
            self.kv("user add root --role admin", PASSWORD, certificate=self.hosts[0])
        if untouched:
            until("the port", lambda: self.client().call("MemberList").members)
        else:
            self.await_service()

    def spawn(self, host: str) -> subprocess.Popen[bytes]:
        return spawn(host, f"""{self.programs}kv-node start --founders {self.founders} --listen {host}:7101
            --admin {host}:7100 --etcd {host}:2379 --data-dir {host} --shards 4 --memory 512MiB --disk-reserve 64
            --bootstrap-wait-ms 0 {f'--tls certs/{host}' if self.tls else ''} {self.options}""")

    def restart(self, *nodes: int) -> None:
        for node in nodes:
            self.nodes[node] = self.spawn(self.hosts[node])
        self.await_service()

    def upgrade(self, between_steps: Callable[[], object]) -> None:
        """A rolling upgrade to the programs under test, and its finalization."""
        self.programs = ""
        for index, node in enumerate(self.nodes):
            node.terminate()
            equal(node.wait(PATIENCE), 0)
            self.restart(index)
            between_steps()
        until("the finalization", lambda: self.kv("cluster upgrade"))
        between_steps()

    def await_service(self) -> None:
        for node in range(len(self.nodes)):
            until(f"node {node} to serve", lambda: self.client(node).call("Range", key=b"ready"))

    def client(self, node: int = 0, certificate: str = "root.user", token: str = "") -> Grpc:
        return Grpc(self.addresses[node], self.tls, "" if token else certificate, token)

    def kv(self, command: str, stdin: str = "", certificate: str = "root.user", programs: str = "") -> str:
        login = f"--tls certs/{certificate}" if self.tls else ""
        return run(f"{programs}kv {command} --endpoints {self.founders} --timeout {PATIENCE} {login}", stdin)

    def add_user(self, name: str, prefix: str, password: bool = False) -> None:
        """Adds a user with a certificate, and a role of the same name that may write the prefix."""
        self.kv(f"role add {name}")
        self.kv(f"role grant {name} write etcd --prefix {{e}}{prefix}")
        self.kv(f"user add {name} --role {name} {'' if password else '--no-password'}", PASSWORD)
        run(f"kv-node tls issue --user {name}")


# For tests without faults: a stalled machine must cause neither elections nor timeouts.
PATIENT = "--leader-wait 20 --election-ms 3000"
