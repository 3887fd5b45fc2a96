//! Files as spreadsheets save them give the same rows, or a message that names the cause.

use std::io::Cursor;

use super::*;

/// The warnings, the table and the stored rows, one per line; or the error.
fn load_with(file: &[u8], args: &ImportArgs, existing: Option<&str>) -> Result<String, String> {
    let existing: Option<Table> = existing.map(|create| Table::parse(create).unwrap());
    let plan = TableImport::new(Cursor::new(file), args, "t", existing, || {})?;
    let (mut lines, mut next) = (plan.warnings.clone(), plan.reader(file));
    lines.push(plan.describe("new"));
    while let Some((_, records)) = next()? {
        let cells: Vec<_> = records.iter().flat_map(Record::cells).flatten().collect();
        lines.push(String::from_utf8(cells.join(&b' ')).unwrap());
    }
    Ok(lines.join("\n"))
}

fn load(file: impl AsRef<[u8]>) -> Result<String, String> {
    load_with(file.as_ref(), &ImportArgs::default(), None)
}

#[test]
fn rows_are_the_same_however_the_file_was_saved() {
    let clean = "id,full name,sum,ok\n1,\"Ü, x\",1234.5,true\n2,,-7,false\n";
    let expected = r#"new table t (id INTEGER PRIMARY KEY, "full name" TEXT, sum FLOAT, ok BOOLEAN) with keys t/<id>
t/1 {"id":1,"full name":"Ü, x","sum":1234.5,"ok":true}
t/2 {"id":2,"sum":-7.0,"ok":false}"#;
    let files: [Vec<u8>; 10] = [
        clean.into(),
        format!("# one, two, three, four\n{clean}").into(),
        clean
            .replace("id,full name,sum,ok", r#""id","full name","sum","ok""#)
            .replace(",,", ",\"\",")
            .into(),
        format!("\u{feff}{}", clean.replace('\n', "\r\n")).into(),
        clean.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        format!("Report,,,\nExported,today\n\n{clean},,,\n").into(),
        clean.replace("full name", "\"full\nname\"").into(),
        "sep=;\n;id;full name;sum;ok;\n;1.0;Ü, x;1.2345E+03;TRUE;\n;2.0;;-7;False;".into(),
        "id \tfull name\tsum\tok\n\"1\"\t Ü, x \t\"1234.5\"\ttrue\n2\t\t-7\tfalse".into(),
        r#"{"id":1,"full name":"Ü, x","sum":1234.5,"ok":true}
           {"ok":false,"sum":-7,"ID":2,"full name":null}"#
            .into(),
    ];
    for file in files {
        assert_eq!(load(&file).as_deref(), Ok(expected), "{}", String::from_utf8_lossy(&file));
    }
    let args = ImportArgs { decimal_comma: true, ..ImportArgs::default() };
    let german = "id;full name;sum;ok\n1;Ü, x;1.234,5;true\n2;;-7;false";
    assert_eq!(load_with(german.as_bytes(), &args, None).as_deref(), Ok(expected));
    assert!(load_with(b"id;a\n1;1.5", &args, None).unwrap().contains(r#""a":"1.5""#));
}

#[test]
fn inference_loses_nothing_and_explains_surprises() {
    for (first, second, kind, warning) in [
        ("7", "007", "TEXT", ""),
        ("7", "+4930123", "TEXT", ""),
        ("7", "12345678901234567890", "TEXT", ""),
        ("0", "9007199254740993", "INTEGER", ""),
        ("1e5", "12E3", "TEXT", ""),
        ("1e-5", "1.2E3", "FLOAT", ""),
        ("0.5", "900719925474099.37", "TEXT", "line 3 has"),
        ("", "", "TEXT", ""),
        ("5.00", "0.30000000000000004", "FLOAT", ""),
        ("1.5", "1.200", "FLOAT", ""),
        ("2024-01-31", "", "TEXT", ""),
        ("0.5", "9007199254740993", "TEXT", "line 3 has"),
        ("0.5", "1e-999", "TEXT", "line 3 has"),
        ("7", "NaN", "TEXT", "line 3 has \"NaN\""),
        ("7", "true", "TEXT", "line 3 has \"true\""),
        ("1,5", "2,5", "TEXT", "--decimal-comma"),
        ("1\u{a0}200", "", "TEXT", "--decimal-comma"),
        ("7", "1.200", "FLOAT", "--decimal-comma"),
        ("$1,234.50", "", "TEXT", "without formatting"),
        ("01/02/2024", "", "TEXT", "YYYY-MM-DD"),
    ] {
        let loaded: String = load(format!("id;a\n1;{first}\n2;{second}")).unwrap();
        let (warnings, rest) = loaded.split_once("new table").unwrap();
        assert!(rest.contains(&format!(", a {kind})")), "{loaded}");
        assert!(
            warnings.contains(warning) && warnings.is_empty() == warning.is_empty(),
            "{loaded}"
        );
    }
    let json: String = load("{\"id\":\"7\"}\n{\"id\":\"8\",\"tags\":[1]}").unwrap();
    assert!(json.ends_with(r#"t/8 {"id":"8","tags":"[1]"}"#), "{json}");
}

#[test]
fn the_key_comes_from_the_option_the_table_or_a_default() {
    let without_primary_key = Some("CREATE TABLE t (a TEXT) ON HASH PREFIX 'p:'");
    for (file, key, table, expected) in [
        ("a,ID\nx,007", None, None, "\nt/007 "),
        ("city,state\nBoise,ID", None, None, "\nt/Boise "),
        (",name\n0,x", None, None, r#"t/0 {"column1":0,"name":"x"}"#),
        (",name\n0,x", Some("column1"), None, "\nt/0 "),
        ("email\na@b", None, None, "\nt/a@b "),
        ("land,2020\nNO,1", Some("land"), None, "\nt/NO "),
        ("a,id\nx,1", Some("A"), None, "\nt/x "),
        (
            "id,a\n1,x",
            None,
            Some("CREATE TABLE t (a TEXT PRIMARY KEY, id TEXT)"),
            r#"t/x {"a":"x","id":"1"}"#,
        ),
        ("n,a\n1,x", Some("n"), without_primary_key, "\np:1 x hash a"),
        ("key,a\np:1,x", None, without_primary_key, "\np:1 x hash a"),
    ] {
        let args = ImportArgs { key: key.map(String::from), ..ImportArgs::default() };
        let loaded: String = load_with(file.as_bytes(), &args, table).unwrap();
        assert!(loaded.contains(expected), "{loaded}");
    }
}

#[test]
fn errors_name_the_line_and_the_cause() {
    let table = Some("CREATE TABLE t (id INTEGER PRIMARY KEY, a INTEGER NOT NULL)");
    for (file, table, expected) in [
        ("", None, "the file has no rows"),
        ("id,a", None, "the file has no rows"),
        ("Ann,34\nBob,35", None, "which line is the header"),
        ("name,,\nann,x,y\nbob,z,w", None, "which line is the header"),
        ("name\nSmith, J\nDoe, K", None, "which line is the header"),
        ("id,a\n1,2\n\"\",", None, "line 3: the key column \"id\" is empty"),
        (&format!("id,{}\n1,2", "q".repeat(65)), None, "rename the column \"qq"),
        (&format!("id,a\n1,{}", "x".repeat(1 << 20)), None, "the row is too large"),
        ("id,a,A\n1,2,3", None, "line 1: the column \"A\" appears twice"),
        ("id,a\n1,2,3", None, "line 2: the row has 3 cells"),
        ("id,a\n1", None, "line 2: the row has only 1"),
        ("id,a,\n0,1,2", None, "line 2: column 3 has a value, but no name"),
        ("id,a\n1,2\n,2", None, "line 3: the key column \"id\" is empty"),
        ("id,a\n1,2\nid,a", None, "line 3: the header appears a second time"),
        (r#"{"id":1,"id":2}"#, None, "line 1: the column \"id\" appears twice"),
        ("id,a\n1,40.5", table, "line 2: \"40.5\" does not fit the INTEGER column \"a\""),
        ("id,a\n1,", table, "NULL"),
        ("id,a,b\n1,2,3", table, "the table has no column \"b\""),
        ("a,b\n1,2", table, "no header names the key column \"id\""),
    ] {
        let error: String = load_with(file.as_bytes(), &ImportArgs::default(), table).unwrap_err();
        assert!(error.contains(expected), "{file}: {error}");
    }
}

#[test]
fn database_exports_keep_empty_strings_and_booleans() {
    let table = Some("CREATE TABLE t (id INT PRIMARY KEY, a TEXT, b TEXT, n INT, ok BOOL)");
    let loaded: String =
        load_with(b"id,a,b,n,ok\n1,\"\",,\"\",t", &ImportArgs::default(), table).unwrap();
    assert!(loaded.ends_with(r#"{"id":1,"a":"","ok":true}"#), "{loaded}");
}
