//! Histories of lists, sets, sorted sets and hashes.

use kv_check::{Options, Reading, Verdict};

/// Lines of a process, a type, a command and its words, all for one key.
fn verdict(lines: &str) -> Result<Verdict, String> {
    let event = |line: &str| {
        let words: Vec<&str> = line.split_whitespace().collect();
        let (process, kind, f, rest) = (words[0], words[1], words[2], words[3..].join(" "));
        format!("{{:process {process} :type :{kind} :f :{f} :value [:k [{rest}]]}}\n")
    };
    let text: String = lines.split(';').map(event).collect();
    let recording = Reading::default().text(&text).map_err(|error| error.to_string())?;
    Ok(recording.check(&Options::default()).verdict())
}

#[test]
fn the_last_reply_decides() {
    let pushes = "0 invoke rpush 1; 1 invoke rpush 2; 0 ok rpush 2; 1 ok rpush 1";
    let lost = "1 invoke lpush 5; 1 info lpush 5";
    let scores = "0 invoke zadd 2 :a 1 :b; 0 ok zadd 2; 0 invoke zincrby 2 :b; 0 ok zincrby 3";
    let removed = "0 invoke hset :a 1; 0 ok hset 1; 0 invoke del; 0 ok del 1; 0 invoke hset :b 2; 0 ok hset 1";
    for (before, name, args, right, wrong) in [
        (pushes, "lrange", "0 -1", "2 1", "1 2"),
        (pushes, "sadd", "1", ":WRONGTYPE", "1"),
        (lost, "llen", "", "1", "2"),
        (lost, "rpop", "9", "", "5 5"),
        (scores, "zrange", "0 -1", ":a 2 :b 3", ":b 1 :a 2"),
        (removed, "hgetall", "", ":b 2", ":a 1 :b 2"),
    ] {
        let with = |reply: &str| {
            verdict(&format!("{before}; 0 invoke {name} {args}; 0 ok {name} {reply}"))
        };
        assert_eq!(
            (with(right), with(wrong)),
            (Ok(Verdict::Holds), Ok(Verdict::Violated)),
            "{name}"
        );
    }
}

#[test]
fn wrong_arguments_are_named() {
    let error = verdict("0 invoke zadd :a 1; 0 ok zadd 1").expect_err("a score comes first");
    assert!(error.contains("[INTEGER WORD] of :zadd"), "{error}");
}
