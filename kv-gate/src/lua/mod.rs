//! Lua 5.1 in a sandbox, as Redis' scripts know it.
//!
//! A script is a coroutine that yields each of its commands. The parts between two commands are
//! *slices*, which may run on any thread and never touch the gate. [`sandbox.lua`](SANDBOX) has all that
//! a script can see.
//!
//! Lua 5.1 cannot yield within a comparator, a metamethod or an iterator. A script that calls a command there is
//! ended, and begins again once the reply has come, with all replies so far at hand. Nor can it yield in a hook, so a
//! script begins again in the same way if a slice turns out too long for the gate's own thread.

mod brake;
mod convert;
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
use crate::resp::Reply;
use brake::Brake;

const SANDBOX: &str = include_str!("sandbox.lua");

/// The flags of a first line. Only the first one has an effect here, so a misspelling of it must not pass.
const FLAGS: [&str; 5] =
    ["no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"];

/// The most memory of an interpreter, and of one value that is taken out of it.
const BYTES_MAX: usize = 32 * 1024 * 1024;
/// The most memory that a slice takes on the gate's thread. It bounds the time of the functions of C, which no hook
/// interrupts.
const BRIEF_BYTES_MAX: usize = 1024 * 1024;
/// The most looks at the brake, and the longest time, of such a slice.
const BRIEF_LOOKS_MAX: u64 = 1_000;
const BRIEF_TIME_MAX: Duration = Duration::from_millis(20);
/// The memory from which on an interpreter is cleaned before a script.
const CLEANING_BYTES: usize = 4 * 1024 * 1024;
/// The number of instructions between two looks at the brake, on another thread and on that of the gate.
const HOOK_INSTRUCTIONS: u32 = 10_000;
const BRIEF_HOOK_INSTRUCTIONS: u32 = 200;
/// The most commands of a script, all of which are kept with their replies.
const CALLS_MAX: usize = 2 * kv_types::txn::OPERATIONS_MAX;

/// The source of a script or library.
#[derive(Clone, Debug)]
pub(crate) struct Program {
    pub(crate) source: Bytes,
    /// Its SHA-1, by which clients name it.
    pub(crate) digest: String,
}

fn digest_of(bytes: &[u8]) -> String {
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
    brake: Arc<Brake>,
}

/// A script that has begun.
pub(crate) struct Script {
    interpreter: Interpreter,
    program: Program,
    entry: Entry,
    seed: u64,
    /// Its commands so far, for another beginning.
    calls: Vec<(Called, Reply)>,
    /// None if it must begin, or begin again.
    thread: Option<Thread>,
}

/// A command of a script.
#[derive(Clone)]
pub(crate) struct Called {
    pub(crate) words: Vec<Bytes>,
    /// True if the script wants the reply in version 3 of the protocol.
    pub(crate) is_resp3: bool,
}

/// The end of a slice.
pub(crate) enum Step {
    /// The script waits for [`Script::answer`].
    Call(Called),
    /// It has ended with this reply, which may be an error of its own.
    Done(Reply),
    /// It has exceeded a limit.
    Failed(String),
}

impl Interpreter {
    pub(crate) fn new(stopwatch: Stopwatch) -> mlua::Result<Self> {
        let lua =
            Lua::new_with(StdLib::TABLE | StdLib::STRING | StdLib::MATH, LuaOptions::default())?;
        let brake: Arc<Brake> = Brake::new(stopwatch).into();
        let (host, signal) = (lua.create_table()?, Arc::clone(&brake));
        host.set("check", lua.create_function(move |_, ()| signal.check())?)?;
        host.set("sha1hex", lua.create_function(|_, text: mlua::BString| Ok(digest_of(&text)))?)?;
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
        let main: Function = lua.load(SANDBOX).set_name("=sandbox").call(host)?;
        let interpreter = Self { lua, main, brake };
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

    /// A run of a program, whose random numbers come from `seed`.
    pub(crate) fn start(&self, program: &Program, entry: Entry, seed: u64) -> Script {
        let (interpreter, program) = (self.clone(), program.clone());
        Script { interpreter, program, entry, seed, calls: Vec::new(), thread: None }
    }
}

impl Script {
    /// Runs the next slice if that takes little time and memory. If not, the script has to begin again.
    pub(crate) fn run_briefly(&mut self) -> Option<Step> {
        let Interpreter { lua, brake, .. } = &self.interpreter;
        // The garbage of earlier scripts is left to another thread.
        let used: usize =
            Some(lua.used_memory()).filter(|it| *it <= CLEANING_BYTES || self.thread.is_some())?;
        brake.limit(BRIEF_LOOKS_MAX, BRIEF_TIME_MAX);
        let step =
            lua.set_memory_limit(BYTES_MAX.min(used + BRIEF_BYTES_MAX)).and_then(|_| self.slice());
        step.ok()
    }

    /// Runs the next slice, for at most this time.
    pub(crate) fn run(&mut self, time: Duration) -> Step {
        let interpreter: Interpreter = self.interpreter.clone();
        interpreter.brake.limit(u64::MAX, time);
        let mut slice = || {
            if self.thread.is_none() && interpreter.lua.used_memory() > CLEANING_BYTES / 4 {
                interpreter.lua.gc_collect()?;
            }
            interpreter.lua.set_memory_limit(BYTES_MAX)?;
            interpreter.hook(HOOK_INSTRUCTIONS)?;
            let step: Step = self.slice()?;
            interpreter.hook(BRIEF_HOOK_INSTRUCTIONS).map(|()| step)
        };
        slice().unwrap_or_else(|error: mlua::Error| {
            Step::Failed(error.to_string().lines().next().unwrap_or_default().into())
        })
    }

    /// Takes the reply to the command that the last slice has called.
    pub(crate) fn answer(&mut self, called: Called, reply: Reply) {
        self.calls.push((called, reply));
    }

    /// Lets the script go on. It yields or returns a word for what it wants, its protocol, and a value.
    fn slice(&mut self) -> mlua::Result<Step> {
        let Interpreter { lua, main, .. } = &self.interpreter;
        let (thread, input): (Thread, Value) = match self.thread.take().zip(self.calls.last()) {
            Some((thread, (called, reply))) => {
                (thread, convert::to_lua(lua, reply.clone(), called.is_resp3)?)
            }
            None => (lua.create_thread(main.clone())?, Value::Table(self.job()?)),
        };
        let (wish, is_resp3, value): (String, bool, Value) = thread.resume(input)?;
        let mut budget = convert::Budget::default();
        if wish == "done" {
            return Ok(Step::Done(convert::to_reply(&value, is_resp3, &mut budget, 0)?));
        } else if self.calls.len() >= CALLS_MAX {
            return Ok(Step::Failed(format!("a script calls at most {CALLS_MAX} commands")));
        }
        let words: Table = lua.unpack(value)?;
        let word = |word: mlua::Result<mlua::BString>| {
            word.and_then(|it| budget.spend(it.len(), 0).map(|()| Vec::from(it).into()))
        };
        let words: Vec<Bytes> = words.sequence_values().map(word).collect::<mlua::Result<_>>()?;
        self.thread = (wish == "call").then_some(thread);
        Ok(Step::Call(Called { words, is_resp3 }))
    }

    /// The argument of the sandbox's function.
    fn job(&self) -> mlua::Result<Table> {
        let lua: &Lua = &self.interpreter.lua;
        let strings = |words: &[Bytes]| table_of(lua, words.iter().map(|it| lua.create_string(it)));
        let job: Table = lua.create_table()?;
        job.set("source", lua.create_string(&self.program.source)?)?;
        job.set("digest", self.program.digest.as_str())?;
        job.set("seed", self.seed >> 34)?;
        let known = self.calls.iter().map(|(Called { words, is_resp3 }, reply)| {
            let reply: Value = convert::to_lua(lua, reply.clone(), *is_resp3)?;
            lua.create_sequence_from([Value::String(lua.create_string(words.join(&b' '))?), reply])
        });
        job.set("known", table_of(lua, known)?)?;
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
