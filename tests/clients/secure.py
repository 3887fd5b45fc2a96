"""redis-py with TLS and a login, against a closed cluster of one node. Usage: secure.py KV_NODE"""

import socket
import subprocess
import sys
import tempfile
from pathlib import Path

import redis

NODE = Path(sys.argv[1])
PASSWORD = "a pässword"


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as server:
        return server.getsockname()[1]


def check(home: str, port: int) -> None:
    def connect(**login: object) -> redis.Redis:
        return redis.Redis("localhost", port, ssl=True, ssl_ca_certs=f"{home}/certs/ca.crt", **login)

    for protocol in (2, 3):
        r = connect(username="root", password=PASSWORD, protocol=protocol, decode_responses=True)
        assert r.set("key", "value") and r.get("key") == "value" and r.acl_whoami() == "root"
        tls = {"ssl": True, "ssl_ca_certs": f"{home}/certs/ca.crt", "protocol": protocol}
        reader = {"username": "ann", "password": PASSWORD, **tls}
        sentinel = redis.Sentinel([("localhost", port)], sentinel_kwargs=reader)
        assert sentinel.discover_master("kv") == ("localhost", port)
        assert sentinel.master_for("kv", **reader).get("key") == b"value"
    for login, expected in [
        ({}, redis.AuthenticationError),
        ({"username": "root", "password": "wrong"}, redis.AuthenticationError),
        ({"username": "ann", "password": PASSWORD}, redis.exceptions.NoPermissionError),
    ]:
        try:
            connect(retry=None, **login).set("key", "other")
        except expected:
            continue
        raise AssertionError(f"{login} may write")


with tempfile.TemporaryDirectory() as home:
    address, port = f"127.0.0.1:{free_port()}", free_port()
    subprocess.run([NODE, "tls", "init", "node"], cwd=home, check=True, stdout=subprocess.DEVNULL)
    options = f"--id 1 --peers 1={address} --listen {address} --redis 127.0.0.1:{port} --data-dir data --disk-reserve 64"
    options += f" --redis-sentinel kv --redis-advertise localhost:{port}"
    node = subprocess.Popen([NODE, "start", "--tls", "certs/node", *options.split()], cwd=home, stderr=subprocess.DEVNULL)
    try:
        for user, role in [("root", "admin"), ("ann", "reader")]:
            words = f"user add {user} --role {role} --tls certs/node --endpoints {address} --timeout 60".split()
            subprocess.run([NODE.with_name("kv"), *words], cwd=home, check=True, input=PASSWORD.encode())
        check(home, port)
    finally:
        node.terminate()
        node.wait()
print("redis-py works with TLS, users and Sentinel discovery")
