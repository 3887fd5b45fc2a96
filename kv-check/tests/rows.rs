//! The `operations` format from the command line.

use std::fs;

use crate::cli::expect;

const HEADER: &str = "client,start,end,key,op,input,output,status\n";

#[track_caller]
fn expect_rows(rows: &str, code: i32, part: &str) {
    expect(&["-"], &format!("{HEADER}{rows}"), code, part);
}

#[test]
fn several_files_and_directories_form_one_history() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name).to_str().unwrap().to_owned();
    let [ann, bob, faults, page] = ["ann.csv", "bob.jsonl", "faults.jsonl", "page.html"].map(path);
    fs::write(&ann, format!("{HEADER}ann,1.5,2,k,put,1,,\nann,3,4,k,put,2,,\n")).unwrap();
    fs::write(&bob, r#"{"client":"bob","start":5,"end":6,"key":"k","op":"get","output":1}"#)
        .unwrap();
    fs::write(&faults, r#"{"fault":"kill n1","start":4.5}"#).unwrap();
    fs::write(path("idle.jsonl"), "").unwrap();
    expect(&[&ann], "", 0, "holds");
    expect(&[&ann, &bob, &ann, "--report", &page], "", 1, "> client bob: get => \"1\" [5 - 6]");
    assert!(fs::read_to_string(&page).unwrap().contains("client ann"));
    expect(
        &[&path("")],
        "",
        1,
        "client ann wrote \"2\" [3 - 4]; the last fault before that was \"kill n1\" at 4.5.",
    );
    expect(&[&path(""), "--report", &bob], "", 2, "would overwrite the history");
    fs::create_dir(path("old")).unwrap();
    fs::rename(&bob, path("old/bob.log")).unwrap();
    expect(&[&path("")], "", 1, "client bob");
    fs::rename(path("old/bob.log"), path("old/.bob")).unwrap();
    expect(&[&path("")], "", 1, "client bob");
    fs::write(path("history.edn"), "{:process 0 :type :invoke :f :read}\n").unwrap();
    expect(&[&path("")], "", 2, "history.edn");
    fs::write(&bob, "\n{\"client\":\"bob\",\"start\":5,\"end\":").unwrap();
    expect(&[&ann, &bob], "", 2, &format!("(line 2 of {bob})"));
}

#[test]
fn outcomes_have_their_meanings() {
    let read = "b,5,6,k,get,,1,\n";
    expect_rows(&format!("a,1,2,k,put,1,,fail\n{read}"), 1, "VIOLATED");
    expect_rows(&format!("a,1,2,k,put,1,,unknown\nb,3,4,k,get,,,\n{read}"), 0, "holds");
    expect_rows(&format!("a,1,2,k,cas,\"[null, 1]\",True,\n{read}"), 0, "holds");
    expect_rows("a,1,2,k,cas,\"[null, 1]\",false,\n", 1, "VIOLATED");
    expect_rows("a,1,2,k,put,1,,\na,3,4,k,delete,,0,\n", 1, "VIOLATED");
    expect_rows("a,1,2,k,put,1,,\na,2,3,k,get,,,\n", 0, "count as concurrent with it: 1");
}

#[test]
fn other_built_in_models_are_detected() {
    expect_rows("a,1,2,q,enqueue,1,,\na,3,4,q,enqueue,2,,\nb,5,6,q,dequeue,,2,\n", 1, "client b: ");
    expect_rows("a,1,2,x,acquire,,,\nb,3,4,y,acquire,,,\n", 0, "2 mutex");
    expect_rows("a,1,2,c,add,2,,\nb,3,4,c,get,,2,\n", 0, "1 counter");
    expect_rows("a,1,2,s,append,x,,\na,3,4,s,append,y,,\nb,5,6,s,get,,yx,\n", 1, "strings");
    let append = r#"{"client":"a","start":1,"end":2,"op":"txn","input":[["append","k",1]],
        "output":[["append","k",1]]}"#;
    let read = r#"{"client":"b","start":3,"end":4,"op":"txn","input":[["r","k",null]],"output":[["r","k",[]]]}"#;
    expect(&["-"], &format!("{append}\n{read}"), 1, "T2 of client b");
}

#[test]
fn a_row_that_could_be_misread_gets_no_verdict() {
    for (rows, part) in [
        ("a,10,2,k,put,1,,", "not a duration"),
        ("a,1,2,k,put,1,false,", "set its status to fail"),
        ("a,1,2,k,acquire,,false,", "set its status to fail"),
        ("a,1,2,k,put,,,", "the value in the field input"),
        ("a,1,2,,get,k,,", "no input for get"),
        ("a,1,2,k,incr,1,1,", "--model-command"),
        ("a,1,2,k,put,1,,error", "fail (certainly no effect)"),
        ("a,1,,k,get,,1,", "an end for an operation with an output"),
        ("a,1,2,k,put,1,,\nb,3,4,,get,,1,", "a key, as other rows have"),
        ("a,1,2,k,put,1,,,", "8 cells"),
        ("a,1,2,1e3,put,1,,\nb,3,4,1000,get,,,", "one spelling for each key"),
        ("a,1,2,1e+05,put,1,,\nb,3,4,100000.00,get,,1,", "one spelling for each key"),
        ("a,1,2,-0,put,1,,\nb,3,4,0,get,,,", "one spelling for each key"),
        ("a,1e-20,2e-20,k,put,1,,", "1e-20 is out of range"),
        ("a,4e-10,2e-10,k,put,1,,", "not a duration"),
        ("a,1700000000,1700000001,k,get,,,\nb,1700000000000,1700000000001,k,get,,,", "one unit"),
    ] {
        expect_rows(rows, 2, part);
    }
    let put = r#"{"client":1,"start":1,"end":2,"op":"put","input":1}"#;
    let get =
        |rest: &str| format!("{put}\n{{\"client\":1,\"start\":3,\"end\":4,\"op\":\"get\"{rest}}}");
    expect(&["-"], &get(""), 4, "without an output: 1, first in line 2");
    expect(&["-"], &get(r#","value":2"#), 2, "--ignore-field \"value\"");
    expect(&["-"], &get(r#","output":"1""#), 2, "one JSON type");
    expect(&["-"], &get(r#","output":1.0,"node":"n1""#), 0, "holds");
    let long =
        get(r#","output":100000000000000000000001"#).replace(":1}", ":100000000000000000000002}");
    expect(&["-"], &long, 1, "VIOLATED");
    expect(&["-"], &get(r#","output":0"#).replace(":1}", ":-0}"), 0, "holds");
    let nanoseconds = "a,1.700000000000000001e18,1.700000000000000002e18,k,put,1,,\n\
                       b,1.700000000000000003e18,17000000000000000040e-1,k,get,,,";
    expect_rows(nanoseconds, 1, "VIOLATED");
    expect_rows("a,1e-10,2e-10,k,put,1,,\nb,3e-10,4e-10,k,get,,,", 1, "VIOLATED");
    let at = |picoseconds: u32| format!("2026-01-01T00:00:00.{picoseconds:012}Z");
    let dates = format!("a,{},{},k,put,1,,\nb,{},{},k,get,,,", at(1), at(2), at(3), at(4));
    expect_rows(&dates, 1, "VIOLATED");
    // Hexadecimal names are not numbers.
    expect_rows("a,1,2,1e3,put,1,,\nb,3,4,1000,get,,,\nb,5,6,1f3,get,,,", 0, "holds");
    for spelling in ["9007199254740993.0", "9.007199254740993e15", "0.090071992547409930E+17"] {
        let read = get(&format!(r#","output":{spelling}"#));
        expect(&["-"], &read.replace(":1}", ":9007199254740992}"), 1, "VIOLATED");
        expect(&["-"], &read.replace(":1}", ":9007199254740993}"), 0, "holds");
    }
    expect(
        &["-"],
        &get(&format!(",\"output\":{}{}", "[".repeat(9_999), "]".repeat(9_999))),
        2,
        "too deeply",
    );
}

/// Twenty clients that write five values, with `tail` after them.
fn hard_history(tail: &str) -> String {
    let row = |number: u32| {
        let (name, values) = if number.is_multiple_of(2) {
            ("put", format!("{},", number % 5))
        } else {
            ("get", format!(",{}", number % 5))
        };
        format!("{},{},{},k,{name},{values},\n", number % 20, 10 * number, 10 * number + 195)
    };
    HEADER.to_owned() + &(0..2_000).map(row).collect::<String>() + tail
}

#[test]
fn a_stale_read_is_found_without_a_search() {
    let tail = "a,30000,30001,k,put,0,,\na,30002,30003,k,put,1,,\na,30004,30005,k,get,,0,\n";
    let sentence = "First, client a wrote \"0\" [30000 - 30001], then client a wrote \"1\" [30002 - 30003], and later \
                    client a read \"0\" [30004 - 30005]; but nobody had written that again.";
    expect(&["-", "--budget-steps", "0"], &hard_history(tail), 1, sentence);
}

#[test]
fn the_memory_limit_gives_no_verdict_but_advice() {
    let append = |number: u32| format!("{number},1,2,k,append,{},,\n", number % 2);
    let text = HEADER.to_owned()
        + &(0..40).map(append).collect::<String>()
        + "a,3,4,k,get,,"
        + &"01".repeat(20)
        + ",";
    expect(&["-"], &text, 0, "holds");
    expect(&["-", "--memory", "1KiB"], &text, 4, "raise --memory");
}

#[test]
fn cells_and_other_models_mean_what_a_recorder_would_expect() {
    expect_rows(
        "a,1,2,k,put,1.50,,\nb,3,4,k,cas,\"[1.5, true]\",True,\nb,5,6,k,get,,True,\n",
        0,
        "holds",
    );
    expect_rows("a,1,2,k,cas,\"[null,\"\"\"\"]\",true,\n", 2, "no empty string");
    expect_rows("a,1,2,s,add,1,,\nb,3,4,s,read,,[],\nb,5,6,s,read,,[1],\n", 1, "VIOLATED");
    expect(
        &["-", "--model", "set"],
        &format!("{HEADER}a,1,2,s,add,1,,\nb,3,4,s,read,,[],\nb,5,6,s,read,,[1],\n"),
        1,
        "VIOLATED",
    );
    expect_rows("a,1,2,1,put,5,,\na,3,4,1.0,get,,,\n", 2, "found 1.0 and 1");
    expect(&["-", "--initial", "1.0"], &format!("{HEADER}a,1,2,k,get,,1.0,\n"), 0, "holds");
    expect(
        &["-"],
        r#"{"client":1,"start":3,"end":4,"op":"get","output":2,"output":null}"#,
        2,
        "each field once",
    );
    expect(&["-"], "{:process 0 :type :invoke :f :write :value 7 :value 1}", 2, "only one :value");
    expect_rows("a,1,2,c,add,1,,\nb,3,4,c,read,,,\n", 1, "VIOLATED");
    expect_rows("a,1,2,c,add,1,1,\n", 2, "no output for add");
    expect_rows("a,1,2,,acquire,L1,,\n", 2, "the name of a lock");
    expect(
        &["-", "--skip-unknown"],
        &format!("{HEADER}a,1,2,k,put,2,1,\nb,3,4,k,get,,2,\n"),
        2,
        "no output for put",
    );
    expect(&["-", "--json"], &format!("{HEADER}a,70,80,k,get,,2,\n"), 1, r#""invoked_ns":70"#);
}

#[test]
fn a_client_is_one_session_and_keys_start_empty() {
    let txn = |[start, end]: [u32; 2], step: &str, rest: &str| {
        format!(
            r#"{{"client":"a","start":{start},"end":{end},"op":"txn","input":[{step}],"output":[{step}]{rest}}}"#
        )
    };
    let (write, read) = (txn([1, 3], r#"["w","x",1]"#, ""), txn([7, 8], r#"["r","x",null]"#, ""));
    let arguments = ["-", "--level", "strong-session-serializable"];
    let between = |times, rest| [&*write, &txn(times, r#"["w","y",1]"#, rest), &read].join("\n");
    expect(&arguments, &between([4, 5], r#","error":"timeout""#), 1, "VIOLATED");
    expect(&arguments, &between([2, 5], ""), 4, "no session");
    let (first, second) = (
        txn([1, 2], r#"["append","x",1]"#, ""),
        txn([3, 4], r#"["append","x",2]"#, r#","error":"timeout""#),
    );
    let read = txn([5, 6], r#"["r","x",[2,1]]"#, "").replace(r#""a""#, r#""b""#);
    expect(&arguments, &[first, second, read].join("\n"), 1, "VIOLATED");
    expect(&["-"], &txn([1, 2], r#"["r","x",9]"#, ""), 1, "garbage-read");
}

#[test]
fn error_code_zero_is_a_success() {
    let history = |code: u32| {
        let put = r#"{"client":0,"start":1,"end":2,"op":"put","input":1}"#;
        let stale_get =
            format!(r#"{{"client":1,"start":3,"end":4,"op":"get","output":null,"error":{code}}}"#);
        format!("{put}\n{stale_get}\n")
    };
    expect(&["-"], &history(0), 1, "VIOLATED");
    expect(&["-"], &history(110), 0, "holds");
}

#[test]
fn the_initial_value_is_written_like_a_value_of_the_history() {
    let read =
        |output: &str| format!(r#"{{"client":0,"start":1,"end":2,"op":"get","output":{output}}}"#);
    for (initial, output) in [
        ("null", "null"),
        (r#""abc""#, r#""abc""#),
        ("abc", r#""abc""#),
        (r#""null""#, r#""null""#),
    ] {
        expect(&["--initial", initial, "-"], &read(output), 0, "holds");
    }
    expect(&["--initial", "null", "-"], &read(r#""abc""#), 1, "VIOLATED");
}

const CSV_HEADER: &str = "client,start,end,key,op,input,output,error\n";

#[test]
fn no_spelling_of_none_hides_an_operation() {
    for none in ["0.0", "NA", "None", "NULL", "nan", "<nil>", "[]", "OK"] {
        expect(&["-"], &format!("{CSV_HEADER}a,1,2,x,get,,9,{none}\n"), 1, "VIOLATED");
    }
    expect(&["-"], &format!("{CSV_HEADER}a,1,2,x,get,,9,{{}}\n"), 2, "a status");
}

#[test]
fn an_unclosed_quote_hides_no_row() {
    let open = "a,1,2,y,put,1,,\"timed out\n";
    for rest in ["b,5,6,x,get,,99,\n", "b,5,6,x,put,2,,\"timed out\nb,7,8,z,get,,,\n"] {
        expect(&["-"], &format!("{CSV_HEADER}{open}{rest}"), 2, "closing quote");
    }
    expect(
        &["-"],
        &format!("{CSV_HEADER}{open}  at line 1, column 2\"\nb,3,4,x,get,,,\n"),
        0,
        "holds",
    );
}

#[test]
fn appended_strings_keep_the_spelling_of_a_number() {
    let rows = "a,1,2,x,append,1.,,\na,3,4,x,append,20,,\nb,5,6,x,get,,";
    expect(&["-"], &format!("{CSV_HEADER}{rows}1.20,\n"), 0, "holds");
    expect(&["-"], &format!("{CSV_HEADER}{rows}1.2,\n"), 1, "VIOLATED");
}

#[test]
fn typed_values_accept_the_replies_of_redis() {
    for (write, count, read, [right, wrong]) in [
        (r#""sadd","input":["b","a"]"#, "2", r#""smembers""#, [r#"["b","a"]"#, r#"["b","b"]"#]),
        (r#""sadd","input":"a""#, "1", r#""sismember","input":"a""#, ["true", "false"]),
        (
            r#""hset","input":["z",1,"a",2]"#,
            "2",
            r#""hgetall""#,
            [r#"["z",1,"a",2]"#, r#"["z",2,"a",1]"#],
        ),
        (
            r#""zadd","input":[1,"b",2,"a"]"#,
            "2",
            r#""zrange","input":[0,-1]"#,
            [r#"["b","a"]"#, r#"["a","b"]"#],
        ),
        (
            r#""set","input":"v""#,
            r#""OK""#,
            r#""llen""#,
            [r#""WRONGTYPE Operation""#, r#""ERR other""#],
        ),
    ] {
        let history = |output: &str| {
            let row = |start: u32, op: &str, output: &str| {
                format!(
                    r#"{{"client":1,"start":{start},"end":{start},"key":"k","op":{op},"output":{output}}}"#
                )
            };
            [row(1, write, count), row(2, read, output)].join("\n")
        };
        expect(&["-", "--model", "values"], &history(right), 0, "holds");
        expect(&["-", "--model", "values"], &history(wrong), 1, "VIOLATED");
    }
}

#[test]
fn writes_that_only_floating_point_makes_equal_are_rejected() {
    for [old, new] in
        [["3.1", "3.10"], ["1798000000.123456789", "1798000000.123456799"], ["[0e12]", "[0e99]"]]
    {
        let stale = format!("a,1,2,x,put,{old},,\na,3,4,x,put,{new},,\nb,5,6,x,get,,{old},\n");
        expect(&["-"], &format!("{CSV_HEADER}{stale}"), 2, "equal in floating point");
        let put =
            |input: &str| format!(r#"{{"client":0,"start":1,"end":2,"op":"put","input":{input}}}"#);
        expect(&["-"], &[put(old), put(new)].join("\n"), 2, "equal in floating point");
    }
}
