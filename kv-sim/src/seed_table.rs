//! Rewrites seeds in the source file that lists the mutants.
//!
//! An entry there reads `Layer::VariantName: "scenario", seed,`, where the mutant's id is `variant-name`.

use std::fs;
use std::path::Path;

use crate::protocol::Mutant;
use crate::runner::RunError;

/// Records a new seed for `mutant` in the file at `path`.
pub(crate) fn record(path: &Path, mutant: &Mutant, seed: u64) -> Result<(), RunError> {
    let table: String = fs::read_to_string(path)
        .map_err(|source| RunError::Unreadable { path: path.into(), source })?;
    let changed: String = with_seed(&table, mutant, seed).ok_or_else(|| RunError::Unsuitable {
        path: path.into(),
        message: format!(
            "expected exactly one entry for {}, so seed {seed} was not recorded; check the path, and \
             rebuild the simulator",
            mutant.id
        ),
    })?;
    fs::write(path, changed).map_err(|source| RunError::Unwritable { path: path.into(), source })
}

/// The table with another seed for `mutant`; none unless it has exactly one entry for it.
pub(crate) fn with_seed(table: &str, mutant: &Mutant, seed: u64) -> Option<String> {
    let key: String = format!("::{}:", variant_name(mutant.id));
    let (before, entry) = table.split_once(&key).filter(|(_, rest)| !rest.contains(&key))?;
    let (scenario, rest) = entry.split_once(',')?;
    let (old_seed, after) = rest.split_once(',')?;
    old_seed.trim().parse::<u64>().ok()?;
    Some(format!("{before}{key}{scenario}, {seed},{after}"))
}

fn variant_name(id: &str) -> String {
    let mut name = String::new();
    for mut letters in id.split('-').map(str::chars) {
        name.extend(letters.next().map(|first| first.to_ascii_uppercase()));
        name.extend(letters);
    }
    name
}
