//! The `[[choice]]` tables: parts of a scenario among which the seed chooses.
//!
//! Faults and workloads that are all there in every run hide each other: a crash heals what a partition broke. So a
//! *swarm* of runs leaves most of them out of each one. An option is a piece of a scenario, laid over the file;
//! the result is read like any other, so every key can be chosen, and no second set of rules says what fits together.

use std::collections::BTreeSet;

use serde::Deserialize as _;
use toml::de::{DeTable, DeValue, Deserializer};
use toml::{Spanned, Table};

use super::reader::{Problems, Reader};
use super::{Memory, Problem, Scenario, Screen, Validity, WorkloadKind, script};
use crate::engine::{Draw as _, MILLION, Rng};

pub(super) const KEY: &str = "choice";
pub(super) const THEN: &str = "then";

/// The file of a scenario with choices, which is read again for each seed.
#[derive(Clone, Debug)]
pub struct Source {
    pub(super) text: String,
    pub(super) name: String,
    pub(super) kinds: Vec<WorkloadKind>,
    /// If set, the choices of a workload have only the options of this kind.
    pub(super) workload: Option<String>,
    /// Rules out the options that the protocol cannot judge.
    pub(super) screen: Screen,
}

impl PartialEq for Source {
    fn eq(&self, other: &Self) -> bool {
        (&self.text, &self.workload) == (&other.text, &other.workload)
    }
}

pub(super) struct Choice<'a> {
    /// Chance that any option is taken, in a million.
    chance: u32,
    /// True if the later choices are left out once an option of this one is taken.
    is_last: bool,
    options: Vec<&'a Spanned<DeValue<'a>>>,
}

impl Source {
    /// The mistakes in the choices, and in each option if it alone is taken.
    pub(super) fn check(&self) -> Vec<Problem> {
        let mut all: Vec<Problem> = Vec::new();
        for end in [0.0, 1.0] {
            let (text, problems) = (with_numbers(&self.text, || end), Problems::default());
            let root = DeTable::parse_recoverable(&text).0;
            let options = choices(&root, &problems).into_iter().flat_map(|choice| choice.options);
            let of_options: Vec<Problem> =
                options.flat_map(|option| self.read(&overlaid(&root, option)).1).collect();
            all = [problems.into_list(&self.text), of_options].concat();
            if !all.is_empty() || text == self.text {
                break;
            }
        }
        all
    }

    /// The scenario of a seed.
    pub(super) fn draw(&self, seed: u64) -> Scenario {
        self.with_options(seed, |root, chosen| Scenario { chosen, ..self.read(&root).0 })
    }

    /// Passes on the file with the options of a seed, and these.
    /// An option that does not fit those before it is left out.
    pub(super) fn with_options<T>(
        &self,
        seed: u64,
        then: impl FnOnce(Spanned<DeTable<'_>>, Vec<String>) -> T,
    ) -> T {
        let mut rng = Rng::fork(seed, "ranges", 0);
        let text: String = with_numbers(&self.text, || rng.between(0, 1_000) as f64 / 1e3);
        let (file, problems) = (DeTable::parse_recoverable(&text).0, Problems::default());
        let (mut root, mut chosen) = (file.clone(), Vec::<String>::new());
        for (number, mut choice) in (0..).zip(choices(&file, &problems)) {
            if let Some(kind) = self.workload.as_deref()
                && choice.options.iter().any(|option| workload_of(option).is_some())
            {
                choice.options.retain(|option| workload_of(option) == Some(kind));
                choice.chance = MILLION;
            }
            if choice.options.is_empty() || (choice.is_last && self.workload.is_some()) {
                continue;
            }
            let mut rng = Rng::fork(seed, KEY, number);
            let option = choice.options[rng.index(choice.options.len())];
            let next = rng.chance(choice.chance).then(|| overlaid(&root, option));
            if let Some(next) = next.filter(|next| self.accepts(next)) {
                root = next;
                let table = option.get_ref().as_table().cloned().map(to_table).unwrap_or_default();
                chosen.push(match &text[option.span()] {
                    written
                        if written.starts_with('{') && !self.text[option.span()].contains("..") =>
                    {
                        written.into()
                    }
                    _ => toml::Value::Table(table).to_string(),
                });
                if choice.is_last {
                    break;
                }
            }
        }
        then(root, chosen)
    }

    fn accepts(&self, root: &Spanned<DeTable<'_>>) -> bool {
        let problems = Problems::default();
        let (mut scenario, plan) =
            Scenario::read(Reader::new(root, &problems), "", &self.kinds, None);
        let has_two_sizes: bool = scenario.cluster.fewer_nodes.is_some();
        if !problems.into_list(&self.text).is_empty()
            || (has_two_sizes && !self.read(root).1.is_empty())
        {
            return false;
        }
        plan.regions.apply(&mut scenario.network);
        plan.validity == Validity::Control || (self.screen)(&plan.for_checks(&scenario)).is_ok()
    }

    fn read(&self, root: &Spanned<DeTable<'_>>) -> (Scenario, Vec<Problem>) {
        Scenario::read_sizes(root, &self.text, &self.name, &self.kinds)
    }
}

impl Scenario {
    /// Makes every seed choose a workload of this kind. All other choices stay as they are for each seed.
    pub(crate) fn fix_workload(&mut self, kind: &str) -> Result<(), String> {
        let advice: &str =
            "--workload needs a scenario with choices; in this one, set `workload.kind`";
        let source: &mut Source = self.choices.as_mut().ok_or(advice)?;
        let (file, problems) = (DeTable::parse_recoverable(&source.text).0, Problems::default());
        let options = choices(&file, &problems).into_iter().flat_map(|choice| choice.options);
        let offered: BTreeSet<&str> = options.filter_map(workload_of).collect();
        if !offered.contains(kind) {
            let offered: String = Vec::from_iter(offered).join(", ");
            return Err(format!(
                "no choice has the workload \"{kind}\"; its workloads are [{offered}]"
            ));
        }
        source.workload = Some(kind.into());
        Ok(())
    }

    /// Makes every seed skip the options that `screen` rejects.
    pub(crate) fn screen_choices(&mut self, screen: Screen) {
        self.choices.iter_mut().for_each(|source| source.screen = screen);
    }

    /// The kind that [`Scenario::fix_workload`] has set.
    pub(crate) fn fixed_workload(&self) -> Option<&str> {
        self.choices.as_ref()?.workload.as_deref()
    }
}

/// Replaces each range in the options, such as `"0.5..500"`, with a number from it. `draw` gives a position from 0 to 1
/// on a logarithmic scale. All offsets stay as they are, so problems keep their lines and columns.
fn with_numbers(text: &str, mut draw: impl FnMut() -> f64) -> String {
    let mut drawn: String = text.into();
    if !text.contains("..") {
        return drawn;
    }
    let root = DeTable::parse_recoverable(text).0;
    let mut open: Vec<&Spanned<DeValue<'_>>> = root.get_ref().get(KEY).into_iter().collect();
    while let Some(value) = open.pop() {
        open.extend(value.get_ref().as_table().into_iter().flat_map(|table| table.values()));
        open.extend(value.get_ref().as_array().into_iter().flat_map(|array| array.iter()));
        let Some((low, high)) = value.get_ref().as_str().and_then(|it| it.split_once("..")) else {
            continue;
        };
        let bound = |text: &str| text.parse::<f64>().ok().filter(|it| (1e-6..=1e12).contains(it));
        let Some((least, most)) = bound(low).zip(bound(high)) else { continue };
        let number: f64 = least * libm::pow(most / least, draw());
        // As many decimals as the bounds have, so whole numbers stay whole.
        let decimals = |text: &str| text.split_once('.').map_or(0, |(_, digits)| digits.len());
        let (width, decimals) = (value.span().len(), decimals(low).max(decimals(high)));
        let number: String = format!("{number:<width$.decimals$}");
        if number.len() == width {
            drawn.replace_range(value.span(), &number);
        }
    }
    drawn
}

/// The value of `workload.kind` in an option.
fn workload_of<'a>(option: &'a Spanned<DeValue<'a>>) -> Option<&'a str> {
    let workload = option.get_ref().as_table()?.get("workload")?;
    workload.get_ref().as_table()?.get("kind")?.get_ref().as_str()
}

pub(super) fn choices<'a>(
    root: &'a Spanned<DeTable<'a>>,
    problems: &'a Problems,
) -> Vec<Choice<'a>> {
    Reader::new(root, problems).tables(KEY, |reader| {
        if !reader.has("options") {
            reader.fail("options", "is missing");
        }
        Choice {
            chance: reader.rate("chance", 1.0, 0.0..=1.0),
            is_last: reader.choice(THEN, false, &[("continue", false), ("stop", true)]),
            options: reader.list("options", "table"),
        }
    })
}

fn overlaid<'a>(
    root: &Spanned<DeTable<'a>>,
    option: &Spanned<DeValue<'a>>,
) -> Spanned<DeTable<'a>> {
    let mut root = root.clone();
    option.get_ref().as_table().into_iter().for_each(|option| overlay(root.get_mut(), option));
    root
}

/// Tables are joined, `false` takes a key away, and any other value replaces the one that is there.
pub(super) fn overlay<'a>(base: &mut DeTable<'a>, option: &DeTable<'a>) {
    for (key, value) in option {
        let before: Option<DeValue<'a>> = base.remove(key).map(Spanned::into_inner);
        let after: DeValue<'a> = match value.get_ref() {
            DeValue::Boolean(false) => continue,
            DeValue::Table(more) => {
                let mut table =
                    if let Some(DeValue::Table(table)) = before { table } else { DeTable::new() };
                overlay(&mut table, more);
                DeValue::Table(table)
            }
            other => other.clone(),
        };
        base.insert(key.clone(), Spanned::new(value.span(), after));
    }
}

/// The same without places in a text. It is empty if a number is too large for TOML, which a reader reports.
pub(super) fn to_table(root: DeTable<'_>) -> Table {
    Table::deserialize(Deserializer::from(Spanned::new(0..0, root))).unwrap_or_default()
}

/// The file of a scenario with all that a seed has chosen in it, so that nothing of its shape is left to a seed.
pub(crate) fn settled(text: &str, scenario: &Scenario, seed: u64) -> Table {
    let mut table: Table = match &scenario.choices {
        Some(source) => source.with_options(seed, |root, _| to_table(root.into_inner())),
        None => text.parse().unwrap_or_default(),
    };
    table.retain(|key, _| ![KEY, script::KEY, "name", "description"].contains(&key));
    let drawn = scenario.drawn(seed).cluster;
    if let Some(cluster) = table.get_mut("cluster").and_then(toml::Value::as_table_mut) {
        if cluster.remove("fewer_nodes").is_some() {
            cluster.insert("nodes".into(), i64::from(drawn.nodes).into());
        }
        if let Some(memory) = cluster.get_mut("memory").filter(|it| it.as_str() == Some("either")) {
            *memory = if drawn.memory == Memory::Small { "small" } else { "large" }.into();
        }
    }
    table
}
