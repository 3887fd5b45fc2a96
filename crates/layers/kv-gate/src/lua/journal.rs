//! The commands that a script has called, with their replies, in case it has to be replayed.

use std::sync::Arc;

use mlua::{Function, Lua, Table};

use super::{Abort, BYTES_MAX, Called, convert};
use crate::resp::{Reply, size_of_words};

const TOO_LONG: &str = "the script has exchanged too much data to be replayed: \
                        move its commands out of comparators, metamethods and iterators";

/// The journal of one run of a script.
#[derive(Default)]
pub(super) struct Journal {
    calls: Arc<Vec<(Called, Reply)>>,
    /// The number of commands so far, including those that are no longer recorded.
    pub(super) count: usize,
    /// The memory of the records, which counts against the script's limit.
    pub(super) bytes: usize,
}

impl Journal {
    fn is_complete(&self) -> bool {
        self.calls.len() == self.count
    }

    /// Records a command of a script whose Lua values take `live_bytes`.
    pub(super) fn record(&mut self, called: Called, reply: &Reply, live_bytes: usize) {
        self.bytes += size_of::<(Called, Reply)>() + size_of_words(&called.words) + reply.size();
        // Few scripts are ever replayed. So a journal that takes half of the free memory is dropped, and the script
        // fails only if it needs it later.
        if self.is_complete() && 2 * self.bytes + live_bytes + reply.size() <= BYTES_MAX {
            // This copies nothing: Lua holds only weak references, and is past the records by now.
            Arc::make_mut(&mut self.calls).push((called, reply.clone()));
        } else {
            (self.calls, self.bytes) = Default::default();
        }
        self.count += 1;
    }

    /// The Lua function that checks a command against its record and returns the reply. Replies are converted one at
    /// a time, so a replay needs no more memory than the first run.
    pub(super) fn replayer(&self, lua: &Lua) -> mlua::Result<Function> {
        if !self.is_complete() {
            return Err(Abort::limit(TOO_LONG));
        }
        let calls = Arc::downgrade(&self.calls);
        lua.create_function(move |lua, (index, is_resp3, words): (usize, bool, Table)| {
            let called: Called = Called::new(&words, is_resp3)?;
            match calls.upgrade().as_ref().and_then(|calls| calls.get(index)) {
                Some((recorded, reply)) if *recorded == called => {
                    convert::to_lua(lua, reply.clone(), is_resp3)
                }
                _ => Err(Abort::Diverged.into()),
            }
        })
    }
}
