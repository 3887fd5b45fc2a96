//! Checking a data type of your own.
//!
//! Implement [`Model`], and read a history in the `operations` format. Each key is checked as an object of its own.
//!
//! ```
//! use kv_check::custom::{Error, Model, Operation, Transition};
//! use kv_check::{Options, Reading, Verdict};
//!
//! /// Hands out each number once.
//! struct Sequence;
//!
//! impl Model for Sequence {
//!     type State = u64;
//!
//!     fn initial(&self) -> Result<u64, Error> {
//!         Ok(0)
//!     }
//!
//!     fn step(&self, last: &u64, operation: &Operation) -> Result<Vec<Transition<u64>>, Error> {
//!         let next = last + operation.input::<u64>()?;
//!         Ok(vec![Transition::new(next, next)?])
//!     }
//! }
//!
//! let history = r#"
//!     {"client": "a", "start": 1, "end": 4, "op": "next", "input": 1, "output": 1}
//!     {"client": "b", "start": 2, "end": 3, "op": "next", "input": 1, "output": 1}"#;
//! let mut reading = Reading::default();
//! reading.has_custom_model = true;
//! let finding = reading.text(history)?.check_model(&Sequence, &Options::default())?;
//! assert_eq!(finding.verdict(), Verdict::Violated);
//! # Ok::<(), Error>(())
//! ```

mod cache;

use std::hash::Hash;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::budget::{Options, share};
use crate::decision::{Decision, Method};
use crate::format::{Recorded, Recording, canonical};
use crate::names::Names;
use crate::object::{Call, conflict, search};
use crate::recording::{Finding, Objects};
use crate::window::{ObjectWindow, limited};
use cache::Cache;

/// Any error of a model.
pub type Error = Box<dyn std::error::Error + Send + Sync>;

/// The behavior of a single copy of an object, which runs one operation at a time.
///
/// The checker tries operations in many orders and caches the results, so they may depend only on the arguments.
pub trait Model {
    /// The content of an object. The fewer states are distinct, the faster the check is.
    type State: Clone + Eq + Hash;

    /// The state before the first operation.
    ///
    /// # Errors
    /// Any error ends the check without a verdict.
    fn initial(&self) -> Result<Self::State, Error>;

    /// All that an operation can do in a state: usually one transition, none if it would block, and several if the
    /// object may choose. The checker compares their outputs with the recorded one.
    ///
    /// # Errors
    /// Any error ends the check without a verdict.
    fn step(
        &self,
        state: &Self::State,
        operation: &Operation,
    ) -> Result<Vec<Transition<Self::State>>, Error>;

    /// Returns true if the operation changes no state. That is optional, but makes the check much faster.
    fn is_read_only(&self, _operation: &Operation) -> bool {
        false
    }

    /// The approximate memory use of a state, for the memory limit.
    fn state_bytes(&self, _state: &Self::State) -> usize {
        size_of::<Self::State>()
    }
}

/// An operation from the history.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Operation {
    name: String,
    input: Option<String>,
    output: Option<String>,
}

impl Operation {
    pub(crate) fn new(name: &str, input: Option<String>, output: Option<String>) -> Self {
        Self { name: name.to_owned(), input, output }
    }

    /// The field `op`; empty if there is none.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The field `input`, which counts as `null` if it is missing.
    ///
    /// # Errors
    /// If it is not a `T`.
    pub fn input<T: DeserializeOwned>(&self) -> serde_json::Result<T> {
        serde_json::from_str(self.input.as_deref().unwrap_or("null"))
    }

    /// The recorded output, unless it is unknown. Only a model that cannot list all possible outputs needs it.
    ///
    /// # Errors
    /// If it is not a `T`.
    pub fn output<T: DeserializeOwned>(&self) -> serde_json::Result<Option<T>> {
        self.output.as_deref().map(serde_json::from_str).transpose()
    }

    pub(crate) fn describe(&self) -> (String, String) {
        let input = self.input.as_deref().filter(|json| *json != "null").unwrap_or_default();
        (
            format!("{} {input}", self.name).trim().to_owned(),
            self.output.clone().unwrap_or_default(),
        )
    }
}

/// One possible effect of an operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Transition<S> {
    state: S,
    output: String,
}

impl<S> Transition<S> {
    /// The next state, and the output that the client gets; `()` for an operation without one.
    ///
    /// # Errors
    /// If the output cannot be written as JSON.
    pub fn new(state: S, output: impl Serialize) -> Result<Self, Error> {
        Ok(Self { state, output: canonical_json(&output)? })
    }
}

/// JSON text that is equal for equal values: object fields are sorted, and `1.0` is `1`.
///
/// # Errors
/// If the value cannot be written as JSON.
pub fn canonical_json(value: &impl Serialize) -> Result<String, Error> {
    Ok(canonical(&serde_json::value::to_raw_value(value)?)?)
}

impl Recording {
    /// Checks a history that was read with [`has_custom_model`](crate::Reading::has_custom_model). It adds a
    /// [doubt](Self::doubts) if the model has outputs that the history lacks.
    ///
    /// # Errors
    /// If the model fails or contradicts itself, or the history was read for a built-in model. *There is no verdict.*
    pub fn check_model(&mut self, model: &impl Model, options: &Options) -> Result<Finding, Error> {
        let Recorded::Custom(keys) = &self.0 else {
            return Err(
                "the history was read for a built-in model; set Reading::has_custom_model".into()
            );
        };
        let mut cache = Cache::new(model, &options.stop)?;
        let numbered: Vec<Vec<Call<u32>>> =
            keys.iter().map(|(_, calls)| cache.number(calls)).collect();
        let decide = |calls: &[Call<u32>], options: &Options| match search(&cache, calls, options) {
            Decision::Violated(()) if cache.is_broken() => Decision::Unknown,
            decision => decision,
        };
        let decisions = share(keys.len(), options, |number, options| {
            let decision = decide(&numbered[number], options);
            let verdict = decision.verdict();
            (decision, verdict)
        });
        let mut objects = Objects::new("objects of a custom model");
        let mut unchecked_count = 0;
        for (((name, _), calls), decision) in keys.iter().zip(&numbered).zip(decisions) {
            if let Decision::Holds(Some(order)) = &decision {
                unchecked_count += cache.unchecked_count(calls, order);
            }
            objects.add(&cache, name, calls, decision.by(Method::Search));
            objects.explain(name, || {
                let bad =
                    conflict(&cache, calls, &options.stop, |part| decide(part, &limited(options)));
                ObjectWindow::new(&cache, name, calls, &Names::default(), bad)
            });
        }
        cache.finish()?;
        if unchecked_count > 0 {
            self.add_doubt(format!(
                "successful operations without an output, for which the model has one: {unchecked_count}"
            ));
        }
        Ok(self.with_doubts(Finding::Objects(objects)))
    }
}
