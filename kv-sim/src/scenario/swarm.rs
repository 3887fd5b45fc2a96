//! The options `--swarm` and `--strict`, which rewrite the text of a scenario before it is read.

use toml::{Table, Value};

use super::file::built_in;
use super::{Goals, Scenario, WorkloadKind, choice, script};

/// The keys of `[run]` that concern performance under the scenario's own faults.
const OF_PERFORMANCE: [&str; 7] =
    ["checks", "never", "reach", "answer_ms", "messages_max", "leaders", "validity"];
/// The keys that a swarm draws even if the scenario sets them.
const REDRAWN: [&str; 3] = ["nodes", "shards", "replicas"];

fn section<'a>(table: &'a mut Table, key: &str) -> Option<&'a mut Table> {
    table.entry(key).or_insert_with(|| Table::new().into()).as_table_mut()
}

/// Requires the full length and all evidence of a run, unless the scenario chooses its validity.
pub(crate) fn strict(mut table: Table) -> Table {
    section(&mut table, "run").map(|run| run.entry("validity").or_insert("strict".into()));
    table
}

/// Keeps the workload, settings and faults of a scenario, and lets the seed draw everything else.
pub(crate) fn around(mut base: Table, kinds: &[WorkloadKind]) -> Table {
    base.retain(|key, _| ![Goals::NAME, script::KEY].contains(&key));
    if let Some(run) = section(&mut base, "run") {
        run.retain(|key, _| !OF_PERFORMANCE.contains(&key) && key != "liveness_seconds");
        run.extend([("validity".into(), "sample".into()), ("liveness_seconds".into(), 120.into())]);
    }
    section(&mut base, "cluster").map(|cluster| cluster.remove("fewer_nodes"));
    let swarm: Table =
        built_in("swarm".as_ref()).and_then(|text| text.parse().ok()).expect("it is built in");
    let mut choices: Vec<Value> =
        base.get(choice::KEY).and_then(Value::as_array).cloned().unwrap_or_default();
    base.remove(choice::KEY);
    // A file is rejected for an option that does not suit it, such as a setting that its workload lacks.
    let suits = |option: &Value| {
        let mut alone: Table = base.clone();
        let choice = Table::from_iter([("options".into(), vec![option.clone()].into())]);
        alone.insert(choice::KEY.into(), vec![choice].into());
        Scenario::parse(&alone.to_string(), "", kinds).is_ok()
    };
    for mut choice in swarm[choice::KEY].as_array().into_iter().flatten().cloned() {
        let is_last: bool = choice.get(choice::THEN).is_some();
        let Some(options) = choice.get_mut("options").and_then(Value::as_array_mut) else {
            continue;
        };
        options.retain(|option| {
            let names_workload = option.get("workload").is_some_and(|it| it.get("kind").is_some());
            !names_workload
                && option.as_table().is_some_and(|it| !overrides(it, &base))
                && suits(option)
        });
        if !options.is_empty() && !is_last {
            choices.push(choice);
        }
    }
    base.insert(choice::KEY.into(), choices.into());
    base
}

/// Returns true if an option would change a setting or a fault of the base.
fn overrides(option: &Table, base: &Table) -> bool {
    option.iter().any(|(name, value)| match (value.as_table(), base.get(name)) {
        (Some(keys), Some(Value::Table(set))) => {
            keys.keys().any(|key| set.contains_key(key) && !REDRAWN.contains(&key.as_str()))
        }
        (_, set) => set.is_some(),
    })
}
