//! Lua 5.1 in a sandbox, as Redis' scripts know it.
//!
//! A script is a coroutine that yields each of its commands. The parts between two commands are
//! [`Slice`]s, which may run on any thread and never touch the gate. [`sandbox.lua`](SANDBOX) has all that
//! a script can see.
//!
//! Lua 5.1 cannot yield within a comparator, a metamethod or an iterator. A script that calls a command there is
//! ended, and begins again once the reply has come, with all replies so far at hand.

mod convert;
mod json;
mod msgpack;
mod numbers;
mod patterns;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use mlua::{Function, HookTriggers, Lua, LuaOptions, StdLib, Table, Thread, Value, VmState};

use crate::error::{Result, ensure};
use crate::resp::Reply;

const SANDBOX: &str = include_str!("sandbox.lua");

/// The most memory of an interpreter, and of one value that is taken out of it.
const BYTES_MAX: usize = 32 * 1024 * 1024;
/// The memory from which on an interpreter is cleaned after a script.
const CLEANING_BYTES: usize = 1024 * 1024;
/// The number of instructions between two looks at the signal to stop.
const HOOK_INSTRUCTIONS: u32 = 10_000;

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
            "the only engine of scripts is lua",
        )?;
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
    is_stopped: Arc<AtomicBool>,
}

/// A part of a script that is ready to run.
pub(crate) struct Slice(Box<dyn FnOnce() -> mlua::Result<Step> + Send>);

/// A script that has begun.
struct Run {
    interpreter: Interpreter,
    program: Program,
    entry: Entry,
    seed: u64,
    /// Its commands so far, for another beginning.
    calls: Vec<(Called, Reply)>,
}

/// A command of a script.
struct Called {
    words: Vec<Bytes>,
    is_resp3: bool,
}

/// A script that waits for the reply to a command.
pub(crate) struct Suspended {
    run: Box<Run>,
    called: Called,
    /// None if it must begin again.
    thread: Option<Thread>,
}

/// The end of a slice.
pub(crate) enum Step {
    /// The script calls a command, and wants the reply in that version of the protocol.
    Call { words: Vec<Bytes>, is_resp3: bool, next: Suspended },
    /// It has ended with this reply, which may be an error of its own.
    Done(Reply),
    /// It has exceeded a limit.
    Failed(String),
}

impl Interpreter {
    pub(crate) fn new() -> mlua::Result<Self> {
        let lua =
            Lua::new_with(StdLib::TABLE | StdLib::STRING | StdLib::MATH, LuaOptions::default())?;
        let is_stopped = Arc::new(AtomicBool::new(false));
        let signal = Arc::clone(&is_stopped);
        let check = move || {
            if signal.load(Ordering::Relaxed) {
                Err(mlua::Error::runtime("stopped"))
            } else {
                Ok(())
            }
        };
        let (host, hook) = (lua.create_table()?, check.clone());
        host.set("check", lua.create_function(move |_, ()| check())?)?;
        host.set("sha1hex", lua.create_function(|_, text: mlua::BString| Ok(digest_of(&text)))?)?;
        let signal = Arc::clone(&is_stopped);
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
        lua.set_memory_limit(BYTES_MAX)?;
        let triggers = HookTriggers::new().every_nth_instruction(HOOK_INSTRUCTIONS);
        lua.set_global_hook(triggers, move |_, _| hook().map(|()| VmState::Continue))?;
        Ok(Self { lua, main, is_stopped })
    }

    /// Ends the slice that runs, and all later ones.
    pub(crate) fn stop(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }

    /// The first slice of a program, whose random numbers come from `seed`.
    pub(crate) fn start(&self, program: &Program, entry: Entry, seed: u64) -> Slice {
        let (interpreter, program) = (self.clone(), program.clone());
        let run = Box::new(Run { interpreter, program, entry, seed, calls: Vec::new() });
        Slice(Box::new(|| run.begin()))
    }
}

impl Run {
    fn begin(self: Box<Self>) -> mlua::Result<Step> {
        let Interpreter { lua, main, .. } = &self.interpreter;
        if lua.used_memory() > CLEANING_BYTES {
            lua.gc_collect()?;
        }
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
        let thread: Thread = lua.create_thread(main.clone())?;
        self.resume(thread, Value::Table(job))
    }

    /// Lets the script go on. It yields or returns a word for what it wants, its protocol, and a value.
    fn resume(self: Box<Self>, thread: Thread, input: Value) -> mlua::Result<Step> {
        let (wish, is_resp3, value): (String, bool, Value) = thread.resume(input)?;
        let mut budget = convert::Budget::default();
        if wish == "done" {
            return Ok(Step::Done(convert::to_reply(&value, is_resp3, &mut budget, 0)?));
        }
        let words: Table = self.interpreter.lua.unpack(value)?;
        let word = |word: mlua::Result<mlua::BString>| {
            word.and_then(|it| budget.spend(it.len(), 0).map(|()| Vec::from(it).into()))
        };
        let words: Vec<Bytes> = words.sequence_values().map(word).collect::<mlua::Result<_>>()?;
        let called = Called { words: words.clone(), is_resp3 };
        let next = Suspended { run: self, called, thread: (wish == "call").then_some(thread) };
        Ok(Step::Call { words, is_resp3, next })
    }
}

impl Suspended {
    pub(crate) fn with(self, reply: Reply) -> Slice {
        let Self { mut run, called, thread } = self;
        let is_resp3: bool = called.is_resp3;
        run.calls.push((called, reply.clone()));
        Slice(Box::new(move || {
            let Some(thread) = thread else { return run.begin() };
            let reply: Value = convert::to_lua(&run.interpreter.lua, reply, is_resp3)?;
            run.resume(thread, reply)
        }))
    }
}

impl Slice {
    pub(crate) fn run(self) -> Step {
        (self.0)().unwrap_or_else(|error| {
            Step::Failed(error.to_string().lines().next().unwrap_or_default().into())
        })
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
