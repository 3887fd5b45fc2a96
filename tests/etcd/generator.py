"""Random requests, valid and invalid."""

import random
from collections.abc import Iterator
from itertools import combinations, product

from wire import Fields

KEYS = sorted([b"\0", b"a", b"a\0", b"a/", b"a/1", b"a/2", b"a0", b"b", b"b{x}", b"b\xff", b"c", b"\xff", b"\xff\xff",
               *(b"m/%d" % number for number in range(10))])
VALUES = [b"", b"\0", b"1", b"10", b"2", b"\xff\xfe", b"long" * 40]
LEASES = [1, 2, 2**63 - 1, -7]
FUTURE = 2**53 - 1


def covers(span: Fields, key: bytes) -> bool:
    end = span.get("range_end")
    return bool(span["key"] <= key and (end == b"\0" or key < end) if end else key == span["key"])


def leaves(op: Fields, kind: str) -> Iterator[Fields]:
    if kind in op:
        yield op[kind]
    if txn := op.get("request_txn"):
        for child in txn["success"] + txn["failure"]:
            yield from leaves(child, kind)


def has_duplicate(txn: Fields) -> bool:
    """Whether some path puts a key that it also deletes or puts elsewhere."""

    def collides(one: Fields, other: Fields) -> bool:
        writes = [*leaves(other, "request_put"), *leaves(other, "request_delete_range")]
        return any(covers(write, put["key"]) for put, write in product(leaves(one, "request_put"), writes))

    return any(
        any(collides(one, other) or collides(other, one) for one, other in combinations(branch, 2))
        or any(has_duplicate(op["request_txn"]) for op in branch if "request_txn" in op)
        for branch in (txn["success"], txn["failure"])
    )


class Generator(random.Random):
    # The test keeps these current, so that compares and past revisions hit their boundaries.
    first = compacted = newest = 0
    stored: dict[bytes, Fields]

    def chance(self, probability: float) -> bool:
        return self.random() < probability

    def flags(self, **probabilities: float) -> Fields:
        return {name: True for name, probability in probabilities.items() if self.chance(probability)}

    def key(self) -> bytes:
        return b"" if self.chance(0.005) else self.choice(KEYS[:8] if self.chance(0.4) else KEYS)

    def span(self, ranged: float) -> Fields:
        if not self.chance(ranged):
            return {"key": self.key()}
        low, high = sorted([self.key(), self.key()], reverse=self.chance(0.05))
        return {"key": low, "range_end": self.choice([high, high, high + b"\0", b"\0"])}

    def revision(self) -> int:
        recent = [self.newest - self.randrange(age) for age in (2, 5, 10, 20, 20, 50)]
        return max(self.first, self.choice([*recent, self.compacted - self.randrange(2)]))

    def any_revision(self) -> int:
        return self.choice([FUTURE, -1]) if self.chance(0.08) else self.revision()

    def put(self) -> Fields:
        fields = {"key": self.key(), **self.flags(prev_kv=0.4, ignore_value=0.05, ignore_lease=0.05)}
        if "ignore_value" not in fields or self.chance(0.1):
            fields["value"] = self.choice(VALUES)
        if self.chance(0.25):
            fields["lease"] = self.choice(LEASES)
        return fields

    def range(self) -> Fields:
        fields = self.span(0.75) | self.flags(keys_only=0.15, count_only=0.1, serializable=0.1)
        if self.chance(0.4):
            fields["limit"] = self.choice([1, 1, 2, 3, 5, 100, -1])
        if self.chance(0.25):
            fields["revision"] = self.any_revision()
        if self.chance(0.4):
            # Go's sort keeps ties in order only up to 12 elements, and keys never tie.
            is_stable = sum(covers(fields, key) for key in KEYS) <= 12
            fields |= {"sort_order": self.randrange(3), "sort_target": self.randrange(5) if is_stable else 0}
        for bound in ("min_mod", "max_mod", "min_create", "max_create"):
            if self.chance(0.07):
                fields[f"{bound}_revision"] = self.any_revision()
        return fields

    def delete_range(self) -> Fields:
        return self.span(0.15) | self.flags(prev_kv=0.5)

    def compare(self) -> Fields:
        fields, target = self.span(0.2), self.randrange(5)
        name, operand = [
            ("version", self.randrange(4)),
            ("create_revision", self.choice([0, self.any_revision()])),
            ("mod_revision", self.choice([0, self.any_revision()])),
            ("value", self.choice(VALUES)),
            ("lease", self.choice([0, *LEASES])),
        ][target]
        if self.chance(0.6):
            operand = self.stored.get(fields["key"], {}).get(name, operand)
        operands = {name: operand} if self.chance(0.95) else {}
        return fields | {"target": target, "result": self.choice([0, 0, 1, 2, 3]), **operands}

    def op(self, depth: int) -> Fields:
        if depth < 3 and self.chance(0.15):
            return {"request_txn": self.txn(depth + 1)}
        make = self.choice([self.put, self.put, self.range, self.range, self.delete_range])
        return {f"request_{make.__name__}": make()}

    def txn(self, depth: int = 0) -> Fields:
        return {
            "compare": [self.compare() for _ in range(self.choice([0, 1, 1, 1, 2, 3]))],
            "success": [self.op(depth) for _ in range(self.randrange(5))],
            "failure": [self.op(depth) for _ in range(self.randrange(4))],
        }

    def guarded_write(self) -> Fields:
        """The shapes that Kubernetes sends, for which the server has a fast path."""
        key, make = self.key(), self.choice([self.put, self.put, self.delete_range])
        target, name = self.choice([(0, "version"), (1, "create_revision"), (2, "mod_revision"), (2, "mod_revision")])
        current = self.stored.get(key, {}).get(name, 0)
        return {
            "compare": [{"key": key, "target": target, name: self.choice([current, current, 0, self.revision()])}],
            "success": [{f"request_{make.__name__}": make() | {"key": key}}],
            "failure": [{"request_range": {"key": key}}] * self.randrange(2),
        }

    def watch(self) -> Fields:
        fields = self.span(0.7) | self.flags(prev_kv=0.5) | {"filters": self.choice([[], [], [], [0], [1], [0, 1]])}
        if self.chance(0.6):
            fields["start_revision"] = self.newest + 1 if self.chance(0.15) else self.revision()
        if self.chance(0.2):
            fields["watch_id"] = self.randrange(1, 4)
        return fields

    def request(self) -> tuple[str, Fields]:
        lease = {"ID": self.choice(LEASES)}
        choices = [
            (22, "Put", self.put),
            (22, "Range", self.range),
            (5, "DeleteRange", self.delete_range),
            (25, "Txn", self.txn),
            (10, "Txn", self.guarded_write),
            (4, "Watch", self.watch),
            (0.7, "Compact", lambda: {"revision": self.any_revision(), "physical": self.chance(0.5)}),
            (7, "LeaseGrant", lambda: lease | {"TTL": self.choice([3600, 7200, 86400, 9_000_000_001])}),
            (2, "LeaseRevoke", lambda: lease),
            (1, "LeaseKeepAlive", lambda: lease),
            (3, "LeaseTimeToLive", lambda: lease | self.flags(keys=0.8)),
            (1, "LeaseLeases", lambda: {}),
        ]
        _, method, make = self.choices(choices, [weight for weight, _, _ in choices])[0]
        return method, make()
