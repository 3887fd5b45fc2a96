//! Lua 5.1 in a sandbox, as Redis' scripts know it.
//!
//! A script is a coroutine that yields each of its commands. The parts between two commands are
//! *slices*, which may run on any thread and never touch the gate. [`sandbox.lua`](SANDBOX) has all that
//! a script can see.
//!
//! Lua 5.1 cannot yield within a comparator, a metamethod or an iterator. A script that calls a command there is
//! ended, and *replayed* from its [journal] once the reply has come. Lua need not repeat itself (the order of `pairs`
//! can depend on addresses), so a replay that calls other commands is [aborted](Abort).

mod abort;
mod brake;
mod convert;
mod journal;
mod json;
mod msgpack;
mod numbers;
mod patterns;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mlua::{Function, HookTriggers, Lua, LuaOptions, StdLib, Table, Thread, Value, VmState};

use crate::api::Stopwatch;
use crate::error::{Result, ensure};
use crate::resp::{Reply, size_of_words};
pub(crate) use abort::Abort;
use brake::Brake;
use journal::Journal;

const SANDBOX: &str = include_str!("sandbox.lua");

/// The flags of a first line. Only the first one has an effect here, so a misspelling of it must not pass.
const FLAGS: [&str; 5] =
    ["no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"];

/// The most memory of an interpreter with its journal, and of one value that is taken out of it.
const BYTES_MAX: usize = 32 * 1024 * 1024;
/// The most memory that a slice takes on the gate's thread. It bounds the time of the functions of C, which no hook
/// interrupts.
const BRIEF_BYTES_MAX: usize = 1024 * 1024;
/// The most looks at the brake, and the longest time, of such a slice.
const BRIEF_LOOKS_MAX: u64 = 1_000;
const BRIEF_TIME_MAX: Duration = Duration::from_millis(10);
/// The memory from which on an interpreter is cleaned before a script.
const CLEANING_BYTES: usize = 4 * 1024 * 1024;
/// The number of instructions between two looks at the brake, on another thread and on that of the gate.
const HOOK_INSTRUCTIONS: u32 = 10_000;
const BRIEF_HOOK_INSTRUCTIONS: u32 = 200;
/// The most commands of a script.
const CALLS_MAX: usize = 2 * kv_types::txn::OPERATIONS_MAX;

/// The source of a script or library.
#[derive(Clone, Debug)]
pub(crate) struct Program {
    pub(crate) source: Bytes,
    /// Its SHA-1, by which clients name it.
    pub(crate) digest: String,
}

pub(crate) fn digest_of(bytes: &[u8]) -> String {
    sha1_smol::Sha1::from(bytes).digest().to_string()
}

impl Program {
    pub(crate) fn new(source: Bytes) -> Self {
        Self { digest: digest_of(&source), source }
    }

    pub(crate) fn size(&self) -> usize {
        self.source.len() + 256
    }

    /// A setting in a first line such as `#!lua name=jobs`.
    pub(crate) fn header(&self, name: &str) -> Result<Option<String>> {
        let Some(rest) = self.source.strip_prefix(b"#!") else { return Ok(None) };
        let line =
            String::from_utf8_lossy(rest.split(|byte| *byte == b'\n').next().unwrap_or_default());
        let mut words = line.split_ascii_whitespace();
        ensure(
            words.next().is_some_and(|it| it.eq_ignore_ascii_case("lua")),
            "Unexpected engine in script shebang: the only one is lua",
        )?;
        // A library is not checked, because one that is stored must stay usable.
        for word in words.clone().filter(|word| name == "flags" && !word.starts_with("name=")) {
            let flags: Option<&str> = word.strip_prefix("flags=");
            ensure(flags.is_some(), "Unknown lua shebang option")?;
            let mut flags = flags.unwrap_or_default().split_terminator(',');
            ensure(flags.all(|flag| FLAGS.contains(&flag)), "Unexpected flag in script shebang")?;
        }
        Ok(words.find_map(|word| word.strip_prefix(name)?.strip_prefix('=')).map(String::from))
    }
}

/// The use of a program.
#[derive(Clone)]
pub(crate) enum Entry {
    /// It is only compiled.
    Compile,
    /// It is a library, whose functions are listed, each behind `r` or `w` for its rights.
    Register,
    /// It runs, or one of its functions.
    Call { function: Option<Bytes>, keys: Vec<Bytes>, args: Vec<Bytes> },
}

/// A state of Lua, for one script at a time.
#[derive(Clone)]
pub(crate) struct Interpreter {
    lua: Lua,
    /// The function of the sandbox that runs a program.
    main: Function,
    /// The loaded libraries, by their digests.
    libraries: Table,
    brake: Arc<Brake>,
}

/// A script that has begun.
pub(crate) struct Script {
    interpreter: Interpreter,
    program: Program,
    entry: Entry,
    seed: u64,
    /// True if all of its slices run on workers.
    is_slow: bool,
    journal: Journal,
    /// The reply that the next slice receives, and whether it is in version 3 of the protocol.
    reply: Option<(Reply, bool)>,
    /// The interpreter's memory after the last full garbage collection of this run.
    live_bytes: usize,
    /// None if it must start, or be replayed.
    thread: Option<Thread>,
}

/// A command of a script.
#[derive(Clone, PartialEq)]
pub(crate) struct Called {
    pub(crate) words: Vec<Bytes>,
    /// True if the script wants the reply in version 3 of the protocol.
    pub(crate) is_resp3: bool,
}

impl Called {
    fn new(words: &Table, is_resp3: bool) -> mlua::Result<Self> {
        let mut budget = convert::Budget::default();
        let copy = |word: mlua::Result<mlua::LuaString>| {
            let word: mlua::LuaString = word?;
            let bytes: &[u8] = &word.as_bytes();
            budget.spend(bytes.len(), 0).map(|()| Bytes::copy_from_slice(bytes))
        };
        Ok(Self {
            words: words.sequence_values().map(copy).collect::<mlua::Result<_>>()?,
            is_resp3,
        })
    }
}

/// The end of a slice.
pub(crate) enum Step {
    /// The script waits for [`Script::answer`].
    Call(Called),
    /// It has ended with this reply, which may be an error of its own.
    Done(Reply),
    /// It must be rolled back.
    Aborted(Abort),
}

impl Interpreter {
    pub(crate) fn new(stopwatch: Stopwatch) -> mlua::Result<Self> {
        let lua =
            Lua::new_with(StdLib::TABLE | StdLib::STRING | StdLib::MATH, LuaOptions::default())?;
        let brake: Arc<Brake> = Brake::new(stopwatch).into();
        let (host, signal) = (lua.create_table()?, Arc::clone(&brake));
        host.set(
            "check",
            lua.create_function(move |lua, error: Value| signal.check_caught(lua, &error))?,
        )?;
        let abort = |_: &Lua, message: String| Err::<(), _>(Abort::limit(&message));
        host.set("abort", lua.create_function(abort)?)?;
        host.set("sha1hex", lua.create_function(|_, text: mlua::BString| Ok(digest_of(&text)))?)?;
        host.set(
            "number_text",
            lua.create_function(|_, number: f64| Ok(numbers::argument_text(number)))?,
        )?;
        host.set("clock", lua.create_function(move |_, ()| Ok(stopwatch().as_secs_f64()))?)?;
        let signal = Arc::clone(&brake);
        let find = move |lua: &Lua,
                         (text, pattern, from, is_plain): (
            mlua::LuaString,
            mlua::LuaString,
            usize,
            bool,
        )| {
            patterns::find(lua, (&text.as_bytes(), &pattern.as_bytes(), from, is_plain), &signal)
        };
        host.set("find", lua.create_function(find)?)?;
        host.set("cjson", json::library(&lua)?)?;
        host.set("cmsgpack", msgpack::library(&lua)?)?;
        host.set("bit", numbers::bit(&lua)?)?;
        host.set("struct", numbers::structs(&lua)?)?;
        let (main, libraries): (Function, Table) =
            lua.load(SANDBOX).set_name("=sandbox").call(host)?;
        let interpreter = Self { lua, main, libraries, brake };
        interpreter.hook(BRIEF_HOOK_INSTRUCTIONS).map(|()| interpreter)
    }

    /// Has the coroutines that begin from now on look at the brake so often.
    fn hook(&self, instructions: u32) -> mlua::Result<()> {
        let (triggers, brake) =
            (HookTriggers::new().every_nth_instruction(instructions), Arc::clone(&self.brake));
        self.lua.set_global_hook(triggers, move |_, _| brake.check().map(|()| VmState::Continue))
    }

    /// Ends the slice that runs, and all later ones.
    pub(crate) fn stop(&self) {
        self.brake.stop();
    }

    /// Its memory. This blocks while a slice runs.
    pub(crate) fn size(&self) -> usize {
        self.lua.used_memory()
    }

    /// Discards a library's variables. Its next call loads it again.
    pub(crate) fn reset_library(&self, digest: &str) -> mlua::Result<()> {
        // The last slice may have used up a lower limit.
        self.lua.set_memory_limit(BYTES_MAX)?;
        self.libraries.raw_set(digest, Value::Nil)
    }

    /// A run of a program, whose random numbers come from `seed`.
    pub(crate) fn start(
        &self,
        program: &Program,
        entry: Entry,
        seed: u64,
        is_slow: bool,
    ) -> Script {
        let (interpreter, program) = (self.clone(), program.clone());
        let (journal, reply, live_bytes, thread) = Default::default();
        Script { interpreter, program, entry, seed, is_slow, journal, reply, live_bytes, thread }
    }
}

impl Script {
    /// Returns whether the next slice is worth trying on the gate's thread. A slice that is known to be long moves
    /// to a worker by itself, which needs no rollback.
    pub(crate) fn may_be_brief(&self) -> bool {
        !self.is_slow && self.input_bytes() <= BRIEF_BYTES_MAX / 2 && !self.needs_collection()
    }

    /// Runs the next slice if that takes little time and memory. If not, the script cannot continue.
    pub(crate) fn run_briefly(&mut self) -> Option<Step> {
        let bytes: usize = self.bytes_max().min(self.interpreter.size() + BRIEF_BYTES_MAX);
        match self.slice(BRIEF_LOOKS_MAX, BRIEF_TIME_MAX, bytes).map_err(Abort::from) {
            Err(Abort::Time | Abort::Memory) => None,
            result => Some(result.unwrap_or_else(Step::Aborted)),
        }
    }

    /// Runs the next slice, for at most this time.
    pub(crate) fn run(&mut self, time: Duration) -> Step {
        let mut slice = || {
            // The last slice may have used up a lower limit.
            self.interpreter.lua.set_memory_limit(BYTES_MAX)?;
            if self.needs_collection() {
                self.interpreter.lua.gc_collect()?;
                self.live_bytes = self.interpreter.size();
            }
            // A coroutine keeps its hook, so one that may return to the gate's thread needs the frequent one.
            if self.is_slow {
                self.interpreter.hook(HOOK_INSTRUCTIONS)?;
            }
            let step: mlua::Result<Step> = self.slice(u64::MAX, time, self.bytes_max());
            self.interpreter.hook(BRIEF_HOOK_INSTRUCTIONS).and(step)
        };
        slice().unwrap_or_else(|error: mlua::Error| Step::Aborted(error.into()))
    }

    /// Takes the reply to the command that the last slice has called.
    pub(crate) fn answer(&mut self, called: Called, reply: Reply) {
        let is_resp3: bool = called.is_resp3;
        self.journal.record(called, &reply, self.live_bytes);
        self.reply = Some((reply, is_resp3));
    }

    /// The memory that the journal leaves to Lua.
    fn bytes_max(&self) -> usize {
        BYTES_MAX - self.journal.bytes
    }

    /// The size of what the next slice copies into Lua.
    fn input_bytes(&self) -> usize {
        match (&self.thread, &self.reply, &self.entry) {
            (Some(_), Some((reply, _)), _) => reply.size(),
            (.., Entry::Call { keys, args, .. }) => {
                self.program.size() + size_of_words(keys) + size_of_words(args) + self.journal.bytes
            }
            _ => self.program.size(),
        }
    }

    /// Lua 5.1 does not collect garbage when an allocation fails, so that is done when half of the free memory is gone.
    fn needs_collection(&self) -> bool {
        if self.thread.is_none() {
            return self.interpreter.size() > CLEANING_BYTES;
        }
        let step: usize = BRIEF_BYTES_MAX.max(self.bytes_max().saturating_sub(self.live_bytes) / 2);
        self.interpreter.size() + self.input_bytes() > self.live_bytes + step
    }

    /// Lets the script go on. It yields or returns a word for what it wants, its protocol, and a value.
    fn slice(&mut self, looks: u64, time: Duration, bytes: usize) -> mlua::Result<Step> {
        let Interpreter { lua, main, brake, .. } = &self.interpreter;
        brake.limit(lua, looks, time, bytes)?;
        let (thread, input): (Thread, Value) = match self.thread.take().zip(self.reply.take()) {
            Some((thread, (reply, is_resp3))) => (thread, convert::to_lua(lua, reply, is_resp3)?),
            None => (lua.create_thread(main.clone())?, Value::Table(self.job()?)),
        };
        let (wish, is_resp3, value): (String, bool, Value) = thread.resume(input)?;
        match wish.as_str() {
            "done" => convert::to_reply(&value, is_resp3, &mut convert::Budget::default(), 0)
                .map(Step::Done),
            "diverged" => Err(Abort::Diverged.into()),
            _ if self.journal.count >= CALLS_MAX => {
                Err(Abort::limit(&format!("a script calls at most {CALLS_MAX} commands")))
            }
            _ => {
                self.thread = (wish == "call").then_some(thread);
                Called::new(&lua.unpack(value)?, is_resp3).map(Step::Call)
            }
        }
    }

    /// The argument of the sandbox's function.
    fn job(&self) -> mlua::Result<Table> {
        let lua: &Lua = &self.interpreter.lua;
        let strings = |words: &[Bytes]| table_of(lua, words.iter().map(|it| lua.create_string(it)));
        let job: Table = lua.create_table()?;
        job.set("source", lua.create_string(&self.program.source)?)?;
        job.set("digest", self.program.digest.as_str())?;
        job.set("seed", self.seed >> 34)?;
        if self.journal.count > 0 {
            job.set("recorded_count", self.journal.count)?;
            job.set("replay", self.journal.replayer(lua)?)?;
        }
        match &self.entry {
            Entry::Compile => {}
            Entry::Register => job.set("registers", true)?,
            Entry::Call { function, keys, args } => {
                job.set("name", function.as_ref().map(|it| lua.create_string(it)).transpose()?)?;
                job.set("keys", strings(keys)?)?;
                job.set("args", strings(args)?)?;
            }
        }
        Ok(job)
    }
}

/// A table of values that are made one by one.
///
/// NB: the binding has room for some thousand values of its own, and panics beyond that. So lists of any length,
/// arguments and results too, cross to Lua and back only as tables.
fn table_of<T: mlua::IntoLua>(
    lua: &Lua,
    values: impl Iterator<Item = mlua::Result<T>>,
) -> mlua::Result<Table> {
    let table: Table = lua.create_table()?;
    (1_usize..).zip(values).try_for_each(|(at, value)| table.raw_set(at, value?))?;
    Ok(table)
}
