//! What would go wrong: a later release reads another value from the same bytes, and no longer finds the rows that this
//! one has stored; rows sort otherwise than their values; a lookup has a bound that is off by one.

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use alloc::{format, vec};
use core::ops::Bound::{Excluded, Included, Unbounded};

use bytes::Bytes;

use super::*;
use crate::id::KeyspaceId;
use crate::op::Key;
use crate::values::ErrorKind;

fn shape(source: Source, columns: &[&str]) -> Arc<Shape> {
    let columns: Vec<Column> = columns.iter().map(|column| column.parse().unwrap()).collect();
    Shape { prefix: Key::new("p/"), source, columns }.into()
}

fn encoded(values: &[Scalar]) -> Bytes {
    let mut bytes: Vec<u8> = Vec::new();
    values.iter().for_each(|value| value.encode(&mut bytes));
    bytes.into()
}

#[test]
fn documents_have_these_values_for_ever() {
    let nested =
        |depth: usize| format!(r#"{{"a":1,"b":{}{}}}"#, "[".repeat(depth), "]".repeat(depth));
    let padded = |bytes: usize| format!(r#"{{"a":1}}{}"#, " ".repeat(bytes - 7));
    let null = || Scalar::Null;
    let table: Vec<(&str, String, Scalar)> = vec![
        ("$:integer", " -7\n".into(), (-7).into()),
        ("$.a.b[1]:integer", r#"{"b":0, "a" : {"b":[ 1 , 2 ]}}"#.into(), 2.into()),
        (r#"$."a.b":text"#, r#"{"a.b":"x"}"#.into(), "x".into()),
        ("$.a:integer", r#"{"\u0061":1,"a":2}"#.into(), 1.into()),
        (
            "$.a:text",
            r#"{"a":"\"\\\/\b\f\n\r\t\u00e4\ud83d\ude00"}"#.into(),
            "\"\\/\u{8}\u{c}\n\r\tä😀".into(),
        ),
        ("$.a:text", r#"{"a":"\ud83d"}"#.into(), null()),
        ("$.a:text", r#"{"a":1}"#.into(), null()),
        ("$.a:integer", r#"{"a":"1"}"#.into(), null()),
        ("$.a:integer", r#"{"a":1.0}"#.into(), 1.into()),
        ("$.a:integer-strict", r#"{"a":1.0}"#.into(), null()),
        ("$.a:integer", r#"{"a":9223372036854775807}"#.into(), i64::MAX.into()),
        ("$.a:integer", r#"{"a":9223372036854775808}"#.into(), null()),
        ("$.a:float", r#"{"a":-25E-1}"#.into(), (-2.5).into()),
        ("$.a:float", r#"{"a":-0}"#.into(), 0.0.into()),
        ("$.a:float", r#"{"a":1e999}"#.into(), null()),
        ("$.a:integer", r#"{"a":[1]}"#.into(), null()),
        ("$.a:integer", r#"{"a":1,"b":[true,false,null,{},[]]}"#.into(), 1.into()),
        ("$[0]:integer", r#"{"0":1}"#.into(), null()),
        ("$.a:integer", nested(63), 1.into()),
        ("$.a:integer", nested(64), null()),
        ("$.a:integer", "[".repeat(1_000_000), null()),
        ("$.a:integer", padded(1 << 20), 1.into()),
        ("$.a:integer", padded((1 << 20) + 1), null()),
    ];
    let broken = [
        ",}",
        "}x",
        "",
        r#","b":01}"#,
        r#","b":1.}"#,
        r#","b":"\x"}"#,
        ",\"b\":\"\n\"}",
        r#","b"}"#,
        r#" "b":1}"#,
        r#","b":[1,]}"#,
    ];
    let broken = broken.map(|end| ("$.a:integer", format!(r#"{{"a":1{end}"#), null()));
    for (column, document, value) in table.into_iter().chain(broken) {
        let found: Bytes = shape(Source::Paths, &[column]).values_of_string(document.as_bytes());
        assert_eq!(found, encoded(&[value]), "{column} of {document:.80}");
    }
}

#[test]
fn only_strict_types_reject_booleans_and_whole_numbers_with_a_fraction() {
    // The text, and its value as integer-strict, integer and boolean.
    let table: [(&str, [Option<i64>; 3]); 18] = [
        ("true", [None, Some(1), Some(1)]),
        ("false", [None, Some(0), Some(0)]),
        ("1", [Some(1); 3]),
        ("2", [Some(2), Some(2), None]),
        ("7.0", [None, Some(7), None]),
        ("-0.0", [None, Some(0), Some(0)]),
        ("1.5E+3", [None, Some(1_500), None]),
        ("100e-2", [None, Some(1), Some(1)]),
        ("0e999", [None, Some(0), Some(0)]),
        ("9007199254740993.0", [None, Some(9_007_199_254_740_993), None]),
        ("-9223372036854775808.0", [None, Some(i64::MIN), None]),
        ("9223372036854775808.0", [None; 3]),
        ("7.00000000000000000001", [None; 3]),
        ("1e2147483647", [None; 3]),
        ("1e-2147483648", [None; 3]),
        ("True", [None; 3]),
        ("-.", [None; 3]),
        ("\"1\"", [None; 3]),
    ];
    let check = |kind: ColumnType, text: &'static str, value: Scalar| {
        let column = Column { place: "$".into(), kind };
        assert_eq!(column.of_document(text.as_bytes()), value, "JSON {text} as {kind:?}");
        assert_eq!(kind.read(text.into()), value, "field {text} as {kind:?}");
    };
    for (text, values) in table {
        let kinds = [ColumnType::StrictInteger, ColumnType::Integer, ColumnType::Boolean];
        for (kind, value) in kinds.into_iter().zip(values) {
            check(kind, text, value.map_or(Scalar::Null, Scalar::Integer));
        }
    }
    check(ColumnType::StrictFloat, "true", Scalar::Null);
    check(ColumnType::Float, "true", 1.0.into());
    check(ColumnType::Float, "40.5", 40.5.into());
}

#[test]
fn unreadable_values_differ_from_missing_ones() {
    let column: Column = "$.a:integer-v2".parse().unwrap();
    for (document, text) in [
        (r#"{"a":7.0}"#, None),
        (r#"{"a":null}"#, None),
        (r#"{"A":1}"#, None),
        (r#"{"a":40.5}"#, Some("40.5")),
        (r#"{"a":"5.00"}"#, Some("5.00")),
        (r#"{"a":[1]}"#, Some("[1]")),
        ("\u{feff}{\"a\":1}", Some("")),
    ] {
        assert_eq!(
            column.unreadable_in_document(document.as_bytes()),
            text.map(Bytes::from),
            "{document}"
        );
    }
}

#[test]
fn a_writer_with_an_outdated_schema_is_recognized() {
    let (mut schema, key) = (Schema::default(), Key::new("p/1"));
    for (id, name) in [(1, "first"), (2, "second")] {
        let shape = shape(Source::Fields, &["a:integer"]);
        schema.change(SchemaChange::Create { name: name.into(), shape, is_unique: true }).unwrap();
        schema.change(SchemaChange::Enforce(id)).unwrap();
    }
    let mark = schema.check_mark();
    assert!(schema.unchecked(&key, mark).is_none() && schema.unchecked(&key, 3).is_some());
    for change in [SchemaChange::Finish(2), SchemaChange::Rebuild(2), SchemaChange::Enforce(3)] {
        schema.change(change).unwrap();
    }
    assert_eq!(schema.unchecked(&key, mark).map(|index| index.id), Some(3));
}

#[test]
fn fields_have_these_bytes_for_ever() {
    let fields = ["a\0", "+5", "-1.5", "nan"].map(|field| Some(Bytes::from(field)));
    let values: Bytes = shape(Source::Fields, &["t:text", "i:integer", "f:float", "g:float"])
        .values_of_fields(fields);
    let row: Bytes = row_of(&values, b"k");
    assert_eq!(
        row[..],
        b"\x03a\0\xff\0\x01\x02\x80\0\0\0\0\0\0\x05\x02\x40\x07\xff\xff\xff\xff\xff\xff\x01\0k"[..]
    );
    assert_eq!((values_of(&row), key_of(&row)), (values.clone(), "k".into()));
    assert!(has_null(&values) && !has_null(&values[..values.len() - 1]));
}

#[test]
fn rows_sort_like_their_values_and_keep_their_keys() {
    let long = |tail: &str| Scalar::from("b".repeat(TEXT_BYTES_MAX) + tail);
    let texts = ["", "\0", "\0\x01", "a", "a\0", "ab"].map(Scalar::from).into_iter().chain([
        long(""),
        long("x"),
        "c".into(),
    ]);
    let integers = [i64::MIN, -1, 0, 1, 256, i64::MAX].map(Scalar::from);
    let floats = [f64::MIN, -1.5, -1e-300, 0.0, 1e-300, 2.0, f64::MAX].map(Scalar::from);
    for values in [Vec::from_iter(texts), integers.into(), floats.into()] {
        let keys: [&[u8]; 3] = [b"", b"\0\x01", b"\xff"];
        let rows = [Scalar::Null]
            .into_iter()
            .chain(values)
            .flat_map(|value| keys.map(|key| row_of(&encoded(core::slice::from_ref(&value)), key)));
        let rows: Vec<Bytes> = rows.collect();
        assert!(rows.is_sorted_by(|one, other| one < other), "{rows:?}");
        assert!(rows.iter().map(key_of).zip(keys.iter().cycle()).all(|(found, key)| found == key));
    }
    assert_ne!(encoded(&[long("x")]), encoded(&[long("y")]));
}

#[test]
fn lookups_have_exactly_their_rows() {
    let shape: Arc<Shape> = shape(Source::Fields, &["t:text", "i:integer"]);
    let rows: [(&str, [Scalar; 2]); 6] = [
        ("A", [Scalar::Null, 1.into()]),
        ("B", ["a".into(), Scalar::Null]),
        ("C", ["a".into(), 1.into()]),
        ("D", ["a".into(), 2.into()]),
        ("E", ["a\0".into(), 1.into()]),
        ("F", ["b".into(), 1.into()]),
    ];
    let found = |lookup: Lookup| -> Result<String, ErrorKind> {
        let select: Select = lookup.select(&shape).map_err(|error| error.kind)?;
        let has = |values: &[Scalar]| {
            select.paging().unwrap().0.contains(&Key::new(row_of(&encoded(values), b"\xff")))
        };
        Ok(rows.iter().filter(|(_, values)| has(values)).map(|(name, _)| *name).collect())
    };
    for (lookup, names) in [
        (Lookup::all(), "ABCDEF"),
        (Lookup::equal(Scalar::Null), "A"),
        (Lookup::equal("a"), "BCD"),
        (Lookup::equal("a").and("2"), "D"),
        (Lookup::all().prefix("a"), "BCDE"),
        (Lookup::all().prefix(""), "BCDEF"),
        (Lookup::all().range(.."b"), "BCDE"),
        (Lookup::equal("a").range(..2), "C"),
        (Lookup::equal("a").range(1..=2), "CD"),
        (Lookup::equal("a").range::<i64>((Excluded(1), Unbounded)), "D"),
        (Lookup::equal("a").range::<i64>((Included(2), Excluded(1))), ""),
    ] {
        assert_eq!(found(lookup.clone()).as_deref(), Ok(names), "{lookup:?}");
    }
    let long: String = "a".repeat(TEXT_BYTES_MAX + 1);
    for wrong in [
        Lookup::equal(1),
        Lookup::equal("a").and("x"),
        Lookup::equal("a").and(1).and(1),
        Lookup::equal("a").prefix("1"),
        Lookup::all().prefix(long),
    ] {
        assert_eq!(found(wrong), Err(ErrorKind::Invalid));
    }
}

#[test]
fn schema_has_its_limit_and_room_for_a_rebuild() {
    let create = |name: &str| SchemaChange::Create {
        name: name.into(),
        shape: shape(Source::Fields, &["a:text"]),
        is_unique: true,
    };
    let mut schema = Schema::default();
    (0..INDEXES_MAX).for_each(|number| schema.change(create(&format!("i{number}"))).unwrap());
    let before: Schema = schema.clone();
    for (name, kind) in
        [("more", ErrorKind::TooMany), ("i0", ErrorKind::IndexExists), ("..", ErrorKind::Invalid)]
    {
        assert_eq!(schema.change(create(name)).map_err(|error| error.kind), Err(kind));
    }
    assert_eq!(schema, before);
    for change in [SchemaChange::Finish(1), SchemaChange::Rebuild(1), SchemaChange::Rebuild(1)] {
        schema.change(change).unwrap();
    }
    let ids = |schema: &Schema| {
        Vec::from_iter(schema.all_named(KeyspaceId::DEFAULT, "i0").map(|index| index.id))
    };
    assert_eq!(ids(&schema), [1, 65]);
    schema.change(SchemaChange::Finish(65)).unwrap();
    assert_eq!(ids(&schema), [65]);
}
