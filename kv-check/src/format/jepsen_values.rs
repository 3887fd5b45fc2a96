//! Events of typed values: `:f :rpush, :value [KEY [ARGUMENTS]]`, answered by `[KEY [REPLY]]`.

use super::Recorded;
use super::edn::Edn;
use super::edn_events::EdnEvent;
use super::jepsen_objects::{self, Meaning};
use super::remarks::Account;
use super::source::Source;
use crate::object::TypedAction;
use crate::parse::ParseError;
use crate::values::{Command, Word};

pub(super) fn read(source: &Source<'_>, account: &mut Account) -> Result<Recorded, ParseError> {
    jepsen_objects::read(
        &source.with_keys(),
        account,
        || Commands,
        |_, calls, _| Ok(Recorded::Typed(calls)),
    )
}

struct Commands;

impl<'t> Meaning<'t> for Commands {
    type Action = TypedAction;

    fn asks(&mut self, event: &EdnEvent<'t>) -> Result<TypedAction, ParseError> {
        let command = Command::new(event.f, words(event)?).map_err(|what| event.expected(&what))?;
        Ok(TypedAction { command, reply: None })
    }

    fn found(&mut self, action: &mut TypedAction, event: &EdnEvent<'t>) -> Result<(), ParseError> {
        action.reply = Some(words(event)?);
        Ok(())
    }
}

/// The words of an event. A single one needs no brackets, and nil stands for none.
fn words(event: &EdnEvent<'_>) -> Result<Vec<Word>, ParseError> {
    let word = |part: &Edn<'_>| match part {
        Edn::Number(number) => Ok(number.to_string().into()),
        Edn::Text(word) | Edn::Keyword(word) | Edn::Symbol(word) => Ok(Word::from(*word)),
        Edn::Nil | Edn::Sequence(_) | Edn::Map(_) => {
            Err(event.expected("a list of numbers and texts"))
        }
    };
    match &event.value {
        Edn::Nil => Ok(Vec::new()),
        Edn::Sequence(parts) if matches!(parts[..], [Edn::Nil]) => Ok(Vec::new()),
        Edn::Sequence(parts) => parts.iter().map(word).collect(),
        single => Ok(vec![word(single)?]),
    }
}
