//! The round trips that an operation waits for, from the router or the gate on, and the bytes of long transactions.
//!
//! No shard is led by the node that issues the timestamps, which is the worst case.

use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use kv_router::{Call, TxnOp, TxnOptions};
use kv_types::op::Key;
use kv_types::txn::Age;

use crate::cluster::{Cluster, Shape};
use crate::{DELAY, USUAL, batch, keys, put, value};

/// The scripts of a queue of jobs, with as many keys and commands as those of BullMQ. As there, no key of a job is
/// declared.
const QUEUE: &str = "9 wait paused meta id done delayed active events marker";
const ADD: &str = "
    local id = redis.call('INCR', 'id')
    redis.call('HGET', 'meta', 'length')
    redis.call('HSET', 'job:' .. id, 'data', 'some')
    redis.call('XADD', 'events', 'MAXLEN', '~', 1000, '*', 'added', id)
    redis.call('HMGET', 'meta', 'paused', 'limit')
    redis.call('LPUSH', 'wait', id)
    redis.call('ZADD', 'marker', 0, 0)
    redis.call('XADD', 'events', 'MAXLEN', '~', 1000, '*', 'waiting', id)";
const TAKE: &str = "
    redis.call('HMGET', 'meta', 'paused', 'limit')
    redis.call('ZRANGEBYSCORE', 'delayed', 0, 1, 'LIMIT', 0, 1000)
    redis.call('LINDEX', 'wait', -1)
    local id = redis.call('RPOPLPUSH', 'wait', 'active')
    redis.call('SET', 'lock:' .. id, 'token', 'PX', 30000)
    redis.call('XADD', 'events', '*', 'active', id)
    redis.call('HSET', 'job:' .. id, 'begun', 1)
    redis.call('HINCRBY', 'job:' .. id, 'starts', 1)
    redis.call('ZADD', 'marker', 0, 0)
    return redis.call('HGETALL', 'job:' .. id)";
const FINISH: &str = "
    local id = redis.call('LINDEX', 'active', 0)
    redis.call('EXISTS', 'job:' .. id)
    redis.call('SCARD', 'children:' .. id)
    redis.call('GET', 'lock:' .. id)
    redis.call('DEL', 'lock:' .. id)
    redis.call('HMGET', 'job:' .. id, 'parent', 'twin')
    redis.call('LREM', 'active', -1, id)
    redis.call('HGET', 'meta', 'length')
    redis.call('XTRIM', 'events', 'MAXLEN', '~', 1000)
    redis.call('HINCRBY', 'job:' .. id, 'attempts', 1)
    redis.call('ZADD', 'done', 1, id)
    redis.call('HSET', 'job:' .. id, 'result', 'some')
    redis.call('XADD', 'events', '*', 'done', id)
    redis.call('HMGET', 'meta', 'paused', 'limit')
    redis.call('LLEN', 'wait')
    redis.call('LLEN', 'active')
    redis.call('ZRANGE', 'delayed', 0, 0)";

pub(crate) type Command = Vec<String>;

pub(crate) fn command(line: impl AsRef<str>) -> Command {
    line.as_ref().split(' ').map(String::from).collect()
}

fn eval(script: &str, keys: &str) -> Vec<Command> {
    vec![[vec!["EVAL".into(), script.into()], command(keys)].concat()]
}

fn multi(commands: impl IntoIterator<Item = Command>) -> Vec<Command> {
    [command("MULTI")].into_iter().chain(commands).chain([command("EXEC")]).collect()
}

/// Prints the median of some runs: the first one also finds leaders, and opens a session.
fn print_rounds(
    cluster: &mut Cluster,
    name: &str,
    work: &dyn Fn(&mut Cluster) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let mut times: Vec<Duration> = Vec::new();
    for _ in 0..5 {
        cluster.pass(Duration::from_millis(100))?;
        let begin = cluster.now;
        work(cluster)?;
        times.push(cluster.now.saturating_since(begin));
    }
    times.sort_unstable();
    println!("{name} rounds {}", times[2].div_duration_f64(2 * DELAY));
    Ok(())
}

fn read_and_write(cluster: &mut Cluster, pair: &[Key; 2]) -> anyhow::Result<()> {
    // As in `transact`.
    let mut options = TxnOptions::new(Age(1));
    options.defers_confirmation = true;
    let txn = cluster.router.begin_with(cluster.now, options);
    let reads = pair.clone().map(|key| TxnOp::GetForUpdate { key });
    let writes = pair.clone().map(|key| TxnOp::Put { key, value: value() });
    let mut ops = reads.into_iter().chain(writes).chain([TxnOp::Commit]);
    ops.try_for_each(|op| cluster.call(Call::Txn { txn, op }).map(drop))
}

pub(crate) fn count(dir: &Path) -> anyhow::Result<()> {
    let shape = Shape { delay: DELAY, tick: DELAY, ..USUAL };
    let cluster: &mut Cluster = &mut Cluster::start(shape, dir)?;
    cluster.part_leaders(USUAL.shard_count)?;
    let pair: [Key; 2] = keys(1).zip(keys(2)).next().context("shards have keys")?.into();
    let get = Call::Get { key: pair[0].clone() };
    for (name, call) in
        [("put", put(pair[0].clone())), ("get", get), ("batch", batch(pair.clone()))]
    {
        print_rounds(cluster, name, &|cluster| cluster.call(call.clone()).map(drop))?;
    }
    print_rounds(cluster, "transaction", &|cluster| read_and_write(cluster, &pair))?;

    let fields =
        |count: usize| format!("for at = 1, {count} do redis.call('HSET', KEYS[1], at, at) end");
    let each: &str = "for _, key in ipairs(KEYS) do redis.call('INCR', key) end";
    let turns: [(&str, Vec<Vec<Command>>); 8] = [
        ("incr", vec![vec![command("INCR count")]]),
        ("multi-1-key", vec![multi(["INCR count", "EXPIRE count 99"].map(command))]),
        ("script-1-key", vec![eval(&fields(10), "1 hash")]),
        ("multi-10-keys", vec![multi((0..10).map(|at| command(format!("INCR {at}"))))]),
        ("script-10-keys", vec![eval(each, "10 0 1 2 3 4 5 6 7 8 9")]),
        ("add-job", vec![eval(ADD, QUEUE)]),
        ("work-job", vec![eval(TAKE, QUEUE), eval(FINISH, QUEUE)]),
        ("pipeline", vec![(0..16).map(|at| command(format!("HSET hash:{at} a b"))).collect()]),
    ];
    for (name, turns) in turns {
        print_rounds(cluster, name, &|cluster| {
            turns.iter().try_for_each(|it| cluster.pipeline(it))
        })?;
    }
    for count in [100, 1_000, 10_000] {
        cluster.byte_count = 0;
        cluster.pipeline(&eval(&fields(count), &format!("1 long:{count}")))?;
        cluster.pass(Duration::from_millis(20))?;
        println!("script-{count} bytes {}", cluster.byte_count);
    }
    Ok(())
}
