//! The first pass over the keys of a file or a server, which finds those that cannot be stored.

use kv_gate::Library;
use kv_transfer::moment;
use kv_transfer::rdb::Event;
use kv_transfer::record::{Item, quoted};

use super::target::{Name, library, shown, unfit_name};
use crate::failure::Failure;
use crate::output::counted;
use crate::session::Session;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Status {
    Live,
    /// The key has expired, or has no element that has not.
    Expired,
    Unfit,
}

pub(super) struct Survey<'a> {
    session: &'a Session,
    /// The time against which expiries are checked, in milliseconds since 1970.
    now: u64,
    last: Name,
    has_last_expired: bool,
    /// The status of each key, in input order.
    pub(super) statuses: Vec<Status>,
    /// The number of keys and libraries that the store cannot hold.
    pub(super) unfit_count: u64,
    pub(super) libraries: Vec<Library>,
    pub(super) stream_database: u64,
}

impl<'a> Survey<'a> {
    pub(super) fn new(session: &'a Session, now: u64) -> Self {
        Self {
            session,
            now,
            last: Name::default(),
            has_last_expired: false,
            statuses: Vec::new(),
            unfit_count: 0,
            libraries: Vec::new(),
            stream_database: 0,
        }
    }

    /// Takes the next event, and names what the store cannot hold.
    pub(super) fn note(&mut self, event: &Event) {
        match event {
            Event::Key { database, name, expires } => {
                self.last = (*database, name.clone());
                self.has_last_expired = expires.is_some_and(|end| end <= self.now);
                self.statuses.push(Status::Expired);
            }
            Event::Item(_) | Event::Unfit(_) if self.has_last_expired => {}
            Event::Item(Item::Field { expires: Some(end), .. })
                if moment::millis(*end) <= self.now => {}
            Event::Item(_) => self.classify(unfit_name(self.last.0, &self.last.1).as_deref()),
            Event::Unfit(why) => self.classify(Some(why)),
            Event::Selected(database) => self.stream_database = *database,
            Event::Library(source) => match library(source.clone()) {
                Ok(library) => self.libraries.push(library),
                Err(why) => self.reject(&format!("the library {}: {why}", quoted(source))),
            },
        }
    }

    fn classify(&mut self, why_unfit: Option<&str>) {
        match (self.statuses.last_mut(), why_unfit) {
            (None | Some(Status::Unfit), _) => {}
            (Some(status), None) => *status = Status::Live,
            (Some(status), Some(why)) => {
                *status = Status::Unfit;
                self.reject(&format!("{}: {why}", shown(&self.last)));
            }
        }
    }

    fn reject(&mut self, message: &str) {
        self.unfit_count += 1;
        self.session.remark(message);
    }

    pub(super) fn count(&self, wanted: Status) -> u64 {
        self.statuses.iter().filter(|status| **status == wanted).count() as u64
    }

    /// For a second pass over the same events: returns the status of the key to which each belongs.
    /// Only live keys may be stored, because storing any other would delete an existing key of that name.
    pub(super) fn replay(&self) -> impl FnMut(&Event) -> Status {
        let (mut statuses, mut current) = (self.statuses.iter(), Status::Live);
        move |event| {
            match event {
                Event::Key { .. } => current = statuses.next().copied().unwrap_or(Status::Live),
                // A cluster whose time lags would not notice that itself.
                Event::Item(Item::Field { expires: Some(end), .. })
                    if moment::millis(*end) <= self.now =>
                {
                    return Status::Expired;
                }
                _ => {}
            }
            current
        }
    }

    /// Fails if something does not fit, unless that is to be skipped.
    pub(super) fn check(&self, skips_unfit: bool) -> Result<(), Failure> {
        if self.unfit_count == 0 || skips_unfit {
            return Ok(());
        }
        let what = format!("the store cannot hold {}", counted(self.unfit_count, "value"));
        let next = "Change them in Redis, or add --skip-unfit.";
        Err(Failure::Mistyped { what, next: Some(next.into()) })
    }
}

/// The end of a summary line, such as "; skipped 2 expired keys". It is empty if the count is zero.
pub(super) fn clause(verb: &str, count: u64, thing: &str) -> String {
    if count == 0 { String::new() } else { format!("; {verb} {}", counted(count, thing)) }
}
