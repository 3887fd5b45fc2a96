//! What would go wrong: a history of Jepsen "holds" because of what nobody looked at, or a correct
//! one is called wrong because its values were taken for something else.

use super::*;

/// Checks the verdict about a text, and all remarks.
#[track_caller]
fn judge(reading: &Reading, text: &str) -> (Verdict, String) {
    let recording = reading.text(text).unwrap_or_else(|error| panic!("{error} in\n{text}"));
    let finding = recording.check(&Options::default());
    let remarks: Vec<_> = recording.remarks().collect();
    (finding.verdict(), format!("{finding}{}", remarks.join("\n")))
}

#[track_caller]
fn expect(text: &str, verdict: Verdict, part: &str) {
    let (found, said) = judge(&Reading::default(), text);
    assert_eq!(found, verdict, "{said} of\n{text}");
    assert!(said.contains(part), "{said:?} contains {part:?}");
}

/// An event per line: `process type f value`.
fn edn(lines: &[&str]) -> String {
    let event = |line: &&str| {
        let words: Vec<_> = line.splitn(4, ' ').collect();
        let [process, kind, f, value] = words[..] else { panic!("four words in {line}") };
        format!("{{:process {process}, :type :{kind}, :f :{f}, :value {value}}}\n")
    };
    lines.iter().map(event).collect()
}

/// The beginning and the end of an operation of a process.
fn operation(process: u32, f: &str, asked: &str, found: &str) -> String {
    edn(&[&format!("{process} invoke {f} {asked}"), &format!("{process} ok {f} {found}")])
}

#[test]
fn what_is_not_understood_is_counted_and_nothing_is_checked() {
    let write = operation(0, "write", "1", "1");
    let text =
        write.clone() + &operation(1, "raed", "nil", "7") + &operation(0, "read", "nil", "1");
    let text = text + "{:process 2, :type :invok, :f :read, :value nil}\n" + &write;
    let error = Reading::default().text(&text).expect_err("a misspelt read");
    assert_eq!((error.line, error.column), (3, 1));
    let expected = "expected an :f of :read, :write or :cas; found :raed; \
                    not checked, as 2 events are not understood (line 3, 7)";
    assert_eq!(error.expected, expected);
    let lenient = Reading { skips_unknown: true, ..Reading::default() };
    let (verdict, said) = judge(&lenient, &text);
    assert_eq!(verdict, Verdict::Holds, "{said}");
    assert!(said.contains("note        2 events left out that are not understood"), "{said}");
    // One that ends in the middle of an event.
    let cut = &text[..text.len() - 5];
    assert_eq!(judge(&lenient, cut).0, Verdict::Holds);
    let queue = "[1] call add(1)\n[1] return\n[2] cal remove\n[3] call remove\n[3] return 1\n";
    let error = Reading::default().text(queue).expect_err("a misspelt call");
    assert!(error.line == 3 && error.expected.contains("as 1 event is not understood"), "{error}");
    assert_eq!(judge(&lenient, queue).0, Verdict::Holds);
    for (wrong, why) in [
        (write.replace("0,", ":p0,"), "a :process with a number, or :nemesis"),
        (write.replace(":value 1", ":vaule 1"), "a :value with a number or a word"),
        (
            operation(0, "read", "nil", "7").replace(":value 7", ":vaule 7"),
            "a :value that was read",
        ),
        ("[]".to_owned(), "expected an event; there is none"),
    ] {
        let error = Reading::default().text(&wrong).expect_err(&wrong);
        assert!(error.expected.contains(why), "{error}");
    }
}

#[test]
fn a_number_without_a_value_is_one_and_does_not_hide_the_next() {
    let text = operation(0, "write", "1", "1")
        + "{:process 0, :type :invoke, :f :read, :value nil}\n\
           {:latency ##Inf, :process 0, :type :ok, :f :read, :value 2}\n";
    expect(&text, Verdict::Violated, "get => \"2\"");
}

#[test]
fn registers_hold_nothing_until_somebody_writes() {
    let read = |value| operation(1, "read", "nil", value);
    expect(&read("0"), Verdict::Violated, "get => \"0\"");
    expect(&read("nil"), Verdict::Holds, "proof");
    let zero = Reading { initial: Some("0".to_owned()), ..Reading::default() };
    assert_eq!(judge(&zero, &read("0")).0, Verdict::Holds);
    assert_eq!(judge(&zero, &read("nil")).0, Verdict::Unknown);
    // A lost write looks like a read that says nothing.
    let lost = operation(0, "write", "1", "1") + &read("nil");
    expect(
        &lost,
        Verdict::Unknown,
        "not checked 1 read found nil after a value was written (line 4)",
    );
    let wrong = lost.clone() + &read("2");
    expect(&wrong, Verdict::Violated, "get => \"2\"");
    let lenient = Reading { skips_unknown: true, ..Reading::default() };
    assert_eq!(judge(&lenient, &lost).0, Verdict::Holds);
    // While it is written nothing may be there yet.
    let begun = edn(&["0 invoke write 1", "1 invoke read nil", "0 ok write 1", "1 ok read nil"]);
    expect(&begun, Verdict::Holds, "proof");
}

#[test]
fn values_with_keys_are_those_of_many_objects() {
    let registers = |found: &str| {
        operation(0, "write", "[3 1]", "[3 1]")
            + &operation(1, "write", "[4 2]", "[4 2]")
            + &operation(2, "cas", "[4 [2 5]]", "[4 [2 5]]")
            + &operation(0, "read", "[3 nil]", &format!("[3 {found}]"))
    };
    expect(&registers("1"), Verdict::Holds, "keys 2");
    expect(&registers("5"), Verdict::Violated, "key \"3\"");
    let read_first = operation(0, "read", "[3 nil]", "[3 nil]") + &registers("1");
    expect(&read_first, Verdict::Holds, "keys 2");
    let zero = Reading { initial: Some("0".to_owned()), ..Reading::default() };
    let zeros =
        operation(0, "read", "[3 nil]", "[3 0]") + &operation(0, "read", "[4 nil]", "[4 0]");
    let (verdict, said) = judge(&zero, &zeros);
    assert_eq!(verdict, Verdict::Holds, "{said}");
    assert!(said.contains("processes 1, faults 0\noperations: 2 ok, 0 failed, 0 of"), "{said}");

    let sets = |found: &str| {
        operation(0, "add", "[0 7]", "[0 7]")
            + &operation(0, "add", "[1 8]", "[1 8]")
            + &operation(0, "read", "[0 nil]", "[0 #{7}]")
            + &operation(0, "read", "[1 nil]", &format!("[1 {found}]"))
    };
    expect(&sets("(8)"), Verdict::Holds, "2 set");
    expect(&sets("(7)"), Verdict::Violated, "1: 1 lost in the last read: 8");
    // Reads may have lost the key, and pairs may be elements.
    let bare = |found| operation(0, "add", "[0 7]", "[0 7]") + &operation(0, "read", "nil", found);
    expect(&bare("[7]"), Verdict::Holds, "1 set");
    expect(&bare("[[0 7]]"), Verdict::Holds, "1 set");
    expect(&bare("[]"), Verdict::Violated, "lost in the last read: [0 7]");

    let locks = |other: u32| {
        operation(0, "acquire", "[0 nil]", "[0 nil]")
            + &operation(1, "acquire", &format!("[{other} nil]"), &format!("[{other} nil]"))
    };
    expect(&locks(1), Verdict::Holds, "2 mutex");
    expect(&locks(0), Verdict::Violated, "violated    0");
}

#[test]
fn transactions_of_registers_are_checked_whatever_they_are_called() {
    let lost = operation(0, "write", "[[:w 0 1]]", "[[:w 0 1]]")
        + &operation(1, "read", "[[:r 0 nil] [:r 1 nil]]", "[[:r 0 nil] [:r 1 nil]]");
    expect(&lost, Verdict::Violated, "strict-serializable");
    let seen = lost.replace("ok, :f :read, :value [[:r 0 nil]", "ok, :f :read, :value [[:r 0 1]");
    expect(&seen, Verdict::Holds, "proof");
    let unwritten = operation(0, "txn", "[[:r :x nil]]", "[[:r :x 3]]");
    expect(
        &unwritten,
        Verdict::Holds,
        "note        nobody wrote the 3 that was read in x: assumed to be",
    );
}

#[test]
fn queues_are_read() {
    let queue = |first: u32, second: u32| {
        operation(0, "enqueue", "1", "1")
            + &operation(0, "enqueue", "2", "2")
            + &operation(1, "dequeue", "nil", &first.to_string())
            + &edn(&["2 invoke dequeue nil", "2 fail dequeue nil"])
            + &operation(1, "dequeue", "nil", &second.to_string())
    };
    expect(&queue(1, 2), Verdict::Holds, "1 queue, 4 operations");
    expect(&queue(2, 1), Verdict::Violated, "dequeue => 1 [events 8 - 9]");
    expect(&queue(1, 1), Verdict::Violated, "violated    queue");
    expect(&queue(1, 3), Verdict::Violated, "dequeue => 3");
    let empty = queue(1, 2) + &operation(0, "dequeue", "nil", "nil");
    expect(&empty, Verdict::Holds, "proof");
    let early = operation(0, "enqueue", "1", "1") + &operation(0, "dequeue", "nil", "nil");
    expect(&early, Verdict::Violated, "dequeue => empty");
    // With a drain only what goes in and comes out counts.
    let drained = |found: &str| {
        queue(2, 1) + &operation(0, "enqueue", "3", "3") + &operation(0, "drain", "nil", found)
    };
    expect(&drained("[3]"), Verdict::Holds, "not the order");
    expect(&drained("[]"), Verdict::Violated, "violated    3");
    expect(&drained("[3 3]"), Verdict::Violated, "violated    3");
    expect(&drained("[3 4]"), Verdict::Violated, "violated    4");
    let model = Some("queue".parse().expect("it is one"));
    let error = Reading { model, ..Reading::default() }.text(&drained("[3]")).expect_err("a drain");
    assert!(error.expected.contains("needs --model unordered-queue"), "{error}");
}

/// One history in all ways in which Jepsen and others write it.
fn notations(found: &str) -> Vec<(&'static str, String)> {
    let events = [
        ("0", "invoke", "txn", "[[:append 5 1] [:r 6 nil]]"),
        (":nemesis", "info", "start-partition", "nil"),
        ("0", "ok", "txn", "[[:append 5 1] [:r 6 nil]]"),
        ("1", "invoke", "txn", "[[:r 5 nil]]"),
        ("1", "ok", "txn", found),
    ];
    let all = |line: &dyn Fn(&str, &str, &str, &str) -> String| -> String {
        events.iter().map(|(process, kind, f, value)| line(process, kind, f, value)).collect()
    };
    let tabs = |process: &str, kind: &str, f: &str, value: &str| {
        format!("{process}\t:{kind}\t:{f}\t{value}\n")
    };
    let logged = |before: &str| {
        let begin = "INFO [2021-02-08 11:17:57,728] jepsen test runner - jepsen.core Relative time begins\n";
        begin.to_owned() + &all(&|p, k, f, v| format!("{before}{}", tabs(p, k, f, v)))
    };
    let json = all(&|process, kind, f, value| {
        let value = value.replace("nil", "null").replace(' ', ",");
        let value = value.replace(":append", "\"append\"").replace(":r", "\"r\"");
        let process = process.replace(":nemesis", "\"nemesis\"");
        format!("{{\"type\":\"{kind}\",\"f\":\"{f}\",\"value\":{value},\"process\":{process}}},\n")
    });
    let map = |process: &str, kind: &str, f: &str, value: &str| {
        format!("{{:index 0, :process {process}, :type :{kind}, :f :{f}, :value {value}}}\n")
    };
    vec![
        ("history.edn", all(&map)),
        ("newer history.edn", all(&|p, k, f, v| format!("#jepsen.history.Op{}", map(p, k, f, v)))),
        ("history.txt", all(&tabs)),
        ("old log", logged("INFO  jepsen.util - ")),
        ("later log", logged("INFO [2021-02-08 11:17:57,842] jepsen worker 0 - jepsen.util ")),
        (
            "newest log",
            logged("2025-01-20 12:08:03,850{GMT}\tINFO\t[jepsen worker 0] jepsen.util: "),
        ),
        ("console", logged("INFO\t[jepsen worker 0] jepsen.util: ")),
        ("elle-cli", format!("[{}]", json.trim_end().trim_end_matches(','))),
        ("JSON lines", json.replace("},\n", "}\n")),
    ]
}

#[test]
fn a_history_is_the_same_however_it_is_written() {
    for (name, text) in notations("[[:r 5 [1]]]") {
        let (verdict, said) = judge(&Reading::default(), &text);
        assert_eq!(verdict, Verdict::Holds, "{name}: {said}");
        assert!(said.starts_with("history     2 committed, 0 aborted"), "{name}: {said}");
    }
    for (name, text) in notations("[[:r 5 nil]]") {
        let (verdict, said) = judge(&Reading::default(), &text);
        assert_eq!(verdict, Verdict::Violated, "{name}: {said}");
    }
}

#[test]
fn a_text_that_begins_like_a_log_is_not_one() {
    for text in ["INFO starting\n", "WARN nothing to do\nINFO jepsen.core - done\n"] {
        let error = Reading::default().text(text).expect_err(text);
        assert!(error.line == 1, "{error}");
    }
    let text = "INFO starting\n".to_owned() + &operation(1, "read", "nil", "7");
    let error = Reading::default().text(&text).expect_err("a line that is no event");
    assert!(error.line == 1 && error.expected.starts_with("expected an event"), "{error}");
    let misspelt =
        "INFO  jepsen.util - 0\t:invoke\t:raed\tnil\nINFO  jepsen.util - 0\t:ok\t:raed\t7\n";
    let error = Reading::default().text(misspelt).expect_err("a misspelt read");
    assert!(error.line == 1 && error.expected.contains("found :raed"), "{error}");
}

#[test]
fn ends_without_beginnings_are_checked_as_far_as_they_tell() {
    let note = "note        the history has no invocations";
    let one = |read: &str| {
        edn(&[
            "0 ok txn [[:append :x 1]]",
            "1 ok txn [[:append :x 2]]",
            &format!("0 ok txn [[:r :x {read}]]"),
        ])
    };
    expect(&one("[1 2]"), Verdict::Holds, note);
    // The other process may have been slow, but not this one.
    expect(&one("[1]"), Verdict::Holds, note);
    expect(&one("[2]"), Verdict::Violated, note);
    expect(&edn(&["0 ok write 1", "0 ok read 1"]), Verdict::Holds, note);
    expect(&edn(&["0 ok write 1", "0 ok write 2", "0 ok read 1"]), Verdict::Violated, note);
}

#[test]
fn the_total_of_a_bank_is_told_or_that_of_the_first_read() {
    let text =
        operation(0, "read", "nil", "{0 90 1 5}") + &operation(0, "read", "nil", "{0 5 1 90}");
    expect(
        &text,
        Verdict::Holds,
        "note        the total of all accounts is assumed to be 95, as in the first",
    );
    let total = |total| judge(&Reading { total: Some(total), ..Reading::default() }, &text);
    assert_eq!(total(95).0, Verdict::Holds);
    let (verdict, said) = total(100);
    assert_eq!(verdict, Verdict::Violated);
    assert!(said.contains("the read in line 2 has the sum 95; the total is 100"), "{said}");
    let silent =
        edn(&["0 invoke read nil", "0 fail read nil", "0 invoke transfer {:from 0 :to 1}"]);
    expect(&silent, Verdict::Unknown, "not checked no read returned a result");
    let error = Reading { total: Some(1), ..Reading::default() };
    let error = error.text(&operation(0, "write", "1", "1")).expect_err("no bank");
    assert!(error.expected.contains("a bank, which --total requires"), "{error}");
}
