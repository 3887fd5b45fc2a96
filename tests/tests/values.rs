//! Values as people type them, save them and look at them.
//!
//! What would go wrong: quotes and backslashes vanish from what is stored; a file that another
//! program saved is committed without a word of it being understood; a value that somebody else
//! wrote steers the terminal of who reads it.

use std::fs;

use kv_tests::build;
use kv_tests::cluster::Cluster;
use kv_tests::run::Run;

/// Runs `kv`, which must succeed without a warning, and returns its output.
#[track_caller]
fn done(cluster: &Cluster, line: &str, input: &[u8]) -> Vec<u8> {
    let output = cluster.kv(line).input(input).output();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!((output.status.code(), &*stderr), (Some(0), ""), "{line}");
    output.stdout
}

/// What a terminal gets.
fn shown(cluster: &Cluster, line: &str) -> String {
    let line = format!("{} {line}", build::kv().get_program().display());
    let script = Run::new(build::isolated("script")).line("--quiet --return --command");
    script.args([&line, "/dev/null"]).env("KV_ENDPOINTS", cluster.endpoints()).succeeds().stdout
}

#[test]
fn values_keep_each_character() {
    let cluster = Cluster::start(1);
    let values = [
        (r#"{"port":8080}"#, r#"{"port":8080}"#),
        (r#"{"port": 8080}"#, r#"{"port": 8080}"#),
        (r"C:\temp", r"C:\temp"),
        ("it's", "it's"),
        (r#""hello world""#, "hello world"),
        (r"$'a\tb\u20ac'", "a\tb€"),
    ];
    for (at, (typed, expected)) in values.iter().enumerate() {
        for (place, line) in [("prompt", ""), ("txn", "txn --file -"), ("batch", "batch")] {
            let key = format!("{place}/{at}");
            done(&cluster, line, format!("put {key} {typed}\n").as_bytes());
            cluster.check_values(&[(&key, Some(expected))]);
        }
    }
}

#[test]
fn value_of_any_bytes_goes_in_and_out_of_files() {
    let cluster = Cluster::start(1);
    let bytes: Vec<u8> = (0..=255).chain(*b"\r\n\n").collect();
    fs::write(cluster.path("value"), &bytes).unwrap();
    done(&cluster, "put stdin --stdin", &bytes);
    done(&cluster, "put file --file value", b"");
    done(&cluster, "txn --file -", b"put txn --file value");
    for key in ["stdin", "file", "txn"] {
        assert_eq!(done(&cluster, &format!("get --raw {key}"), b""), bytes, "{key}");
    }
    assert_eq!(done(&cluster, "txn --file -", b"get --raw file")[..bytes.len()], bytes);

    cluster.kv("put stdin --file /nowhere").exits(2).says("/nowhere cannot be read");
    // The lines behind it are no value.
    let script = "put prompt --stdin\nput after x\n";
    cluster.kv("").input(script).exits(2).says("cannot read a value from standard input");
    cluster.check_values(&[("prompt", None), ("after", Some("x"))]);
}

#[test]
#[ignore = "needs script"]
fn terminals_show_what_would_steer_them() {
    let cluster = Cluster::start(1);
    let bytes = b"\x1b[2Jit's\r\x9b\xff\n";
    done(&cluster, "put steers --stdin", bytes);
    cluster.kv("put text").arg("it's \"grün\"").succeeds();
    assert_eq!(done(&cluster, "get steers", b""), [&bytes[..], b"\n"].concat());
    assert_eq!(shown(&cluster, "get text"), "it's \"grün\"\r\n");

    let written = r"$'\x1b[2Jit\'s\r\x9b\xff\n'";
    assert_eq!(shown(&cluster, "get steers"), format!("{written}\r\n"));
    assert_eq!(shown(&cluster, "scan --prefix s"), format!("steers\t{written}\r\n"));
    done(&cluster, "txn --file -", format!("put again {written}").as_bytes());
    assert_eq!(done(&cluster, "get --raw again", b""), bytes);
}

/// A text as programs save it, with what is special about each way.
fn saved(text: &str) -> Vec<(&'static str, Vec<u8>)> {
    let marked = format!("\u{feff}{text}");
    let utf16 = |bytes: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(bytes).collect();
    vec![
        ("as it is", text.into()),
        ("byte order mark", marked.clone().into()),
        ("CRLF", text.replace('\n', "\r\n").into()),
        ("CR", text.replace('\n', "\r").into()),
        ("UTF-16LE", utf16(u16::to_le_bytes)),
        ("UTF-16BE", utf16(u16::to_be_bytes)),
        ("no last line break", text.trim_end().into()),
        ("spaces and blank lines", text.replace('\n', " \t\n\u{a0}\n \n").into()),
        ("joined files", text.replace('\n', "\n\u{feff}").into()),
        ("no-break spaces", text.replace("put ", "put\u{a0}").into()),
    ]
}

#[test]
fn files_of_operations_mean_the_same_however_they_were_saved() {
    let cluster = Cluster::start(1);
    let text = "# remark\nput a grün\nput path C:\\\nput b 'two words'\n";
    let expected = [("a", Some("grün")), ("path", Some("C:\\")), ("b", Some("two words"))];
    for (way, bytes) in saved(text) {
        for command in ["txn", "batch"] {
            println!("{command}, {way}");
            fs::write(cluster.path("saved"), &bytes).unwrap();
            for (file, input) in [("saved", &b""[..]), ("-", &bytes)] {
                done(&cluster, "txn --file -", b"delete a\ndelete path\ndelete b");
                done(&cluster, &format!("{command} --file {file}"), input);
                cluster.check_values(&expected);
            }
        }
    }
}

#[test]
fn files_that_say_nothing_are_not_committed() {
    let cluster = Cluster::start(1);
    let check = |bytes: &[u8], code: i32, expected: &str| {
        for command in ["txn", "batch"] {
            cluster.kv(command).line("--file -").input(bytes).exits(code).prints("").says(expected);
        }
    };
    check(b"", 0, "standard input is empty");
    check(b"\r\r", 0, "only blank lines and comments");
    check(b"# put a 1\n", 0, "only blank lines and comments");
    check(b"put a 1\rput b gr\xfcn\r", 2, "line 2, column 9: the byte 0xfc is not UTF-8 ('ü' in");
    check("put a 1\nput b “two words”\n".as_bytes(), 2, "line 2: “ is a typographic quote");
    check(b"PK\x03\x04", 2, "compressed by zip");
    cluster.check_values(&[("a", None), ("b", None)]);
    let printed = cluster.kv("--output json batch").succeeds();
    assert!(!printed.stderr.is_empty());
    printed.prints("{\"committed\":false,\"version\":null}\n");
}
