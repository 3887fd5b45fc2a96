//! The `[[region]]` tables: groups of nodes and clients, and the round-trip times between them.

use super::reader::Reader;
use super::timeline::RESERVED_TARGETS;
use super::{MILLISECOND, network};
use crate::engine::{Latency, LinkProfile, NetworkProfile, ProcessId, RunConfig};

const KEY: &str = "region";
const ROUND_TRIP: &str = "round_trip_ms";

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Region {
    pub(super) name: String,
    pub(super) members: Vec<ProcessId>,
    /// Milliseconds to other regions. Only one region of each pair needs to list the other.
    pub(super) round_trips: Vec<(String, f64)>,
}

impl Region {
    fn listed(&self, other: &Self) -> Option<f64> {
        self.round_trips.iter().find(|(name, _)| *name == other.name).map(|(_, millis)| *millis)
    }
}

/// Either empty, or every process is in exactly one region.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Regions(pub(super) Vec<Region>);

impl Regions {
    pub(super) fn read(reader: &mut Reader<'_>, config: &RunConfig) -> Self {
        let names: Vec<&str> = reader.peek_texts(KEY, "name");
        let mut regions = Self(Vec::new());
        reader.tables(KEY, |reader| {
            let region: Region = regions.read_next(reader, &names, config);
            regions.0.push(region);
        });
        let count: usize = regions.0.len();
        let unassigned: Vec<ProcessId> =
            config.processes().filter(|process| count > 0 && !regions.has(*process)).collect();
        let open: Vec<usize> = (0..count).filter(|it| regions.0[*it].members.is_empty()).collect();
        for (index, process) in unassigned.into_iter().enumerate() {
            match process {
                ProcessId::Server(_) if open.is_empty() => reader
                    .fail(KEY, format_args!("must list {process} in the `members` of one region")),
                ProcessId::Server(_) => regions.0[open[index % open.len()]].members.push(process),
                ProcessId::Client(_) => regions.0[index % count].members.push(process),
            }
        }
        regions
    }

    fn has(&self, process: ProcessId) -> bool {
        self.0.iter().any(|region| region.members.contains(&process))
    }

    fn read_next(&self, reader: &mut Reader<'_>, names: &[&str], config: &RunConfig) -> Region {
        reader.require(&["name"]);
        let name: String = reader.text("name").unwrap_or_default().into();
        if RESERVED_TARGETS.contains(&name.as_str())
            || network::process_named(&name, (u16::MAX, u16::MAX)).is_ok()
            || self.0.iter().any(|region| region.name == name)
        {
            reader.fail(
                "name",
                format_args!("cannot be \"{name}\", which already names a region, role or process"),
            );
        }
        let mut members: Vec<ProcessId> = reader.names("members", |name| {
            match network::process_named(name, (config.servers, config.clients))? {
                process if self.has(process) => {
                    Err(format!("has {process}, which is already in another region"))
                }
                process => Ok(process),
            }
        });
        members.sort_unstable();
        members.dedup();
        let region =
            Region { name, members, round_trips: reader.numbers(ROUND_TRIP, 0.0..=60_000.0) };
        for (other, _) in &region.round_trips {
            if *other == region.name || !names.contains(&other.as_str()) {
                reader
                    .fail(ROUND_TRIP, format_args!("has \"{other}\", which is not another region"));
            }
        }
        for other in &self.0 {
            let pair: String = format!("between \"{}\" and \"{}\"", other.name, region.name);
            match (region.listed(other), other.listed(&region)) {
                (None, None) => reader.fail(ROUND_TRIP, format_args!("is missing {pair}")),
                (Some(there), Some(back)) if there != back => {
                    reader.fail(ROUND_TRIP, format_args!("has two values {pair}"))
                }
                _ => {}
            }
        }
        region
    }

    /// Adds half of the round-trip time to each link between two regions.
    pub(crate) fn apply(&self, network: &mut NetworkProfile) {
        let members = || {
            self.0
                .iter()
                .flat_map(|region| region.members.iter().map(move |member| (region, *member)))
        };
        let overrides: Vec<LinkProfile> = network.links.clone();
        for (here, from) in members() {
            for (there, to) in
                members().filter(|(_, to)| from.server().is_some() || to.server().is_some())
            {
                let Some(millis) = here.listed(there).or_else(|| there.listed(here)) else {
                    continue;
                };
                let extra = (millis * MILLISECOND / 2.0) as u64;
                let own: Option<&LinkProfile> =
                    overrides.iter().rfind(|link| (link.from, link.to) == (from, to));
                let Latency { min, mean, max } = own.map_or(network.latency, |link| link.latency);
                let latency = Latency {
                    min: min + extra,
                    mean: mean.map(|mean| mean + extra),
                    max: max + extra,
                };
                network.links.push(LinkProfile { from, to, latency });
            }
        }
    }
}
