//! The `[faults.*]` tables: each declares one kind of fault, which then strikes in every run.

use super::AvailabilityCheck::{self, OneWayPartition as OneWay, SlowDisk as Slow};
use super::reader::Reader;
use super::{Cluster, MILLISECOND, SECOND};
use crate::engine::{
    Aim, Direction, Effect, FaultKind, FaultSpec, MemberChange, Membership, Shape, Target,
    Triggered, Victim, Victims,
};

/// Longest interval: a fault must have its turn in the shortest safety phase that counts.
const INTERVAL_MAX: f64 = 30.0;

/// All shapes; a scenario that names none draws from these.
const SHAPES: [(&str, Shape); 5] = [
    ("one", Shape::One),
    ("minority", Shape::Minority),
    ("halves", Shape::Halves),
    ("leader", Shape::Leader),
    ("random", Shape::Random),
];

const VICTIMS: [(&str, Victims); 3] =
    [("one", Victims::One), ("minority", Victims::Minority), ("all", Victims::All)];

const APART: (&str, Shape) = ("apart", Shape::Apart);

const TARGETS: [(&str, Target); 2] = [("any", Target::Any), ("leader", Target::Leader)];

const CHANGES: [(&str, MemberChange); 3] = [
    ("add", MemberChange::Add),
    ("remove", MemberChange::Remove),
    ("replace", MemberChange::Replace),
];

const DIRECTIONS: [(&str, Direction); 3] =
    [("any", Direction::Any), ("inbound", Direction::Inbound), ("outbound", Direction::Outbound)];

const EFFECTS: [(&str, Effect); 4] = [
    ("crash", Effect::Crash),
    ("pause", Effect::Pause),
    ("cut", Effect::Cut),
    ("power-loss", Effect::PowerLoss),
];

const ROLES: [(&str, Victim); 4] = [
    ("itself", Victim::Itself),
    ("leader", Victim::Leader),
    ("peer", Victim::Peer),
    ("client", Victim::Client),
];

/// The faults of a scenario, and those of their keys that concern only this store.
pub(crate) struct Declared {
    pub(crate) faults: Vec<FaultSpec>,
    pub(crate) is_operator_careless: bool,
    pub(crate) rotting: Rotting,
    pub(crate) aim: Option<Aim>,
}

/// Reads all tables. A fault that is checked lasts for
/// long enough to be judged, unless the scenario says otherwise. Without `has_spares` there are as
/// many as the changes of members need.
pub(crate) fn read(
    reader: &mut Reader<'_>,
    cluster: &Cluster,
    has_spares: bool,
    checks: &[AvailabilityCheck],
) -> Declared {
    let is_checked = |check| checks.contains(&check);
    let mut faults = Vec::new();
    faults.extend(reader.table("crash", crash));
    faults.extend(reader.table("power-loss", |reader| FaultSpec::PowerLoss {
        interval: interval(reader, 15.0),
        downtime: seconds(reader, "downtime_seconds", 1.0),
    }));
    faults.extend(reader.table("pause", |reader| FaultSpec::Pause {
        interval: interval(reader, 8.0),
        duration: seconds(reader, "duration_seconds", 3.0),
        target: reader.choice("target", Target::Any, &TARGETS),
    }));
    faults.extend(reader.table("partition", |reader| FaultSpec::Partition {
        interval: interval(reader, 8.0),
        duration: seconds(reader, "duration_seconds", 4.0),
        shapes: shapes(reader),
    }));
    faults.extend(reader.table("one-way-partition", |reader| FaultSpec::OneWayPartition {
        interval: interval(reader, if is_checked(OneWay) { 20.0 } else { 8.0 }),
        duration: seconds(reader, "duration_seconds", if is_checked(OneWay) { 12.0 } else { 4.0 }),
        target: reader.choice("target", Target::Any, &TARGETS),
        direction: reader.choice("direction", Direction::Any, &DIRECTIONS),
    }));
    faults.extend(reader.table("delay-spike", |reader| FaultSpec::DelaySpike {
        interval: interval(reader, 6.0),
        duration: seconds(reader, "duration_seconds", 2.0),
        delay: milliseconds(reader, "delay_ms", 200.0),
    }));
    faults.extend(reader.table("loss", |reader| FaultSpec::Loss { rate: rate(reader, 0.02, 0.5) }));
    faults.extend(reader.table("duplicate", |reader| FaultSpec::Duplicate {
        rate: rate(reader, 0.02, 1.0),
        delay_max: milliseconds(reader, "delay_max_ms", 50.0),
    }));
    faults.extend(reader.table("reorder", |reader| FaultSpec::Reorder {
        rate: rate(reader, 0.05, 1.0),
        delay_max: milliseconds(reader, "delay_max_ms", 50.0),
    }));
    let mut rotting = Rotting::All;
    faults.extend(reader.table("bit-rot", |reader| {
        let (interval, downtime) =
            (interval(reader, 10.0), seconds(reader, "downtime_seconds", 1.0));
        let choices = [VICTIMS.as_slice(), &[("majority", Victims::Majority)]].concat();
        let victims: Victims = reader.choice("servers", Victims::Minority, &choices);
        let files = [
            ("all", Rotting::All),
            ("sstables", Rotting::Tables),
            ("sstables-everywhere", Rotting::TablesEverywhere),
            ("wal", Rotting::Log),
        ];
        rotting = reader.choice("files", Rotting::All, &files);
        FaultSpec::BitRot { interval, downtime, victims }
    }));
    faults.extend(reader.table("disk-full", |reader| FaultSpec::DiskFull {
        interval: interval(reader, 10.0),
        duration: seconds(reader, "duration_seconds", 4.0),
        victims: reader.choice("servers", Victims::All, &VICTIMS),
    }));
    faults.extend(reader.table("torn-write", |_| FaultSpec::TornWrite));
    faults.extend(
        reader.table("misapply", |reader| FaultSpec::Misapply { interval: interval(reader, 10.0) }),
    );
    faults.extend(reader.table("failed-sync", |reader| FaultSpec::FailedSync {
        interval: interval(reader, 8.0),
        downtime: seconds(reader, "downtime_seconds", 1.0),
    }));
    faults
        .extend(reader.table("copy", |reader| FaultSpec::Copy { interval: interval(reader, 6.0) }));
    let exchange = reader.table("exchange", exchange);
    faults.extend(exchange);
    read_links(reader, &mut faults);
    read_clocks(reader, &mut faults);
    faults.extend(reader.table("slow-disk", |reader| FaultSpec::SlowDisk {
        interval: interval(reader, 10.0),
        duration: seconds(reader, "duration_seconds", if is_checked(Slow) { 30.0 } else { 10.0 }),
        delay: milliseconds(reader, "delay_ms", 600.0),
        target: reader.choice("target", Target::Any, &TARGETS),
    }));
    let mut is_operator_careless: bool = false;
    faults.extend(reader.table("membership", |reader| {
        is_operator_careless =
            reader.choice("operator", false, &[("careful", false), ("careless", true)]);
        membership(reader, cluster, has_spares)
    }));
    let mut aim: Option<Aim> = None;
    faults.extend(reader.table("triggered", |reader| {
        aim = reader.table("aim", |reader| {
            Aim::new(
                reader.choices("victims", &ROLES),
                seconds(reader, "duration_max_seconds", 12.8),
            )
        });
        let plan = Triggered {
            marks: reader.texts("marks"),
            effects: reader.choices("effects", &EFFECTS),
            interval: interval(reader, 6.0),
            duration: seconds(reader, "duration_seconds", 1.5),
            delay_max: reader.time("delay_max_ms", 5.0, MILLISECOND, 0.0..=60_000.0),
        };
        if aim.as_ref().is_some_and(|aim| aim.duration_max < plan.duration) {
            reader.fail("aim", "needs a `duration_max_seconds` of at least `duration_seconds`");
        }
        FaultSpec::Triggered(plan)
    }));
    faults.extend(reader.table("foreign-cluster", |reader| FaultSpec::ForeignCluster {
        interval: interval(reader, 10.0),
        duration: seconds(reader, "duration_seconds", 4.0),
    }));
    check_nodes(reader, &faults, cluster.nodes);
    Declared { faults, is_operator_careless, rotting, aim }
}

fn exchange(reader: &mut Reader<'_>) -> FaultSpec {
    let (interval, downtime) = (interval(reader, 3.0), seconds(reader, "downtime_seconds", 0.5));
    // A rolling upgrade starts at the last release, and at no other.
    reader.choice("from", (), &[("0.5.0", ())]);
    FaultSpec::Exchange { interval, downtime }
}

fn shapes(reader: &mut Reader<'_>) -> Vec<Shape> {
    let all: Vec<_> = SHAPES.into_iter().chain([APART]).collect();
    let chosen = reader.optional_choices("kinds", &all);
    if chosen.is_empty() { SHAPES.map(|(_, shape)| shape).into() } else { chosen }
}

/// Faults of links other than partitions into two sides.
fn read_links(reader: &mut Reader<'_>, faults: &mut Vec<FaultSpec>) {
    faults.extend(reader.table("swizzle", |reader| FaultSpec::Swizzle {
        interval: interval(reader, 5.0),
        step: seconds(reader, "step_seconds", 1.0),
    }));
    faults.extend(reader.table("bridge", |reader| FaultSpec::Bridge {
        interval: interval(reader, 8.0),
        duration: seconds(reader, "duration_seconds", 10.0),
    }));
    faults.extend(reader.table("majorities-ring", |reader| FaultSpec::MajoritiesRing {
        interval: interval(reader, 8.0),
        duration: seconds(reader, "duration_seconds", 10.0),
    }));
    faults.extend(reader.table("flapping", |reader| FaultSpec::Flapping {
        interval: interval(reader, 8.0),
        duration: seconds(reader, "duration_seconds", 10.0),
        period: milliseconds(reader, "period_ms", 1_500.0),
        target: reader.choice("target", Target::Any, &TARGETS),
    }));
}

fn clock_drift(reader: &mut Reader<'_>) -> FaultSpec {
    let interval = interval(reader, 4.0);
    let drift_max = reader.rate("drift_max", 0.2, 0.000_001..=0.5);
    let drift_min = reader.rate("drift_min", 0.0, 0.0..=0.5);
    if drift_min > drift_max {
        reader.fail("drift_min", "must be at most `drift_max`");
    }
    let drift_min = Some(drift_min).filter(|least| *least > 0);
    FaultSpec::ClockDrift { interval, drift_min, drift_max }
}

fn read_clocks(reader: &mut Reader<'_>, faults: &mut Vec<FaultSpec>) {
    faults.extend(reader.table("clock-drift", clock_drift));
    faults.extend(reader.table("wrong-clock", |_| FaultSpec::WrongClock));
    faults.extend(reader.table("clock-freeze", |reader| FaultSpec::ClockFreeze {
        interval: interval(reader, 6.0),
        duration: seconds(reader, "duration_seconds", 3.0),
    }));
    faults.extend(reader.table("clock-jump", |reader| FaultSpec::ClockJump {
        interval: interval(reader, 6.0),
        ahead: seconds(reader, "ahead_seconds", 5.0),
    }));
}

/// With fewer servers a fault of these kinds could never strike.
fn check_nodes(reader: &Reader<'_>, faults: &[FaultSpec], nodes: u16) {
    for kind in faults.iter().map(FaultSpec::kind) {
        let least = match kind {
            FaultKind::Bridge
            | FaultKind::Copy
            | FaultKind::ForeignCluster
            | FaultKind::WrongClock => 3,
            FaultKind::MajoritiesRing => 4,
            _ => 1,
        };
        if nodes < least {
            let message = format!("needs {least} `cluster.nodes`, and there are {nodes}");
            reader.fail(kind.name(), message);
        }
    }
}

/// Members change between a least and a largest number of them, and there must be servers for every
/// kind of change.
fn membership(reader: &mut Reader<'_>, cluster: &Cluster, has_spares: bool) -> FaultSpec {
    let nodes = cluster.nodes;
    let kinds = reader.choices("kinds", &CHANGES);
    let replaces = kinds.contains(&MemberChange::Replace);
    let members_max = nodes + cluster.spares - u16::from(replaces);
    let nodes_min_default = nodes.min(3);
    let nodes_max_default = members_max.min(7).max(nodes);
    let plan = Membership {
        interval: interval(reader, 5.0),
        kinds,
        nodes_min: reader.integer("nodes_min", nodes_min_default.into(), 1..=200) as u16,
        nodes_max: reader.integer("nodes_max", nodes_max_default.into(), 1..=200) as u16,
        changes: reader.optional_integer("changes", 1..=10_000).map(|changes| changes as u32),
        moves_min: reader.integer("moves_min", 1, 0..=1_000_000),
    };
    if plan.nodes_min > nodes {
        reader.fail("nodes_min", format_args!("must be at most `cluster.nodes`, which is {nodes}"));
    }
    if plan.nodes_max < nodes {
        reader
            .fail("nodes_max", format_args!("must be at least `cluster.nodes`, which is {nodes}"));
    } else if has_spares && plan.nodes_max > members_max {
        let spares = plan.servers_min() - nodes;
        let other = if replaces { " and one that replaces another" } else { "" };
        let room = format!("there must be room for {} members{other}", plan.nodes_max);
        reader.demand("nodes_max", format!("`cluster.spares` must be at least {spares}: {room}"));
    }
    FaultSpec::Membership(plan)
}

fn crash(reader: &mut Reader<'_>) -> FaultSpec {
    FaultSpec::Crash {
        interval: interval(reader, 8.0),
        downtime: seconds(reader, "downtime_seconds", 2.0),
        target: reader.choice("target", Target::Any, &TARGETS),
        storm: reader.rate("storm_rate", 0.1, 0.0..=0.9),
    }
}

fn interval(reader: &mut Reader<'_>, default: f64) -> u64 {
    reader.time("interval_seconds", default, SECOND, 0.1..=INTERVAL_MAX)
}

fn seconds(reader: &mut Reader<'_>, key: &'static str, default: f64) -> u64 {
    reader.time(key, default, SECOND, 0.001..=60.0)
}

fn milliseconds(reader: &mut Reader<'_>, key: &'static str, default: f64) -> u64 {
    reader.time(key, default, MILLISECOND, 0.001..=60_000.0)
}

/// A rate of nothing would declare a fault that cannot strike.
fn rate(reader: &mut Reader<'_>, default: f64, max: f64) -> u32 {
    reader.rate("rate", default, 0.0001..=max)
}

/// The files that `bit-rot` hits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rotting {
    /// SSTables and the WAL.
    All,
    /// SSTables.
    Tables,
    /// SSTables, of all nodes at once.
    TablesEverywhere,
    /// The segments of the WAL.
    Log,
}

impl Rotting {
    /// Returns true if the WAL stays intact.
    pub fn is_tables_only(self) -> bool {
        matches!(self, Self::Tables | Self::TablesEverywhere)
    }
}
