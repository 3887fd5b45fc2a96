//! The reader on damaged files, and the way there and back. Real servers judge both in `tests/` of the workspace.
//!
//! `KV_FUZZ_SECONDS` sets the length of the run, and `KV_FUZZ_SEED` its first seed.

use std::time::Instant;

use kv_types::rng::Rng;

use super::*;

/// Files of real servers, each with all encodings that its release has.
fn files() -> Vec<Vec<u8>> {
    let folder =
        std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../tests/fixtures/rdb");
    let mut paths: Vec<_> =
        std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.retain(|path| path.extension().is_some_and(|it| it == "rdb"));
    paths.sort();
    paths.iter().map(|path| std::fs::read(path).unwrap()).collect()
}

fn events(file: &[u8]) -> Result<Vec<Event>, String> {
    let mut all: Vec<Event> = Vec::new();
    let read = read_file(file, |event| (all.push(event), Ok::<(), !>(())).1);
    read.map(|()| all).map_err(|Stop::Flaw(flaw)| flaw.to_string())
}

/// The items of each key.
fn values(events: Vec<Event>) -> Vec<Vec<Item>> {
    let items = |value: &[Event]| {
        value
            .iter()
            .filter_map(|it| if let Event::Item(item) = it { Some(item.clone()) } else { None })
            .collect()
    };
    events.split(|event| matches!(event, Event::Key { .. })).skip(1).map(items).collect()
}

#[test]
fn each_value_of_real_servers_comes_back_from_a_payload() {
    let sorted = |items: &[Item]| {
        items.iter().map(|it| format!("{it:?}")).collect::<std::collections::BTreeSet<_>>()
    };
    let all: Vec<Vec<Item>> =
        files().iter().flat_map(|file| values(events(file).unwrap())).collect();
    assert!(all.len() > 50);
    for (items, version) in
        all.iter().flat_map(|it| [(it, Version::Redis74), (it, Version::Valkey9)])
    {
        let (payload, mut read) =
            (Dump::of(items, version).unwrap().into_payload(), Vec::<Item>::new());
        let visit = |event: Event| {
            if let Event::Item(item) = event { (read.push(item), Ok(())).1 } else { Err(event) }
        };
        assert_eq!(read_payload(&payload[..], visit), Ok(()));
        assert_eq!(sorted(&read), sorted(items));
    }
}

#[test]
fn flaws_are_told_with_their_place() {
    let file = |rest: &[u8]| events(&[b"REDIS0009", rest].concat()).unwrap_err();
    assert!(
        events(b"REDIS0015\xff").unwrap_err().starts_with("byte 9: unsupported RDB version 15")
    );
    assert!(
        file(b"\0\x01k\x81\x7f\xff\xff\xff\xff\xff\xff\xffabc")
            .starts_with("byte 24: unexpected end of data")
    );
    assert!(
        file(b"\x02\x01k\x81\x7f\xff\xff\xff\xff\xff\xff\xff\x01a")
            .starts_with("byte 23: unexpected end of data")
    );
    assert_eq!(file(b"\0\x01k\xc3\x02\x09\x20\x00"), "byte 17: a compressed string is corrupt");
    assert_eq!(file(b"\x10\x01k\x03abc"), "byte 16: the listpack before this offset is corrupt");
    assert_eq!(file(b"\x63\x01k"), "byte 12: the type 99 is unknown");
    assert!(file(b"\xff\x01\0\0\0\0\0\0\0").starts_with("byte 18: checksum mismatch"));
}

#[test]
fn a_value_of_a_module_is_named_and_passed_over() {
    let file = b"REDIS0009\x07\x01k\x81\x45\xe2\x52\x38\xdf\x91\x2c\x03\x02\x07\x05\x02{}\0\
                 \0\x01l\xc0\x07\xff\0\0\0\0\0\0\0\0";
    let all: Vec<Event> = events(file).unwrap();
    assert_eq!(all[1], Event::Unfit("it is a value of the module type ReJSON-RL".into()));
    assert_eq!(all[3], Event::Item(Item::String("7".into())));
}

#[test]
#[allow(clippy::disallowed_methods, reason = "the clock only ends a long run; a seed is a file")]
fn no_damaged_file_panics_or_passes() {
    let setting = |name: &str| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let (began, first, files) = (Instant::now(), setting("KV_FUZZ_SEED").unwrap_or(0), files());
    let seconds: Option<u64> = setting("KV_FUZZ_SECONDS");
    let goes_on =
        |seed: &u64| seconds.map_or(*seed < first + 2_000, |it| began.elapsed().as_secs() < it);
    let mut count: u64 = 0;
    for seed in (first..).take_while(goes_on) {
        let mut rng = Rng::fork(seed, "damage");
        let mut below = |bound: usize| rng.below(bound.max(1) as u64) as usize;
        let whole: &[u8] = &files[below(files.len())];
        let mut file: Vec<u8> = whole.to_vec();
        for _ in 0..=below(4) {
            let (at, count) = (below(file.len()), 1 + below(9));
            let place = at..file.len().min(at + count);
            match below(5) {
                0 => file[at] ^= 1 << below(8),
                1 => file[at] = below(256) as u8,
                2 => file[place].fill([0, 0x7f, 0x80, 0x81, 0xc3, 0xf0, 0xff][below(7)]),
                3 => {
                    _ = file.splice(
                        at..at,
                        whole[below(whole.len())..].iter().copied().take(count * count),
                    )
                }
                _ => _ = file.drain(place),
            }
        }
        let read =
            std::panic::catch_unwind(|| events(&file)).unwrap_or_else(|_| panic!("seed {seed}"));
        // Zeros behind an early end count as no checksum, and bytes behind the checksum are not read.
        let is_unchecked: bool =
            file.windows(9).any(|it| it == b"\xff\0\0\0\0\0\0\0\0") || file[5..9] < b"0005"[..];
        assert!(read.is_err() || file.starts_with(whole) || is_unchecked, "seed {seed}");
        count += 1;
    }
    println!("{count} files");
}
