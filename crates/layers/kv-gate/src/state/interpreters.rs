//! The Lua interpreters that are not running a script.
//!
//! A function can change its library's variables, and Lua cannot undo that. So an interpreter that has run a function
//! is reserved until the attempt ends, and if that does not commit, the library is loaded again on its next use.

use std::collections::BTreeSet;

use kv_router::TxnHandle;
use kv_types::access::UserId;

use crate::api::ClientId;
use crate::lua::Interpreter;

/// The most idle interpreters, and their total memory.
const COUNT_MAX: usize = 64;
const BYTES_MAX: usize = 32 * 1024 * 1024;

/// Work that takes effect or is rolled back as a whole.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Owner {
    Txn(TxnHandle),
    /// The current attempt of a client's read-only command.
    Reader(ClientId),
}

/// An interpreter, and who may use it.
pub(crate) struct Pooled {
    pub(crate) interpreter: Interpreter,
    /// Library variables outlive a call, so no interpreter serves two users.
    user: UserId,
    /// The unfinished attempt that has run functions here, and the digests of their libraries.
    reservation: Option<(Owner, BTreeSet<String>)>,
}

impl Pooled {
    pub(crate) fn new(interpreter: Interpreter, user: UserId) -> Self {
        Self { interpreter, user, reservation: None }
    }

    pub(crate) fn reserve(&mut self, owner: Owner, library: &str) {
        let (_, libraries) = self.reservation.get_or_insert((owner, BTreeSet::new()));
        libraries.insert(library.into());
    }
}

/// The idle interpreters with their memory, least recently used first.
#[derive(Default)]
pub(crate) struct Interpreters(Vec<(Pooled, usize)>);

impl Interpreters {
    /// Takes the interpreter that is reserved for `owner`, or else a free one.
    pub(crate) fn take(&mut self, user: UserId, owner: Owner) -> Option<Pooled> {
        let find = |wanted: Option<Owner>| {
            self.0.iter().rposition(|(pooled, _)| {
                pooled.user == user
                    && pooled.reservation.as_ref().map(|(owner, _)| *owner) == wanted
            })
        };
        let at: usize = find(Some(owner)).or_else(|| find(None))?;
        Some(self.0.remove(at).0)
    }

    pub(crate) fn put_back(&mut self, pooled: Pooled) {
        let bytes: usize = pooled.interpreter.size();
        self.0.push((pooled, bytes));
        while self.0.len() > COUNT_MAX
            || self.0.iter().map(|(_, bytes)| bytes).sum::<usize>() > BYTES_MAX
        {
            self.0.remove(0);
        }
    }

    /// Ends the reservations of an attempt. An unknown outcome counts as not committed.
    pub(crate) fn release(&mut self, owner: Owner, is_committed: bool) {
        self.0.retain_mut(|(Pooled { interpreter, reservation, .. }, _)| {
            match reservation.take_if(|(holder, _)| *holder == owner) {
                Some((_, libraries)) if !is_committed => {
                    libraries.iter().all(|digest| interpreter.reset_library(digest).is_ok())
                }
                _ => true,
            }
        });
    }
}
