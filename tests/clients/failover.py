"""redis-py behind Sentinel discovery, started by failover.mjs. Usage: failover.py PORT...

Prints the port of its node each time a write, a blocking pop and a published message have all arrived.
"""

import itertools
import sys
import time

import redis

sentinel = redis.Sentinel([("127.0.0.1", int(port)) for port in sys.argv[1:]], sentinel_kwargs={"retry": None})
# There is no socket timeout, so only the node can make this client move.
client = sentinel.master_for("kv", socket_timeout=None, decode_responses=True)
subscriber = client.pubsub(ignore_subscribe_messages=True)
subscriber.subscribe("python")

for turn in itertools.count():
    try:
        port = client.info("server")["tcp_port"]
        client.rpush("python", turn)
        assert client.blpop("python")
        client.publish("python", turn)
        while message := subscriber.get_message(timeout=1):
            if message["data"] == str(turn):
                print(port, flush=True)
                break
    except (redis.ConnectionError, redis.exceptions.ClusterDownError, redis.exceptions.TryAgainError):
        pass
    except redis.ResponseError as error:
        if not str(error).startswith("UNKNOWN"):
            raise
    time.sleep(0.05)
