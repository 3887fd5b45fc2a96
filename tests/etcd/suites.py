"""The test suites of etcd and of its Python clients. suites/expected.txt lists the tests that do not pass.

KV_TEST_SERVER=etcd runs them against etcd instead, to tell its failures from ours.
"""

import os
import re
import shutil
import subprocess
import sys
import tarfile
import tempfile
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from xml.etree import ElementTree

from harness import HERE, kill, new_host, spawn, until, workspace
from wire import Grpc

WORK = (HERE.parents[1] / "target/etcd/suites").resolve()
IS_CONTROL = os.environ.get("KV_TEST_SERVER") == "etcd"
# The files of each Go package. The others test the administration of members, users, TLS and alarms.
GO_FILES = {
    "clientv3/integration": "kv lease leasing mirror namespace txn watch watch_fragment",
    "integration": "v3_barrier v3_double_barrier v3_election v3_grpc v3_health v3_lease v3_lock v3_queue v3_stm "
    "v3_watch v3election_grpc v3lock_grpc",
}
GO_SOURCE = Path("/usr/share/gocode/src/go.etcd.io/etcd")

LISTED = [line.split() for line in (HERE / "suites/expected.txt").read_text().splitlines() if line and line[0] != "#"]
FAILING = {name for kind, name in LISTED if kind == "fails" and not IS_CONTROL}
LEFT_OUT = {name for kind, name in LISTED if kind == "left-out"}

Result = tuple[str, str]  # passed, failed or skipped, and the output.


@dataclass
class PythonSuite:
    package: str
    tests: str
    requirements: list[str]
    url_variable: str
    options: list[str] = field(default_factory=list)


PYTHON_SUITES = {
    # The serializable tests of two suites stop every process named etcd.
    "python-etcd3": PythonSuite(
        "etcd3==0.12.0", "tests/test_etcd3.py",
        ["protobuf==3.20.3", "tenacity==6.1.0", "grpcio", "six", "mock", "hypothesis"],
        "PYTHON_ETCD_HTTP_URL", ["-k", "not serializable and not auth", "-p", "patient_hypothesis"],
    ),
    "aetcd": PythonSuite(
        "aetcd==1.0.0", "tests/integration", ["aetcd==1.0.0", "pytest-asyncio", "pytest-mock"],
        "TEST_ETCD_HTTP_URL", ["-k", "not serializable"],
    ),
    "etcd3gw": PythonSuite(
        "etcd3gw==2.8.0", "etcd3gw/tests/test_etcd3gw.py", ["etcd3gw==2.8.0", "oslotest", "testtools"],
        "ETCD_ENDPOINT",
    ),
}


def server_command(host: str) -> str:
    if IS_CONTROL:
        client, peer = f"http://{host}:2379", f"http://{host}:2380"
        return f"""etcd --data-dir DATA_DIR --log-level error --listen-client-urls {client}
            --advertise-client-urls {client} --listen-peer-urls {peer} --initial-advertise-peer-urls {peer}
            --initial-cluster default={peer}"""
    return f"""kv-node start --founders {host}:7101 --listen {host}:7101 --etcd {host}:2379 --data-dir DATA_DIR
        --shards 1 --memory 1GiB --disk-reserve 64 --bootstrap-wait-ms 0"""


def install_go() -> None:
    root = WORK / "go"
    copy = root / "src/go.etcd.io/etcd"
    shutil.rmtree(copy, ignore_errors=True)
    shutil.copytree(GO_SOURCE, copy)
    adapter = (HERE / "suites/adapter.go").read_text()
    (copy / "integration/adapter.go").write_text(adapter)
    original = (copy / "integration/cluster.go").read_text()
    for receiver, method in re.findall(r"(?m)^func (\(\w \*(?:cluster|member)\)) (\w+)", adapter):
        original = original.replace(f"func {receiver} {method}(", f"func {receiver} replaced{method}(")
    (copy / "integration/cluster.go").write_text(original)
    env = os.environ | {"GO111MODULE": "off", "GOPATH": f"{root}:/usr/share/gocode", "GOCACHE": f"{root}/cache"}
    for package in GO_FILES:
        build = ["/usr/bin/go", "test", "-c", "-vet=off", "-o", f"{root}/{package}.test", f"go.etcd.io/etcd/{package}"]
        subprocess.run(build, env=env | {"CGO_ENABLED": "0", "GOFLAGS": ""}, check=True)


def install_python(name: str) -> None:
    suite, root = PYTHON_SUITES[name], WORK / name
    if (root / "installed").exists() and (root / "installed").read_text() == repr(suite):
        return
    shutil.rmtree(root, ignore_errors=True)
    subprocess.run([sys.executable, "-m", "venv", root / "venv"], check=True)
    pip = [root / "venv/bin/pip", "-q", "--disable-pip-version-check"]
    subprocess.run([*pip, "install", "pytest", "pytest-timeout", *suite.requirements], check=True)
    source_only = ["--no-deps", "--no-binary", suite.package.split("==")[0]]
    subprocess.run([*pip, "download", *source_only, "--dest", root, suite.package], check=True)
    with tarfile.open(next(root.glob("*.tar.gz"))) as archive:
        archive.extractall(root / "source", filter="data")
    (root / "installed").write_text(repr(suite))


def run_go_test(name: str) -> Result:
    package, test = name.rsplit("/", 1)
    # Some tests that fail wait for ever.
    host, seconds = new_host(), 10 if name in FAILING else 90
    env = os.environ | {"SERVER_COMMAND": server_command(host), "SERVER_ADDRESS": f"{host}:2379"}
    env |= {"SERVER_FLAG_PREFIX": "--" if IS_CONTROL else "--etcd-", "RUST_LOG": "error"}
    command = [WORK / f"go/{package}.test", "-test.v", f"-test.timeout={seconds}s", f"-test.run=^{test}$"]
    with tempfile.TemporaryDirectory(dir=".") as directory:
        output = subprocess.run(command, cwd=directory, env=env | {"TMPDIR": "."}, capture_output=True, text=True)
    verdict = re.search(rf"(?m)^--- (PASS|SKIP): {test} ", output.stdout)
    outcome = {"PASS": "passed", "SKIP": "skipped"}[verdict[1]] if verdict else "failed"
    return outcome, output.stdout[:1500] + output.stderr[:500]


def run_go(only: set[str] | None) -> dict[str, Result]:
    names = [
        f"{package}/{test}"
        for package, files in GO_FILES.items()
        for file in files.split()
        for test in re.findall(r"(?m)^func (Test\w+)", (GO_SOURCE / package / f"{file}_test.go").read_text())
    ]
    names = [name for name in names if name not in LEFT_OUT and (only is None or name in only)]
    # Most of them wait for timers.
    with ThreadPoolExecutor(1 if only else 6) as pool:
        return dict(zip(names, pool.map(run_go_test, names)))


def run_python(name: str, only: set[str] | None) -> dict[str, Result]:
    suite, root = PYTHON_SUITES[name], WORK / name
    Path("patient_hypothesis.py").write_text(
        "from hypothesis import HealthCheck, settings\n"
        "settings.register_profile('patient', suppress_health_check=list(HealthCheck), deadline=None,"
        " max_examples=20)\n"
        "settings.load_profile('patient')\n"
    )
    # Some tests connect to this address whatever they are told. It is ours, in a network namespace.
    server = spawn(name, server_command("127.0.0.1").replace("DATA_DIR", tempfile.mkdtemp(dir=".")))
    until("the server", lambda: Grpc("127.0.0.1:2379").call("Range", key=b"ready"))
    env = os.environ | {suite.url_variable: "http://127.0.0.1:2379", "PYTHONPATH": f"{Path.cwd()}:."}
    env["ETCDCTL_API"] = "3"
    report = Path(f"{name}.xml").resolve()
    options = ["-o", "addopts=", "-o", "asyncio_mode=auto", "--timeout=120", f"--junitxml={report}", *suite.options]
    [source] = (root / "source").iterdir()
    output = subprocess.run(
        [root / "venv/bin/pytest", "-q", *options, suite.tests], cwd=source, env=env, capture_output=True, text=True
    )
    kill(server)
    assert output.returncode in (0, 1), output.stdout + output.stderr
    results: dict[str, Result] = {}
    for case in ElementTree.parse(report).iter("testcase"):
        problems = [child for child in case if child.tag in ("failure", "error", "skipped")]
        outcome = "passed" if not problems else "skipped" if problems[0].tag == "skipped" else "failed"
        test = f"{name}/{case.attrib['classname'].split('.')[-1]}.{case.attrib['name']}"
        if test not in LEFT_OUT and (only is None or test in only):
            results[test] = outcome, "".join(child.get("message", "")[:1000] for child in problems)
    return results


def judge(suite: str, run: Callable[[set[str] | None], dict[str, Result]]) -> bool:
    """Returns whether exactly the listed tests fail."""
    results = run(None)

    def surprises() -> set[str]:
        return {name for name, (outcome, _) in results.items() if (outcome == "failed") != (name in FAILING)}

    # Many tests allow a second for a step, which a busy machine can exceed with any server.
    for _ in range(2):
        if surprises():
            print("running again:", *sorted(surprises()))
            results |= run(surprises())
    for name in sorted(surprises()):
        print(f"--- {name} {results[name][0]} unexpectedly", results[name][1], sep="\n")
    counts = Counter(outcome for outcome, _ in results.values())
    print(f"{suite}: {counts['passed']} passed, {counts['failed']} failed, {counts['skipped']} skipped")
    return counts["passed"] > 0 and not surprises()


def main() -> None:
    is_inside = sys.argv[1:2] == ["--in-namespace"]
    everything = ["etcd", *PYTHON_SUITES] if os.environ.get("KV_TEST_SCALE") == "full" else ["etcd"]
    chosen = sys.argv[1 + is_inside :] or everything
    assert set(chosen) <= {"etcd", *PYTHON_SUITES}, f"the suites are etcd, {', '.join(PYTHON_SUITES)}"
    if not is_inside:
        for name in chosen:
            install_go() if name == "etcd" else install_python(name)
        unshare = ["unshare", "--net", *([] if os.geteuid() == 0 else ["--map-root-user"])]
        os.execvp("unshare", [*unshare, sys.executable, "-u", __file__, "--in-namespace", *chosen])
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    with workspace():
        verdicts = [
            judge(name, run_go if name == "etcd" else partial(run_python, name)) for name in chosen
        ]
        assert all(verdicts), "the results differ from suites/expected.txt"


if __name__ == "__main__":
    main()
