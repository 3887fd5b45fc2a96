"""The generated text of the benchmarks page and the README."""

import math
from statistics import median

# Every other figure is a rate or a time, for which zero means that nothing was measured.
MAY_BE_ZERO = {"aborts_per_commit", "failed_puts"}

# A workload and its number of clients.
Case = tuple[str, int]


class BadResult(Exception):
    """A measurement is missing or empty."""


class Samples:
    """The samples of one part: one for each case, store and round, in the order of the rounds."""

    def __init__(self, result: dict):
        self.samples = result["samples"]
        self.rounds = result["rounds"]
        if not self.samples:
            raise BadResult("there are no samples")

    def cases(self) -> list[Case]:
        return list(dict.fromkeys((sample["case"], sample["clients"]) for sample in self.samples))

    def values(self, case: Case, store: str, figure: str = "per_second") -> list[float]:
        values = [
            sample["figures"].get(figure)
            for sample in self.samples
            if (sample["case"], sample["clients"]) == case and sample["store"] == store
        ]
        if len(values) != self.rounds:
            raise BadResult(f"{store} has {len(values)} samples of {case} instead of {self.rounds}")
        for value in values:
            if value is None or not math.isfinite(value) or (value <= 0 and figure not in MAY_BE_ZERO):
                raise BadResult(f"{store} has the value {value} for {figure} of {case}")
        return values

    def median(self, case: Case, store: str, figure: str = "per_second") -> str:
        return number(median(self.values(case, store, figure)))

    def ratio(self, case: Case, store: str, other: str, figure: str = "per_second") -> str:
        return ratio(self.values(case, store, figure), self.values(case, other, figure))


def number(value: float, digits: int = 3) -> str:
    """Rounds to a few significant digits, because the others would be noise."""
    if value == 0:
        return "0"
    rounded = float(f"{value:.{digits}g}")
    decimals = digits - 1 - math.floor(math.log10(rounded))
    return f"{rounded:,.{max(0, decimals)}f}"


def with_range(values: list[float], digits: int = 3) -> str:
    return f"{number(median(values), digits)} ({number(min(values), digits)} to {number(max(values), digits)})"


def ratio(own: list[float], other: list[float]) -> str:
    """Divides round by round, so that a slow moment of the machine cancels out."""
    return with_range([dividend / divisor for dividend, divisor in zip(own, other)], 2)


def table(headings: list[str], rows: list[list[str]]) -> str:
    lines = ["| " + " | ".join(cells) + " |" for cells in [headings, *rows]]
    lines.insert(1, "|---|" + "---:|" * (len(headings) - 1))
    return "\n".join(lines)


def speed(samples: Samples) -> str:
    rows = []
    for case in samples.cases():
        rates = [samples.median(case, store) for store in ("kv", "etcd")]
        latencies = [samples.median(case, store, "p99_ms") for store in ("kv", "etcd")]
        rows.append([*map(str, case), *rates, samples.ratio(case, "kv", "etcd"), *latencies])
    headings = ["Operation", "Clients", "kv (ops/s)", "etcd (ops/s)", "kv / etcd", "kv p99 (ms)", "etcd p99 (ms)"]
    plot = "![Latency against throughput for kv and etcd, by number of clients](../latency-throughput.svg)"
    return f"{table(headings, rows)}\n\n{plot}"


def transfers(samples: Samples) -> str:
    rows = []
    for case in samples.cases():
        for store in ("kv", "etcd", "PostgreSQL"):
            label = f"{case[0]}, {case[1]} {'client' if case[1] == 1 else 'clients'}" if store == "kv" else ""
            aborts = median(samples.values(case, store, "aborts_per_commit"))
            rate = with_range(samples.values(case, store))
            rows.append([label, store, rate, f"{aborts:.2f}", samples.median(case, store, "p99_ms")])
    return table(["Workload", "Store", "Commits/s", "Aborts per commit", "p99 (ms)"], rows)


def etcd_api(samples: Samples) -> str:
    measures = [
        ("Puts per second", ("put", 64), "per_second"),
        ("Compare-and-swaps per second", ("swap", 64), "per_second"),
        ("Gets per second", ("get", 64), "per_second"),
        ("Time to list all objects (ms)", ("list", 1), "p50_ms"),
        ("Time from a put to its watch event (ms)", ("watch", 1), "p50_ms"),
    ]
    rows = []
    for label, case, figure in measures:
        medians = [samples.median(case, store, figure) for store in ("kv", "etcd")]
        rows.append([label, str(case[1]), *medians, samples.ratio(case, "kv", "etcd", figure)])
    return table(["Measure", "Clients", "kv", "etcd", "kv / etcd"], rows)


def redis_api(samples: Samples) -> str:
    rows = []
    for case in samples.cases():
        rates = [samples.median(case, store) for store in ("kv", "Redis")]
        is_read = case[0].startswith("`GET`")
        feed = "" if is_read else samples.ratio(case, "kv with a feed", "kv")
        rows.append([case[0], *rates, samples.ratio(case, "kv", "Redis"), feed])
    return table(["Workload", "kv (ops/s)", "Redis (ops/s)", "kv / Redis", "kv with a change feed / without"], rows)


def scaling(samples: Samples) -> str:
    base = samples.values(samples.cases()[0], "kv", "server_cpu_us")
    rows = []
    for case in samples.cases():
        relative = ratio(samples.values(case, "kv", "server_cpu_us"), base) if rows else "1"
        rows.append([case[0], samples.median(case, "kv", "server_cpu_us"), relative])
    return table(["Cluster", "CPU time of all nodes per put (µs)", "Relative to the first row"], rows)


def failover(samples: Samples) -> str:
    [case] = samples.cases()
    rows = [[store, with_range(samples.values(case, store, "stall_ms"))] for store in ("kv", "etcd")]
    return table(["Store", "Write stall (ms)"], rows)


def restart(samples: Samples) -> str:
    [case] = samples.cases()
    rows = []
    for store in ("kv", "etcd"):
        stalls = [with_range(samples.values(case, store, figure), 2) for figure in ("quiet_stall_ms", "stall_ms")]
        rows.append([store, *stalls, f"{sum(samples.values(case, store, 'failed_puts')):,.0f}"])
    return table(["Store", "Stall before the restart (ms)", "Stall during it (ms)", "Failed puts, all rounds"], rows)


TABLES = {
    "speed": speed,
    "transfers": transfers,
    "etcd-api": etcd_api,
    "redis-api": redis_api,
    "scaling": scaling,
    "failover": failover,
    "restart": restart,
}


def describe_run(results: list[dict]) -> str:
    setup = results[0]["setup"]
    dates = " and ".join(sorted({result["date"] for result in results}))
    kind = "virtual" if setup["is_virtual"] else "physical"
    fsync_ms = number(median(result["fsync_ms"] for result in results), 2)
    others = max(result["others_percent"] for result in results)
    steal = max(result["steal_percent"] for result in results)
    peers = ", ".join(f"{peer} {setup[peer]}" for peer in ("etcd", "Redis", "PostgreSQL"))
    lines = [
        f"- **Date:** {dates}",
        f"- **Versions:** kv {setup['kv']}, {peers}",
        f"- **Machine:** {setup['cores']} {kind} cores ({setup['cpu']}), {setup['memory_gib']} GiB of memory, "
        f"Linux {setup['linux']}",
        f"- **Disk:** {setup['file_system']}, {fsync_ms} ms to write and sync 4 KiB",
        f"- **Interference:** at most {others:.1f}% of the CPU time went to other processes, "
        f"and {steal:.1f}% to steal time",
    ]
    return "\n".join(lines)


def summary(parts: dict[str, Samples], setup: dict) -> str:
    """The table of the README."""
    measures = [
        ("Durable puts per second, 64 clients", "speed", ("put", 64), "per_second"),
        ("Linearizable gets per second, 64 clients", "speed", ("get", 64), "per_second"),
        ("YCSB A operations per second, 64 clients", "speed", ("ycsb-a", 64), "per_second"),
        ("Transactions per second, 64 clients on 10,000 accounts", "transfers", ("10,000 accounts", 64), "per_second"),
        ("Transactions per second, 64 clients on 10 accounts", "transfers", ("10 accounts", 64), "per_second"),
        ("Write stall after the leader is killed (ms)", "failover", ("kill", 64), "stall_ms"),
    ]
    rows = []
    for label, part, case, figure in measures:
        cells = [parts[part].median(case, store, figure) for store in ("kv", "etcd")]
        postgresql = parts[part].median(case, "PostgreSQL") if part == "transfers" else ""
        rows.append([label, *cells, postgresql])
    title = f"Three nodes and their clients on {setup['cores']} cores"
    return table([title, "kv", f"etcd {setup['etcd']}", f"PostgreSQL {setup['PostgreSQL']}"], rows)
