//! Bytes in and bytes out: a gate with scripted clients and a scripted store, without any process.
//!
//! These tests pin the order of requests to the store and of replies. The meaning of the single commands is
//! tested against a real cluster, in `tests/` of the workspace.

mod failover;
mod support;

use kv_gate::ClientId;
use kv_types::id::{NodeId, ShardId, Timestamp};
use kv_types::meeting::{self, Message, Serial};
use kv_types::op::{Found, Value, WriteResult};
use kv_types::read::{Fetched, Lookup, Lookups};
use kv_types::rng::Rng;
use kv_types::txn::{AbortReason, Grant};
use kv_types::values::{Datum, Done, ErrorKind, Held, Moment, Output, Trial};
use kv_types::wire::{ClientReply, Refusal, TxnReply};

use support::World;

const NOW: ClientReply = ClientReply::Timestamp(Timestamp(7));
const PUT: ClientReply = ClientReply::Written(WriteResult::Put { version: Timestamp(8) });
const COMMITTED: ClientReply = ClientReply::Txn(TxnReply::Committed { commit_ts: Timestamp(9) });
const ROLLED_BACK: ClientReply = ClientReply::Txn(TxnReply::RolledBack);
const POP: &str = "update q List(Pop(Front, 1))";

fn found(text: &'static str) -> ClientReply {
    ClientReply::Read(Some(Found { version: Timestamp(1), value: Value::String(text.into()) }))
}

fn done(output: Output) -> ClientReply {
    ClientReply::Done(Done { moment: None, result: Ok(output) }.into())
}

/// The result of an operation within a transaction.
fn tried(output: Output) -> ClientReply {
    let done = Done { moment: Some(Moment { at: Timestamp(7), lag_ms: 0 }), result: Ok(output) };
    let trial = Trial { done, after: Some(Held::String("5".into())), work: 0 };
    ClientReply::Txn(TxnReply::Tried { grant: Grant(1), trial: trial.into() })
}

/// The heads of keys that hold these strings.
fn fetched(strings: &[&'static str]) -> ClientReply {
    let heads = strings.iter().map(|it| (Timestamp(1), Some(Datum::String((*it).into()))));
    let fetched = Fetched { heads: heads.collect(), rows: Some(Vec::new()) };
    ClientReply::Txn(TxnReply::Fetched { grant: Grant(1), fetched: fetched.into() })
}

fn met(reply: meeting::Reply) -> ClientReply {
    ClientReply::Meeting(reply.into())
}

/// Sends each input on a connection of its own, whole and byte by byte. The store must not be asked.
#[track_caller]
fn check(table: &[(&str, &str)]) {
    for (input, output) in table {
        for step in [input.len(), 1] {
            let (mut world, [a]) = World::new();
            input.as_bytes().chunks(step).for_each(|part| _ = world.send(a, part));
            world.gets(a, output).end();
        }
    }
}

/// Lets a client wait for the empty list `q`, as the first one of its gate.
fn block(world: &mut World, client: ClientId, request: &str) {
    world.send(client, request).store("pass q", met(meeting::Reply::Done));
    world.store(POP, done(Output::Items(Vec::new()))).store("timestamp", NOW);
    world.store("wait q", met(meeting::Reply::Later)).asks(&["wait q"]);
}

#[test]
fn arrays_and_lines_are_requests_however_they_are_cut() {
    check(&[
        ("*1\r\n$4\r\nPING\r\n", "+PONG|"),
        ("*2\r\n$4\r\necho\r\n$4\r\na\r\nb\r\n", "$4|a|b|"),
        ("ping\r\nPING\n", "+PONG|+PONG|"),
        ("echo 'a b'\necho \"\\x41\"\n", "$3|a b|$1|A|"),
        ("\r\n*0\r\n*-1\r\nping\n", "+PONG|"),
        ("ping\n*1\r\n$4\r\nPI", "+PONG|"),
    ]);
}

#[test]
fn a_protocol_error_ends_the_connection_behind_the_earlier_replies() {
    check(&[
        ("ping\n*x\r\nping\n", "+PONG|-ERR Protocol error: invalid multibulk length|<close>"),
        ("*1\r\n:1\r\n", "-ERR Protocol error: expected '$', got ':'|<close>"),
        ("*1\r\n$-1\r\n", "-ERR Protocol error: invalid bulk length|<close>"),
        ("echo 'a\n", "-ERR Protocol error: unbalanced quotes in request|<close>"),
        ("quit\nping\n", "+OK|<close>"),
        (
            "POST /\nset k v\n",
            "-ERR this port speaks Redis' protocol; HTTP has the option --http|<close>",
        ),
    ]);
}

#[test]
fn a_wrong_command_keeps_the_connection() {
    check(&[
        ("nope a\nping\n", "-ERR unknown command 'nope', with args beginning with: 'a' |+PONG|"),
        ("get\nping\n", "-ERR wrong number of arguments for 'get' command|+PONG|"),
        ("get a b\n", "-ERR wrong number of arguments for 'get' command|"),
        ("set k v nx xx\n", "-ERR syntax error|"),
        ("zadd z nx xx 1 m\n", "-ERR XX and NX options at the same time are not compatible|"),
        ("blpop q -1\n", "-ERR timeout is negative|"),
    ]);
}

#[test]
fn hello_chooses_the_version_of_replies_from_its_own_on() {
    let (mut world, [a, b]) = World::new();
    assert!(world.send(a, "hello 3\n").take(a).starts_with("%7|$6|server|"));
    assert!(world.send(b, "hello 2\n").take(b).starts_with("*14|$6|server|"));
    for (client, null) in [(a, "_|"), (b, "$-1|")] {
        world.send(client, "get k\n").store("get k", ClientReply::Read(None)).gets(client, null);
    }
    world.send(a, "hello 4\nclient getname\n").gets(a, "-NOPROTO unsupported protocol version|_|");
    world.send(a, "reset\nclient getname\n").gets(a, "+RESET|$-1|").end();
}

#[test]
fn a_command_begins_when_the_one_before_it_has_ended() {
    let (mut world, [a, b]) = World::new();
    world.send(a, "set k v\nget k\nping\n").asks(&["put k v"]);
    world.send(b, "ping\n").gets(b, "+PONG|").gets(a, "");
    world.store("put k v", PUT).store("get k", found("v")).gets(a, "+OK|$1|v|+PONG|").end();
}

fn lookups(results: Vec<Lookup>) -> ClientReply {
    ClientReply::ReadMany(Lookups { at: Timestamp(7), results })
}

#[test]
fn reads_of_a_pipeline_share_a_timestamp_and_keep_their_order() {
    let (mut world, [a]) = World::new();
    let [x, z] = ["get x at 7", "get z at 7"];
    let partly: ClientReply = lookups(vec![Lookup::Skipped, Lookup::Missing]);
    world.send(a, "get x\nget y\nget z\n").store("gets x y z", partly).asks(&[x, z]);
    world.store(z, found("2")).gets(a, "");
    world.store(x, found("1")).gets(a, "$1|1|$-1|$1|2|").end();
}

#[test]
fn sets_of_a_pipeline_commit_together_and_after_a_refusal_one_by_one() {
    let (mut world, [a]) = World::new();
    let full = || ClientReply::Refused(ErrorKind::KeyspaceFull.because("full").into());
    world.send(a, "set x 1\nset y 2\n").store("commit x y", COMMITTED).gets(a, "+OK|+OK|");
    world.send(a, "set x 1\nset y 2\n").store("commit x y", full());
    world.store("Rollback", ROLLED_BACK);
    world.store("put x 1", full()).store("put y 2", PUT).gets(a, "-OOM full|+OK|").end();
}

/// The client may have sent its pipeline again, and newer values behind it.
#[test]
fn no_set_runs_behind_one_that_was_given_up_after_a_hang_up() {
    let (mut world, [a]) = World::new();
    let full = ClientReply::Refused(ErrorKind::KeyspaceFull.because("full").into());
    world.send(a, "set x 1\nset y 2\n").store("commit x y", full).store("Rollback", ROLLED_BACK);
    let replies: String = world.asks(&["put x 1"]).send(a, "").pass_ms(60_000).take(a);
    let last = "|-CLUSTERDOWN an earlier command was given up; nothing was changed|<close>";
    assert!(replies.starts_with("-UNKNOWN ") && replies.ends_with(last), "{replies}");
}

#[test]
fn sets_with_long_lifetimes_join_a_batch_and_fetch_nothing() {
    let (mut world, [a]) = World::new();
    world.send(a, "set x 1 ex 10\nset y 2\n").store("timestamp", NOW);
    world.store("commit x y", COMMITTED).gets(a, "+OK|+OK|");
    world.send(a, "set x 1 px 9999\nset y 2\n").store("timestamp", NOW);
    world.store("fetch x y", fetched(&["1", "2"])).store("commit x y", COMMITTED);
    world.gets(a, "+OK|+OK|").end();
}

#[test]
fn refusals_of_the_store_get_the_codes_of_redis() {
    let wrong_type = "-WRONGTYPE Operation against a key holding the wrong kind of value|";
    let no_space = Refusal::NoSpace { node: NodeId(1) };
    let out_of_memory = format!("-OOM {no_space}; nothing was changed|");
    for (request, call, refusal, reply) in [
        ("get k\n", "get k", ErrorKind::WrongType.because("a list").into(), wrong_type),
        ("set k v\n", "put k v", no_space, &out_of_memory),
    ] {
        let (mut world, [a]) = World::new();
        world.send(a, request).store(call, ClientReply::Refused(refusal)).gets(a, reply).end();
    }
}

#[test]
fn a_silent_store_fails_a_read_and_leaves_a_write_unknown() {
    for (request, code) in [("get k\n", "-CLUSTERDOWN "), ("set k v\n", "-UNKNOWN ")] {
        let (mut world, [a]) = World::new();
        let reply: String = world.send(a, request).pass_ms(20_000).take(a);
        assert!(reply.starts_with(code), "{reply}");
    }
}

#[test]
fn a_command_waits_four_seconds_for_a_leader() {
    let no_leader = ClientReply::Refused(Refusal::NotLeader { shard: ShardId(1), hint: None });
    for request in ["get k\n", "incr k\n"] {
        let (mut world, [a]) = World::new();
        world.send(a, request);
        let mut after_ms = |millis: u64| {
            (0..millis / 10).for_each(|_| _ = world.answer_all(&no_leader).pass_ms(10));
            world.take(a)
        };
        assert_eq!(after_ms(3_900), "");
        let reply = after_ms(400);
        assert!(reply.starts_with("-CLUSTERDOWN ") || reply.starts_with("-UNKNOWN "), "{reply}");
    }
}

/// The driver closes a connection that stays silent in this state.
#[test]
fn only_a_client_with_half_a_request_is_in_a_request() {
    let (mut world, [a]) = World::new();
    for (bytes, expected) in [("ping\n", false), ("*1\r\n$4\r\npi", true), ("ng\r\n", false)] {
        world.send(a, bytes).tell(|gate| assert_eq!(gate.is_in_request(a), expected, "{bytes:?}"));
    }
}

#[test]
fn a_refused_request_spoils_its_transaction() {
    let aborted = "-EXECABORT Transaction discarded because of previous errors.|";
    let arity = "-ERR wrong number of arguments for 'get' command|";
    check(&[
        ("multi\nset k v\nget\nexec\n", &format!("+OK|+QUEUED|{arity}{aborted}")),
        ("multi\nsubscribe c\nget\nexec\n", &format!("+OK|+QUEUED|{arity}{aborted}")),
        ("get\nmulti\nping\nexec\n", &format!("{arity}+OK|+QUEUED|*1|+PONG|")),
        ("multi\nmulti\nping\nexec\n", "+OK|-ERR MULTI calls can not be nested|+QUEUED|*1|+PONG|"),
        ("multi\nset k v\ndiscard\nexec\n", "+OK|+QUEUED|+OK|-ERR EXEC without MULTI|"),
    ]);
}

#[test]
fn an_aborted_transaction_runs_again_and_is_answered_once() {
    let (mut world, [a]) = World::new();
    world.send(a, "multi\nincr n\nincr n\n").gets(a, "+OK|+QUEUED|+QUEUED|").asks(&[]);
    world.send(a, "exec\n").store("timestamp", NOW).store("fetch n", fetched(&["1"]));
    world.store("commit n", ClientReply::Txn(TxnReply::Aborted(AbortReason::GivenUp))).gets(a, "");
    world.store("timestamp", NOW).store("fetch n", fetched(&["5"])).gets(a, "");
    world.store("commit n", COMMITTED).gets(a, "*2|:6|:7|").end();
}

#[test]
fn an_error_leaves_only_when_the_leader_has_confirmed_its_rows() {
    let (mut world, [a]) = World::new();
    world
        .send(a, "rpoplpush x y\n")
        .store("timestamp", NOW)
        .store("fetch x y", fetched(&["1", "2"]));
    world
        .gets(a, "")
        .store("Confirm", ClientReply::Txn(TxnReply::Alive))
        .store("Rollback", ROLLED_BACK);
    assert!(world.take(a).starts_with("-WRONGTYPE"));
}

#[test]
fn a_slow_script_runs_on_workers_until_it_is_tried_again() {
    let (mut world, [a]) = World::new();
    let mut count_jobs = |loops: u32| {
        world.send(
            a,
            format!("eval \"redis.call('ping') for _ = 1, ARGV[1] do end return 1\" 0 {loops}\n"),
        );
        world.pass_ms(10).gets(a, ":1|");
        std::mem::take(&mut world.job_count)
    };
    // Both slices run on a worker. Two failures in a row lengthen the stay, and a success is a fresh start.
    for (worker_runs, recovers) in [(8, false), (64, true), (8, true)] {
        assert_eq!(count_jobs(1_000_000), 2);
        (1..worker_runs).for_each(|_| assert_eq!(count_jobs(1), 2));
        if recovers {
            assert_eq!(count_jobs(1), 0);
        }
    }
}

#[test]
fn scripts_that_wait_for_one_key_share_its_lock_and_a_commit() {
    let (mut world, [a, b, c]) = World::new();
    for client in [a, b, c] {
        world.send(client, "eval \"return redis.call('incr', KEYS[1])\" 1 n\n");
    }
    world.store("timestamp", NOW).store("fetch n", fetched(&["4"])).gets(a, "").gets(c, "");
    // The later scripts arrived after the first timestamp was requested.
    world.store("timestamp", NOW);
    world.store("commit n", COMMITTED).gets(a, ":5|").gets(b, ":6|").gets(c, ":7|").end();
}

#[test]
fn writes_of_a_pipeline_commit_together_and_after_a_refusal_one_by_one() {
    let (mut world, [a]) = World::new();
    let full = || ClientReply::Refused(ErrorKind::KeyspaceFull.because("full").into());
    for answer in [COMMITTED, full()] {
        world.send(a, "incr x\nget x\ndel y\n").store("timestamp", NOW);
        world.store("fetch x y", fetched(&["1", "2"])).store("commit x y", answer);
    }
    world.gets(a, ":2|$1|2|:1|").store("Rollback", ROLLED_BACK);
    world.store("update x String(Add(1))", full()).store("get x", found("1"));
    world.store("update y Key(Delete)", done(Output::Int(1))).gets(a, "-OOM full|$1|1|:1|").end();
}

#[test]
fn pipelines_wait_a_moment_for_as_many_clients_as_the_last_transaction_had() {
    // The clients of a transaction, its milliseconds, the clients that come during and after it, and their wait.
    let cases: [(usize, u64, usize, usize, u64); 7] = [
        (8, 30, 0, 1, 10),
        (8, 30, 3, 4, 10),
        (8, 90, 0, 7, 20),
        (8, 30, 0, 8, 0),
        (8, 30, 3, 5, 0),
        (8, 30, 8, 0, 0),
        (7, 30, 0, 1, 0),
    ];
    let kinds: [(&str, &[&str]); 2] = [
        ("set KEY 1\nset KEY 2\n", &["commit z"]),
        ("incr KEY\nincr KEY\n", &["timestamp", "fetch z"]),
    ];
    for (pipeline, next) in kinds {
        let come = |world: &mut World, count: usize, key: &str| {
            for _ in 0..count {
                let client: ClientId = world.open();
                world.send(client, pipeline.replace("KEY", key));
            }
        };
        let fetch = |world: &mut World, request: &str| {
            if pipeline.starts_with("incr") {
                world.store("timestamp", NOW).store(request, fetched(&["1"]));
            }
        };
        for (count, taken_ms, during, after, wait_ms) in cases {
            let (mut world, []) = World::new();
            come(&mut world, 1, "x");
            fetch(&mut world, "fetch x");
            come(&mut world, count, "y");
            fetch(world.store("commit x", COMMITTED), "fetch y");
            come(world.pass_ms(taken_ms), during, "z");
            come(world.store("commit y", COMMITTED), after, "z");
            if wait_ms > 0 {
                world.pass_ms(wait_ms - 1).asks(&[]).pass_ms(1);
            }
            world.asks(next);
        }
    }
}

#[test]
fn a_blocking_pop_ends_at_its_time_and_leaves_the_queue() {
    let (mut world, [a]) = World::new();
    block(&mut world, a, "ping\nblpop q 0.1\nping\n");
    world.gets(a, "+PONG|").pass_ms(99).gets(a, "").pass_ms(1).gets(a, "*-1|+PONG|");
    world.asks(&["wait q", "leave q"]).answer_all(&met(meeting::Reply::Later)).end();
}

#[test]
fn a_wake_up_goes_to_the_client_that_has_waited_longest() {
    let (mut world, [a, b]) = World::new();
    block(&mut world, a, "blpop q 0\n");
    world
        .send(b, "blpop q 0\n")
        .store("pass q", met(meeting::Reply::Taken))
        .store("timestamp", NOW);
    world.store("wait q", met(meeting::Reply::Turn(1)));
    world.store(POP, done(Output::Items(vec!["x".into()]))).gets(a, "*2|$1|q|$1|x|").gets(b, "");
}

#[test]
fn a_client_that_goes_while_it_waits_pops_nothing() {
    for (is_broken, rest) in [(true, ""), (false, "*-1|<close>")] {
        let (mut world, [a]) = World::new();
        block(&mut world, a, "blpop q 0\n");
        _ = if is_broken { world.close(a) } else { world.send(a, "") };
        world.gets(a, rest).asks(&["wait q", "leave q"]);
        world.answer_all(&met(meeting::Reply::Turn(1))).end();
    }
}

#[test]
fn transactions_and_batches_have_their_age_in_milliseconds() {
    for pipeline in ["incr k\nincr l\n", "set k 1\nset l 2\n"] {
        let (mut world, [a]) = World::new();
        assert_eq!(world.pass_ms(1_234).send(a, pipeline).last_age, 1_234);
    }
}

#[test]
fn commands_that_have_come_still_run_after_a_close() {
    let (mut world, [a]) = World::new();
    world.send(a, "get k\nset k v\n").close(a);
    world.store("get k", found("old")).store("put k v", PUT).gets(a, "").end();
}

#[test]
fn a_subscriber_gets_each_message_once_and_only_after_its_confirmation() {
    let (mut world, [a, b]) = World::new();
    let messages = |numbers: &[u64]| {
        let message = |number: &u64| Message {
            serial: Serial { gate: 1, number: *number },
            channel: "c".into(),
            payload: number.to_string().into(),
        };
        met(meeting::Reply::Messages(numbers.iter().map(message).collect(), 0))
    };
    world.send(a, "subscribe c\n").gets(a, "");
    world.store("listen to [c]", messages(&[1])).gets(a, "*3|$9|subscribe|$1|c|:1|");
    world
        .send(b, "publish c 2\n")
        .store("publish c 2", met(meeting::Reply::Receivers(1)))
        .gets(b, ":1|");
    world.store("listen", messages(&[2, 2])).gets(a, "*3|$7|message|$1|c|$1|2|");
    assert!(world.send(a, "get k\n").take(a).starts_with("-ERR Can't execute 'get'"));
    world.close(a).asks(&["listen", "listen to []"]).answer_all(&messages(&[])).end();
}

#[test]
fn the_largest_client_is_closed_when_all_have_too_much() {
    let (mut world, [a, b]) = World::with_memory(10_000);
    let begun = |count: usize| format!("*2\r\n$4\r\necho\r\n$9000\r\n{}", "x".repeat(count));
    world.send(a, begun(6_000)).send(b, begun(3_000)).gets(a, "");
    world.send(b, "x".repeat(2_000)).gets(a, "<reset>").gets(b, "");
    // An answer of the store counts too.
    world.close(b);
    let c: ClientId = world.open();
    world
        .send(c, "get k\n")
        .store("get k", found("x".repeat(20_000).leak()))
        .gets(c, "<reset>")
        .end();
}

#[test]
fn commands_wait_while_their_client_does_not_read() {
    let (mut world, [a]) = World::with_memory(10_000);
    world.send(a, format!("echo {}\nset k v\n", "x".repeat(3_000))).asks(&[]);
    assert!(world.take(a).starts_with("$3000|"));
    world.store("put k v", PUT).gets(a, "+OK|").end();
}

/// Any answer that fits a request.
fn any_answer(rng: &mut Rng, request: &str) -> ClientReply {
    let is_rare: bool = rng.below(4) == 0;
    let items = Output::Items(Vec::from_iter(is_rare.then(|| "x".into())));
    match request.split(' ').next().unwrap_or_default() {
        _ if rng.below(20) == 0 => ClientReply::Refused(ErrorKind::WrongType.because("").into()),
        "try" | "fetch" | "commit" if is_rare => {
            ClientReply::Txn(TxnReply::Aborted(AbortReason::GivenUp))
        }
        "try" => tried(items),
        "fetch" => fetched(&["1"; 3][..request.matches(' ').count().min(3)]),
        "commit" => COMMITTED,
        "timestamp" => NOW,
        "get" => found("v"),
        "gets" => lookups(vec![Lookup::Missing]),
        "put" => PUT,
        "run" | "update" => done(items),
        "pass" => met(if is_rare { meeting::Reply::Taken } else { meeting::Reply::Done }),
        "wait" | "leave" => {
            met(if is_rare { meeting::Reply::Turn(1) } else { meeting::Reply::Later })
        }
        "listen" | "publish" | "topics" => met(meeting::Reply::Messages(Vec::new(), 0)),
        _ => ROLLED_BACK,
    }
}

#[test]
fn no_order_of_requests_answers_and_closes_breaks_an_invariant() {
    let requests: Vec<&str> = "get k;get k\nget l;set k v\nset l v;incr k;multi;exec;exec;discard;watch k;reset;quit;\
        blpop q r q 0;blpop r 0.1;blmove q r left left 1;xread block 50 streams s s 0 $;subscribe c d;psubscribe c*;\
        unsubscribe;multi\npublish c m\nincr k\nexec;hello 3;client kill type normal;client kill type pubsub;\
        client unblock 1;client reply skip;incr k\nincr l;eval \"return redis.call('incr', 'k')\" 1 k;\
        eval \"return redis.call('incr', 'k')\" 0;*2\r\n$4\r;nope"
        .split(';')
        .collect();
    for seed in 0..100 {
        let mut rng = Rng::fork(seed, "steps");
        let (mut world, mut clients) =
            World::with_memory::<4>(if seed % 2 == 0 { 1_500 } else { 1 << 20 });
        for _ in 0..300 {
            let at = rng.below(4) as usize;
            let request: &str = requests[rng.below(requests.len() as u64) as usize];
            match rng.below(20) {
                0 => clients[at] = world.close(clients[at]).open(),
                1 => clients[at] = world.send(clients[at], "").open(),
                2 => _ = world.pass_ms(rng.below(700)),
                3 | 4 => _ = world.take(clients[at]),
                5..10 => _ = world.send(clients[at], format!("{request}\n")),
                _ => world.answer_any(&mut rng, any_answer),
            }
        }
    }
}

#[test]
fn shares_of_a_budget_are_limited_alone_and_together() {
    let pool = kv_task::budget::Budget::new(150);
    let [first, second] = [pool.share(100).reserve(), pool.share(100).reserve()];
    assert!(first.try_add(100) && !first.try_add(1), "its own limit");
    assert!(!second.try_add(51), "the pool's limit");
    assert!(second.try_add(50), "a failed attempt has taken nothing");
    drop(first);
    assert!(second.try_add(50) && !pool.is_exceeded());
    second.set(151);
    assert!(pool.is_exceeded());
}
