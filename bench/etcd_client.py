"""A minimal gRPC client of etcd for `transfers`.

The clients share the machine with the servers, so a general gRPC library for Python would take CPU time from etcd
that the native clients of the other stores do not take from theirs. This one sends one small request at a time, which
needs neither header compression nor flow control. The field numbers are those of etcd's `rpc.proto`.
"""

import collections
import socket
import struct
from typing import NamedTuple

# Frame types and flags of HTTP/2 (RFC 9113).
DATA, HEADERS, RESET, SETTINGS, PING, GO_AWAY, WINDOW_UPDATE = 0, 1, 3, 4, 6, 7, 8
END_STREAM, ACK, END_HEADERS = 1, 1, 4
INITIAL_WINDOW_SIZE = 4
WINDOW_BYTES = 2**30
# etcd's default limit is 128.
OPERATIONS_PER_TXN = 100


class Row(NamedTuple):
    key: bytes
    revision: int
    value: bytes


def varint(number: int) -> bytes:
    encoded = bytearray()
    while number >= 0x80:
        encoded.append(number & 0x7F | 0x80)
        number >>= 7
    encoded.append(number)
    return bytes(encoded)


def field(number: int, value: int | bytes) -> bytes:
    if isinstance(value, int):
        return varint(number << 3) + varint(value)
    return varint(number << 3 | 2) + varint(len(value)) + value


def read_varint(message: bytes, offset: int) -> tuple[int, int]:
    """Returns a number and the offset after it."""
    number = shift = 0
    while True:
        byte = message[offset]
        offset += 1
        number |= (byte & 0x7F) << shift
        if byte < 0x80:
            return number, offset
        shift += 7


def parse(message: bytes) -> dict[int, list]:
    """The values of each field of a Protocol Buffers message."""
    fields = collections.defaultdict(list)
    offset = 0
    while offset < len(message):
        tag, offset = read_varint(message, offset)
        value, offset = read_varint(message, offset)
        if tag & 7 == 2:
            end = offset + value
            value = message[offset:end]
            offset = end
        fields[tag >> 3].append(value)
    return fields


def rows_of(range_response: bytes) -> list[Row]:
    return [Row(row[1][0], row[3][0], row[5][0]) for row in map(parse, parse(range_response)[2])]


def prefix_range(prefix: bytes) -> bytes:
    return field(1, prefix) + field(2, prefix + b"\xff")


def put_on_success(key: bytes, value: bytes) -> bytes:
    return field(2, field(2, field(1, key) + field(2, value)))


def frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
    return struct.pack(">IBI", len(payload) << 8 | kind, flags, stream) + payload


def header(name: bytes, value: bytes) -> bytes:
    return bytes([0, len(name)]) + name + bytes([len(value)]) + value


COMMON_HEADERS = b"".join(
    header(name, value)
    for name, value in [
        (b":method", b"POST"),
        (b":scheme", b"http"),
        (b":authority", b"etcd"),
        (b"content-type", b"application/grpc"),
    ]
)


class Connection:
    """A connection to a member on this machine. Every failure is an `OSError`."""

    def __init__(self, port: int):
        self.socket = socket.create_connection(("127.0.0.1", port), timeout=60)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.reader = self.socket.makefile("rb")
        self.stream = -1
        self.socket.sendall(
            b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
            + frame(SETTINGS, 0, 0, struct.pack(">HI", INITIAL_WINDOW_SIZE, WINDOW_BYTES))
            + frame(WINDOW_UPDATE, 0, 0, struct.pack(">I", WINDOW_BYTES))
        )

    def __enter__(self) -> "Connection":
        return self

    def __exit__(self, *_) -> None:
        self.reader.close()
        self.socket.close()

    def call(self, method: bytes, request: bytes) -> bytes:
        self.stream += 2
        headers = header(b":path", b"/etcdserverpb." + method) + COMMON_HEADERS
        body = struct.pack(">BI", 0, len(request)) + request
        frames = frame(HEADERS, END_HEADERS, self.stream, headers) + frame(DATA, END_STREAM, self.stream, body)
        self.socket.sendall(frames)
        response = bytearray()
        while len(head := self.reader.read(9)) == 9:
            length_and_kind, flags, _ = struct.unpack(">IBI", head)
            kind = length_and_kind & 0xFF
            payload = self.reader.read(length_and_kind >> 8)
            if kind == DATA:
                response += payload
            elif kind in (SETTINGS, PING) and not flags & ACK:
                self.socket.sendall(frame(kind, ACK, 0, payload if kind == PING else b""))
            elif kind == HEADERS and flags & END_STREAM and response:
                return bytes(response[5:])
            # A call that fails ends without a message.
            elif kind in (RESET, GO_AWAY) or (kind == HEADERS and flags & END_STREAM):
                break
        raise OSError(f"etcd did not respond to {method.decode()} with a result")

    def is_leader(self) -> bool:
        status = parse(self.call(b"Maintenance/Status", b""))
        member_id = parse(status[1][0])[2]
        return status[4] == member_id

    def get(self, key: bytes, is_serializable: bool = False) -> Row:
        return rows_of(self.call(b"KV/Range", field(1, key) + field(7, is_serializable)))[0]

    def scan(self, prefix: bytes) -> list[Row]:
        return rows_of(self.call(b"KV/Range", prefix_range(prefix)))

    def reset(self, prefix: bytes, keys: list[bytes], value: bytes) -> None:
        """Replaces all keys that have a prefix."""
        self.call(b"KV/DeleteRange", prefix_range(prefix))
        for first in range(0, len(keys), OPERATIONS_PER_TXN):
            puts = [put_on_success(key, value) for key in keys[first : first + OPERATIONS_PER_TXN]]
            self.call(b"KV/Txn", b"".join(puts))

    def swap(self, rows: list[Row], values: list[bytes]) -> list[Row]:
        """Writes new values if no row has changed, and returns nothing. Otherwise returns the current rows."""
        request = b""
        for row, value in zip(rows, values):
            has_same_revision = field(1, field(2, 2) + field(3, row.key) + field(6, row.revision))
            get_on_failure = field(3, field(1, field(1, row.key)))
            request += has_same_revision + put_on_success(row.key, value) + get_on_failure
        response = parse(self.call(b"KV/Txn", request))
        has_succeeded = response[2] == [1]
        if has_succeeded:
            return []
        return [rows_of(parse(operation)[1][0])[0] for operation in response[3]]
