//! Libraries of functions, which all nodes share.
//!
//! The hash `libraries` has the source of each library under its name. The hash `functions` has, under the
//! name of each function, the digest of that source, `r` or `w` for its rights, and the name of the library.

use bytes::Bytes;
use kv_types::meeting::matches;
use kv_types::op::Key;
use kv_types::values::{HashOp, KeyOp, Only, Op};

use super::scripts::{run, run_on, stored, system_key};
use crate::args::{Args, shown};
use crate::context::Cx;
use crate::error::{Error, Result, command_error, ensure, syntax};
use crate::lua::{Entry, Program};
use crate::resp::Reply;
use crate::results::Contents as _;

const DIGEST_BYTES: usize = 40;
const ALL: Op = Op::Hash(HashOp::Fields(Bytes::new(), u64::MAX));

fn library_of(function: &[u8]) -> &[u8] {
    function.get(DIGEST_BYTES + 1..).unwrap_or_default()
}

fn only_reads(function: &[u8]) -> bool {
    function.get(DIGEST_BYTES) == Some(&b'r')
}

pub(super) async fn fcall(cx: &mut Cx, mut args: Args, may_write: bool) -> Result {
    let (name, missing) = (args.next()?, || command_error("Function not found"));
    let function = stored(cx, "functions", name.clone()).await?.ok_or_else(missing)?;
    let digest = shown(function.get(..DIGEST_BYTES).unwrap_or_default());
    let program = match cx.shared.with(|state| state.scripts.known(&digest)) {
        Some(program) => program,
        None => {
            let library: Bytes = function.slice_ref(library_of(&function));
            Program::new(stored(cx, "libraries", library).await?.ok_or_else(missing)?)
        }
    };
    let writes = "Can not execute a script with write flag using *_ro command.";
    ensure(may_write || only_reads(&function), writes)?;
    cx.shared.with(|state| state.scripts.remember(&program));
    run_on(cx, &program, Some(name), args, !only_reads(&function)).await
}

/// The keys of the libraries and of the functions.
async fn keys(cx: &Cx) -> Result<[Key; 2]> {
    Ok([system_key(cx, "libraries", false).await?, system_key(cx, "functions", true).await?])
}

/// Begins a transaction that removes a library, and returns whether it existed.
async fn remove(cx: &mut Cx, [libraries, functions]: &[Key; 2], library: &Bytes) -> Result<bool> {
    cx.begin(vec![libraries.clone(), functions.clone()]).await?;
    let all = cx.run(functions, ALL).await?.fields();
    let own = all.into_iter().filter(|(_, entry)| library_of(entry) == library);
    cx.run(functions, Op::Hash(HashOp::Remove(own.map(|(name, _)| name).collect()))).await?;
    Ok(cx.int(libraries, Op::Hash(HashOp::Remove(vec![library.clone()]))).await? > 0)
}

async fn load(cx: &mut Cx, program: Program, replaces: bool) -> Result {
    ensure(program.source.starts_with(b"#!"), "Missing library metadata")?;
    let name: Bytes =
        program.header("name")?.ok_or_else(|| command_error("Library name was not given"))?.into();
    let registered: Vec<Reply> = match run(cx, &program, Entry::Register, false).await? {
        Reply::Array(registered) => registered,
        error => return Ok(error),
    };
    let words = registered
        .into_iter()
        .filter_map(|it| if let Reply::Bulk(word) = it { Some(word) } else { None });
    let entry = |word: Bytes| {
        (word.slice(1..), [program.digest.as_bytes(), &word[..1], &name].concat().into())
    };
    let entries: Vec<(Bytes, Bytes)> = words.map(entry).collect();
    ensure(!entries.is_empty(), "No functions registered")?;
    let keys = keys(cx).await?;
    // This is no part of another transaction, so an error takes the removal back.
    let is_free = !remove(cx, &keys, &name).await? || replaces;
    ensure(is_free, &format!("Library '{}' already exists", shown(&name)))?;
    for entry in entries {
        let exists = format!("Function {} already exists", shown(&entry.0));
        let add = Op::Hash(HashOp::Set(vec![entry], Only::Absent));
        ensure(cx.int(&keys[1], add).await? > 0, &exists)?;
    }
    cx.run(&keys[0], Op::Hash(HashOp::Set(vec![(name.clone(), program.source)], Only::Always)))
        .await?;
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
    let [libraries, functions] = keys(cx).await?;
    cx.consistent().await?;
    let (libraries, functions) =
        (cx.run(&libraries, ALL).await?.fields(), cx.run(&functions, ALL).await?.fields());
    let function = |(name, entry): &(Bytes, Bytes)| {
        let flags =
            Reply::Set(Vec::from_iter(only_reads(entry).then(|| Reply::status("no-writes"))));
        let name = Reply::from(name.clone());
        Reply::record([("name", name), ("description", Reply::Null), ("flags", flags)])
    };
    let library = |(name, source): (Bytes, Bytes)| {
        let own = functions.iter().filter(|(_, entry)| library_of(entry) == name);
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
        ("kill", 0) => Err(Error::Command("NOTBUSY No scripts in execution right now.".into())),
        _ => Err(args.wrong_subcommand()),
    }
}
