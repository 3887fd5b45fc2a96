//! Random commands by the forms in `forms.txt`, and the proof that those cover the gate's table.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use kv_gate::Reply;

use super::reference::Reference;
use super::{KEY_COUNT, key_name};
use crate::engine::{Draw, Rng};
use crate::kv::clients::client::Share;
use crate::kv::workloads::redis::{name_of, words};

const FORMS: &str = include_str!("forms.txt");

/// The commands that have no form, by reason.
const EXCUSED: [(&str, &str); 8] = [
    (
        "the reference has no field TTLs; the workload `values` has their operations",
        "HEXPIRE HPEXPIRE",
    ),
    ("the planner puts them around the forms", "MULTI EXEC DISCARD WATCH UNWATCH"),
    (
        "the planner runs the forms by them",
        "EVAL EVAL_RO EVALSHA EVALSHA_RO SCRIPT FCALL FCALL_RO FUNCTION",
    ),
    (
        "`redis-topics` has them",
        "HELLO SUBSCRIBE PSUBSCRIBE UNSUBSCRIBE PUNSUBSCRIBE PUBLISH PUBSUB",
    ),
    (
        "they are those of `RENAME` and of other channels inside",
        "DUMP RESTORE SSUBSCRIBE SUNSUBSCRIBE SPUBLISH",
    ),
    (
        "they touch no key",
        "PING ECHO AUTH ACL CLIENT RESET QUIT COMMAND INFO CONFIG TIME ROLE WAIT SLOWLOG DEBUG CLUSTER \
         WAITAOF MONITOR LATENCY LASTSAVE SENTINEL",
    ),
    ("they span the keys of all rounds and workloads", "DBSIZE FLUSHDB FLUSHALL RANDOMKEY"),
    ("the reference has one database", "SELECT MOVE SWAPDB"),
];

/// The names of all commands of the gate, each with true if it only reads.
static TABLE: LazyLock<BTreeMap<String, bool>> = LazyLock::new(|| {
    let Some(Reply::Array(all)) = Reference::new().ask(&["COMMAND".into()]) else {
        unreachable!("a gate lists its commands")
    };
    let entry =
        |facts: &Reply| (words(facts)[0].to_uppercase(), format!("{facts:?}").contains("readonly"));
    all.iter().map(entry).collect()
});

pub(super) fn only_reads(command: &str) -> bool {
    TABLE.get(name_of(command)) == Some(&true)
}

fn forms() -> impl Iterator<Item = (&'static str, &'static str)> {
    FORMS.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once(' '))
}

/// A command of the gate that is neither in one of these families nor excused.
pub(super) fn forgotten(families: &[&str]) -> Option<&'static String> {
    let drawn = forms().filter(|(family, _)| families.contains(family));
    let drawn = drawn
        .flat_map(|(_, form)| name_of(form).split('|'))
        .filter_map(|choice| choice.split(',').next());
    let known: Vec<&str> =
        drawn.chain(EXCUSED.iter().flat_map(|(_, names)| names.split(' '))).collect();
    TABLE.keys().find(|name| !known.contains(&name.as_str()))
}

fn one_of<'a>(choices: impl Iterator<Item = &'a str>, rng: &mut Rng) -> &'a str {
    let choices: Vec<&str> = choices.collect();
    choices[rng.index(choices.len())]
}

/// A command of one of the families, on the keys of a round.
pub(super) fn draw(families: &str, round: u64, share: &mut Share, rng: &mut Rng) -> String {
    let wanted: &str = one_of(families.split(' '), rng);
    let form: &str =
        one_of(forms().filter(|(family, _)| *family == wanted).map(|(_, form)| form), rng);
    let chosen: Vec<&str> = form
        .split(' ')
        .flat_map(|part| one_of(part.split('|'), rng).split_terminator(','))
        .collect();
    let filled = chosen.into_iter().map(|word| match word {
        "k" => key_name(round, rng.index(KEY_COUNT)),
        "p" => key_name(round, '*'),
        "u" => format!("#{}", share.value()),
        "m" => one_of("a b c d".split(' '), rng).into(),
        "i" => (rng.below(7).cast_signed() - 3).to_string(),
        "n" => rng.between(1, 3).to_string(),
        "d" => format!("0-{}", rng.between(1, 6)),
        "t" => rng.between(5, 300).to_string(),
        "s" => one_of("0 0 0.01 0.05 0.3 2".split(' '), rng).into(),
        word => word.into(),
    });
    filled.collect::<Vec<String>>().join(" ")
}
