//! From the words of a command to its work.

use std::process::ExitCode;

use crate::config::Layers;
use crate::config::args::{self, Command};
use crate::error::NodeError;
use crate::runtime::{open_files, run, scheduling};
use crate::{dev, doctor, health, observe, recover, salvage, security};

/// Carries out the command of this process.
pub(crate) fn carry_out() -> Result<ExitCode, NodeError> {
    let Layers { args, printed } = Layers::read()?;
    match &args.command {
        Command::Start(args) => scheduling::choose(args.scheduling, || args.log.start("info"))?,
        // Between the messages of several nodes nobody would find the hints of `dev`.
        _ => observe::logging::LogArgs::default().start("warn")?,
    }
    abort_on_panic();
    if kv_types::mutants::compiled_in() {
        return Err(NodeError::Mutants);
    }
    open_files::raise();
    match args.command {
        Command::Start(args) => run::start(*args)?,
        Command::Monitoring { directory } => observe::write_files(&directory)?,
        Command::Tls(command) => security::authority::run(&command)?,
        Command::Config(command) => Layers::run(command, &printed)?,
        Command::Completions { shell } => args::print_completions(shell),
        Command::ManPages { directory } => args::write_pages(directory)?,
        Command::Health(args) => return health::run(&args),
        Command::Dev(args) => dev::run(&args)?,
        Command::Recover(args) => return recover::run(&args),
        Command::Salvage(args) => return salvage::run(&args),
        Command::Doctor(args) => return doctor::run(&args),
    }
    Ok(ExitCode::SUCCESS)
}

fn abort_on_panic() {
    std::panic::set_hook(Box::new(|panic| {
        tracing::error!("{panic}\nthis is a bug; the process is exiting and is safe to restart");
        observe::logging::finish();
        std::process::abort();
    }));
}
