//! Libraries of functions, which all nodes share.
//!
//! The hash `libraries` has the source of each library under its name. The hash `functions` has, under the
//! name of each function, the digest of that source, `r` or `w` for its rights, and the name of the library.

use std::collections::BTreeSet;

use bytes::Bytes;
use kv_types::meeting::matches;
use kv_types::op::Key;
use kv_types::values::{HashOp, KeyOp, Only, Op, Output};

use super::scripts::{run_on, stored, system_key};
use crate::api::Stopwatch;
use crate::args::{Args, shown};
use crate::context::Cx;
use crate::error::{Error, Result, command_error, ensure, syntax};
use crate::lua::{Entry, Interpreter, Program, Step};
use crate::resp::Reply;
use crate::results::Contents as _;
use crate::scripting::{COMPUTE_TIME_MAX, run};

const DIGEST_BYTES: usize = 40;
const ALL: Op = Op::Hash(HashOp::Fields(Bytes::new(), u64::MAX));

fn only_reads(function: &[u8]) -> bool {
    function.get(DIGEST_BYTES) == Some(&b'r')
}

pub(super) async fn fcall(cx: &mut Cx, mut args: Args, may_write: bool) -> Result {
    let (name, missing) = (args.next()?, || command_error("Function not found"));
    let function = stored(cx, Library::FUNCTIONS, name.clone()).await?.ok_or_else(missing)?;
    let digest = shown(function.get(..DIGEST_BYTES).unwrap_or_default());
    let program = match cx.shared.with(|state| state.scripts.known(&digest)) {
        Some(program) => program,
        None => {
            let library: Bytes = function.slice_ref(Library::owner(&function));
            Program::new(stored(cx, Library::SOURCES, library).await?.ok_or_else(missing)?)
        }
    };
    let writes = "Can not execute a script with write flag using *_ro command.";
    ensure(may_write || only_reads(&function), writes)?;
    cx.shared.with(|state| state.scripts.remember(&program));
    run_on(cx, &program, Some(name), args, !only_reads(&function)).await
}

/// The keys of the libraries and of the functions.
async fn keys(cx: &Cx) -> Result<[Key; 2]> {
    Ok([
        system_key(cx, Library::SOURCES, false).await?,
        system_key(cx, Library::FUNCTIONS, true).await?,
    ])
}

/// Reads the libraries and the functions consistently. A `MULTI` locks them only if it changes them.
async fn read_both(cx: &mut Cx, read: Op) -> Result<[Output; 2]> {
    let ([libraries, functions], mut detached) = (keys(cx).await?, cx.detached());
    let cx: &mut Cx = if cx.claimed.contains(&libraries) { cx } else { &mut detached };
    cx.consistent().await?;
    Ok([cx.run(&libraries, read.clone()).await?, cx.run(&functions, read).await?])
}

/// Begins a transaction that removes a library, and returns whether it existed.
async fn remove(cx: &mut Cx, [libraries, functions]: &[Key; 2], library: &Bytes) -> Result<bool> {
    cx.begin(vec![libraries.clone(), functions.clone()]).await?;
    let all = cx.run(functions, ALL).await?.fields();
    let own = all.into_iter().filter(|(_, entry)| Library::owner(entry) == library);
    cx.run(functions, Op::Hash(HashOp::Remove(own.map(|(name, _)| name).collect()))).await?;
    Ok(cx.int(libraries, Op::Hash(HashOp::Remove(vec![library.clone()]))).await? > 0)
}

/// A library of functions, as it is stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Library {
    /// Its field in the hash [`Library::SOURCES`].
    pub name: Bytes,
    /// The value of that field.
    pub source: Bytes,
    /// Its fields in the hash [`Library::FUNCTIONS`].
    pub functions: Vec<(Bytes, Bytes)>,
}

impl Library {
    /// The key of the hash of all libraries, in the keyspace [`SYSTEM`](crate::SYSTEM).
    pub const SOURCES: &str = "libraries";
    /// The key of the hash of all functions.
    pub const FUNCTIONS: &str = "functions";

    /// Runs a source on this thread, for at most some seconds, to learn its functions.
    ///
    /// # Errors
    /// The words with which `FUNCTION LOAD` would refuse it.
    pub fn of(source: Bytes, stopwatch: Stopwatch) -> std::result::Result<Self, String> {
        let program = Program::new(source);
        let run = || {
            let (name, interpreter) =
                (name_of(&program)?, Interpreter::new(stopwatch).map_err(command_error)?);
            match interpreter.start(&program, Entry::Register, 0, true).run(COMPUTE_TIME_MAX) {
                Step::Done(reply) => Self::registered(name, &program, reply),
                Step::Aborted(abort) => Err(command_error(abort)),
                Step::Call(_) => unreachable!("the sandbox lets no library call a command"),
            }
        };
        run().map_err(
            |error| if let Reply::Error(text) = error.into() { text } else { String::new() },
        )
    }

    /// The library whose program has ended with this reply.
    fn registered(name: Bytes, program: &Program, reply: Reply) -> Result<Self> {
        let words: Vec<Reply> = match reply {
            Reply::Array(words) => words,
            Reply::Error(text) => return Err(Error::Command(text)),
            _ => Vec::new(),
        };
        let words = words
            .into_iter()
            .filter_map(|it| if let Reply::Bulk(word) = it { Some(word) } else { None });
        let entry = |word: Bytes| {
            (word.slice(1..), [program.digest.as_bytes(), &word[..1], &name].concat().into())
        };
        let functions: Vec<(Bytes, Bytes)> = words.map(entry).collect();
        ensure(!functions.is_empty(), "No functions registered")?;
        Ok(Self { name, source: program.source.clone(), functions })
    }

    /// The name of the library to which the value of a field of [`Library::FUNCTIONS`] belongs.
    pub fn owner(function: &[u8]) -> &[u8] {
        function.get(DIGEST_BYTES + 1..).unwrap_or_default()
    }
}

fn name_of(program: &Program) -> Result<Bytes> {
    ensure(program.source.starts_with(b"#!"), "Missing library metadata")?;
    Ok(program.header("name")?.ok_or_else(|| command_error("Library name was not given"))?.into())
}

async fn load(cx: &mut Cx, program: Program, replaces: bool) -> Result {
    let name: Bytes = name_of(&program)?;
    let reply: Reply = run(cx, &program, Entry::Register, false).await?;
    let Library { name, functions: entries, .. } = Library::registered(name, &program, reply)?;
    let keys = keys(cx).await?;
    // Everything is checked before the first update, because a `MULTI` goes on after an error.
    let source = Op::Hash(HashOp::Set(vec![(name.clone(), program.source)], Only::Always));
    cx.begin(keys.to_vec()).await?;
    let is_new: bool =
        cx.run(&keys[0], Op::Hash(HashOp::Get(vec![name.clone()]))).await?.values() == [None];
    ensure(is_new || replaces, &format!("Library '{}' already exists", shown(&name)))?;
    let others = cx
        .run(&keys[1], ALL)
        .await?
        .fields()
        .into_iter()
        .filter(|(_, entry)| Library::owner(entry) != name);
    let mut taken: BTreeSet<Bytes> = others.map(|(function, _)| function).collect();
    for (function, _) in &entries {
        ensure(
            taken.insert(function.clone()),
            &format!("Function {} already exists", shown(function)),
        )?;
    }
    remove(cx, &keys, &name).await?;
    for (key, op) in keys.iter().zip([source, Op::Hash(HashOp::Set(entries, Only::Always))]) {
        cx.run(key, op).await.map_err(Error::into_fatal)?;
    }
    Ok(name.into())
}

async fn list(cx: &mut Cx, mut args: Args) -> Result {
    let (mut pattern, mut has_code): (Bytes, bool) = ("*".into(), false);
    while let Some(option) = args.option() {
        match &*option {
            "withcode" => has_code = true,
            "libraryname" => pattern = args.next()?,
            _ => return Err(syntax()),
        }
    }
    let [libraries, functions] = read_both(cx, ALL).await?.map(Output::fields);
    let function = |(name, entry): &(Bytes, Bytes)| {
        let flags =
            Reply::Set(Vec::from_iter(only_reads(entry).then(|| Reply::status("no-writes"))));
        let name = Reply::from(name.clone());
        Reply::record([("name", name), ("description", Reply::Null), ("flags", flags)])
    };
    let library = |(name, source): (Bytes, Bytes)| {
        let own = functions.iter().filter(|(_, entry)| Library::owner(entry) == name);
        let own = Reply::array(own.map(function));
        let fields = [("library_name", name.into()), ("engine", "LUA".into()), ("functions", own)];
        Reply::record(fields.into_iter().chain(has_code.then(|| ("library_code", source.into()))))
    };
    Ok(Reply::array(libraries.into_iter().filter(|(name, _)| matches(&pattern, name)).map(library)))
}

pub(super) async fn function(cx: &mut Cx, mut args: Args) -> Result {
    let action = args.option().unwrap_or_default();
    let replaces = action == "load" && args.eat("replace");
    match (&*action, args.left()) {
        ("load", 1) => load(cx, Program::new(args.next()?), replaces).await,
        ("list", _) => list(cx, args).await,
        ("delete", 1) => {
            let keys = keys(cx).await?;
            ensure(remove(cx, &keys, &args.next()?).await?, "Library not found").map(|()| Reply::OK)
        }
        ("flush", 0 | 1) => {
            let keys = keys(cx).await?;
            cx.begin(keys.to_vec()).await?;
            for key in keys {
                cx.run(&key, Op::Key(KeyOp::Delete)).await?;
            }
            Ok(Reply::OK)
        }
        ("stats", 0) => {
            let counts: [Reply; 2] = read_both(cx, Op::Hash(HashOp::Len)).await?.map(Reply::from);
            let counts = ["libraries_count", "functions_count"].into_iter().zip(counts);
            let engines: Reply = Reply::record([("LUA", Reply::record(counts))]);
            Ok(Reply::record([("running_script", Reply::Null), ("engines", engines)]))
        }
        ("kill", 0) => Err(Error::Command("NOTBUSY No scripts in execution right now.".into())),
        _ => Err(args.wrong_subcommand()),
    }
}
