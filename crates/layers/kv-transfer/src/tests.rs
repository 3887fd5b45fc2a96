use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use kv_types::id::{ClusterId, Timestamp};
use kv_types::op::Key;

use super::chain::Chain;
use super::file::{Entry, Flaw, Header, Tally, Writer};

type Directory = BTreeMap<PathBuf, Bytes>;

/// Writes the backup at `at`, with keys that are changed or gone, and the versions of all that exist.
fn write(
    dir: &mut Directory,
    at: u64,
    named: &[&'static str],
    all: &[(&'static str, u64)],
) -> PathBuf {
    let base = (at > 1).then(|| Timestamp(at - 1));
    let header = Header {
        cluster: ClusterId(7),
        at: Timestamp(at),
        base,
        keyspaces: Vec::new(),
        schema: Vec::new(),
    };
    let (mut bytes, mut tally) = (Vec::new(), Tally::default());
    let mut writer = Writer::new(&mut bytes, &header, 1_024).unwrap();
    for key in named {
        let exists = all.contains(&(key, at));
        writer.push(Entry::Key(Key::new(*key), exists.then_some(Timestamp(at)))).unwrap();
        if exists {
            writer
                .push(Entry::Item([Some(format!("{key}{at}").into()), None, None, None, None]))
                .unwrap();
        }
    }
    all.iter().for_each(|(key, version)| tally.add(&Key::new(*key), Timestamp(*version)));
    writer.push(Entry::End(tally)).unwrap();
    let path = PathBuf::from(format!("{at}.kvb"));
    dir.insert(path.clone(), bytes.into());
    path
}

fn read(dir: &Directory, path: &Path) -> Result<String, Flaw> {
    let mut values = String::new();
    let mut chain = Chain::open(dir, path)?;
    while let Some((_, record)) = chain.next_record()? {
        values += &String::from_utf8_lossy(record.cells()[1].as_ref().unwrap());
    }
    Ok(values)
}

#[test]
fn the_newest_word_about_a_key_counts_and_a_broken_chain_is_refused() {
    let mut dir = Directory::new();
    let files = [
        write(&mut dir, 1, &["a", "b", "c"], &[("a", 1), ("b", 1), ("c", 1)]),
        write(&mut dir, 2, &["a", "c", "d"], &[("b", 1), ("c", 2), ("d", 2)]),
        write(&mut dir, 3, &["a", "d"], &[("a", 3), ("b", 1), ("c", 2)]),
    ];
    assert_eq!(files.each_ref().map(|it| read(&dir, it).unwrap()), ["a1b1c1", "b1c2d2", "a3b1c2"]);
    let forgetful = write(&mut dir, 4, &[], &[("a", 3), ("b", 1)]);
    assert!(read(&dir, &forgetful).unwrap_err().0.contains("verification failed"));
    dir.remove(&files[1]).unwrap();
    assert!(read(&dir, &files[2]).unwrap_err().0.ends_with("not in the same directory"));
}

#[test]
fn every_flipped_bit_and_every_cut_is_found() {
    let mut dir = Directory::new();
    let path = write(&mut dir, 1, &["a", "b"], &[("a", 1), ("b", 1)]);
    let whole = dir[&path].to_vec();
    for bit in 0..whole.len() * 8 {
        let mut flipped = whole.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        for bytes in [&flipped, &whole[..bit / 8]] {
            dir.insert(path.clone(), Bytes::copy_from_slice(bytes));
            assert!(read(&dir, &path).is_err(), "bit {bit} of {} bytes", bytes.len());
        }
    }
}
