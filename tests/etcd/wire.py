"""Bare gRPC and JSON clients that never retry, so that tests see exactly what a server answers."""

import json
import queue
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import grpc
import requests
from aetcd.rpc import kv_pb2, rpc_pb2
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

PATIENCE = 90  # Seconds; only a failing test waits this long.
Fields = dict[str, Any]
Message = Any  # The classes are made at run time.


def declare(package: str, service: str, methods: str, **messages: str) -> Any:
    """Declares a service that aetcd lacks. A method is NAME:REQUEST:RESPONSE, and a field is NAME:TYPE."""
    file = descriptor_pb2.FileDescriptorProto(name=package, package=package, syntax="proto3")
    file.dependency.extend([rpc_pb2.DESCRIPTOR.name, kv_pb2.DESCRIPTOR.name])
    for message, fields in messages.items():
        declared = file.message_type.add(name=message)
        for number, (name, kind) in enumerate((field.split(":") for field in fields.split()), 1):
            typed = {"type": f"TYPE_{kind.upper()}"} if kind.islower() else {"type": "TYPE_MESSAGE", "type_name": kind}
            declared.field.add(name=name, number=number, label="LABEL_OPTIONAL", **typed)
    calls = file.service.add(name=service).method
    for name, request, response in (method.split(":") for method in methods.split()):
        calls.add(name=name, input_type=request, output_type=response)
    return descriptor_pool.Default().AddSerializedFile(file.SerializeToString()).services_by_name[service]


HEADER = "header:.etcdserverpb.ResponseHeader"
SERVICES = [
    *rpc_pb2.DESCRIPTOR.services_by_name.values(),
    declare(
        "v3lockpb", "Lock", "Lock:Claim:Held Unlock:Key:Done",
        Claim="name:bytes lease:int64", Held=f"{HEADER} key:bytes", Key="key:bytes", Done=HEADER,
    ),
    declare(
        "v3electionpb", "Election",
        "Campaign:Claim:Won Proclaim:Act:Done Resign:Act:Done Leader:Claim:Current Observe:Claim:Current",
        Claim="name:bytes lease:int64 value:bytes", Key="name:bytes key:bytes rev:int64 lease:int64", Done=HEADER,
        Won=f"{HEADER} leader:Key", Act="leader:Key value:bytes", Current=f"{HEADER} kv:.mvccpb.KeyValue",
    ),
]
METHODS = {method.name: method for service in SERVICES for method in service.methods}


def request(method: str, fields: Fields) -> Message:
    return message_factory.GetMessageClass(METHODS[method].input_type)(**fields)


def prefix(key: bytes) -> Fields:
    return {"key": key, "range_end": key[:-1] + bytes([key[-1] + 1])}


def put(key: bytes, value: bytes = b"") -> Fields:
    return {"request_put": {"key": key, "value": value}}


@contextmanager
def rejected(code: str, text: str = "") -> Iterator[None]:
    try:
        yield
    except grpc.RpcError as error:
        # Clients recognize etcd's own errors by their whole text.
        matches = error.details() == text if text.startswith("etcdserver:") else text in error.details()
        assert error.code().name == code and matches, f"expected {code} {text!r}, got {error}"
    else:
        raise AssertionError(f"expected {code} {text!r}, but the call succeeded")


class Grpc:
    """One connection. `certificate` names a directory in certs."""

    def __init__(self, address: str, tls: bool = False, certificate: str = "", token: str = "") -> None:
        # Without BDP probes the receive window stays small, so a client that stops reading blocks the server.
        options = [("grpc.use_local_subchannel_pool", 1), ("grpc.enable_retries", 0), ("grpc.http2.bdp_probe", 0),
                   ("grpc.max_receive_message_length", -1)]
        self.metadata = [("token", token)] if token else []
        if tls:
            files = ["ca.crt", *([f"{certificate}/tls.key", f"{certificate}/tls.crt"] if certificate else [])]
            credentials = grpc.ssl_channel_credentials(*(Path("certs", file).read_bytes() for file in files))
            self.channel = grpc.secure_channel(address, credentials, options)
        else:
            self.channel = grpc.insecure_channel(address, options)

    def stub(self, shape: str, name: str) -> Any:
        method = METHODS[name]
        return getattr(self.channel, shape)(
            f"/{method.containing_service.full_name}/{name}",
            lambda message: message.SerializeToString(),
            message_factory.GetMessageClass(method.output_type).FromString,
        )

    def call(self, method: str, /, **fields: Any) -> Message:
        return self.stub("unary_unary", method)(request(method, fields), PATIENCE, self.metadata)

    def begin(self, method: str, /, **fields: Any) -> Any:
        """Returns a future."""
        return self.stub("unary_unary", method).future(request(method, fields), PATIENCE, self.metadata)

    def stream(self, method: str, /, **fields: Any) -> Any:
        return self.stub("unary_stream", method)(request(method, fields), PATIENCE, self.metadata)

    def values(self, key: bytes) -> dict[bytes, bytes]:
        return {kv.key: kv.value for kv in self.call("Range", **prefix(key)).kvs}

    def watch(self, **fields: Any) -> "WatchStream":
        stream = WatchStream(self)
        stream.send(create_request=fields)
        created = next(stream.responses)
        assert created.created and not created.canceled, created
        return stream


class WatchStream:
    def __init__(self, client: Grpc) -> None:
        self.requests: queue.Queue[Message] = queue.Queue()
        stub = client.stub("stream_stream", "Watch")
        self.responses = stub(iter(self.requests.get, None), 3 * PATIENCE, client.metadata)

    def send(self, **fields: Any) -> None:
        self.requests.put(request("Watch", fields))

    def events(self, count: int) -> list[Message]:
        events: list[Message] = []
        while len(events) < count:
            response = next(self.responses)
            assert not response.canceled, response
            events += response.events
        return events

    def close(self) -> None:
        self.responses.cancel()
        self.requests.put(None)


class Http:
    def __init__(self, url: str, certificate: str = "", authorization: str = "", ca: str = "certs/ca.crt") -> None:
        self.url, self.session = url, requests.Session()
        self.session.trust_env, self.session.verify = False, ca
        if certificate:
            self.session.cert = (f"certs/{certificate}/tls.crt", f"certs/{certificate}/tls.key")
        if authorization:
            self.session.headers["Authorization"] = authorization

    def send(self, method: str, path: str, body: Fields | None = None, **options: Any) -> requests.Response:
        return self.session.request(method, self.url + path, json=body, timeout=PATIENCE, **options)

    def lines(self, method: str, path: str, body: Fields | None = None, **options: Any) -> Iterator[Fields]:
        with self.send(method, path, body, stream=True, **options) as response:
            assert response.ok, response.text
            yield from (json.loads(line) for line in response.iter_lines(None) if line)
