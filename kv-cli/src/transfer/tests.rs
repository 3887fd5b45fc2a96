//! Files as exports write them, and as people save them.

use kv_client::Bytes;
use kv_transfer::record::{Item, Record};

use super::reader::Records;
use super::{csv, jsonl};
use crate::args::ImportArgs;

fn read_with(file: &[u8], args: &ImportArgs) -> Result<Vec<Record>, String> {
    let mut records = Records::new(file, args)?;
    std::iter::from_fn(|| records.next().transpose()).collect()
}

fn read(file: impl AsRef<[u8]>) -> Result<Vec<Record>, String> {
    read_with(file.as_ref(), &ImportArgs::default())
}

fn string(key: &'static str, value: &'static str) -> Record {
    Record { key: key.into(), item: Item::String(value.into()), expires: None }
}

const AWKWARD: [&str; 16] = [
    "",
    " ",
    "=1+1",
    "+1",
    "-1+2",
    " @SUM(A1)",
    "\t=1",
    "a;=1",
    "a;\"=1",
    "\n;=1",
    "$'a'",
    "\"a\",\r\n",
    "\0\u{202e}",
    "\u{feff}ü",
    "key",
    r#"{"b64":"AA=="}"#,
];

#[test]
fn both_formats_keep_every_byte() {
    let expires = humantime::parse_rfc3339("2030-01-31T12:00:00.007Z").ok();
    let texts = AWKWARD.map(Bytes::from).into_iter().chain([(0..=255).collect()]);
    let records = texts.flat_map(|text: Bytes| {
        let items = [
            Item::String(text.clone()),
            Item::Element { index: 0, value: text.clone() },
            Item::Member(text.clone()),
            Item::Scored { member: text.clone(), score: f64::NEG_INFINITY },
            Item::Scored { member: text.clone(), score: 0.1 + 0.2 },
            Item::Field { name: text.clone(), value: text.clone(), expires },
        ];
        items.map(|item| Record { key: text.clone(), item, expires })
    });
    let records: Vec<Record> = records.collect();
    let (mut table, mut lines): (Vec<u8>, Vec<u8>) = Default::default();
    csv::write_header(&mut table).unwrap();
    for record in &records {
        csv::write(&record.cells(), &mut table).unwrap();
        jsonl::write(&record.cells(), &mut lines).unwrap();
    }
    assert_eq!(read(table).unwrap(), records);
    assert_eq!(read(lines).unwrap(), records);
}

#[test]
fn no_cell_is_a_formula_wherever_a_spreadsheet_splits_the_line() {
    let line = |text: &'static str| {
        let mut line: Vec<u8> = Vec::new();
        csv::write(&string(text, text).cells(), &mut line).unwrap();
        String::from_utf8(line).unwrap()
    };
    for line in AWKWARD.map(line) {
        let mut cells = line.split([',', ';', '\t', '\n']).map(|it| it.trim_matches([' ', '"']));
        assert!(!cells.any(|cell| cell.starts_with(['=', '+', '-', '@'])), "{line}");
    }
    assert_eq!(line("-1.5"), "-1.5,-1.5,,,,\n");
}

#[test]
fn a_table_is_the_same_however_it_was_saved() {
    let clean = "key,value\na,\"1,5\"\nü,\"x\n\"\"y\"\"\"\n";
    let expected = vec![string("a", "1,5"), string("ü", "x\n\"y\"")];
    let ways: [Vec<u8>; 7] = [
        clean.into(),
        format!("\u{feff}{}", clean.replace('\n', "\r\n")).into(),
        clean.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        "sep=;\nKey;Value;\na;1,5;\n;;\nü;\"x\n\"\"y\"\"\";".into(),
        "value\tkey\n1,5\ta\n\n\"x\n\"\"y\"\"\"\tü\n".into(),
        "Our data\n\nkey, value\na, \"1,5\"\nü, \"x\n\"\"y\"\"\"\n".into(),
        r#"{"key":"a","value":"1,5","version":"7"}
           {"key":"ü","value":"x\n\"y\""}"#
            .into(),
    ];
    for way in ways {
        assert_eq!(read(&way).as_ref(), Ok(&expected), "{}", String::from_utf8_lossy(&way));
    }
}

#[test]
fn files_of_other_programs_are_read_as_the_options_say() {
    let named =
        ImportArgs { key: Some("id".into()), value: Some("n".into()), ..ImportArgs::default() };
    let bare = ImportArgs { no_header: true, ..ImportArgs::default() };
    let expected = Ok(vec![string("7", "1.10")]);
    assert_eq!(read_with(b"type,n,id\nx,1.10,7", &named), expected);
    assert_eq!(read_with(br#"{"id": 7, "n": 1.10, "type": []}"#, &named), expected);
    assert_eq!(read_with(b"7;1.10", &bare), expected);
    assert!(read_with(b"7;1,10", &bare).is_err());
}

#[test]
fn mistakes_are_named_with_their_lines() {
    let cases: [(&[u8], &str); 14] = [
        (b"a,1", "no header names"),
        (b"key,value,ttl", "line 1: the column \"ttl\""),
        (b"key,value,Key", "line 1: the column \"Key\" appears twice"),
        (b"key,value\na,1,5", "line 2: the number of cells is 3"),
        (b"key,value\na", "line 2: the number of cells is 1"),
        (b"key,value\n,1", "line 2: the key is missing"),
        (b"key,value\n\na,\"1\nb,2", "line 3: a quote is not closed"),
        (b"key,value\na,\"1\nb,\"2\"", "line 2: \"2\"\" follows a closing quote"),
        (b"key,value\nkey,value", "line 2: the header appears a second time"),
        (b"key,value\na,gr\xfcn", "line 2, column 5"),
        (b"key,value,type,field\nl,a,list,0\nl,b,list,2", "line 3: the index is 2, not 1"),
        (b"key,value,expires\na,1,01/02/2030", "line 2: \"01/02/2030\" is not a time"),
        (br#"[{"key":"a"}]"#, "line 1: expected an object but found an array"),
        (br#"{"key":"a","value":"1","field":"f"}"#, "line 1: a string has no 'field'"),
    ];
    for (file, expected) in cases {
        let mistake = read(file).unwrap_err();
        assert!(mistake.starts_with(expected), "{mistake}");
    }
    let endless = Records::new(std::io::repeat(b'a'), &ImportArgs::default()).map(drop);
    assert!(endless.unwrap_err().starts_with("line 1 exceeds the limit"));
}
