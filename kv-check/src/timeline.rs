//! What a history says beyond its order: client names, times and faults. No verdict depends on it.

use chrono::{DateTime, NaiveDateTime, SecondsFormat};

use crate::history::{History, Process};
use crate::report::shortened;

const BILLION: i128 = 1_000_000_000;
/// The ticks in one unit of a file.
pub(crate) const UNIT: i128 = BILLION * BILLION;

/// How a file writes its times. Reports use the same notation, so that a user can search for them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Notation {
    /// Nanoseconds, which are shown as milliseconds.
    #[default]
    Nanoseconds,
    /// Numbers in any unit.
    Number,
    /// Dates with a time zone.
    Date,
    /// Dates without one.
    LocalDate,
}

/// A time from a file. It is exact, because floating point would merge nanoseconds since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Time {
    /// The time in 18 decimal places of the file's unit, which for dates is a second.
    pub(crate) ticks: i128,
    pub(crate) notation: Notation,
}

impl Time {
    pub(crate) fn of_integer(number: i64) -> Self {
        Self { ticks: i128::from(number) * UNIT, notation: Notation::Number }
    }

    /// Parses a decimal number, or a date as in RFC 3339 with an optional time zone.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        if let Some(ticks) = decimal(text) {
            return Some(Self { ticks, notation: Notation::Number });
        }
        let (date, notation) = match DateTime::parse_from_rfc3339(text) {
            Ok(date) => (date.to_utc(), Notation::Date),
            Err(_) => {
                let date: NaiveDateTime = text.replacen(' ', "T", 1).parse().ok()?;
                (date.and_utc(), Notation::LocalDate)
            }
        };
        // Chrono drops the digits after the ninth, which would make ties that hide violations.
        let fraction = text.split_once('.').map_or("", |(_, rest)| rest);
        let finer: String = fraction.chars().take_while(char::is_ascii_digit).skip(9).collect();
        let finer_ticks: i128 = format!("{finer:0<9.9}").parse().ok()?;
        Some(Self {
            ticks: i128::from(date.timestamp_nanos_opt()?) * BILLION + finer_ticks,
            notation,
        })
    }
}

fn decimal(text: &str) -> Option<i128> {
    let (sign, digits) = text.strip_prefix('-').map_or((1, text), |digits| (-1, digits));
    if let Some((mantissa, exponent)) = digits.split_once(['e', 'E']) {
        return Some(sign * decimal(&without_exponent(mantissa, exponent.parse().ok()?)?)?);
    }
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    if !fraction.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let whole: u64 = whole.parse().ok()?;
    let ticks = i128::from(whole) * UNIT + format!("{fraction:0<18.18}").parse::<i128>().ok()?;
    // Such times would all be equal, which hides violations.
    let is_too_small = ticks == 0 && fraction.bytes().any(|byte| byte != b'0');
    (!is_too_small).then_some(sign * ticks)
}

/// Moves the decimal point. Floating point would round times in nanoseconds to ties, which hide violations.
fn without_exponent(mantissa: &str, exponent: i8) -> Option<String> {
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let digits = format!("{whole}{fraction}");
    if digits.is_empty() || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let zeros = "0".repeat(usize::from(exponent.unsigned_abs()) + 1);
    let point = (zeros.len() + whole.len()).checked_add_signed(exponent.into())?;
    let mut padded = format!("{zeros}{digits}{zeros}");
    padded.insert(point, '.');
    Some(padded)
}

/// A fault, between two positions of events.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Fault {
    pub(crate) name: String,
    pub(crate) begin: u64,
    pub(crate) end: Option<u64>,
    time: Option<u64>,
}

/// The names, times and faults of a history.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Timeline {
    /// The client of each process number; empty if processes have only numbers.
    pub(crate) clients: Vec<String>,
    pub(crate) faults: Vec<Fault>,
    /// The time of each position, in units of `scale` billionths after `origin`; empty if it is unknown.
    times: Vec<u64>,
    origin: i128,
    scale: i128,
    notation: Notation,
}

impl Timeline {
    /// Every second event of a kind ends the fault that the one before it began.
    pub(crate) fn of(history: &History) -> Self {
        let events = &history.events[history.invented() as usize..];
        let mut timeline = Self::default();
        if events.array_windows().any(|[a, b]| b.time_ns.abs_diff(a.time_ns) > 1) {
            timeline.times = events.iter().map(|event| event.time_ns).collect();
        }
        for (position, event) in (0..).zip(events) {
            if event.process != Process::Nemesis {
                continue;
            }
            let is_open = |fault: &&mut Fault| fault.end.is_none() && fault.name == event.f;
            match timeline.faults.iter_mut().rfind(is_open) {
                Some(fault) => fault.end = Some(position),
                None => timeline.add_fault(&event.f, position, None),
            }
        }
        timeline
    }

    /// Sets the time of each position, in ticks.
    pub(crate) fn set_times(&mut self, ticks: &[i128], notation: Notation) {
        // Reports show nine decimal places.
        let billionths = || ticks.iter().map(|time| time / BILLION);
        let first = billionths().min().unwrap_or(0);
        let last = billionths().max().unwrap_or(0);
        let is_whole = matches!(notation, Notation::Nanoseconds | Notation::Number)
            && billionths().all(|time| time % BILLION == 0);
        self.notation = notation;
        if notation == Notation::Nanoseconds && (first < 0 || !is_whole) {
            self.notation = Notation::Number;
        }
        // JSON reports have these numbers, which should be those of the file.
        self.origin = first.min(0);
        self.scale = if is_whole { BILLION } else { 1 };
        if last / self.scale > u64::MAX.into() {
            self.origin = first;
        }
        while (last - self.origin) / self.scale > u64::MAX.into() {
            self.scale *= 10;
        }
        self.times = billionths().map(|time| ((time - self.origin) / self.scale) as u64).collect();
        for fault in &mut self.faults {
            fault.time = self.times.get(fault.begin as usize).copied();
        }
    }

    pub(crate) fn add_fault(&mut self, name: &str, begin: u64, end: Option<u64>) {
        self.faults.push(Fault { name: name.to_owned(), begin, end, time: self.time(begin) });
    }

    /// Keeps these positions, which increase, and numbers them from 0.
    pub(crate) fn renumber(&mut self, positions: &[u64]) {
        if self.is_timed() {
            self.times = positions.iter().map(|old| self.time(*old).unwrap_or(0)).collect();
        }
        let new = |old: u64| positions.partition_point(|kept| *kept < old) as u64;
        for fault in &mut self.faults {
            fault.begin = new(fault.begin);
            fault.end = fault.end.map(new);
        }
    }

    pub(crate) fn is_timed(&self) -> bool {
        !self.times.is_empty()
    }

    pub(crate) fn has_own_notation(&self) -> bool {
        self.notation != Notation::Nanoseconds
    }

    pub(crate) fn time(&self, position: u64) -> Option<u64> {
        self.times.get(usize::try_from(position).ok()?).copied()
    }

    pub(crate) fn client(&self, process: u64) -> String {
        match usize::try_from(process).ok().and_then(|number| self.clients.get(number)) {
            Some(name) => format!("client {}", shortened(name)),
            None => format!("process {process}"),
        }
    }

    /// A time as the file has it, without a unit.
    pub(crate) fn show(&self, time: u64) -> String {
        let billionths = self.origin + i128::from(time) * self.scale;
        let date = || DateTime::from_timestamp_nanos(billionths as i64);
        match self.notation {
            Notation::Nanoseconds => format!("{}.{:06}", time / 1_000_000, time % 1_000_000),
            Notation::Number => {
                let sign = if billionths < 0 { "-" } else { "" };
                let text = format!(
                    "{sign}{}.{:09}",
                    billionths.abs() / BILLION,
                    billionths.abs() % BILLION
                );
                text.trim_end_matches('0').trim_end_matches('.').to_owned()
            }
            Notation::Date => date().to_rfc3339_opts(SecondsFormat::AutoSi, true),
            Notation::LocalDate => date().naive_utc().to_string(),
        }
    }

    fn unit(&self) -> &'static str {
        if self.has_own_notation() { "" } else { " ms" }
    }

    /// The period of an operation, in brackets.
    pub(crate) fn period(&self, start: u64, end: Option<u64>) -> String {
        let end = end.map_or_else(|| "...".to_owned(), |end| self.show(end));
        format!("[{} - {end}{}]", self.show(start), self.unit())
    }

    /// The same for positions; none if their times are unknown.
    pub(crate) fn period_at(&self, start: u64, end: Option<u64>) -> Option<String> {
        Some(self.period(self.time(start)?, end.and_then(|end| self.time(end))))
    }

    /// The last fault that began before the event at a position, as the end of a sentence.
    pub(crate) fn fault_before(&self, position: u64) -> String {
        let Some(fault) = self.faults.iter().rfind(|fault| fault.begin <= position) else {
            return String::new();
        };
        let when = fault.time.map(|time| format!(" at {}{}", self.show(time), self.unit()));
        let name = shortened(&format!("{:?}", fault.name));
        format!("; the last fault before that was {name}{}", when.unwrap_or_default())
    }
}
