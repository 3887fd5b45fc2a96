//! The lines of a script as text.

use std::fmt;
use std::str::FromStr;

use super::{ScriptedFault, ScriptedOperation};
use crate::fault::{Action, FaultEdge, FaultEvent, FaultKind, Hit, Links, Strike};
use crate::process::ProcessId;

const SECOND: u64 = 1_000_000_000;
/// Longest time in a script. Sums of many such times stay far from overflowing.
const SECONDS_MAX: u64 = 1_000_000;
/// Largest drift of a clock, in parts per million: it must go forwards.
const DRIFT_MAX: i32 = 900_000;

/// Nanoseconds, shown as seconds with all their digits.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Seconds(pub(crate) u64);

impl fmt::Display for Seconds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text: String = format!("{}.{:09}", self.0 / SECOND, self.0 % SECOND);
        f.write_str(text.trim_end_matches('0').trim_end_matches('.'))
    }
}

/// The words of a line that have not been read.
struct Words<'a>(std::str::SplitWhitespace<'a>);

impl<'a> Words<'a> {
    fn read<T>(&mut self, what: &str, parse: impl Fn(&'a str) -> Option<T>) -> Result<T, String> {
        let word: &str = self.0.next().ok_or_else(|| format!("{what} is missing"))?;
        parse(word).ok_or_else(|| format!("\"{word}\" is not {what}"))
    }

    fn time(&mut self) -> Result<u64, String> {
        self.read("a time in seconds", |word| {
            let (whole, fraction) = word.split_once('.').unwrap_or((word, ""));
            let whole: u64 = whole.parse().ok().filter(|it| *it <= SECONDS_MAX)?;
            let nanos: u64 = format!("0{fraction:0<9}").parse().ok()?;
            (fraction.len() <= 9).then_some(whole * SECOND + nanos)
        })
    }

    fn number(&mut self) -> Result<u64, String> {
        self.read("a whole number", |word| word.parse().ok())
    }

    fn server(&mut self) -> Result<u16, String> {
        if let Some(role @ ("leader" | "follower")) = self.0.clone().next() {
            return Err(format!("a script cannot name the role \"{role}\"; use a timeline step"));
        }
        self.read("a server, such as n1", |word| match ProcessId::named(word)? {
            ProcessId::Server(index) => Some(index),
            ProcessId::Client(_) => None,
        })
    }

    /// All further words. `n1>n2` is one direction, and `n1-n2` both.
    fn links(&mut self) -> Result<Links, String> {
        let mut links = Links::new();
        for word in self.0.by_ref() {
            let (from, to) = link(word).ok_or_else(|| format!("\"{word}\" is not {LINK}"))?;
            links.push((from, to));
            links.extend(word.contains('-').then_some((to, from)));
        }
        Ok(links)
    }

    fn hit(&mut self, kind: FaultKind) -> Result<Action, String> {
        let (link, nth) = (self.read(LINK, link)?, self.number()?);
        let delay: u64 = if kind == FaultKind::Loss { 0 } else { self.time()? };
        Ok(Action::Hit(Hit { kind, link, nth, delay }))
    }

    fn end<T>(mut self, value: T) -> Result<T, String> {
        self.0.next().map_or(Ok(value), |word| Err(format!("\"{word}\" is one word too many")))
    }
}

const LINK: &str = "a link, such as n1>n2";

fn link(word: &str) -> Option<(ProcessId, ProcessId)> {
    let (from, to) = word.split_once(['>', '-'])?;
    ProcessId::named(from).zip(ProcessId::named(to))
}

fn links(links: &Links) -> String {
    let (mut text, mut rest) = (String::new(), links.iter().peekable());
    while let Some((from, to)) = rest.next() {
        let sign: char = if rest.next_if_eq(&&(*to, *from)).is_some() { '-' } else { '>' };
        text += &format!(" {from}{sign}{to}");
    }
    text
}

fn parse_action(text: &str, kind: FaultKind, detail: &str) -> Result<Action, String> {
    let mut words = Words(text.split_whitespace());
    let tell = |edge: FaultEdge| Action::Tell(FaultEvent { kind, edge, detail: detail.into() });
    let action: Action = match words.read("an action", Some)? {
        "crash" => Action::Crash(words.server()?),
        "restart" => Action::Restart(words.server()?),
        "start-foreign" => Action::StartForeign(words.server()?),
        "pause" => Action::Pause(words.server()?),
        "resume" => Action::Resume(words.server()?),
        "cut" => Action::Cut(words.links()?),
        "mend" => Action::Mend(words.links()?),
        "delay" => words.time().and_then(|extra| Ok(Action::Delay(words.links()?, extra)))?,
        "hasten" => words.time().and_then(|extra| Ok(Action::Hasten(words.links()?, extra)))?,
        "rot" => Action::Rot(words.server()?),
        "copy" => Action::Copy(words.server()?),
        "restore" => Action::Restore(words.server()?),
        "fill" => Action::Fill(words.server()?),
        "make-room" => Action::MakeRoom(words.server()?),
        "misapply" => Action::Misapply(words.server()?),
        "fail-sync" => Action::FailSync(words.server()?),
        "slow" => Action::Slow(words.server()?, words.time()?),
        "quicken" => Action::Quicken(words.server()?, words.time()?),
        "drift" => {
            let ppm =
                |word: &str| word.parse().ok().filter(|it| (-DRIFT_MAX..=DRIFT_MAX).contains(it));
            Action::Drift(words.server()?, words.read("a drift in parts per million", ppm)?)
        }
        "freeze" => Action::Freeze(words.server()?),
        "thaw" => Action::Thaw(words.server()?, false),
        "catch-up" => Action::Thaw(words.server()?, true),
        "leap" => Action::Leap(words.server()?, words.time()?),
        "lose" => words.hit(FaultKind::Loss)?,
        "duplicate" => words.hit(FaultKind::Duplicate)?,
        "reorder" => words.hit(FaultKind::Reorder)?,
        "draws" => Action::Draws([words.number()?, words.number()?]),
        "again" => tell(FaultEdge::Repeats),
        "end" => tell(FaultEdge::Ends),
        other => return Err(format!("\"{other}\" is not an action, such as crash, cut or end")),
    };
    words.end(action)
}

fn action_in_words(action: &Action) -> String {
    let server: ProcessId = ProcessId::Server(action.server().unwrap_or_default());
    match action {
        Action::Crash(_) => format!("crash {server}"),
        Action::Restart(_) => format!("restart {server}"),
        Action::StartForeign(_) => format!("start-foreign {server}"),
        Action::Pause(_) => format!("pause {server}"),
        Action::Resume(_) => format!("resume {server}"),
        Action::Cut(cut) => format!("cut{}", links(cut)),
        Action::Mend(cut) => format!("mend{}", links(cut)),
        Action::Delay(slow, extra) => format!("delay {}{}", Seconds(*extra), links(slow)),
        Action::Hasten(slow, extra) => format!("hasten {}{}", Seconds(*extra), links(slow)),
        Action::Rot(_) => format!("rot {server}"),
        Action::Copy(_) => format!("copy {server}"),
        Action::Restore(_) => format!("restore {server}"),
        Action::Fill(_) => format!("fill {server}"),
        Action::MakeRoom(_) => format!("make-room {server}"),
        Action::Misapply(_) => format!("misapply {server}"),
        Action::FailSync(_) => format!("fail-sync {server}"),
        Action::Slow(_, extra) => format!("slow {server} {}", Seconds(*extra)),
        Action::Quicken(_, extra) => format!("quicken {server} {}", Seconds(*extra)),
        Action::Drift(_, ppm) => format!("drift {server} {ppm}"),
        Action::Freeze(_) => format!("freeze {server}"),
        Action::Thaw(_, false) => format!("thaw {server}"),
        Action::Thaw(_, true) => format!("catch-up {server}"),
        Action::Leap(_, ahead) => format!("leap {server} {}", Seconds(*ahead)),
        Action::Hit(Hit { kind, link: (from, to), nth, delay }) => match kind {
            FaultKind::Loss => format!("lose {from}>{to} {nth}"),
            _ => format!("{kind} {from}>{to} {nth} {}", Seconds(*delay)),
        },
        Action::Draws([disks, links]) => format!("draws {disks} {links}"),
        Action::Tell(FaultEvent { edge: FaultEdge::Ends, .. }) => "end".into(),
        Action::Tell(_) => "again".into(),
        Action::Exit(_) | Action::Wipe(_) => unreachable!("timelines are not recorded"),
        Action::RecordDraws { .. } => unreachable!("a script has the draws themselves"),
    }
}

impl fmt::Display for ScriptedFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |actions: &[Action]| {
            actions.iter().map(action_in_words).collect::<Vec<String>>().join(", ")
        };
        let Strike { detail, begin, later } = &self.strike;
        write!(f, "{} {} {detail}: {}", Seconds(self.at), self.kind, list(begin))?;
        later.iter().try_for_each(|(delay, it)| write!(f, "; +{}: {}", Seconds(*delay), list(it)))
    }
}

impl FromStr for ScriptedFault {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let groups: Option<Vec<(&str, &str)>> =
            text.split(';').map(|it| it.split_once(':')).collect();
        let groups =
            groups.ok_or("a colon is missing, as in \"2.5 pause n1: pause n1; +1: resume n1\"")?;
        let mut head = Words(groups[0].0.split_whitespace());
        let at: u64 = head.time()?;
        let named = |word: &str| FaultKind::ALL.into_iter().find(|kind| kind.name() == word);
        let kind: FaultKind = head.read("a kind of fault", named)?;
        let detail: String = head.0.collect::<Vec<&str>>().join(" ");
        let actions = |text: &str| -> Result<Vec<Action>, String> {
            let texts = text.split(',').filter(|it| !it.trim().is_empty());
            texts.map(|it| parse_action(it, kind, &detail)).collect()
        };
        let later = groups[1..].iter().map(|(delay, text)| {
            let mut words = Words(delay.split_whitespace());
            let delay: u64 = words.time()?;
            words.end((delay, actions(text)?))
        });
        let (begin, later) = (actions(groups[0].1)?, later.collect::<Result<_, String>>()?);
        Ok(Self { at, kind, strike: Strike { detail, begin, later } })
    }
}

impl fmt::Display for ScriptedOperation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", Seconds(self.at), ProcessId::Client(self.client), self.place)?;
        if self.lane > 0 { write!(f, " {}", self.lane) } else { Ok(()) }
    }
}

impl FromStr for ScriptedOperation {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut words = Words(text.split_whitespace());
        let at: u64 = words.time()?;
        let client: u16 =
            words.read("a client, such as c1", |word| match ProcessId::named(word)? {
                ProcessId::Client(index) => Some(index),
                ProcessId::Server(_) => None,
            })?;
        let place: u64 = words.number()?;
        let lane: u16 = match words.0.clone().next() {
            Some(_) => words.read("a lane", |word| word.parse().ok())?,
            None => 0,
        };
        words.end(Self { at, client, place, lane })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_action_is_written_as_it_is_read() {
        for line in [
            "3.000000001 crash n2: draws 48 6, crash n2, rot n2; +1.7: restart n2, end",
            "4 bridge n1 | n3, bridged by n2: cut n1-n3 c1>n2; +0.5: mend n1-n3 c1>n2, again",
            "0 triggered n1: ; +0: pause n1, fill n1, copy n1; +2: resume n1, make-room n1, restore n1",
            "1 delay-spike n1: delay 0.2 n1-n2, slow n1 0.6; +1: hasten 0.2 n1-n2, quicken n1 0.6",
            "1 foreign-cluster n1: crash n1, start-foreign n1; +3: crash n1, restart n1, end",
            "1 clock-drift n1: drift n1 -20, freeze n1, thaw n1, catch-up n1, leap n1 5",
            "1 loss x: lose n1>n2 2, duplicate c1>n2 1 0.03, reorder n2>c1 1 0.04, misapply n1, fail-sync n3",
        ] {
            assert_eq!(line.parse::<ScriptedFault>().unwrap().to_string(), line);
        }
        assert_eq!(
            "1.25 c3 96".parse(),
            Ok(ScriptedOperation { at: 1_250_000_000, client: 2, place: 96, lane: 0 })
        );
        assert_eq!("2 c1 8 5".parse::<ScriptedOperation>().unwrap().to_string(), "2 c1 8 5");
    }

    #[test]
    fn a_wrong_line_names_its_word() {
        for (line, error) in [
            ("", "a colon is missing"),
            ("1.-5 crash: crash n1", "\"1.-5\" is not a time"),
            ("99999999999999 crash: crash n1", "is not a time"),
            ("1 crush: crash n1", "\"crush\" is not a kind of fault"),
            ("1 crash: crash n0", "\"n0\" is not a server"),
            ("1 crash: crash n1 n2", "\"n2\" is one word too many"),
            ("1 crash: crash n1; +1: restart", "a server, such as n1 is missing"),
            ("1 clock-drift: drift n1 -1000000", "is not a drift"),
            ("1 partition: cut n1+n2", "is not a link"),
        ] {
            let told: String = line.parse::<ScriptedFault>().unwrap_err();
            assert!(told.contains(error), "{line}: {told}");
        }
    }
}
