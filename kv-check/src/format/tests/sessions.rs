//! What would go wrong: sessions of transactions that other checkers read are refused, or hold at a
//! level that needs to know when they ran.

use super::*;
use crate::format::session_bytes::{is_cobra, is_dbcop, read_cobra, read_dbcop};
use crate::transactions::Level;

/// The verdict for a level, or for the strongest one that the recording can be held to.
#[track_caller]
fn check(recording: &Recording, level: Option<Level>, verdict: Verdict) {
    let level = level.unwrap_or_else(|| recording.strongest_level());
    let finding = recording.check(&Options { level, ..Options::default() });
    assert_eq!(finding.verdict(), verdict, "{level}: {finding}");
    assert!(!finding.to_string().contains("as strict-serializable"), "{finding}");
}

/// A value that one session wrote twice, and others read in an order that tells of which; in the
/// format of Plume, and in that of the tests of AWDIT.
fn texts(second: u32) -> [String; 2] {
    let plume = format!("w(1,1,0,0)\nw(1,2,0,1)\nr(1,2,1,2)\nr(1,{second},1,3)\nr(2,0,1,3)\n");
    let awdit = format!("w 1 1\n-----\nw 1 2\n=====\nr 1 2\n-----\nr 1 {second}\nr 2 0\n");
    [plume, awdit]
}

#[test]
fn sessions_are_read_as_text() {
    for text in texts(2) {
        let recording = Reading::default().text(&text).expect("it is read");
        check(&recording, None, Verdict::Holds);
        check(&recording, Some(Level::StrictSerializable), Verdict::Unknown);
        check(&recording, Some(Level::SnapshotIsolation), Verdict::Holds);
    }
    for text in texts(1).into_iter().chain(texts(0)) {
        let recording = Reading::default().text(&text).expect("it is read");
        check(&recording, None, Verdict::Violated);
        check(&recording, Some(Level::StrictSerializable), Verdict::Violated);
        // Without the order of sessions it is one.
        check(&recording, Some(Level::Serializable), Verdict::Holds);
    }
    // Nobody wrote 7, and 0 is there at first unless somebody wrote it.
    for text in texts(7) {
        let recording = Reading::default().text(&text).expect("it is read");
        check(&recording, Some(Level::ReadUncommitted), Verdict::Violated);
    }
    let aborted = "w(1,5,0,-1)\nr(1,5,1,2)\n";
    let recording = Reading::default().text(aborted).expect("it is read");
    check(&recording, Some(Level::ReadCommitted), Verdict::Violated);
    for (text, line, what) in [
        ("w(1,1,0,0)\nw(1,2,0)\n", 2, "w(KEY,VALUE,SESSION,TRANSACTION)"),
        ("w(1,1,0,0)\nr(1,1,1,0)\n", 2, "another number: transaction 0 belongs to another session"),
        ("w 1 1\nr 1\n", 2, "w KEY VALUE, r .., --- or ==="),
    ] {
        let error = Reading::default().text(text).expect_err(text);
        assert!(error.line == line && error.expected.contains(what), "{error}");
    }
}

/// Steps of a transaction: whether it writes, the variable and its value.
type Steps<'a> = &'a [(bool, u64, u64)];

/// A history of dbcop: of each session its transactions, of accesses `(is_write, key, value)`.
fn dbcop(sessions: &[&[Steps<'_>]]) -> Vec<u8> {
    let mut bytes: Vec<u8> = [7_u64, 2, 3, 2, 2].iter().flat_map(|it| it.to_le_bytes()).collect();
    let count = |bytes: &mut Vec<u8>, count: usize| bytes.extend((count as u64).to_le_bytes());
    for text in ["info", "2026-01-01T00:00:00Z", ""] {
        count(&mut bytes, text.len());
        bytes.extend(text.as_bytes());
    }
    count(&mut bytes, sessions.len());
    for session in sessions {
        count(&mut bytes, session.len());
        for txn in *session {
            count(&mut bytes, txn.len());
            for (is_write, key, value) in *txn {
                bytes.push(u8::from(*is_write));
                bytes.extend(key.to_le_bytes().into_iter().chain(value.to_le_bytes()));
                bytes.push(1);
            }
            bytes.push(1);
        }
    }
    bytes
}

#[test]
fn histories_of_dbcop_are_read_to_the_last_byte() {
    let history = |second: u64| {
        let write = |value| [(true, 1, value)];
        dbcop(&[&[&write(1), &write(2)], &[&[(false, 1, 2)], &[(false, 1, second)]]])
    };
    assert!(is_dbcop(&history(2)) && !is_cobra(&history(2)));
    check(&read_dbcop(&history(2)).expect("it is read"), None, Verdict::Holds);
    check(&read_dbcop(&history(1)).expect("it is read"), None, Verdict::Violated);
    let text = texts(2)[0].clone().into_bytes();
    assert!(!is_dbcop(&text) && !is_cobra(&text));
    for cut in 0..history(2).len() {
        read_dbcop(&history(2)[..cut]).expect_err("it was cut off");
    }
    let mut longer = history(2);
    longer.push(0);
    assert!(read_dbcop(&longer).expect_err("a byte more").expected.contains("nothing after"));
}

/// A log of Cobra: letters with numbers, as in `S1 W5,1,9 C1`.
fn cobra(records: &str) -> Vec<u8> {
    let record = |record: &str| -> Vec<u8> {
        let numbers = record[1..].split(',').map(|number| number.parse::<u64>().expect("a number"));
        [record.as_bytes()[0]].into_iter().chain(numbers.flat_map(u64::to_be_bytes)).collect()
    };
    records.split(' ').flat_map(record).collect()
}

#[test]
fn logs_of_cobra_are_read_together() {
    let writer = cobra("S1 W51,1,9 C1 S2 W52,1,9 C2");
    let reader = |second: &str| cobra(&format!("S3 R2,52,1,9 C3 S4 {second} C4"));
    assert!(is_cobra(&writer) && !is_dbcop(&writer));
    let judge = |second: &str, verdict| {
        let recording = read_cobra(&[writer.clone(), reader(second)]).expect("it is read");
        check(&recording, None, verdict);
    };
    judge("R2,52,1,9", Verdict::Holds);
    judge("R1,51,1,9", Verdict::Violated);
    // 0xbebeebee and 0xdeadbeef: what was there at first, and nothing.
    judge("R3200183278,3200183278,1,0", Verdict::Violated);
    judge("R3735928559,3735928559,2,0", Verdict::Holds);
    let alone = read_cobra(&[reader("R2,52,1,9")]).expect_err("half of it");
    assert!(
        alone.expected.contains("the logs of all sessions: none has transaction 0x2"),
        "{alone}"
    );
    let cut = reader("R2,52,1,9");
    read_cobra(&[writer, cut[..cut.len() - 9].to_vec()]).expect_err("no commit");
}
