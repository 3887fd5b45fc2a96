//! Scripts are atomic whichever thread runs them, and stay within the node's memory.

use kv_gate::Reply;
use kv_tests::cluster::Cluster;
use kv_tests::redis::{Connection, Redis, words};

/// Too slow for the frontend's thread.
const SLOW: &str = "for i = 1, 1e6 do end";
/// Visits 20 accounts in an order that depends on addresses, and so varies between runs.
const ACCOUNTS: &str = "local s = {} for i = 1, 20 do s[{id = i}] = true end for o in pairs(s) do";
/// Calls a command where Lua cannot yield.
const REPLAY: &str = "for _ in function() redis.call('ping') end do end";

fn eval(client: &mut Connection, script: &str) -> String {
    match client.call(&["EVAL", script, "1", "k"]) {
        Reply::Error(text) => text,
        reply => words(&reply).join(" "),
    }
}

fn pipeline(client: &mut Connection, commands: &[&[&str]]) -> String {
    client.send(commands);
    let replies = commands.iter().flat_map(|_| words(&client.next_reply().unwrap()));
    replies.collect::<Vec<String>>().join(" ")
}

/// Loads a function that counts its calls in a library variable, runs `body`, and returns the count.
fn load_counter(client: &mut Connection, name: &str, body: &str) {
    let library: String = format!(
        "#!lua name={name}\nlocal n = 0 redis.register_function('{name}', function() n = n + 1 {body} return n end)"
    );
    assert_eq!(client.ask(&["FUNCTION", "LOAD", &library]), [name]);
}

fn on_a_node(check: fn(&dyn Fn() -> Connection)) {
    let cluster = Cluster::builder(1).frontends().start();
    check(&|| cluster.redis(0));
}

/// The expectations of these checks are not ours alone.
#[test]
#[ignore = "needs redis-server"]
fn redis_passes_the_same_checks() {
    for check in [check_varying_order, check_deep_json, check_large_reads, check_frontend_limits] {
        let directory = tempfile::tempdir().unwrap();
        let redis = Redis::start(&directory.path().join("redis.log"));
        check(&|| redis.connect());
    }
}

#[test]
fn a_slow_script_whose_order_varies_takes_effect_once() {
    on_a_node(check_varying_order);
}

fn check_varying_order(connect: &dyn Fn() -> Connection) {
    let mut client: Connection = connect();
    // Each case has its own script, which is not yet known to be slow.
    let transfer = |case: u8| {
        let debits: String = format!("{ACCOUNTS} redis.call('decr', 'from' .. o.id) end");
        format!("{debits} {SLOW} return redis.call('incrby', 'to', 20) -- {case}")
    };
    assert_eq!(client.ask(&["EVAL", &transfer(1), "0"]), ["20"]);
    assert_eq!(
        pipeline(&mut client, &[&["INCR", "n"], &["EVAL", &transfer(2), "1", "to"]]),
        "1 40"
    );
    let multi: [&[&str]; 4] = [&["MULTI"], &["INCR", "n"], &["EVAL", &transfer(3), "0"], &["EXEC"]];
    assert_eq!(pipeline(&mut client, &multi), "OK QUEUED QUEUED 2 60");
    let sum: String = format!(
        "local n = 0 {ACCOUNTS} n = n + redis.call('get', 'from' .. o.id) end {SLOW} return n"
    );
    assert_eq!(client.ask(&["EVAL_RO", &sum, "0"]), ["-60"]);
}

#[test]
fn deep_json_does_not_overflow_the_stack_of_any_thread() {
    on_a_node(check_deep_json);
}

fn check_deep_json(connect: &dyn Fn() -> Connection) {
    for start in ["", SLOW] {
        let cyclic: String = format!("{start} local t = {{}} t.a = t return cjson.encode(t)");
        assert!(eval(&mut connect(), &cyclic).contains("excessive nesting"));
        let deep: String = format!(
            "{start} return #cjson.encode(cjson.decode(('['):rep(990) .. 1 .. (']'):rep(990)))"
        );
        assert_eq!(eval(&mut connect(), &deep), "1981");
    }
}

#[test]
fn a_slow_script_publishes_once() {
    let cluster = Cluster::builder(1).frontends().start();
    let (mut client, mut listener) = (cluster.redis(0), cluster.redis(0));
    listener.say("SUBSCRIBE news");
    for command in ["EVAL", "EVAL_RO"] {
        client.ask(&[command, &format!("redis.call('publish', 'news', '{command}') {SLOW}"), "0"]);
    }
    client.say("PUBLISH news end");
    let heard: [String; 3] = [(); 3].map(|()| words(&listener.next_reply().unwrap()).remove(2));
    assert_eq!(heard, ["EVAL", "EVAL_RO", "end"]);
}

#[test]
fn a_slow_script_reads_more_than_it_could_hold() {
    on_a_node(check_large_reads);
}

fn check_large_reads(connect: &dyn Fn() -> Connection) {
    let mut client: Connection = connect();
    // The values differ, because Lua keeps only one copy of equal strings.
    for key in 1..=80 {
        client.say(&format!("SETRANGE {key} 499998 {key:02}"));
    }
    let sum: String =
        format!("local n = 0 for i = 1, 80 do n = n + #redis.call('get', i) end {SLOW} return n");
    assert_eq!(eval(&mut client, &sum), "40000000");
}

#[test]
fn a_script_never_sees_the_limits_of_the_frontend_thread() {
    on_a_node(check_frontend_limits);
}

fn check_frontend_limits(connect: &dyn Fn() -> Connection) {
    for script in [
        "return #cjson.decode('[' .. ('[],'):rep(29999) .. '[]]')",
        "return #cmsgpack.unpack('\\220\\117\\48' .. ('\\144'):rep(30000))",
        "return #loadstring('return {' .. ('function()end,'):rep(10000) .. '}')() * 3",
        "local w, t = {('x'):rep(7000):byte(1, -1)}, {} for i = 1, 30 do \
         t[i] = coroutine.wrap(function(...) coroutine.yield() end) t[i](unpack(w)) end return #t * 1000",
    ] {
        assert_eq!(eval(&mut connect(), script), "30000", "{script}");
    }
}

#[test]
fn a_rolled_back_attempt_leaves_no_trace_in_library_variables() {
    let cluster = Cluster::builder(1).frontends().start();
    let mut client: Connection = cluster.redis(0);
    let mut counts: Vec<String> = Vec::new();
    // A transaction is aborted and retried if a key that it has read expires.
    let outlive: &str = "for i = 1, 1000 * redis.call('exists', 'brief') do \
         redis.call('ping') for j = 1, 2e4 do end end \
         redis.call('set', 'k', 1)";
    for (name, body) in
        [("slow", "string.rep('x', 2e6)"), ("replayed", REPLAY), ("aborted", outlive)]
    {
        load_counter(&mut client, name, body);
        client.say("SET brief 1 PX 100");
        counts.push(client.say(&format!("FCALL {name} 0")));
    }
    let too_many_writes: &[&str] =
        &["EVAL", "local v = ('x'):rep(1e5) for i = 1, 200 do redis.call('set', 'k', v) end", "0"];
    load_counter(&mut client, "grouped", "");
    counts.push(pipeline(&mut client, &[&["FCALL", "grouped", "1", "k"], too_many_writes]));
    load_counter(&mut client, "queued", "");
    counts.push(pipeline(
        &mut client,
        &[&["MULTI"], &["FCALL", "queued", "0"], too_many_writes, &["EXEC"]],
    ));
    counts.push(client.say("FCALL queued 0"));
    assert_eq!(counts, ["1", "1", "1", "1 ERR", "OK QUEUED QUEUED ERR", "1"]);
    // Committed calls do leave their trace.
    assert_eq!(client.say("FCALL slow 0"), "2");
}

#[test]
fn our_errors_roll_back_even_under_pcall() {
    let cluster = Cluster::builder(1).frontends().start();
    let mut client: Connection = cluster.redis(0);
    let mut committed: Vec<(String, String)> = Vec::new();
    for (body, reason) in [
        (&*format!("{ACCOUNTS} redis.call('echo', o.id) end {REPLAY}"), "different commands"),
        (
            &format!(
                "local v = ('x'):rep(1e5) for i = 1, 100 do redis.call('echo', v) end {REPLAY}"
            ),
            "too much data",
        ),
        (
            "local v, t = ('x'):rep(1e6), {} for i = 1, 40 do t[i] = struct.pack('c' .. 1e6 - i, v) end",
            "memory",
        ),
        (
            "local v, t = ('x'):rep(1e6), {} for i = 1, 40 do t[i] = v end cmsgpack.pack(t)",
            "too large",
        ),
        ("('a'):rep(300):find(('a?'):rep(300))", "too complex"),
        ("redis.pcall('sadd', 's', ('x'):rep(70000))", "limit"),
        ("redis.pcall('setrange', 'long', 9e6, 'x')", "size"),
        ("redis.pcall('publish', 'news', ('x'):rep(5e6))", "4 MiB"),
        ("redis.pcall('srandmember', 's', -200000)", "out of range"),
        ("redis.pcall('scan', 12345)", "invalid cursor"),
    ] {
        let script: String = format!("redis.call('set', 'k', 1) pcall(function() {body} end)");
        let mut reply: String = eval(&mut client, &script);
        // The order of such a table depends on addresses. If a replay happens to repeat it, committing is right.
        for _ in 0..5 {
            if reason == "different commands" && reply == "nil" {
                assert_eq!(client.say("DEL k"), "1");
                reply = eval(&mut client, &script);
            }
        }
        if client.say("DEL k") != "0"
            || !reply.contains(reason)
            || !reply.ends_with("nothing was changed")
        {
            committed.push((body.into(), reply));
        }
    }
    assert!(committed.is_empty(), "{committed:#?}");
    assert!(eval(&mut client, "redis.call('set', 'k', 1) error('mine')").contains("mine"));
    assert_eq!(client.say("GET k"), "1");
}

#[test]
fn scripts_stay_within_the_memory_of_the_smallest_node() {
    let mut cluster = Cluster::builder(1).frontends().options(&["--memory", "512MiB"]).start();
    let mut client: Connection = cluster.redis(0);
    // The arguments of finished commands are freed. Enough of them to fill the node would reach the time limit of a
    // busy machine, so this looks at the growth instead.
    let before_kib = cluster.node(0).memory_kib("VmHWM");
    let body = "local v = ('x'):rep(60000) for i = 1, 2000 do redis.call('sismember', 'k', v) end return 'done'";
    assert_eq!(eval(&mut client, body), "done");
    let growth_kib = cluster.node(0).memory_kib("VmHWM") - before_kib;
    assert!(growth_kib < 2_000 * 60 / 2, "{growth_kib} KiB");
    for (body, expected) in [
        ("redis.call('set', 'k', v) for i = 1, 2000 do redis.call('get', 'k') end", "done"),
        // With a round trip for each key, a busy machine would reach the time limit first.
        (
            "for i = 1, 1e5, 40 do local k = {} for j = 1, 40 do k[j] = v:sub(1, 8000) .. i + j end \
             redis.call('exists', unpack(k)) end",
            "not enough memory",
        ),
        ("for i = 1, 1e5 do redis.call('publish', 'news', v) end", "not enough memory"),
    ] {
        let reply: String =
            eval(&mut client, &format!("local v = ('x'):rep(60000) {body} return 'done'"));
        let peak_kib = cluster.node(0).memory_kib("VmHWM");
        assert!(peak_kib < 512 * 1024, "{body}: {peak_kib} KiB");
        assert!(reply.contains(expected), "{body}: {reply}");
    }
    // The results of a transaction's scripts add up.
    client.say("MULTI");
    for _ in 0..30 {
        eval(
            &mut client,
            "local v, t = ('x'):rep(1e5), {} for i = 1, 200 do t[i] = v end return t",
        );
    }
    assert_eq!(client.say("EXEC"), "ERR");
}
