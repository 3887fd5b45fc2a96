//! Scenarios: TOML files with the parameters and the faults of a run.
//!
//! Every key has a default, so an empty file is a scenario. Nothing else is taken: an unknown key,
//! a value of the wrong type or an impossible one is an error, and all errors of a file are
//! reported together, with line and column.
//!
//! The page `docs/internals/scenarios.md` has all keys with their ranges and defaults.

mod choice;
mod explain;
mod faults;
mod file;
mod goals;
mod include;
pub(crate) mod nearest;
mod network;
mod plan;
mod reader;
mod regions;
mod script;
pub(crate) mod swarm;
mod syntax;
pub(crate) mod timeline;
mod workload;

use std::iter;

use toml::Spanned;
use toml::de::DeTable;

use crate::engine::{
    ClockProfile, DiskProfile, Draw as _, FaultKind, FaultSpec, Latency, Membership,
    NetworkProfile, Probes, Rng, RunConfig, Transport, Victims,
};
pub use faults::Rotting;
use reader::{Problems, Reader};

pub use choice::Source;
pub(crate) use choice::settled;
pub(crate) use file::{BUILT_IN, built_in, include_warnings, load_with_text};
pub use file::{LoadError, load};
pub(crate) use goals::Goals;
pub(crate) use plan::{OUT_OF_BUDGET, Plan, Validity};
pub use reader::Problem;
pub use script::Replay;
pub(crate) use script::SEED_LIMIT;
pub use workload::{Mix, WorkloadKind, WorkloadSection};

/// Nanoseconds in a second.
const SECOND: f64 = 1e9;
/// Nanoseconds in a millisecond.
const MILLISECOND: f64 = 1e6;
/// Nanoseconds in a microsecond.
const MICROSECOND: f64 = 1e3;

/// Says why a protocol cannot run or judge a scenario, if so.
pub type Screen = fn(&Scenario) -> Result<(), String>;

/// Seconds in which a cluster must converge, unless the scenario sets another limit.
const LIVENESS: f64 = 30.0;
/// The limit where members change: changes that have begun must be complete first.
const LIVENESS_OF_CHANGES: f64 = 90.0;

/// A scenario, checked. Times are in nanoseconds.
///
/// Regions, capacity limits, the timeline and goals are validated too, but only [`cli::run`](crate::cli::run) applies
/// them.
#[derive(Clone, Debug, PartialEq)]
pub struct Scenario {
    /// The name in reports.
    pub name: String,
    /// Purpose of the scenario.
    pub description: String,
    /// The servers.
    pub cluster: Cluster,
    /// Length of the safety phase.
    pub safety: u64,
    /// Budget of the liveness phase.
    pub liveness: u64,
    /// Required result of the liveness phase.
    pub expect: Expect,
    /// Further checks.
    pub checks: Vec<AvailabilityCheck>,
    /// Marks that the run must not reach once its cluster has formed.
    pub never: Vec<String>,
    /// The time within which a server must answer from then on.
    pub answer_time: Option<u64>,
    /// The most messages between servers in the safety phase.
    pub messages_max: Option<u64>,
    /// The places in which the leaders must come to rest.
    pub leaders: Option<Leaders>,
    /// The clients.
    pub workload: WorkloadSection,
    /// Further clients, with workloads of other kinds.
    pub beside: Vec<WorkloadSection>,
    /// The network without its faults.
    pub network: NetworkProfile,
    /// The disks.
    pub disk: DiskProfile,
    /// The moment at which disks notice that they are full.
    pub disk_space: DiskSpace,
    /// The declared faults.
    pub faults: Vec<FaultSpec>,
    /// True if the operator who changes the members makes mistakes, and forces changes.
    pub is_operator_careless: bool,
    /// True if `bit-rot` spares the WAL.
    pub rotting: Rotting,
    /// The same scenario with `cluster.fewer_nodes`, for half of the seeds.
    pub smaller: Option<Box<Self>>,
    /// The file, if it has choices that are still open.
    pub choices: Option<Source>,
    /// The options that the seed has taken, as the file has them.
    pub chosen: Vec<String>,
    /// The one run that it repeats, if it was shrunk.
    pub script: Option<Replay>,
}

/// Places of the leaders.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Leaders {
    /// One server leads all groups.
    Together,
    /// No server leads more than half of them.
    Spread,
}

/// The size of the servers' memtables and caches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Memory {
    /// So small that a minute of work flushes and compacts many times.
    Small,
    /// Sixteen times as large, which makes a run quicker.
    Large,
    /// Small, and without a block cache, so that a corrupt block is unreadable at once.
    Uncached,
    /// Small for one seed of four.
    Either,
}

/// The moment at which the disks notice that they are full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskSpace {
    /// When a file grows; claimed space is kept.
    Kept,
    /// At every write, even one that overwrites.
    Copied,
    /// At every sync.
    Late,
    /// Each disk in one of these ways, drawn from the seed.
    Any,
}

/// Required result of a run after everything that can be healed is healed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expect {
    /// All servers but those with damaged data are equal and serve everything.
    Convergence,
    /// So much may be damaged that nothing can be served. Then requests must be refused.
    Refusal,
    /// Convergence, and on the way the nodes name each slow disk and no other.
    Diagnosis,
}

/// A check of the system's service during one kind of fault. Its name and requirements are those of
/// the kind; see [docs/internals/scenarios.md](../../../docs/internals/scenarios.md).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AvailabilityCheck {
    /// Behind a bridge every shard takes writes and keeps its leader.
    Bridge,
    /// On a ring of majorities every shard takes writes and has few leaders.
    MajoritiesRing,
    /// Links that flap cost at most one leader each time, and every shard takes writes.
    Flapping,
    /// A server that hears nothing, or is not heard, costs at most one leader, and every shard
    /// takes writes.
    OneWayPartition,
    /// Every shard takes writes soon after the network is healed.
    Partition,
    /// A server with a slow disk leads no longer, and the others make up for it.
    SlowDisk,
    /// No call fails while members change.
    Membership,
    /// While the disks of a minority are full, every shard takes writes; servers may crash
    /// meanwhile.
    DiskFull,
}

impl AvailabilityCheck {
    /// The kind of fault during which it looks.
    pub fn fault(self) -> FaultKind {
        match self {
            Self::Bridge => FaultKind::Bridge,
            Self::MajoritiesRing => FaultKind::MajoritiesRing,
            Self::Flapping => FaultKind::Flapping,
            Self::OneWayPartition => FaultKind::OneWayPartition,
            Self::Partition => FaultKind::Partition,
            Self::SlowDisk => FaultKind::SlowDisk,
            Self::Membership => FaultKind::Membership,
            Self::DiskFull => FaultKind::DiskFull,
        }
    }

    /// Returns true if it is sound although this other kind of fault strikes.
    fn bears(self, other: FaultKind) -> bool {
        self == Self::DiskFull && other == FaultKind::Crash
    }
}

/// The servers of a scenario.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cluster {
    /// Number of servers that form the cluster.
    pub nodes: u16,
    /// Number of further servers, with empty disks.
    pub spares: u16,
    /// Number of user shards.
    pub shards: u32,
    /// Replicas of each shard; none: the protocol's default.
    pub replicas: Option<u32>,
    /// Between two signs of life of a leader.
    pub heartbeat: u64,
    /// Shortest time without a leader after which a replica campaigns.
    pub election_min: u64,
    /// Longest such time.
    pub election_max: u64,
    /// Time for which old values can be read.
    pub retention: u64,
    /// Within which time a server reads everything that it has stored, to find damage; none: it
    /// does not.
    pub scrub: Option<u64>,
    /// The size of each disk; none if it has no end.
    pub disk_bytes: Option<u64>,
    /// Clock drift that leaders allow for when they read by leases, in a million; none: they have
    /// no leases.
    pub lease_drift: Option<u32>,
    /// Bytes of writes that a server may have under way.
    pub pending_bytes_max: usize,
    /// The size of memtables and caches.
    pub memory: Memory,
    /// Number of servers that form the cluster for half of the seeds.
    pub fewer_nodes: Option<u16>,
    /// True if the servers tell their disks from copies, as `kv-node` does.
    pub watches_runs: bool,
    /// The age from which a leadership moves to its place; none: the seed draws it, and the next field.
    pub leader_pause: Option<u64>,
    /// The processor time that a server reports for each request.
    pub request_cost: u64,
    /// The time for which a server gathers arrivals for one step.
    pub gather: u64,
    /// True if a server has another address after each start.
    pub changes_addresses: bool,
    /// True if the new cluster gives nobody a right, as one with TLS does.
    pub is_born_closed: bool,
}

impl Cluster {
    /// Number of replicas of a shard.
    pub fn voters(&self) -> u32 {
        self.replicas.unwrap_or_else(|| match u32::from(self.nodes.min(7)) {
            even @ (4 | 6) => even - 1,
            count => count,
        })
    }
}

impl Scenario {
    /// Reads a scenario, or lists everything that is wrong with it. `name` is used if the text does
    /// not give one. `kinds` are those of the workload, the default first.
    pub fn parse(text: &str, name: &str, kinds: &[WorkloadKind]) -> Result<Self, Vec<Problem>> {
        let (root, errors) = DeTable::parse_recoverable(text);
        let broken = Problems::default();
        for error in errors {
            let (offset, message) = syntax::explain(text, &error);
            broken.add(offset, message);
        }
        let broken = broken.into_list(text);
        let (mut scenario, mut problems) = Self::read_sizes(&root, text, name, kinds);
        if problems.is_empty() && root.get_ref().contains_key(choice::KEY) {
            let source = Source {
                text: text.into(),
                name: name.into(),
                kinds: kinds.into(),
                workload: None,
                screen: |_| Ok(()),
            };
            problems = source.check();
            scenario.choices = Some(source);
        }
        // On a line that is no TOML, all other problems follow from that.
        problems.retain(|problem| broken.iter().all(|other| other.line != problem.line));
        problems.extend(broken);
        problems.sort_by_key(|problem| (problem.line, problem.column));
        if problems.is_empty() { Ok(scenario) } else { Err(problems) }
    }

    /// Reads the scenario for each of its numbers of nodes.
    fn read_sizes(
        root: &Spanned<DeTable<'_>>,
        text: &str,
        name: &str,
        kinds: &[WorkloadKind],
    ) -> (Self, Vec<Problem>) {
        let problems = Problems::default();
        let (mut scenario, _) = Self::read(Reader::new(root, &problems), name, kinds, None);
        let mut problems = problems.into_list(text);
        // Defaults and limits follow from the number of nodes, so everything is read again.
        if let Some(nodes) = scenario.cluster.fewer_nodes.filter(|_| problems.is_empty()) {
            let further = Problems::default();
            let (smaller, _) = Self::read(Reader::new(root, &further), name, kinds, Some(nodes));
            scenario.smaller = Some(smaller.into());
            problems = further.into_list(text);
            problems
                .iter_mut()
                .for_each(|problem| problem.message += " (with `cluster.fewer_nodes`)");
        }
        (scenario, problems)
    }

    /// Reads all keys; `nodes` takes the place of `cluster.nodes`.
    fn read(
        mut reader: Reader<'_>,
        name: &str,
        kinds: &[WorkloadKind],
        nodes: Option<u16>,
    ) -> (Self, Plan) {
        let name = reader.text("name").unwrap_or(name).to_owned();
        let description = reader.text("description").unwrap_or_default().to_owned();
        let mut cluster = section(&mut reader, "cluster", |reader| cluster(reader, nodes));
        let expectations = [
            ("convergence", Expect::Convergence),
            ("refusal", Expect::Refusal),
            ("diagnosis", Expect::Diagnosis),
        ];
        let places = [
            ("anywhere", None),
            ("together", Some(Leaders::Together)),
            ("spread", Some(Leaders::Spread)),
        ];
        // These steps of the timeline change the defaults of the sections before it.
        let steps: Vec<&str> = reader.peek_texts(timeline::KEY, "fault");
        let step_count = |names: &[&str]| steps.iter().filter(|it| names.contains(it)).count();
        let changes_members = reader.has_in("faults", "membership")
            || step_count(&["add-node", "remove-node", "replace-node", "wipe"]) > 0;
        let liveness = if changes_members { LIVENESS_OF_CHANGES } else { LIVENESS };
        let (mut reach, mut validity): (Vec<String>, Validity) = (Vec::new(), Validity::Normal);
        let (safety, liveness, expect, checks, never, answer_time, messages_max, leaders) =
            section(&mut reader, "run", |reader| {
                reach = reader.texts("reach");
                validity = reader.choice("validity", Validity::Normal, &Validity::NAMES);
                (
                    reader.time("safety_seconds", 60.0, SECOND, 1.0..=36_000.0),
                    reader.time("liveness_seconds", liveness, SECOND, 1.0..=3_600.0),
                    reader.choice("expect", Expect::Convergence, &expectations),
                    reader.optional_choices("checks", &AVAILABILITY_CHECKS),
                    reader.texts("never"),
                    reader
                        .optional_number("answer_ms", 1.0..=60_000.0)
                        .map(|ms| (ms * MILLISECOND) as u64),
                    reader.optional_integer("messages_max", 1..=1 << 40),
                    reader.choice("leaders", None, &places),
                )
            });
        let checked = if checks.is_empty() { 0 } else { cluster.shards };
        let workload =
            section(&mut reader, "workload", |reader| workload::read(reader, kinds, checked));
        let beside: Vec<WorkloadSection> = section(&mut reader, "beside", |reader| {
            workload::read_beside(reader, kinds, workload.kind)
        });
        if !beside.is_empty() && !checks.is_empty() {
            reader.fail(
                "beside",
                "cannot be combined with `run.checks`, which need a single workload",
            );
        }
        let has_spares = reader.has_in("cluster", "spares");
        let faults::Declared { faults, is_operator_careless, rotting, aim } =
            section(&mut reader, "faults", |reader| {
                faults::read(reader, &cluster, has_spares, &checks)
            });
        if let Some(plan) = membership(&faults).filter(|_| !has_spares) {
            cluster.spares = plan.servers_min().saturating_sub(cluster.nodes);
        }
        if !has_spares && cluster.spares == 0 {
            let named = reader.peek_texts(timeline::KEY, "target").into_iter();
            let numbers = named.filter_map(|name| name.strip_prefix('n')?.parse::<u16>().ok());
            let joining: usize = step_count(&["add-node", "replace-node"]).min(100);
            let highest: u16 = numbers.filter(|it| joining > 0 && *it <= 100).max().unwrap_or(0);
            cluster.spares = highest.saturating_sub(cluster.nodes).max(joining as u16);
        }
        cluster.watches_runs |=
            faults.iter().any(|fault| fault.kind() == FaultKind::Copy) || step_count(&["copy"]) > 0;
        let processes = (cluster.nodes + cluster.spares, workload.clients);
        let needs_datagrams: bool = step_count(&["duplicate", "reorder"]) > 0
            || faults
                .iter()
                .any(|fault| matches!(fault.kind(), FaultKind::Duplicate | FaultKind::Reorder));
        let (mut network, mut conditions) = section(&mut reader, "network", |reader| {
            network::read(reader, processes, needs_datagrams)
        });
        conditions.event_time = section(&mut reader, "cpu", |reader| {
            reader.time("event_ms", 0.0, MILLISECOND, 0.0..=1_000.0)
        });
        let (disk, disk_space) = section(&mut reader, "disk", |reader| {
            (disk(reader), reader.choice("space", DiskSpace::Kept, &DISK_SPACES))
        });
        network::check_transport(&reader, &mut network, &faults);
        if network.transport == Transport::Either && needs_datagrams {
            network.transport = Transport::Datagrams;
        }
        check_availability(&reader, &cluster, &checks, &faults);
        reader.skip(choice::KEY);
        if !reader.texts(include::KEY).is_empty() {
            reader.fail(include::KEY, "must be at the top of a file");
        }
        let mut scenario = Self {
            name,
            description,
            cluster,
            safety,
            liveness,
            expect,
            checks,
            workload,
            beside,
            network,
            disk,
            disk_space,
            faults,
            is_operator_careless,
            rotting,
            never,
            answer_time,
            messages_max,
            leaders,
            smaller: None,
            choices: None,
            chosen: Vec::new(),
            script: None,
        };
        let config: RunConfig = scenario.run_config(0);
        scenario.script = reader.table(script::KEY, |reader| script::read(reader, &config));
        let regions = regions::Regions::read(&mut reader, &config);
        let crashing = kinds.iter().filter(|kind| kind.uses.contains(&"abandon_rate"));
        let crashing: Vec<&'static str> = crashing.map(|kind| kind.name).collect();
        let (timeline, steps) = timeline::read(&mut reader, &scenario, &regions, &crashing);
        (conditions.timeline, conditions.aim) = (timeline, aim);
        conditions.is_sample = validity == Validity::Sample;
        conditions.allows_short_runs = validity != Validity::Strict;
        // A late step would miss the period that a goal measures.
        conditions.waits_for_targets = validity != Validity::Strict && !reader.has(Goals::NAME);
        let goals: Goals =
            reader.table(Goals::NAME, |reader| Goals::read(reader, safety)).unwrap_or_default();
        reader.finish();
        (scenario, Plan { conditions, steps, regions, goals, reach, validity, crashing })
    }

    /// A JSON schema of scenario files, for editors. The code that reads the keys writes it, so the two agree.
    pub(crate) fn schema(kinds: &[WorkloadKind]) -> serde_json::Value {
        let (root, problems) = (Spanned::new(0..0, DeTable::new()), Problems::with_schema());
        Self::read(Reader::new(&root, &problems), "", kinds, None);
        choice::choices(&root, &problems);
        let mut schema: serde_json::Value = problems.into_schema();
        schema["$schema"] = "http://json-schema.org/draft-07/schema#".into();
        schema["title"] = "A scenario of kv-sim".into();
        schema
    }

    /// The scenario with the options and sizes that a seed draws. Without choices, `cluster.fewer_nodes` and
    /// `cluster.memory = "either"` it is the same for all seeds.
    #[must_use]
    pub fn drawn(&self, seed: u64) -> Self {
        if let Some(source) = &self.choices {
            return source.draw(seed).drawn(seed);
        }
        let is_one_of = |count: u64, label: &str| Rng::fork(seed, label, 0).below(count) == 0;
        let smaller = self.smaller.as_deref().filter(|_| is_one_of(2, "nodes"));
        let mut scenario =
            Self { smaller: None, chosen: self.chosen.clone(), ..smaller.unwrap_or(self).clone() };
        if scenario.cluster.memory == Memory::Either {
            scenario.cluster.memory =
                if is_one_of(4, "memory") { Memory::Small } else { Memory::Large };
        }
        scenario
    }

    /// All workloads, in the order of their clients.
    pub fn workloads(&self) -> impl Iterator<Item = &WorkloadSection> {
        iter::once(&self.workload).chain(&self.beside)
    }

    /// The number of clients of all workloads.
    pub fn client_count(&self) -> u16 {
        self.workloads().map(|it| it.clients).sum()
    }

    /// Checks that the marks which the scenario names are among those of a protocol.
    pub(crate) fn check_marks(&self, plan: &Plan, known: &[&str]) -> Result<(), String> {
        let is_unknown = |mark: &&String| !known.contains(&mark.as_str());
        let unknown: Option<&String> = self.faults.iter().find_map(|fault| match fault {
            FaultSpec::Triggered(plan) => plan.marks.iter().find(is_unknown),
            _ => None,
        });
        let unknown = unknown
            .map(|mark| ("faults.triggered.marks", mark))
            .or_else(|| Some(("run.never", self.never.iter().find(is_unknown)?)))
            .or_else(|| Some(("run.reach", plan.reach.iter().find(is_unknown)?)))
            .or_else(|| {
                let mut named = plan.conditions.timeline.iter().flat_map(|step| &step.failpoint);
                Some(("timeline.at_failpoint", named.find(is_unknown)?))
            });
        unknown.map_or(Ok(()), |(key, mark)| {
            Err(format!("`{key}` has \"{mark}\", which is not one of {}", known.join(", ")))
        })
    }

    /// The optional modes of the cluster and its environment that are enabled.
    pub(crate) fn modes(&self) -> Vec<&'static str> {
        let cluster: &Cluster = &self.cluster;
        let modes = [
            ("leases", cluster.lease_drift.is_some()),
            ("batched steps", cluster.gather > 0),
            ("copy detection", cluster.watches_runs),
            ("changing addresses", cluster.changes_addresses),
            ("leader balancing", cluster.request_cost > 0),
            ("scrubbing", cluster.scrub.is_some()),
            ("shards on only some nodes", cluster.voters() < cluster.nodes.into()),
            ("distant links", !self.network.links.is_empty()),
            ("membership changes", self.membership().is_some()),
            ("mixed releases", self.mixes_releases()),
        ];
        modes.into_iter().filter_map(|(name, is_on)| is_on.then_some(name)).collect()
    }

    /// The plan for changes of the members, if there is one.
    pub fn membership(&self) -> Option<&Membership> {
        membership(&self.faults)
    }

    /// Returns true if servers run several releases. Then an operator raises the cluster.
    pub fn mixes_releases(&self) -> bool {
        self.faults.iter().any(|fault| fault.kind() == FaultKind::Exchange)
    }

    pub(crate) const EVENTUAL: &str = "eventual";
    pub(crate) const APPLICATION: &str = "application";
    pub(crate) const CLIENT_LIBRARY: &str = "client-library";

    /// Returns whether the workload is one of eventual keyspaces.
    pub(crate) fn is_eventual(&self) -> bool {
        self.workload.kind.starts_with(Self::EVENTUAL)
    }

    /// The run of this scenario with a seed. Where members change there is an operator behind the
    /// clients.
    pub fn run_config(&self, seed: u64) -> RunConfig {
        RunConfig {
            seed,
            servers: self.cluster.nodes + self.cluster.spares,
            clients: self.client_count()
                + u16::from(self.membership().is_some())
                + u16::from(self.mixes_releases()),
            safety: self.safety,
            liveness: self.liveness,
            network: self.network.clone(),
            disk: self.disk,
            // Only there do wall clocks decide anything. Elsewhere they are up to an hour apart.
            clocks: match self.is_eventual() {
                _ if self.faults.contains(&FaultSpec::WrongClock)
                    || self.workload.kind == "time" =>
                {
                    ClockProfile { offset_max: 0, ..ClockProfile::default() }
                }
                // Tokens expire by wall clocks, and their model allows for this much skew. Applications compare
                // their own wall clock with expiry times.
                _ if ["tokens", Self::APPLICATION].contains(&self.workload.kind) => {
                    ClockProfile { offset_max: 50_000_000, ..ClockProfile::default() }
                }
                true => ClockProfile { offset_max: 1_500_000_000, ..ClockProfile::default() },
                false => ClockProfile::default(),
            },
            faults: self.faults.clone(),
            probes: Probes::default(),
        }
    }
}

fn seconds(nanos: u64) -> f64 {
    nanos as f64 / SECOND
}

fn membership(faults: &[FaultSpec]) -> Option<&Membership> {
    faults.iter().find_map(|fault| match fault {
        FaultSpec::Membership(plan) => Some(plan),
        _ => None,
    })
}

const DISK_SPACES: [(&str, DiskSpace); 4] = [
    ("kept", DiskSpace::Kept),
    ("copied", DiskSpace::Copied),
    ("late", DiskSpace::Late),
    ("any", DiskSpace::Any),
];

const MEMORIES: [(&str, Memory); 4] = [
    ("small", Memory::Small),
    ("large", Memory::Large),
    ("uncached", Memory::Uncached),
    ("either", Memory::Either),
];

const AVAILABILITY_CHECKS: [(&str, AvailabilityCheck); 8] = [
    ("partition", AvailabilityCheck::Partition),
    ("bridge", AvailabilityCheck::Bridge),
    ("majorities-ring", AvailabilityCheck::MajoritiesRing),
    ("flapping", AvailabilityCheck::Flapping),
    ("one-way-partition", AvailabilityCheck::OneWayPartition),
    ("slow-disk", AvailabilityCheck::SlowDisk),
    ("membership", AvailabilityCheck::Membership),
    ("disk-full", AvailabilityCheck::DiskFull),
];

/// A check of availability judges the effect of one kind of fault. So it needs that kind, and
/// allows only others that do not disturb it. Where it relies on majorities of the servers, every
/// shard must be on all of them.
fn check_availability(
    reader: &Reader<'_>,
    cluster: &Cluster,
    checks: &[AvailabilityCheck],
    faults: &[FaultSpec],
) {
    let is_everywhere = cluster.voters() == u32::from(cluster.nodes);
    for check in checks {
        let kind = check.fault();
        if faults.iter().all(|fault| fault.kind() != kind) {
            reader.fail("run", format_args!("checks \"{kind}\", so `faults.{kind}` is required"));
        }
        let others = || faults.iter().map(FaultSpec::kind).filter(|other| *other != kind);
        if let Some(other) = others().find(|other| !check.bears(*other)) {
            reader
                .fail("run", format_args!("checks \"{kind}\", so `faults.{other}` is not allowed"));
        }
        let is_anywhere =
            |fault: &FaultSpec| matches!(fault, FaultSpec::DiskFull { victims: Victims::All, .. });
        if *check == AvailabilityCheck::DiskFull && faults.iter().any(is_anywhere) {
            reader.fail(
                "run",
                "checks \"disk-full\", so `faults.disk-full` must have `servers = \"minority\"`",
            );
        }
        let counts = matches!(check, AvailabilityCheck::Bridge | AvailabilityCheck::MajoritiesRing);
        if counts && !is_everywhere {
            reader.fail(
                "run",
                format_args!(
                    "checks \"{kind}\", so `cluster.replicas` must be the number of nodes"
                ),
            );
        }
    }
}

/// A section; one that is not there has all its defaults.
fn section<T>(
    reader: &mut Reader<'_>,
    key: &'static str,
    mut read: impl FnMut(&mut Reader<'_>) -> T,
) -> T {
    match reader.table(key, |reader| read(reader)) {
        Some(value) => value,
        None => reader.absent(key, read),
    }
}

fn cluster(reader: &mut Reader<'_>, nodes: Option<u16>) -> Cluster {
    let milliseconds = |reader: &mut Reader<'_>, key, default| {
        reader.time(key, default, MILLISECOND, 1.0..=600_000.0)
    };
    let written = reader.integer("nodes", 5, 1..=100) as u16;
    let fixed_pause: Option<f64> = Some(kv_core::node::LEADER_PAUSE.as_secs_f64());
    let usual_leader_pause: Option<f64> =
        reader.choice("leader_pauses", fixed_pause, &[("fixed", fixed_pause), ("varied", None)]);
    let cluster = Cluster {
        nodes: nodes.unwrap_or(written),
        fewer_nodes: reader.optional_integer("fewer_nodes", 1..=99).map(|nodes| nodes as u16),
        memory: reader.choice("memory", Memory::Small, &MEMORIES),
        spares: reader.integer("spares", 0, 0..=100) as u16,
        shards: reader.integer("shards", 8, 1..=1_024) as u32,
        replicas: reader.optional_integer("replicas", 1..=99).map(|replicas| replicas as u32),
        heartbeat: milliseconds(reader, "heartbeat_ms", 100.0),
        election_min: milliseconds(reader, "election_min_ms", 1_000.0),
        election_max: milliseconds(reader, "election_max_ms", 2_000.0),
        retention: reader.time("retention_seconds", 5.0, SECOND, 0.1..=86_400.0),
        scrub: reader
            .optional_number("scrub_seconds", 1.0..=86_400.0)
            .map(|seconds| (seconds * SECOND) as u64),
        disk_bytes: reader.optional_integer("disk_bytes", 2 << 20..=1 << 40),
        lease_drift: reader
            .optional_integer("lease_drift_max_ppm", 0..=500_000)
            .map(|ppm| ppm as u32),
        pending_bytes_max: reader.integer("pending_bytes_max", 64 << 20, 1_024..=1 << 30) as usize,
        watches_runs: reader.choice("runs", true, &[("ignored", false), ("watched", true)]),
        leader_pause: reader
            .optional_number("leader_pause_seconds", 0.1..=3_600.0)
            .or(usual_leader_pause)
            .map(|seconds| (seconds * SECOND) as u64),
        request_cost: reader.time("request_cost_ms", 0.0, MILLISECOND, 0.0..=1_000.0),
        gather: reader.time("gather_ms", 0.0, MILLISECOND, 0.0..=100.0),
        changes_addresses: reader.choice(
            "addresses",
            false,
            &[("fixed", false), ("changing", true)],
        ),
        is_born_closed: reader.choice("first_rights", false, &[("all", false), ("none", true)]),
    };
    if cluster.request_cost > 0 && cluster.leader_pause.is_none() {
        reader.fail("request_cost_ms", "needs `cluster.leader_pause_seconds`");
    }
    if cluster.fewer_nodes.is_some_and(|fewer| fewer >= written) {
        reader
            .fail("fewer_nodes", format_args!("must be below `cluster.nodes`, which is {written}"));
    }
    if !cluster.shards.is_power_of_two() {
        reader.fail("shards", format_args!("must be a power of two, not {}", cluster.shards));
    }
    if let Some(replicas) = cluster.replicas
        && (replicas % 2 == 0 || replicas > u32::from(cluster.nodes))
    {
        reader.fail(
            "replicas",
            format_args!("must be odd and at most the number of nodes, {}", cluster.nodes),
        );
    }
    if cluster.election_min < 3 * cluster.heartbeat {
        reader.fail_or_default("election_min_ms", 1_000, "must be at least three heartbeats");
    }
    if cluster.election_max < cluster.election_min + cluster.heartbeat {
        let least = "must be at least `election_min_ms` plus one heartbeat";
        reader.fail_or_default("election_max_ms", 2_000, least);
    }
    cluster
}

const SYNC_KEYS: [&str; 3] = ["sync_min_us", "sync_mean_us", "sync_max_us"];

/// Shortest, mean and longest. Without a mean the default's holds only if nothing else is given
/// either.
fn latency(
    reader: &mut Reader<'_>,
    [min, mean, max]: [&'static str; 3],
    default: Latency,
) -> Latency {
    let given = reader.has(min) || reader.has(max);
    let micros = |reader: &mut Reader<'_>, key, default: u64| {
        reader.time(key, default as f64 / MICROSECOND, MICROSECOND, 0.0..=60_000_000.0)
    };
    let latency = Latency {
        min: micros(reader, min, default.min),
        mean: reader
            .optional_number(mean, 0.0..=60_000_000.0)
            .map(|mean| (mean * MICROSECOND) as u64)
            .or_else(|| default.mean.filter(|_| !given)),
        max: micros(reader, max, default.max),
    };
    let is_between = |mean: u64| (latency.min..=latency.max).contains(&mean);
    if given && latency.min > latency.max {
        let default = default.max as f64 / MICROSECOND;
        reader.fail_or_default(max, default, format_args!("must not be below `{min}`"));
    } else if reader.has(mean) && !latency.mean.is_none_or(is_between) {
        reader.fail(mean, format_args!("must lie between `{min}` and `{max}`"));
    }
    latency
}

fn disk(reader: &mut Reader<'_>) -> DiskProfile {
    let default = DiskProfile::default();
    let speed = reader.optional_number("megabytes_per_second", 0.01..=100_000.0);
    let byte_picos = speed.map_or(default.byte_picos, |speed| (1e6 / speed) as u64);
    DiskProfile { sync: latency(reader, SYNC_KEYS, default.sync), byte_picos }
}

#[cfg(test)]
mod tests;
