//! A common way to treat all objects of a history.

use super::{Call, Counter, GrowSet, Mutex, Object, Presence, Queue, Registers, Text, Typed};
use crate::custom::Operation;
use crate::format::{Recorded, RegisterRecord};
use crate::names::Names;

/// A treatment of each object.
pub(crate) trait Visitor {
    /// Visits the calls of the object with this name. `describe` gives the request and the result of one.
    fn visit_calls<A>(
        &mut self,
        name: &str,
        calls: &[Call<A>],
        describe: impl Fn(&A) -> (String, String),
    );

    /// The same for a built-in object, with the names of its values.
    fn visit<O: Object>(
        &mut self,
        object: &O,
        name: &str,
        calls: &[Call<O::Action>],
        names: &Names,
    ) {
        self.visit_calls(name, calls, |action| object.describe(action, names));
    }
}

/// Visits all objects of a history, which are those that a check of it names. Keys and transactions
/// are none.
pub(crate) fn visit_objects(recorded: &Recorded, visitor: &mut impl Visitor) {
    match recorded {
        Recorded::Apart(parts) => {
            parts.iter().for_each(|(name, part)| visit(part, Some(name), visitor));
        }
        recorded => visit(recorded, None, visitor),
    }
}

/// Visits a recording without parts, by its own names or by another one.
fn visit(recorded: &Recorded, other: Option<&str>, visitor: &mut impl Visitor) {
    let none = &Names::default();
    match recorded {
        Recorded::Strings(keys) => {
            for (name, calls) in keys {
                visitor.visit(&Text, other.unwrap_or(name), calls, none);
            }
        }
        Recorded::Custom(keys) => {
            for (name, calls) in keys {
                visitor.visit_calls(name, calls, Operation::describe);
            }
        }
        Recorded::Queue(record) => {
            let name = other.unwrap_or_else(|| record.name());
            visitor.visit(&Queue(record.side), name, &record.calls, &record.values);
        }
        Recorded::Elements(elements) => {
            for (name, calls) in elements {
                visitor.visit(&Presence, other.unwrap_or(name), calls, none);
            }
        }
        Recorded::Typed(calls) => visitor.visit(&Typed, other.unwrap_or("value"), calls, none),
        Recorded::Mutex(calls) => visitor.visit(&Mutex, other.unwrap_or("mutex"), calls, none),
        Recorded::Set(record) => {
            let name = other.unwrap_or("set");
            visitor.visit(&GrowSet, name, &record.calls, &record.elements);
        }
        Recorded::Counter(calls) => {
            visitor.visit(&Counter, other.unwrap_or("counter"), calls, none);
        }
        Recorded::Registers(groups) => {
            for RegisterRecord { names, calls } in groups {
                let texts = names.iter().map(String::as_str).collect();
                let name = joined(other, names);
                visitor.visit(&Registers(names.len()), &name, calls, &texts);
            }
        }
        Recorded::Keys(_)
        | Recorded::Transactions(_)
        | Recorded::Sessions(_)
        | Recorded::Bank(_)
        | Recorded::LongFork(_)
        | Recorded::Cases(_)
        | Recorded::Apart(_) => {}
    }
}

/// The name of registers that transactions connect.
pub(crate) fn joined(other: Option<&str>, names: &[String]) -> String {
    let names = names.join(" ");
    other.map_or_else(|| names.clone(), |other| format!("{other}: {names}"))
}
