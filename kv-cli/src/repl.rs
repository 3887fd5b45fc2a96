//! The prompt, and scripts that take its place.
//!
//! Between `begin` and `commit` or `rollback` is a *block*: its commands are steps of a
//! transaction. If one fails the transaction is over, but the block is not: its further commands
//! are refused, so that no line that was meant for the transaction runs by itself. A person who
//! mistypes a line may type it again; in a script the mistake ends the transaction.
//!
//! By default a script continues after a failed line, and its exit code tells of any failure.

use std::io::{self, IsTerminal as _, Write};
use std::mem;

use kv_client::blocking::Transaction;
use rustyline::error::ReadlineError;
use serde_json::json;

use crate::args::{Guard, Line, LineCommand};
use crate::exit::ExitCode;
use crate::failure::Failure;
use crate::format::Format;
use crate::output::say;
use crate::prompt::{self, Prompt};
use crate::script::Script;
use crate::session::Session;
use crate::txn::{self, Step};
use crate::{commands, input, notation, paste, usage, words};

/// True if commands are steps of a transaction.
#[expect(clippy::large_enum_variant, reason = "there is one per prompt")]
enum Block {
    /// They are not.
    None,
    /// They are steps of this one.
    Open(Transaction),
    /// The transaction of the commands is over, with this exit code.
    Failed(ExitCode),
}

/// The result of a line.
enum Ran {
    /// Its command ended so.
    Command(ExitCode),
    /// Its command has succeeded after a question to the user.
    Asked,
    /// The line has no command.
    Nothing,
    /// The line asks for the end.
    Exit,
    /// A keyspace could not be entered. The lines that follow would hit the keys of another one.
    Astray(ExitCode),
}

impl Ran {
    fn is_failure(&self) -> bool {
        matches!(self, Self::Command(code) | Self::Astray(code) if code.is_failure())
    }
}

/// Reads and runs commands until the input ends, or one is `exit`: of a person at the keyboard, or
/// of a script, which ends at its first error if it is to.
pub(crate) fn run(session: &mut Session, stops_at_error: bool) -> ExitCode {
    match io::stdin().is_terminal() {
        true => talk(session),
        false => run_script(session, stops_at_error),
    }
}

/// Serves a person. That always ends well: each error was seen.
fn talk(session: &mut Session) -> ExitCode {
    let mut prompt = match Prompt::open(prompt::Words::new(), "") {
        Ok(prompt) => prompt,
        Err(error) => {
            return refuse(session, &format!("cannot start the interactive shell: {error}"));
        }
    };
    prompt::greet(session);
    let mut block = Block::None;
    loop {
        let text = if matches!(block, Block::None) { "> " } else { " (transaction)> " };
        let typed = prompt.read(&format!("{}{text}", session.name), prompt::is_command);
        let ran = typed.and_then(|typed| {
            let ran: Ran = run_typed(session, &mut block, &typed);
            if ran.is_failure() {
                prompt.stop_paste()?;
            } else if matches!(ran, Ran::Asked) {
                prompt.stop_paste_after_question()?;
            }
            Ok(ran)
        });
        match ran {
            Ok(Ran::Exit) => break,
            Ok(_) | Err(ReadlineError::Interrupted) => {}
            Err(ReadlineError::Eof) => break,
            Err(error) => {
                return refuse(session, &format!("the input cannot be read: {error}"));
            }
        }
    }
    leave(session, block);
    ExitCode::Done
}

/// Runs a line, or several that were pasted together. Nobody can react to an error among these, so
/// they end there.
fn run_typed(session: &mut Session, block: &mut Block, typed: &str) -> Ran {
    let mut lines = typed.lines();
    while let Some(line) = lines.next() {
        paste::take_question();
        let mut ran: Ran = run_line(session, block, line);
        if paste::take_question() && !ran.is_failure() {
            ran = Ran::Asked;
        }
        let stops: bool = ran.is_failure() || matches!(ran, Ran::Asked);
        if stops && lines.next().is_some() {
            let line = notation::escaped(line);
            note(session, &format!("stopped at '{line}'; the remaining commands were not run"));
        }
        if stops || matches!(ran, Ran::Exit) {
            return ran;
        }
    }
    Ran::Nothing
}

/// Answers with the exit code of the last command that failed, or, if none did, of the last one.
fn run_script(session: &mut Session, stops_at_error: bool) -> ExitCode {
    let mut block = Block::None;
    let (mut last, mut failure) = (ExitCode::Done, None);
    for (number, line) in (1..).zip(Script::new(io::stdin().lock())) {
        // The message about a line that is no text has its place already.
        session.line = line.is_ok().then_some(number);
        let ran = match line {
            Ok(line) => run_line(session, &mut block, &line),
            Err(message) => Ran::Command(refuse(session, &message)),
        };
        match ran {
            Ran::Command(code) | Ran::Astray(code) => last = code,
            Ran::Nothing | Ran::Asked => continue,
            Ran::Exit => break,
        }
        if last == ExitCode::Usage {
            give_up(session, &mut block);
        }
        if last.is_failure() {
            failure = Some(last);
            if stops_at_error || matches!(ran, Ran::Astray(_)) {
                note(
                    session,
                    &format!("stopped at line {number}; the remaining commands were not run"),
                );
                break;
            }
        }
    }
    session.line = None;
    let code = leave(session, block);
    failure.or(code).unwrap_or(last)
}

/// The input has ended. A transaction that is open is rolled back, which is an error.
fn leave(session: &Session, block: Block) -> Option<ExitCode> {
    let Block::Open(txn) = block else { return None };
    // If that fails, its locks fall by themselves a little later.
    let _ = txn.rollback();
    session.flush_rollback();
    let why = "the transaction was not committed, so it was rolled back";
    Some(fail(session, Failure::Dropped { what: why.to_owned(), code: ExitCode::Usage }))
}

/// Gives up the transaction of a script after a line that could not be read: the rest of it must
/// not take effect.
fn give_up(session: &Session, block: &mut Block) {
    if !matches!(block, Block::Open(_)) {
        return;
    }
    let code = ExitCode::Usage;
    if let Block::Open(txn) = mem::replace(block, Block::Failed(code)) {
        // If that fails, its locks fall by themselves a little later.
        let _ = txn.rollback();
        session.flush_rollback();
        note(session, "the transaction is rolled back, and nothing was changed");
    }
}

fn run_line(session: &mut Session, block: &mut Block, line: &str) -> Ran {
    // A remark has no effect, as in files of operations.
    let Some((_, line)) = input::lines(line).next() else { return Ran::Nothing };
    let words = match words::split(line) {
        Ok(words) => words,
        Err(message) => return Ran::Command(refuse(session, &message)),
    };
    match words.first().map(|word| word.as_encoded_bytes()) {
        None => return Ran::Nothing,
        Some(b"exit" | b"quit") => return Ran::Exit,
        Some(_) => {}
    }
    Ran::Command(match Line::of(words) {
        Ok(Line { command: LineCommand::Use { name }, .. }) => return enter(session, block, &name),
        Ok(Line { command, fencing }) => match block {
            Block::None => {
                session.with_guard(fencing.guard, |session| execute(session, block, command, None))
            }
            Block::Open(_) | Block::Failed(_) => execute(session, block, command, fencing.guard),
        },
        Err(error) => usage::report(error, session.style.format, session.line),
    })
}

fn execute(
    session: &Session,
    block: &mut Block,
    command: LineCommand,
    guard: Option<Guard>,
) -> ExitCode {
    match (command, &mut *block) {
        (LineCommand::Other(command), Block::None) => commands::execute(session, command),
        (LineCommand::Begin, Block::None) => begin(session, block),
        (_, Block::None) => {
            refuse(session, "there is no transaction in progress; start one with 'begin'")
        }
        (LineCommand::Begin, _) => refuse(session, "a transaction is already in progress"),
        (LineCommand::Commit, _) if guard.is_some() => {
            refuse(session, "pass --guard to 'begin' or to a write, not to 'commit'")
        }
        (LineCommand::Commit, _) => end(session, block, true),
        (LineCommand::Rollback, _) => end(session, block, false),
        (_, Block::Failed(_)) => {
            refuse(session, "the transaction has failed; run 'rollback' to continue")
        }
        (command, Block::Open(txn)) => {
            let step = match Step::new(command, guard) {
                Ok(step) => step,
                Err(message) => return refuse(session, &message),
            };
            let mut is_failed = false;
            let code = session.answer("txn", |out| {
                let result = txn::run_step(session, txn, &step, out);
                is_failed = result.is_err();
                result
            });
            if is_failed {
                *block = Block::Failed(code);
            }
            code
        }
    }
}

fn begin(session: &Session, block: &mut Block) -> ExitCode {
    let mut txn = None;
    let code = session.answer("txn", |out| {
        txn = Some(session.client.begin()?);
        session.style.print("begun", &json!({ "begun": true }), out)
    });
    // The next lines are in the block, even if the transaction could not be begun.
    *block = txn.map_or(Block::Failed(code), Block::Open);
    code
}

/// Ends a block.
fn end(session: &Session, block: &mut Block, is_commit: bool) -> ExitCode {
    match (mem::replace(block, Block::None), is_commit) {
        (Block::Open(txn), true) => session.answer("txn", |out| {
            let version = txn.commit()?;
            session.style.print_committed(version, out)
        }),
        (Block::Open(txn), false) => session.answer("txn", |out| {
            txn.rollback()?;
            session.flush_rollback();
            print_rolled_back(session, out)
        }),
        (Block::Failed(code), true) => {
            let what = "the transaction had already failed; nothing was committed".to_owned();
            // A failure to print an answer does not change the result of the step.
            let code = if code == ExitCode::Unknown { ExitCode::No } else { code };
            fail(session, Failure::Dropped { what, code })
        }
        (Block::None, _) | (Block::Failed(_), false) => {
            session.answer("txn", |out| print_rolled_back(session, out))
        }
    }
}

fn print_rolled_back(session: &Session, out: &mut dyn Write) -> Result<ExitCode, Failure> {
    session.style.print("rolled back", &json!({ "rolled_back": true }), out)
}

fn refuse(session: &Session, message: &str) -> ExitCode {
    fail(session, Failure::Usage(message.to_owned()))
}

fn fail(session: &Session, failure: Failure) -> ExitCode {
    session.answer("txn", |_| Err(failure))
}

/// Tells a person the consequence of an error. Programs know it from the error.
fn note(session: &Session, message: &str) {
    if session.style.format == Format::Text {
        say(&format!("kv: {message}"));
    }
}

/// Goes on in another keyspace.
fn enter(session: &mut Session, block: &mut Block, name: &str) -> Ran {
    let code = session.enter(name);
    if let Block::Open(txn) = block {
        txn.use_keyspace_of(&session.client);
    }
    if code.is_failure() { Ran::Astray(code) } else { Ran::Command(code) }
}
