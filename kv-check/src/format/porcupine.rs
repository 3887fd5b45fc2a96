//! Strings by key, as in the tests of Porcupine: `{:process 0, :type :ok, :f :get, :key "0", :value "x"}`.
//!
//! A `get` of nothing reads the empty string. A process without a completion is pending.

use std::collections::BTreeMap;

use super::Recorded;
use super::edn::Edn;
use super::edn_events::EdnEvent;
use super::events::Pairing;
use super::remarks::Account;
use super::source::{Source, Taker};
use crate::history::EventKind;
use crate::object::{Call, StringAction};
use crate::parse::ParseError;

/// Returns true if the first event of a client is in this format.
pub(super) fn is_porcupine(source: &Source<'_>) -> bool {
    let first = source.plain_events().next();
    first.is_some_and(|first| first.key.is_some() && matches!(first.f, "get" | "put" | "append"))
}

pub(super) fn read(source: &Source<'_>, account: &mut Account) -> Recorded {
    let mut strings = Strings(Pairing::new());
    source.of_porcupine().give(&mut strings, account);
    Recorded::Strings(by_key(strings.0.finish()))
}

/// The calls of each key, in the order of the keys.
pub(super) fn by_key<A>(calls: Vec<Call<(&str, A)>>) -> Vec<(String, Vec<Call<A>>)> {
    let mut keys: BTreeMap<&str, Vec<Call<A>>> = BTreeMap::new();
    for call in calls {
        let (call, key) = call.split(|(key, action)| (action, key));
        keys.entry(key).or_default().push(call);
    }
    keys.into_iter().map(|(key, calls)| (key.to_owned(), calls)).collect()
}

struct Strings<'t>(Pairing<u64, (&'t str, StringAction)>);

impl<'t> Taker<'t> for Strings<'t> {
    fn take(&mut self, event: &EdnEvent<'t>) -> Result<(), ParseError> {
        let process = event.client()?;
        let value = match (event.kind, &event.value) {
            (EventKind::Fail, _) => return self.0.fail(event.line, process),
            (EventKind::Info, _) => return self.0.lose(event.line, process),
            (_, Edn::Text(value)) => Some(*value),
            (_, Edn::Nil) => None,
            _ => return Err(event.expected("a :value with a string or nil")),
        };
        if event.kind == EventKind::Ok {
            match (&mut self.0.complete(event.at(), process)?.1, event.f) {
                (StringAction::Get(seen), "get") => *seen = Some(value.unwrap_or_default().into()),
                (StringAction::Put(asked), "put") | (StringAction::Append(asked), "append")
                    if value.is_none_or(|value| value == asked) => {}
                _ => return Err(event.expected("a completion that matches the invocation")),
            }
            return Ok(());
        }
        let Some(Edn::Text(key)) = event.key else {
            return Err(event.expected("a :key with a string"));
        };
        let action = match (event.f, value) {
            ("get", _) => StringAction::Get(None),
            ("put", Some(value)) => StringAction::Put(value.into()),
            ("append", Some(value)) => StringAction::Append(value.into()),
            ("put" | "append", None) => return Err(event.expected("a :value with a string")),
            _ => return Err(event.expected("an :f of :get, :put or :append")),
        };
        self.0.invoke(event.at(), process, (key, action))
    }

    fn forget(&mut self, process: Option<u64>) {
        process.into_iter().for_each(|process| self.0.forget(process));
    }
}
