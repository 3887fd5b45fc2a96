//! Values as people type them, save them and look at them.
//!
//! What would go wrong: quotes and backslashes vanish from what is stored; a file that another
//! program saved is committed without a word of it being understood; a value that somebody else
//! wrote steers the terminal of who reads it.

use std::fs;
use std::io::Write as _;
use std::process::{Command, Output, Stdio};

use kv_tests::build;
use kv_tests::cluster::Cluster;

fn started() -> Cluster {
    let cluster = Cluster::start(1);
    cluster.wait_until_ready();
    cluster
}

fn kv(cluster: &Cluster, args: &[&str], input: &[u8]) -> Output {
    let mut command = build::kv();
    command.args(["--endpoints", &cluster.endpoints()]).args(args);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    child.stdin.take().unwrap().write_all(input).unwrap();
    child.wait_with_output().unwrap()
}

#[track_caller]
fn done(cluster: &Cluster, args: &[&str], input: &[u8]) -> Vec<u8> {
    let output = kv(cluster, args, input);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!((output.status.code(), &*stderr), (Some(0), ""), "{args:?}");
    output.stdout
}

/// What a terminal gets.
fn shown(cluster: &Cluster, args: &[&str]) -> String {
    let kv = build::kv();
    let program = kv.get_program().to_str().unwrap();
    let line = format!("{program} --endpoints {} {}", cluster.endpoints(), args.join(" "));
    let mut script = Command::new("script");
    script.args(["--quiet", "--return", "--command", &line, "/dev/null"]).stdin(Stdio::null());
    let output = script.output().unwrap();
    assert!(output.status.success(), "{args:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn values_keep_each_character() {
    let cluster = started();
    let values = [
        (r#"{"port":8080}"#, r#"{"port":8080}"#),
        (r#"{"port": 8080}"#, r#"{"port": 8080}"#),
        (r"C:\temp", r"C:\temp"),
        ("it's", "it's"),
        (r#""hello world""#, "hello world"),
        (r"$'a\tb\u20ac'", "a\tb€"),
    ];
    for (at, (typed, expected)) in values.iter().enumerate() {
        for (place, args) in
            [("prompt", &[][..]), ("txn", &["txn", "--file", "-"]), ("batch", &["batch"])]
        {
            let key = format!("{place}/{at}");
            done(&cluster, args, format!("put {key} {typed}\n").as_bytes());
            cluster.check_values(&[(&key, Some(expected))]);
        }
    }
}

#[test]
fn value_of_any_bytes_goes_in_and_out_of_files() {
    let cluster = started();
    let bytes: Vec<u8> = (0..=255).chain(*b"\r\n\n").collect();
    let path = cluster.path("value");
    fs::write(&path, &bytes).unwrap();
    let file = path.to_str().unwrap();
    done(&cluster, &["put", "stdin", "--stdin"], &bytes);
    done(&cluster, &["put", "file", "--file", file], b"");
    done(&cluster, &["txn", "--file", "-"], format!("put txn --file {file}").as_bytes());
    for key in ["stdin", "file", "txn"] {
        assert_eq!(done(&cluster, &["get", "--raw", key], b""), bytes, "{key}");
    }
    assert_eq!(done(&cluster, &["txn", "--file", "-"], b"get --raw file")[..bytes.len()], bytes);

    let missing = kv(&cluster, &["put", "stdin", "--file", "/nowhere"], b"");
    assert_eq!(missing.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&missing.stderr).contains("/nowhere cannot be read"));
    // The lines behind it are no value.
    let taken = kv(&cluster, &[], b"put prompt --stdin\nput after x\n");
    assert!(
        String::from_utf8_lossy(&taken.stderr).contains("cannot read a value from standard input")
    );
    cluster.check_values(&[("prompt", None), ("after", Some("x"))]);
}

#[test]
fn terminals_show_what_would_steer_them() {
    let cluster = started();
    let bytes = b"\x1b[2Jit's\r\x9b\xff\n";
    done(&cluster, &["put", "steers", "--stdin"], bytes);
    done(&cluster, &["put", "text", "it's \"grün\""], b"");
    assert_eq!(done(&cluster, &["get", "steers"], b""), [&bytes[..], b"\n"].concat());
    assert_eq!(shown(&cluster, &["get", "text"]), "it's \"grün\"\r\n");

    let written = r"$'\x1b[2Jit\'s\r\x9b\xff\n'";
    assert_eq!(shown(&cluster, &["get", "steers"]), format!("{written}\r\n"));
    assert_eq!(shown(&cluster, &["scan", "--prefix", "s"]), format!("steers\t{written}\r\n"));
    done(&cluster, &["txn", "--file", "-"], format!("put again {written}").as_bytes());
    assert_eq!(done(&cluster, &["get", "--raw", "again"], b""), bytes);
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
    let cluster = started();
    let text = "# remark\nput a grün\nput path C:\\\nput b 'two words'\n";
    let expected = [("a", Some("grün")), ("path", Some("C:\\")), ("b", Some("two words"))];
    for (way, bytes) in saved(text) {
        for command in ["txn", "batch"] {
            println!("{command}, {way}");
            let path = cluster.path("saved");
            fs::write(&path, &bytes).unwrap();
            for (file, input) in [(path.to_str().unwrap(), &b""[..]), ("-", &bytes)] {
                done(&cluster, &["txn", "--file", "-"], b"delete a\ndelete path\ndelete b");
                done(&cluster, &[command, "--file", file], input);
                cluster.check_values(&expected);
            }
        }
    }
}

#[test]
fn files_that_say_nothing_are_not_committed() {
    let cluster = started();
    let check = |bytes: &[u8], code: i32, expected: &str| {
        for command in ["txn", "batch"] {
            let output = kv(&cluster, &[command, "--file", "-"], bytes);
            let stderr = String::from_utf8_lossy(&output.stderr);
            assert_eq!(output.status.code(), Some(code), "{stderr}");
            assert!(stderr.contains(expected), "{stderr}");
            assert!(output.stdout.is_empty(), "{expected}");
        }
    };
    check(b"", 0, "standard input is empty");
    check(b"\r\r", 0, "only blank lines and comments");
    check(b"# put a 1\n", 0, "only blank lines and comments");
    check(b"put a 1\rput b gr\xfcn\r", 2, "line 2, column 9: the byte 0xfc is not UTF-8 ('ü' in");
    check("put a 1\nput b “two words”\n".as_bytes(), 2, "line 2: “ is a typographic quote");
    check(b"PK\x03\x04", 2, "compressed by zip");
    cluster.check_values(&[("a", None), ("b", None)]);
    let json = done_with_warning(&cluster, &["--output", "json", "batch"]);
    assert_eq!(json, "{\"committed\":false,\"version\":null}\n");
}

fn done_with_warning(cluster: &Cluster, args: &[&str]) -> String {
    let output = kv(cluster, args, b"");
    assert!(output.status.success() && !output.stderr.is_empty());
    String::from_utf8(output.stdout).unwrap()
}
