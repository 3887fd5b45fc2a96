//! The table `[script]`, which `kv-sim shrink` writes: one run, with its faults and operations one by one.

use super::reader::Reader;
use crate::engine::{RunConfig, Script, ScriptedFault, ScriptedOperation};

pub(super) const KEY: &str = "script";
/// Seeds are below this, so that every JSON reader can hold them.
pub(crate) const SEED_LIMIT: u64 = 1 << 53;

/// The run that a scenario is to repeat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replay {
    /// Its seed, unless the command line has one.
    pub seed: Option<u64>,
    /// The check on which its picture opens, if that fails.
    pub check: Option<String>,
    /// Its faults and operations; none: the seed draws them.
    pub script: Option<Script>,
}

impl Replay {
    /// Returns true if `kv-sim shrink` wrote it, which always names the failed check.
    pub(crate) fn is_shrunk(&self) -> bool {
        self.check.is_some()
    }
}

pub(super) fn read(reader: &mut Reader<'_>, config: &RunConfig) -> Replay {
    // Shrinking removes nodes and clients, but leaves their links in the script.
    let is_shrunk: bool = reader.has("check");
    let faults = reader.lines("faults", |fault: &ScriptedFault| {
        let (kind, servers) = (fault.kind, config.servers);
        (!fault.fits(config))
            .then(|| format!("needs `faults.{kind}`, and may name only n1 to n{servers}"))
            .or_else(|| fault.mistake(config).filter(|_| !is_shrunk))
    });
    let operations = reader.lines("operations", |operation: &ScriptedOperation| {
        let is_late: bool = !is_shrunk && operation.at >= config.safety;
        (operation.client >= config.clients)
            .then(|| format!("may name only c1 to c{}", config.clients))
            .or_else(|| is_late.then(|| "starts after `run.safety_seconds`".into()))
    });
    if faults.is_none() && operations.is_some() {
        reader.fail("operations", "needs `script.faults`, which may be empty");
    }
    Replay {
        seed: reader.optional_integer("seed", 0..=SEED_LIMIT - 1),
        check: reader.text("check").map(Into::into),
        script: faults.map(|faults| Script { faults, operations }),
    }
}
