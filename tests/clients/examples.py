"""redis-py, a job queue and a rate limiter, used as their manuals show."""

import math
import os
import subprocess
import sys
import time

import limits
import redis
import rq

URL = os.environ["REDIS_URL"]


def everyday(protocol: int) -> None:
    r = redis.Redis.from_url(URL, protocol=protocol, decode_responses=True)
    assert r.flushall() and r.ping() and r.info()["redis_version"]
    assert r.set("foo", "bar", ex=100) and r.get("foo") == "bar" and 0 < r.ttl("foo") <= 100
    assert r.hset("user", mapping={"name": "Ann", "age": 29}) == 2
    assert r.hgetall("user") == {"name": "Ann", "age": "29"}
    assert r.pipeline().set("n", 5).incr("n").rpush("l", "a").execute() == [True, 6, 1]
    assert list(r.blpop("l", timeout=1)) == ["l", "a"]
    r.zadd("scores", {"ann": 2.5, "bob": 1})
    assert [tuple(it) for it in r.zrange("scores", 0, -1, withscores=True)] == [("bob", 1), ("ann", 2.5)]
    assert sorted(r.scan_iter(count=1)) == ["foo", "n", "scores", "user"]

    def double(pipe: redis.client.Pipeline) -> None:
        number = int(pipe.get("n"))
        pipe.multi()
        pipe.set("n", number * 2)

    r.transaction(double, "n")
    assert r.register_script("return redis.call('GET', KEYS[1]) * ARGV[1]")(keys=["n"], args=[5]) == 60
    with r.lock("lock", timeout=10) as lock:
        assert lock.extend(5) and not r.lock("lock").acquire(blocking=False)
    assert not r.exists("lock")
    r.xgroup_create("events", "group", mkstream=True)
    entry = r.xadd("events", {"kind": "click"})
    assert entry in str(r.xreadgroup("group", "ann", {"events": ">"}, block=1000))
    assert r.xack("events", "group", entry) == 1
    with r.pubsub() as subscriber:
        subscriber.subscribe("news")
        assert subscriber.get_message(timeout=30)["type"] == "subscribe"
        assert r.publish("news", "hello") == 1
        assert subscriber.get_message(timeout=30)["data"] == "hello"


def job_queue() -> None:
    # redis-py gives up a blocking read after 5 seconds, which a worker can need to start.
    queue = rq.Queue(connection=redis.Redis.from_url(URL, socket_timeout=90))
    first = queue.enqueue(math.factorial, 5)
    second = queue.enqueue(math.sqrt, 16, depends_on=first)
    failing = queue.enqueue(math.sqrt, -1, retry=rq.Retry(max=1))
    worker = subprocess.Popen([sys.executable, "-m", "rq.cli", "worker", "--quiet", "--url", URL], stderr=subprocess.PIPE)
    try:
        assert second.latest_result(timeout=60).return_value == 4 and first.return_value() == 120
        # The worker waits in a blocking pop by now.
        assert queue.enqueue(time.sleep, 0.1).latest_result(timeout=60)
        assert queue.enqueue(math.factorial, 3).latest_result(timeout=60).return_value == 6
        assert failing in queue.failed_job_registry
    finally:
        worker.terminate()
        worker.communicate()
    assert worker.returncode == 0


def rate_limiter() -> None:
    storage, limit = limits.storage.storage_from_string(URL), limits.parse("3/day")
    for name, strategy in limits.strategies.STRATEGIES.items():
        limiter = strategy(storage)
        assert [limiter.hit(limit, name) for _ in range(5)] == [True] * 3 + [False] * 2, name
        assert limiter.get_window_stats(limit, name).remaining == 0
    assert storage.reset() >= 3


def cache() -> None:
    cached = redis.Redis.from_url(URL, protocol=3, cache_config=redis.cache.CacheConfig())
    assert cached.set("cached", 1) and cached.get("cached") == b"1"
    redis.Redis.from_url(URL).set("cached", 2)
    deadline: float = time.monotonic() + 30
    while cached.get("cached") != b"2":
        assert time.monotonic() < deadline, "the cached value was never invalidated"
        time.sleep(0.01)


everyday(2)
everyday(3)
cache()
job_queue()
rate_limiter()
print(f"redis-py {redis.__version__}, RQ {rq.__version__} and limits {limits.__version__} work")
