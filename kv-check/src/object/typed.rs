//! A key with a typed value ([`values`](crate::values)).

use super::Object;
use crate::names::Names;
use crate::values::{Command, Value, Word};

/// A command with its reply, if that is known.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct TypedAction {
    pub(crate) command: Command,
    pub(crate) reply: Option<Vec<Word>>,
}

/// A key that does not exist at first.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Typed;

impl Object for Typed {
    type State = Value;
    type Action = TypedAction;

    fn initial(&self) -> Value {
        Value::Absent
    }

    fn step(&self, state: &Value, action: &TypedAction) -> Option<Value> {
        let mut state = state.clone();
        self.apply(&mut state, action).then_some(state)
    }

    fn apply(&self, state: &mut Value, action: &TypedAction) -> bool {
        let reply = state.run(&action.command);
        action.reply.as_ref().is_none_or(|told| action.command.is_same_reply(told, &reply))
    }

    fn bytes(&self, state: &Value) -> usize {
        size_of::<Value>() + state.describe().1 * 3 * size_of::<Word>()
    }

    fn is_observation(&self, action: &TypedAction) -> bool {
        action.command.is_read()
    }

    fn describe(&self, action: &TypedAction, _: &Names) -> (String, String) {
        let reply = action.reply.as_ref().map(|reply| format!("[{}]", reply.join(" ")));
        (action.command.to_string(), reply.unwrap_or_default())
    }
}
