//! The key `fault` of a timeline step and its parameters, read from a file and written to one.

use toml::{Table, Value};

use crate::engine::{Direction, MILLION, Operation, Selector, TimelineFault, TimelineStep};
use crate::scenario::reader::Reader;
use crate::scenario::{MILLISECOND, SECOND, network, seconds};

const DELAY: &str = "delay_ms";
const RATE: &str = "rate";
const GRACE: &str = "grace_seconds";
const AHEAD: &str = "ahead_seconds";
const DRIFT: &str = "drift";
const CATCH_UP: &str = "afterwards";
const MODE: &str = "mode";
pub(super) const MESSAGE: &str = "message";
/// The parameters that have a default.
const OPTIONAL: [&str; 4] = [GRACE, CATCH_UP, MODE, MESSAGE];
/// A month.
const AHEAD_MAX: f64 = 2_678_400.0;

/// A time in whole nanoseconds. Rounding lets a shrunk run repeat exactly.
pub(super) fn exact_time(reader: &mut Reader<'_>, key: &'static str, least: f64) -> Option<u64> {
    reader.optional_number(key, least..=36_000.0).map(|it| (it * SECOND).round() as u64)
}

/// Reads the fault with its parameters, and rejects the parameters of other faults.
pub(super) fn read(reader: &mut Reader<'_>, shard: u32) -> Option<TimelineFault> {
    use TimelineFault as Fault;
    let delay = reader.optional_number(DELAY, 0.000_001..=600_000.0).unwrap_or(0.0);
    let delay = (delay * MILLISECOND).round() as u64;
    let is_single: bool = reader.has(MESSAGE);
    let rate = (reader.optional_number(RATE, 0.0001..=1.0).unwrap_or(1.0) * 1e6).round() as u32;
    let ahead = reader.optional_number(AHEAD, -AHEAD_MAX..=AHEAD_MAX).unwrap_or(0.0);
    let ahead = (ahead * SECOND).round() as i64;
    let drift = (reader.optional_number(DRIFT, -0.9..=0.9).unwrap_or(0.0) * 1e6).round() as i32;
    let catches_up: bool = reader.choice(CATCH_UP, false, &[("behind", false), ("right", true)]);
    let force: bool = reader.choice(MODE, false, &[("safe", false), ("force", true)]);
    let share: &str = if is_single { MESSAGE } else { RATE };
    let faults: [(Fault, &[&str]); 26] = [
        (Fault::Crash, &[]),
        (Fault::Stop(reader.time(GRACE, 10.0, SECOND, 0.001..=3_600.0)), &[GRACE]),
        (Fault::Pause, &[]),
        (Fault::SlowCpu(delay), &[DELAY]),
        (Fault::SlowDisk(delay), &[DELAY]),
        (Fault::DiskFull, &[]),
        (Fault::FailedSync, &[]),
        (Fault::BitRot, &[]),
        (Fault::Wipe, &[]),
        (Fault::Copy, &[]),
        (Fault::Misapply, &[]),
        (Fault::ForeignCluster, &[]),
        (Fault::Partition, &[]),
        (Fault::Delay(delay), &[DELAY]),
        (Fault::Loss(rate), &[share]),
        (Fault::Duplicate(rate, delay), &[share, DELAY]),
        (Fault::Reorder(rate, delay), &[share, DELAY]),
        (Fault::Bandwidth(network::bandwidth(reader).unwrap_or(0)), &[network::BANDWIDTH]),
        (Fault::WrongClock(ahead), &[AHEAD]),
        (Fault::ClockJump(ahead.unsigned_abs()), &[AHEAD]),
        (Fault::ClockDrift(drift), &[DRIFT]),
        (Fault::ClockFreeze { catches_up }, &[CATCH_UP]),
        (Fault::Operate(Operation::Add), &[]),
        (Fault::Operate(Operation::Remove { force }), &[MODE]),
        (Fault::Operate(Operation::Replace { force }), &[MODE]),
        (Fault::Operate(Operation::TransferLeader(shard)), &[]),
    ];
    let mut names = Vec::from(faults.map(|entry| (entry.0.name(), Some(entry))));
    // The spellings of the `[faults]` tables.
    names.push(("delay-spike", Some((Fault::Delay(delay), &[DELAY]))));
    let (fault, parameters) = reader.choice("fault", None, &names)?;
    parameters.iter().filter(|key| !OPTIONAL.contains(key)).for_each(|key| reader.require(&[key]));
    let mut foreign = vec![DELAY, RATE, AHEAD, DRIFT, network::BANDWIDTH];
    foreign.extend(OPTIONAL);
    foreign.retain(|key| !parameters.contains(key));
    foreign.extend(["peers", "direction"].into_iter().filter(|_| !fault.affects_links()));
    let is_instant: bool = !fault.lasts() || is_single;
    foreign.extend(["duration_seconds", "downtime_seconds"].into_iter().filter(|_| is_instant));
    for key in foreign.into_iter().filter(|key| reader.has(key)) {
        reader.fail(key, format_args!("does not apply to the fault \"{}\"", fault.name()));
    }
    if matches!(fault, Fault::ClockJump(_)) && ahead < 0 {
        reader.fail(AHEAD, "must be positive; to set a wall clock back, use \"wrong-clock\"");
    }
    Some(fault)
}

/// The table of a step that fires once and names its processes, as those made from a script do.
pub(crate) fn to_table(step: &TimelineStep) -> Table {
    use TimelineFault as Fault;
    let mut table = Table::new();
    let mut set = |key: &str, value: Value| _ = table.insert(key.into(), value);
    set("start_seconds", seconds(step.starts[0]).into());
    step.duration.into_iter().for_each(|time| set("duration_seconds", seconds(time).into()));
    set("fault", step.fault.name().into());
    for (key, selectors) in [("target", &step.targets), ("peers", &step.peers)] {
        match &selectors[..] {
            [Selector::Fixed(one)] if one.len() == 1 => set(key, one[0].to_string().into()),
            [Selector::Fixed(all)] => {
                set(key, Vec::from_iter(all.iter().map(ToString::to_string)).into());
            }
            _ => {}
        }
    }
    match step.direction {
        Direction::Any => {}
        Direction::Inbound => set("direction", "inbound".into()),
        Direction::Outbound => set("direction", "outbound".into()),
    }
    match step.fault {
        Fault::SlowDisk(time)
        | Fault::Delay(time)
        | Fault::Duplicate(_, time)
        | Fault::Reorder(_, time) => set(DELAY, (time as f64 / MILLISECOND).into()),
        Fault::ClockJump(ahead) => set(AHEAD, seconds(ahead).into()),
        Fault::ClockDrift(ppm) => set(DRIFT, (f64::from(ppm) / f64::from(MILLION)).into()),
        Fault::ClockFreeze { catches_up: true } => set(CATCH_UP, "right".into()),
        _ => {}
    }
    step.nth_message.into_iter().for_each(|nth| set(MESSAGE, nth.cast_signed().into()));
    step.draws
        .into_iter()
        .for_each(|[disks, links]| set("draws", format!("{disks} {links}").into()));
    table
}

/// A timeline with one line per step, in which the time, the fault and the target come first.
pub(crate) fn to_text(steps: &[Value]) -> String {
    const FIRST: [&str; 4] = ["start_seconds", "duration_seconds", "fault", "target"];
    let mut text = String::from("timeline = [\n");
    for step in steps.iter().filter_map(Value::as_table) {
        let mut entries: Vec<(&String, &Value)> = step.iter().collect();
        entries
            .sort_by_key(|(key, _)| FIRST.iter().position(|it| it == key).unwrap_or(FIRST.len()));
        let entries = entries.iter().map(|(key, value)| format!("{key} = {value}"));
        text += &format!("  {{ {} }},\n", Vec::from_iter(entries).join(", "));
    }
    text + "]\n"
}
