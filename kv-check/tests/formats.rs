//! One history gets one verdict, however it was written down.

use kv_check::{
    EventKind, History, MicroOp, Model, Observed, Options, Process, Reading, Verdict, check,
    write_to,
};
use serde_json::{Value, json};

use crate::cli::expect;
use crate::support::Rng;

/// A read or a write of a register.
pub(crate) struct Op {
    client: usize,
    start: u64,
    /// None for a write with an unknown outcome.
    end: Option<u64>,
    key: usize,
    is_write: bool,
    /// Zero for a read of nothing.
    value: usize,
}

/// Operations at distinct times. Most reads return the value of the last write that was invoked.
pub(crate) fn generate(rng: &mut Rng) -> Vec<Op> {
    let mut ops: Vec<Op> = Vec::new();
    let mut open: [Option<usize>; 3] = [None; 3];
    let mut clients = [0, 1, 2];
    let mut values = [0; 2];
    for time in 10..30 {
        let lane = rng.below(3);
        if let Some(place) = open[lane].take() {
            let is_unknown = ops[place].is_write && rng.percent(15);
            ops[place].end = (!is_unknown).then_some(time);
            clients[lane] += if is_unknown { 3 } else { 0 };
            continue;
        }
        let (key, is_write) = (rng.below(2), rng.percent(50));
        if is_write {
            values[key] = 1 + rng.below(3);
        }
        let value = if !is_write && rng.percent(20) { rng.below(4) } else { values[key] };
        open[lane] = Some(ops.len());
        ops.push(Op { client: clients[lane], start: time, end: None, key, is_write, value });
    }
    ops.retain(|op| op.is_write || op.end.is_some());
    ops
}

/// The starts and ends by time, each with true for an end.
fn events(ops: &[Op]) -> Vec<(u64, bool, &Op)> {
    let mut events: Vec<(u64, bool, &Op)> = ops.iter().map(|op| (op.start, false, op)).collect();
    events.extend(ops.iter().filter_map(|op| Some((op.end?, true, op))));
    events.sort_by_key(|(time, ..)| *time);
    events
}

pub(crate) fn history(ops: &[Op]) -> History {
    let mut history = History::new(Model::Kv);
    for (time, is_end, op) in events(ops) {
        let (key, text) = (op.key.to_string(), op.value.to_string());
        let value = if op.value == 0 { Observed::Absent } else { Observed::Value(text.clone()) };
        let micro = if op.is_write {
            MicroOp::put(&key, &text)
        } else {
            MicroOp::Get { key, value, version: None }
        };
        let kind = if is_end { EventKind::Ok } else { EventKind::Invoke };
        history.push(time, Process::Client(op.client as u64), kind, vec![micro]);
    }
    history
}

/// Jepsen's events in each notation, with each way to name keys, and in three orders of lines.
fn jepsen_texts(ops: &[Op], rng: &mut Rng) -> Vec<String> {
    let mut texts: Vec<String> = Vec::new();
    for style in 0..5 {
        let line = |(index, (time, is_end, op)): (usize, (u64, bool, &Op))| {
            let Op { client, key, .. } = op;
            let kind = if is_end { "ok" } else { "invoke" };
            let known = Some(op.value).filter(|value| *value > 0 && (is_end || op.is_write));
            let value = known.map_or_else(|| "nil".to_owned(), |value| value.to_string());
            let f = if op.is_write { "write" } else { "read" };
            let head = format!(":process {client}, :type :{kind}");
            let text = match style {
                0 => format!("{{{head}, :f :{f}, :key :k{key}, :value {value}, :time {time}}}"),
                1 => format!("{{:index {index}, {head}, :f :{f}, :value [{key} {value}]}}"),
                2 => format!(
                    "{{{head}, :f :txn, :value [[:{f} {key} {value}]], :time {time}, :node \"n\"}}"
                ),
                3 => {
                    let (f, value) = (
                        if op.is_write { "put" } else { "get" },
                        known.map(|it| format!("\"{it}\"")),
                    );
                    format!(
                        "{{{head}, :f :{f}, :key \"{key}\", :value {}, :time {time}}}",
                        value.as_deref().unwrap_or("nil")
                    )
                }
                _ => {
                    let event = json!({
                        "process": client, "type": kind, "f": f, "key": format!("\u{e9}{key}"),
                        "value": known, "time": time as f64 / 8.0,
                    });
                    if client % 2 == 0 {
                        event.to_string()
                    } else {
                        event.to_string().replace('\u{e9}', "\\u00e9")
                    }
                }
            };
            (*client, text + "\n")
        };
        let mut lines: Vec<(usize, String)> =
            events(ops).into_iter().enumerate().map(line).collect();
        let nemesis = if style < 4 { "{:process :nemesis, :type :info, :f :start}\n" } else { "" };
        let joined = |lines: &[(usize, String)]| {
            lines.iter().map(|(_, line)| line.as_str()).collect::<String>()
        };
        texts.push(nemesis.to_owned() + &joined(&lines));
        lines.sort_by_key(|(client, _)| *client);
        texts.push(joined(&lines));
        lines.sort_by_cached_key(|_| rng.next());
        texts.push(joined(&lines));
    }
    texts
}

pub(crate) fn row(op: &Op) -> Value {
    let value = Some(op.value).filter(|value| *value > 0);
    let (name, field) = if op.is_write { ("put", "input") } else { ("get", "output") };
    json!({"client": op.client, "start": op.start, "end": op.end, "key": op.key, "op": name, field: value})
}

/// One record per operation, as different languages and programs write it.
fn row_texts(ops: &[Op], rng: &mut Rng) -> Vec<String> {
    let mut ops: Vec<&Op> = ops.iter().collect();
    ops.sort_by_cached_key(|_| rng.next());
    let date = |time: u64| format!("2030-01-01T0{0}:00:00.0000000{time}+0{0}:00", time % 3);
    let go = |op: &&Op| {
        let value = (op.value > 0).then(|| json!({"n": [op.value]}));
        let (input, output) = if op.is_write { (value, None) } else { (None, value) };
        json!({
            "ClientId": format!("c{}", op.client % 3), "Call": date(op.start), "Key": op.key.to_string(),
            "Return": op.end.map_or_else(|| "0001-01-01T00:00:00Z".to_owned(), date),
            "Op": if op.is_write { "Write" } else { "Read" }, "Input": input, "Output": output,
            "Error": if op.end.is_some() { "" } else { "timeout" },
        })
    };
    let csv = |delimiter: &str, prefix: &str| {
        let line = |op: &&Op| {
            let time = |time: u64| format!("{prefix}{time}");
            let value = if op.value == 0 { String::new() } else { format!("\"v, {}\"", op.value) };
            let (name, input, output) =
                if op.is_write { ("put", &*value, "") } else { ("get", "", &*value) };
            let (client, key, end) = (op.client.to_string(), op.key.to_string(), op.end.map(time));
            [&client, &time(op.start), &end.unwrap_or_default(), &key, name, input, output]
                .join(delimiter)
                + "\r\n"
        };
        let header =
            ["client", "start", "end", "key", "op", "input", "output"].join(delimiter) + "\r\n";
        ops.chunks(3)
            .map(|ops| header.clone() + &ops.iter().map(line).collect::<String>())
            .collect::<String>()
    };
    vec![
        ops.iter().map(|op| format!("{}\n\n", row(op))).collect(),
        serde_json::to_string_pretty(&ops.iter().map(go).collect::<Vec<Value>>()).unwrap(),
        csv(",", "17000000000000000"),
        csv(";", "1700000000.0000000"),
        csv("\t", "2030-01-01 00:00:"),
    ]
}

#[test]
fn every_format_gives_the_same_verdict() {
    let mut reading = Reading::default();
    reading.nil_is_absent = true;
    let mut violated_count = 0;
    for seed in 0..300 {
        let mut rng = Rng(seed);
        let ops = generate(&mut rng);
        let expected = check(&history(&ops)).verdict;
        violated_count += usize::from(expected == Verdict::Violated);
        let mut native: Vec<u8> = Vec::new();
        write_to(&history(&ops), &mut native).unwrap();
        let mut texts = vec![String::from_utf8(native).unwrap()];
        texts.extend(jepsen_texts(&ops, &mut rng));
        texts.extend(row_texts(&ops, &mut rng));
        for text in texts {
            let recording =
                reading.text(&text).unwrap_or_else(|error| panic!("{error} in\n{text}"));
            let finding = recording.check(&Options::default());
            assert_eq!(finding.verdict(), expected, "seed {seed}:\n{text}");
            assert_eq!(
                recording.explain(&finding).is_some(),
                expected == Verdict::Violated,
                "{text}"
            );
        }
    }
    assert!((60..240).contains(&violated_count), "{violated_count}");
}

fn write_and_read(process: u32, f: &str, value: u32, [start, end]: [&str; 2]) -> String {
    let event = |kind: &str, rest: &str| {
        format!("{{:process {process} :type :{kind} :f :{f} :value {value} {rest}}}\n")
    };
    event("invoke", start) + &event("ok", end)
}

#[test]
fn a_field_is_used_or_reported() {
    let events = |field: &str| {
        let [a, b] = ["a", "b"].map(|name| format!("{field} :{name}"));
        write_and_read(1, "write", 1, [&a, &a])
            + &write_and_read(1, "write", 2, [&b, ""])
            + &write_and_read(1, "read", 2, [&a, &a])
    };
    expect(&["-"], &events(":key"), 1, "nobody had asked to write \"2\"");
    expect(&["-"], &events(":table"), 2, "--ignore-field table");
    expect(&["-", "--ignore-field", "table"], &events(":table"), 0, "holds");
    expect(&["-"], &events(":color"), 0, "these fields were ignored: color");
    let late_key = write_and_read(1, "write", 1, ["", ""]) + &events(":key");
    expect(&["-"], &late_key, 2, "a :key in every invocation");
    let refused =
        "{:process 1 :type :invoke :f :acquire}\n{:process 1 :type :ok :f :acquire :value false}";
    expect(&["-"], refused, 2, ":fail for an operation without effect");
}

#[test]
fn times_that_contradict_the_lines_are_used_or_reported() {
    let logs = |stamps: [[&str; 2]; 3]| {
        write_and_read(1, "write", 1, stamps[0])
            + &write_and_read(2, "read", 1, stamps[1])
            + &write_and_read(3, "write", 2, stamps[2])
    };
    let timed =
        logs([[":time 10", ":time 20"], [":time 50", ":time 60"], [":time 30", ":time 40"]]);
    expect(&["-"], &timed, 1, ":time goes backward in line 5, so the events were sorted");
    expect(&["-", "--ignore-field", "time"], &timed, 0, "holds");
    expect(&["-"], &timed.replace(":time 60", ""), 2, "some events have no :time");
    expect(&["-"], &logs([[":index 0", ":index 1"]; 3]), 2, "it is not unique");
    let numbered: String = timed
        .lines()
        .zip(0..)
        .map(|(line, index)| line.replace('}', &format!(" :index {index}}}\n")))
        .collect();
    expect(&["-"], &numbered, 0, "the order of :index was used");
    // Each of the two may have begun its second operation before the other's first one ended.
    let coarse = |process| {
        write_and_read(process, "write", 1, [":time 1", ":time 2"])
            + &write_and_read(process, "read", 1, [":time 2", ":time 3"])
    };
    expect(&["-"], &(coarse(1) + &coarse(2)), 2, "resolution is too low");
}

#[test]
fn results_that_are_missing_are_counted() {
    let mut history = History::new(Model::Kv);
    for kind in [EventKind::Invoke, EventKind::Ok] {
        history.push(0, Process::Client(1), kind, vec![MicroOp::get("k")]);
    }
    let mut text: Vec<u8> = Vec::new();
    write_to(&history, &mut text).unwrap();
    let text = String::from_utf8(text).unwrap();
    expect(&["-"], &text, 0, "missing and was not checked: 1");
    expect(&["-", "--min-ok", "1"], &text, 4, "only 0 operations succeeded");
}

#[test]
fn a_lost_append_is_explained_with_its_times_and_the_fault() {
    let txn = |time: u64, asked: &str, done: &str| {
        let event = |kind, ops, time| {
            format!("{{:process 0 :type :{kind} :f :txn :value [{ops}] :time {time}000000}}\n")
        };
        event("invoke", asked, time) + &event("ok", done, time + 1)
    };
    let append = |time, value: u32| {
        txn(time, &format!("[:append 7 {value}]"), &format!("[:append 7 {value}]"))
    };
    let text = [
        append(1, 1),
        txn(3, "[:r 7 nil]", "[:r 7 [1]]"),
        "{:process :nemesis :type :info :f :kill :time 5000000}\n".to_owned(),
        append(6, 2),
        txn(8, "[:r 7 nil]", "[:r 7 [2]]"),
    ];
    let sentence = "T2 read 7 as [1], but T4 read it as [2], so the acknowledged append of 1 by T1 was lost \
                    (T1 ran [1.000000 - 2.000000 ms], T2 ran [3.000000 - 4.000000 ms], \
                    T4 ran [8.000000 - 9.000000 ms]); \
                    the last fault before that was \"kill\" at 5.000000 ms.";
    expect(&["-"], &text.concat(), 1, sentence);
}
