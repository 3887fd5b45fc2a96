//! The program as a user sees it: exit codes, where output goes, and its size.
//!
//! Would go wrong without it: a script that takes a broken run for a good one.

use std::io::Write;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use crate::support::{Rng, Workload, mutate, record};
use kv_check::{History, write_to};

const GOOD: &str = r#"{"version":1,"model":"kv","name":"smoke"}
{"index":0,"time_ns":1,"process":1,"type":"invoke","f":"put","ops":[{"op":"put","key":"k","value":"a"}]}
{"index":1,"time_ns":2,"process":"nemesis","type":"info","f":"partition","ops":[]}
{"index":2,"time_ns":3,"process":1,"type":"ok","f":"put","ops":[{"op":"put","key":"k","value":"a","version":1}]}
{"index":3,"time_ns":4,"process":"nemesis","type":"info","f":"partition","ops":[]}
{"index":4,"time_ns":5,"process":1,"type":"invoke","f":"get","ops":[{"op":"get","key":"k"}]}
{"index":5,"time_ns":6,"process":1,"type":"ok","f":"get","ops":[{"op":"get","key":"k","value":"a","version":1}]}
"#;

pub(crate) fn run(arguments: &[&str], input: &str) -> Output {
    let mut child = Command::new(env!("CARGO_BIN_EXE_kv-check"))
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    // A program that ends before it reads everything closes the pipe, which is fine here.
    let _ = child.stdin.take().unwrap().write_all(input.as_bytes());
    child.wait_with_output().unwrap()
}

#[track_caller]
pub(crate) fn expect(arguments: &[&str], input: &str, code: i32, part: &str) {
    let output = run(arguments, input);
    let out = String::from_utf8_lossy(&output.stdout);
    let err = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{out}{err}");
    let text = if code < 2 || code == 4 { &out } else { &err };
    assert!(text.contains(part), "{text:?} contains {part:?}");
    assert!(out.lines().count() <= 25, "{out}");
}

fn bad() -> String {
    GOOD.replace(r#""value":"a","version":1}]}"#, r#""value":"a","version":2}]}"#).replacen(
        r#""version":2}"#,
        r#""version":3}"#,
        1,
    )
}

#[test]
fn verdicts_have_exit_codes() {
    expect(&["-"], GOOD, 0, "model:      kv; keys 1, processes 1, faults 1\noperations: 2 ok");
    expect(&["-"], &bad(), 1, "> process 1: get => \"a\" version 2");
    expect(&["--json", "-"], GOOD, 0, r#"{"verdict":"holds","model":"kv","name":"smoke","keys":1"#);
    expect(&["--json", "-"], &bad(), 1, r#""violations":[{"key":"k","prefix":1,"#);
}

#[test]
fn errors_have_exit_codes() {
    let wrong = GOOD.replace("\"index\":3", "\"index\":2");
    expect(&["-"], &wrong, 2, "kv-check: -: line 5, column 1: expected an `index` above 2");
    expect(&["-"], "", 2, "line 1, column 1: expected a header");
    expect(&[], "", 2, "Usage");
    expect(&["/no/such/file"], "", 3, "cannot open /no/such/file: No such file");
    let folder = tempfile::tempdir().unwrap();
    expect(&[&folder.path().to_string_lossy()], "", 3, "cannot read the history");
    // A report that cannot be saved hides no violation.
    let unsaved =
        |history: &str| run(&["-", "--report", "/no/such/page.html"], history).status.code();
    assert_eq!([unsaved(GOOD), unsaved(&bad())], [Some(3), Some(1)]);
}

#[test]
fn a_file_is_read_and_a_budget_can_be_spent() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("history.jsonl");
    let workload = Workload {
        clients: 10,
        operations: 200,
        keys: 3,
        values: 2,
        unknown: 10,
        unknown_max: 20,
        failed: 0,
        reported: 100,
        versions: 0,
        slow: 80,
    };
    let mut rng = Rng(1);
    let mut history = record(&mut rng, &workload);
    write(&path, &history);
    let path_text = path.to_string_lossy().into_owned();
    expect(&[&path_text], "", 0, "keys 3");
    expect(&["--budget-steps", "0", &path_text], "", 4, "next: try again with a larger");
    for time in ["0ms", "0s", "0m"] {
        expect(&["--budget", time, &path_text], "", 4, "the search budget ran out on");
    }
    // Steps count whatever the time is; time counts if no steps are named.
    expect(&["--budget", "60m", "--budget-steps", "0", &path_text], "", 4, "the search budget ran");
    expect(&["--budget", "60m", &path_text], "", 0, "keys 3");
    for wrong in ["10", "s", "1h", "-1s", "1 s", "999999999999999999m"] {
        let argument = format!("--budget={wrong}");
        expect(&[&argument, &path_text], "", 2, "expected a number");
    }
    for _ in 0..30 {
        mutate(&mut rng, &mut history);
    }
    write(&path, &history);
    expect(&[&path_text], "", 1, "VIOLATED");
}

/// Would go wrong without it: a register that is 0 at first seems to have been written by somebody.
#[test]
fn the_first_value_of_a_register_is_nobodys_write() {
    let folder = tempfile::tempdir().unwrap();
    let name = |name: &str| folder.path().join(name).to_string_lossy().into_owned();
    let (witness, page) = (name("witness.jsonl"), name("page.html"));
    let arguments = ["--initial", "0", "--witness", &witness, "--report", &page, "-"];
    let edn = |value: u32| {
        format!(
            "{{:process 3, :type :invoke, :f :read, :value nil}}\n\
             {{:process 3, :type :ok, :f :read, :value {value}}}\n"
        )
    };
    let read = |name: &str| std::fs::read_to_string(name).unwrap();
    let counts = "processes 1, faults 0\noperations: 1 ok, 0 failed, 0 of unknown outcome";
    expect(&arguments, &edn(0), 0, counts);
    let line = r#"{"key":"register","position":0,"index":0,"process":3,"operation":"get","result":"\"0\""}"#;
    assert_eq!(read(&witness), format!("{line}\n"));
    assert!(read(&page).contains("process 3") && !read(&page).contains("1844674407370955"));
    expect(&arguments, &edn(1), 1, "first 0 completed operations");
    expect(&arguments, &edn(1), 1, "Nothing writes the key in one such order.");
    assert!(!read(&page).contains("put") && !read(&page).contains("1844674407370955"));
}

fn write(path: &Path, history: &History) {
    write_to(history, std::fs::File::create(path).unwrap()).unwrap();
}

#[test]
fn files_are_written_beside_the_report() {
    let folder = tempfile::tempdir().unwrap();
    let name = |name: &str| folder.path().join(name).to_string_lossy().into_owned();
    let (witness, page) = (name("witness.jsonl"), name("page.html"));
    expect(&["--witness", &witness, "--report", &page, "-"], GOOD, 0, "proof:      an order of");
    let expected = r#"{"key":"k","position":0,"index":0,"process":1,"operation":"put \"a\"","result":"ok version 1"}
{"key":"k","position":1,"index":4,"process":1,"operation":"get","result":"\"a\" version 1"}
"#;
    assert_eq!(std::fs::read_to_string(&witness).unwrap(), expected);
    assert!(std::fs::read_to_string(&page).unwrap().ends_with("</html>\n"));
    expect(&["--witness", &witness, "-"], &bad(), 1, "VIOLATED");
    assert_eq!(std::fs::read_to_string(&witness).unwrap(), "");
    let queue = "[7] call enqueue(x)\n[7] return\n[8] call dequeue\n[8] return x\n";
    expect(&["--witness", &witness, "-"], queue, 0, "proof       an order of");
    let lines = std::fs::read_to_string(&witness).unwrap();
    assert!(
        lines.ends_with("\"index\":3,\"operation\":\"dequeue\",\"result\":\"x\"}\n"),
        "{lines}"
    );
    expect(&["--report", &name("none/page.html"), "-"], GOOD, 3, "cannot write");
}

#[test]
fn no_file_is_written_over_the_history_or_over_another_one() {
    let folder = tempfile::tempdir().unwrap();
    let name = |name: &str| folder.path().join(name).to_string_lossy().into_owned();
    let (history, page) = (name("history.jsonl"), name("page.html"));
    std::fs::write(&history, GOOD).unwrap();
    let same = name("./history.jsonl");
    for option in ["--witness", "--report"] {
        expect(&[option, &same, &history], "", 2, "would overwrite the history");
    }
    assert_eq!(std::fs::read_to_string(&history).unwrap(), GOOD);
    // As in `--report *.jsonl`.
    let other = name("other.jsonl");
    std::fs::write(&other, bad()).unwrap();
    for option in ["--witness", "--report"] {
        expect(&[option, &other, &history], "", 2, "seems to be another history");
    }
    expect(&["--report", &other, "-"], GOOD, 2, "seems to be another history");
    assert_eq!(std::fs::read_to_string(&other).unwrap(), bad());
    for _ in 0..2 {
        expect(&["--witness", &name("order.jsonl"), &history], "", 0, "holds");
    }
    let both = ["--witness", &page, "--report", &page, &history];
    expect(&both, "", 2, "would overwrite the page");
    std::fs::write(&page, "").unwrap();
    expect(&both, "", 2, "would overwrite the page");
    expect(&["--witness", "/dev/null", "--report", "/dev/null", &history], "", 0, "holds");
}

#[test]
fn orders_of_transactions_are_written_for_levels_that_have_one() {
    let folder = tempfile::tempdir().unwrap();
    let witness = folder.path().join("witness.jsonl").to_string_lossy().into_owned();
    let lines = || std::fs::read_to_string(&witness).unwrap();
    let txn = |process: u32, ops: &str| {
        let event = |kind: &str| {
            format!("{{:process {process}, :type :{kind}, :f :txn, :value [{ops}]}}\n")
        };
        [event("invoke"), event("ok")]
    };
    let ([begin, end], [other, other_end]) =
        (txn(0, "[:append :x 1] [:r :y []]"), txn(1, "[:append :y 1] [:r :x []]"));
    let proof = "proof       an order of all transactions, replayed as strict-serializable";
    expect(&["--witness", &witness, "-"], &format!("{begin}{end}"), 0, proof);
    let expected = [
        r#"{"level":"strict-serializable","position":0,"transaction":"T1","index":0,"#,
        r#""process":0,"operations":"append x 1; read y []"}"#,
        "\n",
    ];
    assert_eq!(lines(), expected.concat());
    let skew = [&*begin, &other, &end, &other_end].concat();
    let arguments = ["--witness", &witness, "--level", "read-committed", "-"];
    expect(&arguments, &skew, 0, "an order of starts and commits, replayed as strong-snapshot-iso");
    let steps: Vec<_> = [r#""step":"start""#, r#""step":"commit""#].map(str::to_owned).to_vec();
    assert!(steps.iter().all(|step| lines().matches(step.as_str()).count() == 2), "{}", lines());
    let update = |process, value| txn(process, &format!("[:r :x []] [:append :x {value}]"));
    let (one, two, all) = (update(0, 1).concat(), update(1, 2), txn(2, "[:r :x [1 2]]"));
    let lost = [one, two.concat(), all.concat()].concat();
    expect(&["--witness", &witness, "-"], &lost, 1, "lost-update");
    assert_eq!(lines(), "");
    expect(&arguments, &lost, 0, "proof       no forbidden cycle; this level has no witness order");
    let output = run(&arguments, &lost);
    let told = String::from_utf8(output.stderr).unwrap();
    assert!(
        told.contains("no witness order; witnesses exist for snapshot-isolation, rep"),
        "{told}"
    );
    assert_eq!(lines(), "");
}

#[test]
fn a_closed_pipe_is_no_panic() {
    let mut child = Command::new(env!("CARGO_BIN_EXE_kv-check"))
        .arg("-")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    drop(child.stdout.take());
    child.stdin.take().unwrap().write_all(GOOD.as_bytes()).unwrap();
    let output = child.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    assert!(output.stderr.is_empty(), "{output:?}");
}

#[test]
fn histories_of_others_are_told_by_their_content_or_by_name() {
    let queue =
        "# @object atomic-queue\n[1] call add(1)\n[1] return\n[2] call remove\n[2] return 1\n";
    expect(&["-"], queue, 0, "method      the rules of queues");
    expect(&["-"], &queue.replace("return 1", "return empty"), 1, "violated    queue");
    let story = "because     of queue these have no order, regardless of other operations;\n            \
                 without any one of them there is one:\n            enqueue 1 [lines 2 - 3]\n          \
                 > dequeue => empty [lines 4 - 5]\n";
    expect(&["-"], &queue.replace("return 1", "return empty"), 1, story);
    expect(&["--json", "-"], queue, 0, r#""method":"queue-rules""#);
    expect(&["--format", "jepsen-edn", "-"], queue, 2, "line 1, column 1");
    expect(&["--format", "xml", "-"], queue, 2, "expected one of json-lines, porcupine-kv");
    expect(&[], queue, 2, "<HISTORY>");
    let lock = "{:process 1, :type :invoke, :f :release}\n{:process 1, :type :ok, :f :release}\n";
    expect(&["-"], lock, 1, "violated    mutex");
    expect(&["--model", "mutex", "-"], lock, 1, "violated    mutex");
    expect(&["--model", "register", "-"], lock, 2, "expected an :f of :read or :write; found :rel");
    expect(&["--model", "mutex", "-"], queue, 2, "expected events in EDN");
    expect(&["--model", "mutexes", "-"], lock, 2, "expected one of register, cas-register");
}

#[test]
fn verify_says_for_each_row_whether_it_agrees() {
    let folder = tempfile::tempdir().unwrap();
    let file = |name: &str, text: &str| std::fs::write(folder.path().join(name), text).unwrap();
    file("queue.log", "[1] call dequeue\n[1] return empty\n");
    file("broken.log", "[1] call take\n");
    let manifest = |rows: &str| {
        file("manifest.csv", &format!("path,format,expected_verdict\n{rows}"));
        run(&["verify", folder.path().join("manifest.csv").to_str().unwrap()], "")
    };
    let known = "queue.log,violin atomic-queue,linearizable\nqueue.log,violin atomic-queue,UNKNOWN (big)\n\
                 queue.log,some other,valid\n";
    let output = manifest(known);
    assert_eq!(output.status.code(), Some(0));
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(text.ends_with("2 agree, 0 disagree, 1 unsupported\n"), "{text}");
    for row in [
        "queue.log,violin atomic-queue,NOT linearizable",
        "broken.log,violin atomic-queue,linearizable",
    ] {
        let output = manifest(row);
        assert_eq!(output.status.code(), Some(1), "{row}");
        assert!(String::from_utf8(output.stdout).unwrap().starts_with("DISAGREE"), "{row}");
    }
    assert_eq!(manifest("none.log,violin atomic-queue,linearizable").status.code(), Some(3));
}

#[test]
fn transactions_are_held_to_the_level_that_is_asked_for() {
    let skew = "{:process 0, :type :invoke, :f :txn, :value [[:append :x 1] [:r :y nil]]}
        {:process 1, :type :invoke, :f :txn, :value [[:append :y 1] [:r :x nil]]}
        {:process 0, :type :ok, :f :txn, :value [[:append :x 1] [:r :y nil]]}
        {:process 1, :type :ok, :f :txn, :value [[:append :y 1] [:r :x []]]}";
    expect(&["-"], skew, 1, "T1 read y as [], without 1, which T2 appended");
    expect(&["--level", "serializable", "-"], skew, 1, "anomaly     G2-item");
    let holds = "holds       read-uncommitted, read-committed";
    expect(&["--level", "snapshot-isolation", "-"], skew, 0, holds);
    expect(&["--json", "-"], skew, 1, r#"{"level":"serializable","verdict":"violated"}"#);
    expect(&["--level", "eventual", "-"], skew, 2, "expected one of read-uncommitted");
    expect(&["--model", "list-append", "-"], "{:type :ok, :f :txn, :process 1}", 2, "line 1, col");
    let twice = skew.replace(":y 1", ":x 1");
    expect(&["-"], &twice, 4, "because     1 was appended to x twice");
}

#[test]
fn what_a_reader_or_a_terminal_would_misread_is_refused_or_escaped() {
    expect(&["-"], "[1] call add(empty)\n[1] return\n", 2, "expected a value other than empty");
    let key = "{:process 0, :type :invoke, :f :get, :key \"\u{1b}[31m\", :value nil}\n";
    let found = key.replace("invoke", "ok").replace("nil", "\"\u{1b}[0m\"");
    let text = format!("{key}{found}");
    expect(&["-"], &text, 1, "violated    \\u{1b}[31m\n");
    expect(&["-"], &text, 1, "because     of \\u{1b}[31m this one");
}

#[test]
fn neither_transactions_nor_errors_tell_a_terminal_what_to_do() {
    let key = "\u{1b}[31m";
    let event =
        |kind: &str, op: &str| format!("{{:process 0, :type :{kind}, :f :txn, :value [[{op}]]}}\n");
    let append = format!(":append \"{key}\" 1");
    let read = |found: &str| format!(":r \"{key}\" {found}");
    let text = event("invoke", &append)
        + &event("ok", &append)
        + &event("invoke", &read("nil"))
        + &event("ok", &read("[]"));
    expect(&["-"], &text, 1, "T2 read \"\\u{1b}[31m\" as [], without 1");
    expect(&["-"], &text, 1, "where       T1 of process 0: append \"\\u{1b}[31m\" 1\n");
    let twice = text.replace(&read("nil"), &append).replace(&read("[]"), &append);
    expect(&["-"], &twice, 4, "because     1 was appended to \"\\u{1b}[31m\" twice");
    let accounts = format!("{{:process 0, :type :ok, :f :read, :value {{\"{key}\" -5}}}}\n");
    let accounts = "{:process 0, :type :invoke, :f :read, :value nil}\n".to_owned() + &accounts;
    expect(&["--model", "bank", "-"], &accounts, 1, "in account \"\\u{1b}[31m\"");
    let case = r#"[{"name": "\u001b[31m", "ser": false,
        "sessions": [[{"committed": true, "events": [["w", "x", 1]]}]]}]"#;
    expect(&["-"], case, 1, "wrong       \\u{1b}[31m: ");
    let header = r#"{"version":1,"model":"\u001b[31m"}"#;
    expect(&["-"], header, 2, "has no model \"\\u{1b}[31m\"");
    let kind = text.replace(":type :ok", ":type :\u{1b}ok");
    expect(&["-"], &kind, 2, "found :\\u{1b}ok");
}

/// A history of each format that people save, with its verdict.
const SAVED: [(&str, i32); 5] = [
    (GOOD, 0),
    ("INFO  jepsen.util - 0\t:invoke\t:read\tnil\nINFO  jepsen.util - 0\t:ok\t:read\t7\n", 1),
    (
        "{:process 0, :type :invoke, :f :write, :value 1}\n{:process 0, :type :ok, :f :write, :value 1}\n",
        0,
    ),
    ("# @object atomic-queue\n[1] call add(1)\n[1] return\n[2] call remove\n[2] return 2\n", 1),
    ("w(1,1,0,0)\nr(1,1,1,1)\n", 0),
];

/// Would go wrong without it: an editor changes the verdict, or a log whose lines end otherwise
/// "holds".
#[test]
fn a_history_is_the_same_however_it_was_saved() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("history");
    let utf16 = |text: &str| -> Vec<u8> {
        "\u{feff}".encode_utf16().chain(text.encode_utf16()).flat_map(u16::to_le_bytes).collect()
    };
    for (text, code) in SAVED {
        let ways = [
            ("plain", text.as_bytes().to_vec()),
            ("marked", format!("\u{feff}{text}").into_bytes()),
            ("CRLF", text.replace('\n', "\r\n").into_bytes()),
            ("CR", text.replace('\n', "\r").into_bytes()),
            ("UTF-16", utf16(text)),
            ("a blank last line", format!("{text}\n\n").into_bytes()),
            ("no last line break", text.trim_end().as_bytes().to_vec()),
        ];
        for (way, bytes) in ways {
            std::fs::write(&path, bytes).unwrap();
            let output = run(&[&path.to_string_lossy()], "");
            let said = [output.stdout, output.stderr].concat();
            let said = String::from_utf8_lossy(&said).into_owned();
            assert_eq!(output.status.code(), Some(code), "{way}: {said} of\n{text}");
        }
    }
    std::fs::write(&path, b"{:process 0, :f :gr\xfcn}").unwrap();
    expect(
        &[&path.to_string_lossy()],
        "",
        2,
        "history: line 1, column 20: the byte 0xfc is not UTF-8",
    );
    std::fs::write(&path, b"\x1f\x8b\x08\0").unwrap();
    expect(&[&path.to_string_lossy()], "", 2, "compressed by gzip");
}

#[test]
fn what_is_not_understood_is_named_and_can_be_left_out() {
    let text = "{:process 0, :type :invoke, :f :write, :value 1}\n\
                {:process 0, :type :ok, :f :write, :value 1}\n\
                {:process 1, :type :invoke, :f :raed, :value nil}\n\
                {:process 1, :type :ok, :f :raed, :value 7}\n";
    let told =
        "kv-check: - (--skip-unknown checks the rest): line 3, column 1: expected an :f of :read";
    expect(&["-"], text, 2, told);
    expect(&["-"], text, 2, "not checked, as 1 event is not understood");
    expect(&["--skip-unknown", "-"], text, 0, "note        1 event left out");
    expect(&["--skip-unknown", "--json", "-"], text, 0, r#""remarks":["1 event left out"#);
    // What was understood may still mean two things.
    let lost = text.replace("raed", "read").replace('7', "nil");
    expect(&["-"], &lost, 4, "not checked 1 read found nil after a value was written (line 4)");
    expect(&["--json", "-"], &lost, 4, r#"{"verdict":"unknown""#);
    expect(&["--json", "-"], &lost, 4, r#""not_checked":["1 read found nil"#);
    expect(&["--skip-unknown", "-"], &lost, 0, "note        1 read found nil");
    expect(&["--initial", "0", "-"], "[1] call add(2)\n[1] return\n", 2, "expected");
    expect(&["--total", "5", "-"], text, 2, "expected");
}

#[test]
fn a_history_with_too_few_successes_is_no_pass() {
    let failed: String = GOOD.lines().take(2).map(|line| format!("{line}\n")).collect();
    let unanswered: &str = "{:process 1, :type :invoke, :f :txn, :value [[:append :x 1] [:r :x]]}\n\
                            {:process 1, :type :info, :f :txn, :value [[:append :x 1]]}\n";
    for text in [&failed, unanswered, "[1] call add(2)\n"] {
        let output: Output = run(&["-"], text);
        assert_eq!(output.status.code(), Some(0), "{output:?}");
        assert!(
            String::from_utf8_lossy(&output.stderr).contains("no operation succeeded"),
            "{output:?}"
        );
        expect(&["--min-ok", "1", "-"], text, 4, "only 0 operations succeeded");
    }
    assert_eq!(run(&["--min-ok", "2", "-"], GOOD).status.code(), Some(0));
    assert_eq!(run(&["-"], GOOD).stderr, b"");
    expect(&["--min-ok", "3", "--json", "-"], GOOD, 4, r#"{"verdict":"unknown""#);
    expect(&["--min-ok", "3", "-"], &bad(), 1, "VIOLATED");
}

#[test]
fn several_files_are_all_checked_and_the_worst_result_counts() {
    let folder = tempfile::tempdir().unwrap();
    let file = |name: &str, text: &str| {
        let path = folder.path().join(name);
        std::fs::write(&path, text).unwrap();
        path.to_string_lossy().into_owned()
    };
    let (good, bad, broken) = (file("good", GOOD), file("bad", &bad()), file("broken", "?"));
    expect(&[&good, &good], "", 0, &format!("==> {good} <==\n"));
    expect(&[&good, &broken], "", 2, "broken: line 1");
    expect(&["--report", &file("page", ""), &good, &bad], "", 2, "describe one history");
    let output: Output = run(&["--json", &broken, &bad, &good], "");
    let line = |line: &str| {
        let object: serde_json::Value = serde_json::from_str(line).unwrap();
        format!("{} {}", object["file"].as_str().unwrap(), object["verdict"].as_str().unwrap())
    };
    let lines: Vec<String> = String::from_utf8_lossy(&output.stdout).lines().map(line).collect();
    assert_eq!(
        (output.status.code(), lines),
        (Some(1), vec![format!("{bad} violated"), format!("{good} holds")])
    );
}

#[test]
fn json_lines_of_a_real_recorder_are_read() {
    expect(
        &["-"],
        &GOOD.replace(r#""type":"info""#, r#""type":"info","error":{"code":7}"#),
        0,
        "holds",
    );
    expect(
        &["-"],
        &GOOD.replace(r#""type":"info""#, r#""type":"info","error":"x","erorr":1"#),
        2,
        "unknown field",
    );
    expect(&["-"], &GOOD[..GOOD.len() - 9], 0, "line 7 is incomplete and was ignored");
    expect(&["-"], &format!("{}\n", &GOOD[..GOOD.len() - 9]), 2, "line 7");
    let lines: Vec<&str> = GOOD.lines().collect();
    let only_read: String = [lines[0], lines[5], lines[6]].join("\n");
    expect(&["-"], &only_read, 1, "a read of \"k\" returned a value that nobody wrote");
    expect(&["--initial", "a", "-"], &only_read, 0, "operations: 1 ok");
    expect(&["--initial", "b", "-"], &only_read, 1, "VIOLATED");
}

#[test]
fn a_file_of_one_line_is_not_left_out_of_a_history() {
    let folder = tempfile::tempdir().unwrap();
    let name = folder.path().to_string_lossy().into_owned();
    let put = r#"{"client":"a","start":1,"end":2,"key":"x","op":"put","input":1}"#;
    std::fs::write(folder.path().join("a.jsonl"), put).unwrap();
    std::fs::write(folder.path().join("b.csv"), "client,start,end,key,op,input,output\n").unwrap();
    expect(&[&name], "", 0, "holds");
    std::fs::write(folder.path().join("b.csv"), "b,5,6,x,get,,7\n").unwrap();
    expect(&[&name], "", 2, "a CSV header");
}

#[test]
fn the_folder_of_a_test_has_its_history() {
    let folder = tempfile::tempdir().unwrap();
    let name = folder.path().to_string_lossy().into_owned();
    expect(&[&name], "", 3, "this directory has no history.edn");
    std::fs::write(folder.path().join("jepsen.log"), SAVED[1].0).unwrap();
    expect(&[&name], "", 1, "VIOLATED");
    std::fs::write(folder.path().join("history.edn"), SAVED[2].0).unwrap();
    expect(&[&name], "", 0, "holds");
}
