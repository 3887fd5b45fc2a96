//! The meaning of each line, which must never change.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;

use super::{split, split_without_options};

#[track_caller]
fn check(line: &str, expected: &[&str]) {
    let words = split(line).unwrap();
    let expected: Vec<_> = expected.iter().map(OsStr::new).collect();
    assert_eq!(words, expected, "{line}");
}

/// Lines whose every character mattered to the first release have the words that they had there.
#[test]
fn quoted_and_escaped_words_mean_what_they_always_did() {
    check("", &[]);
    check("  put  a b ", &["put", "a", "b"]);
    check("put a b\u{a0}", &["put", "a", "b"]);
    check(r#"put "a b" 'c d'"#, &["put", "a b", "c d"]);
    check(r#"put "" ''"#, &["put", "", ""]);
    check(r#"put "say \"hi\"" x"#, &["put", "say \"hi\"", "x"]);
    check(r#"put "{\"a\":\"b\\nc\"}""#, &["put", r#"{"a":"b\nc"}"#]);
    check(r#"put "C:\\temp" 'C:\temp'"#, &["put", r"C:\temp", r"C:\temp"]);
    check(r"put hello\ world C:\\temp", &["put", "hello world", r"C:\temp"]);
    check(r#"a\ b "\"" '\' '"'"#, &["a b", "\"", "\\", "\""]);
    check(r#"put \{\"port\":8080\}"#, &["put", r#"{"port":8080}"#]);
    check(r#"put 'it'\''s' 'it'"'"'s' it\'s"#, &["put", "it's", "it's", "it's"]);
    check(
        r#"scan --prefix="a b" --to='c d' --from=e"#,
        &["scan", "--prefix=a b", "--to=c d", "--from=e"],
    );
    check("cas k [1, 2]", &["cas", "k", "[1,", "2]"]);
    check("put höhe 5€", &["put", "höhe", "5€"]);
}

/// Programs that write lines quote as their libraries do for shells, in one of these ways.
#[test]
fn what_is_quoted_for_a_shell_is_what_it_was() {
    let ways: [fn(&str) -> String; 4] = [
        |text| format!("'{}'", text.replace('\'', r"'\''")),
        |text| format!("'{}'", text.replace('\'', r#"'"'"'"#)),
        |text| {
            let escape = |char: char| {
                if r#""\$`"#.contains(char) { format!("\\{char}") } else { char.into() }
            };
            format!("\"{}\"", text.chars().map(escape).collect::<String>())
        },
        |text| {
            let is_bare = |char: char| char.is_alphanumeric() || "_-.,:+/@".contains(char);
            let escape = |char: char| if is_bare(char) { char.into() } else { format!("\\{char}") };
            text.chars().map(escape).collect()
        },
    ];
    let alphabet: Vec<char> = r#"a 'ä"\${}[]:,-“"#.chars().collect();
    let texts = (1..=4).flat_map(|length| {
        let count = alphabet.len().pow(length);
        (0..count).map(move |number| (length, number))
    });
    for (length, mut number) in texts {
        let mut text = String::new();
        for _ in 0..length {
            text.push(alphabet[number % alphabet.len()]);
            number /= alphabet.len();
        }
        for way in ways {
            let word = way(&text);
            // A bare one may come from a word processor.
            if !word.starts_with('“') {
                assert_eq!(
                    split_without_options(&word).as_deref(),
                    Ok(&[text.as_bytes().to_vec()][..]),
                    "{word}"
                );
            }
        }
    }
}

#[test]
fn plain_words_stand_for_themselves() {
    let words = [
        r#"{"port":8080}"#,
        r#"{"port": 8080, "hosts": ["a b", "c\"d\\e\n"]}"#,
        r#"["a", "b"]"#,
        r#"{"a":"C:\\temp"}"#,
        r#"{"half":"a b","#,
        r"C:\temp",
        r"..\..\x",
        r"\\server\share",
        r"^\d+\.\d+$",
        r"\n",
        r#"href="x y">"#,
        r#""a","b","c""#,
        r#"name="John Smith""#,
        "'it''s'",
        "it's",
        "5'10\"",
        "rock'n'roll",
        "he’s",
        "他说“你好”",
        "--=\"x\"",
    ];
    for word in words {
        check(&format!("put {word}"), &["put", word]);
        check(&format!("cas {word} {word} x"), &["cas", word, word, "x"]);
        assert_eq!(split_without_options(&format!("{word} x")).unwrap(), [word.as_bytes(), b"x"]);
    }
    check(r"put C:\", &["put", r"C:\"]);
    check(r#"put {\"a\":\"b\nc\"}"#, &["put", r#"{"a":"b\nc"}"#]);
    check(r"put C:\Program\ Files\x", &["put", r"C:\Program Files\x"]);
    check(r#"put "C:\temp \"new\"" "^\[\d\]$""#, &["put", r#"C:\temp "new""#, r"^\[\d\]$"]);
    // Where nothing is an option, quotes behind one are those of the value.
    let options = r#"--name="John Smith""#;
    assert_eq!(split_without_options(options).unwrap(), [options.as_bytes()]);
    check(&format!("put -- k {options}"), &["put", "--", "k", options]);
}

#[test]
fn the_notation_writes_any_bytes() {
    let bytes = |line: &str| -> Vec<Vec<u8>> {
        split(line).unwrap().iter().map(|word| word.as_bytes().to_vec()).collect()
    };
    assert_eq!(bytes(r"put $'\0\xff\n' x"), [&b"put"[..], b"\0\xff\n", b"x"]);
    assert_eq!(bytes(r"user:$'\xff'/a 'b c'$'\'\n'"), [&b"user:\xff/a"[..], b"b c'\n"]);
    assert_eq!(bytes(r"scan --from=$'\xff'"), [&b"scan"[..], b"--from=\xff"]);
    check("put a$b $5 a$' $", &["put", "a$b", "$5", "a$'", "$"]);
}

#[track_caller]
fn check_wrong(line: &str, expected: &str) {
    let error = split(line).unwrap_err();
    assert!(error.contains(expected), "{error}");
}

#[test]
fn what_is_ambiguous_is_refused() {
    check_wrong("put a 'b", "a quote is not closed; to include a line break");
    check_wrong(r#"put a "C:\temp\""#, "is an escaped quote; write '...' instead");
    check_wrong(r"put a $'b\'", "a quote is not closed");
    check_wrong(r"put a $'\d'", r"\d is not a valid escape");
    check_wrong("put a “hello world”", "“ is a typographic quote");
    check_wrong("put a ‘hello’", "‘ is a typographic quote");
    check_wrong("put a {“port”:8080}", "“ is a typographic quote");
    check_wrong("cas —absent a b", "write --absent");
    check_wrong("scan –prefix=a", "write --prefix");
    check("put –a –5", &["put", "–a", "–5"]);
    check("put a '“hello”'", &["put", "a", "“hello”"]);
}
