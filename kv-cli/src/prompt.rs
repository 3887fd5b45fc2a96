//! The prompt as a person sees it: greeting, editing, history and completion.

use std::io::{self, Stdin, Write as _};
use std::os::fd::AsFd as _;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Command, CommandFactory as _};
use rustyline::completion::{Completer, FilenameCompleter, Pair};
use rustyline::error::ReadlineError;
use rustyline::highlight::Highlighter;
use rustyline::hint::Hinter;
use rustyline::history::FileHistory;
use rustyline::validate::Validator;
use rustyline::{CompletionType, Config, Context, Editor, Event, EventHandler, Helper};

use crate::args::Line;
use crate::format::Format;
use crate::output::say;
use crate::paste::{self, KeyFilter};
use crate::session::Session;
use crate::terminal_mode::{LINE_BYTES_MAX, TerminalMode};

/// Lines that are remembered.
const HISTORY_LINES_MAX: usize = 1_000;
/// The variable that names another file for the history; if it is empty there is none.
const HISTORY_VARIABLE: &str = "KV_HISTORY";
/// The file of the history in the home of the user.
const HISTORY_FILE: &str = ".kv_history";
/// Time limit of the greeting for an answer of the cluster.
const GREETING_TIME_LIMIT: Duration = Duration::from_secs(1);

/// An editor of lines.
pub(crate) struct Prompt<H: Helper = Words> {
    editor: Editor<H, FileHistory>,
    filter: KeyFilter,
    /// The file that keeps lines between sessions, if there is one.
    history: Option<PathBuf>,
    /// True from a line that may have asked for a password until the next command. A paste may go on with it.
    may_expect_password: bool,
}

impl<H: Helper + Clone> Prompt<H> {
    /// Prepares the terminal, with the lines of earlier sessions. `suffix` ends the name of their file.
    pub(crate) fn open(helper: H, suffix: &str) -> Result<Self, ReadlineError> {
        let filter: KeyFilter = KeyFilter::default();
        let mut editor = new_editor(FileHistory::with_config(&config()?), &filter)?;
        editor.set_helper(Some(helper));
        let mut this = Self { editor, filter, history: history_file(), may_expect_password: false };
        this.history.iter_mut().for_each(|path| path.as_mut_os_string().push(suffix));
        if let Some(path) = &this.history
            && path.exists()
            && let Err(error) = this.editor.load_history(path)
        {
            this.forget_file(&error);
        }
        Ok(this)
    }

    /// Changes the words that are completed.
    pub(crate) fn set_helper(&mut self, helper: H) {
        self.editor.set_helper(Some(helper));
    }

    /// The next line that is typed. `is_command` tells a line from a stray password.
    pub(crate) fn read(
        &mut self,
        prompt: &str,
        is_command: fn(&str) -> bool,
    ) -> Result<String, ReadlineError> {
        let line: String = self.read_text(prompt)?;
        self.may_expect_password =
            may_have_secret(&line) || (self.may_expect_password && !is_command(&line));
        if !self.may_expect_password {
            self.editor.add_history_entry(&line)?;
        }
        // At once, so that neither a crash nor another session loses it.
        if let Some(path) = &self.history
            && let Err(error) = self.editor.append_history(path)
        {
            self.forget_file(&error);
        }
        Ok(line)
    }

    /// Stops a paste after a failed line. Whoever pasted the following lines had not seen the error.
    pub(crate) fn stop_paste(&mut self) -> Result<(), ReadlineError> {
        self.may_expect_password = true;
        let stdin: Stdin = io::stdin();
        let raw: TerminalMode<'_> = TerminalMode::change(stdin.as_fd(), paste::make_input_raw)?;
        if paste::has_pending_input(&raw, &mut self.editor, &self.filter)? {
            self.discard_input(&raw)?;
        }
        Ok(())
    }

    fn discard_input(&mut self, raw: &TerminalMode<'_>) -> Result<(), ReadlineError> {
        // An editor keeps what it has read beyond a line, and only a new one starts without it.
        let helper: Option<H> = self.editor.helper().cloned();
        let history: FileHistory = std::mem::take(self.editor.history_mut());
        self.editor = new_editor(history, &self.filter)?;
        self.editor.set_helper(helper);
        say("kv: the remaining input is not run; press Ctrl-C to continue");
        paste::discard_until_interrupt(raw)?.ok_or(ReadlineError::Eof)
    }

    /// Stops a paste that came along with a command which has [asked a question](paste::take_question).
    pub(crate) fn stop_paste_after_question(&mut self) -> Result<(), ReadlineError> {
        let stdin: Stdin = io::stdin();
        let raw: TerminalMode<'_> = TerminalMode::change(stdin.as_fd(), paste::make_input_raw)?;
        if paste::has_pending_input(&raw, &mut self.editor, &self.filter)? {
            say("kv: a paste stops at a command that asks a question");
            self.discard_input(&raw)?;
        }
        Ok(())
    }

    /// Reads until a line is intact. Exiting instead would leave the rest of a paste to the user's own shell.
    fn read_text(&mut self, prompt: &str) -> Result<String, ReadlineError> {
        loop {
            match self.editor.readline(prompt) {
                Err(ReadlineError::Io(error)) if error.kind() == io::ErrorKind::InvalidData => {
                    self.reject(
                        "the line is not valid UTF-8, and was not run; set the terminal to UTF-8",
                    )?;
                }
                Ok(text) if text.lines().any(|line| line.len() == LINE_BYTES_MAX) => {
                    self.reject(
                        "the terminal may have cut the line off, so it was not run; use a script",
                    )?;
                }
                result => return result,
            }
        }
    }

    fn reject(&mut self, reason: &str) -> Result<(), ReadlineError> {
        let stdin: Stdin = io::stdin();
        let raw: TerminalMode<'_> = TerminalMode::change(stdin.as_fd(), paste::make_input_raw)?;
        say(&format!("kv: {reason}"));
        self.discard_input(&raw)
    }

    /// Continues without the file, and reports the reason once.
    fn forget_file(&mut self, error: &ReadlineError) {
        if let Some(path) = self.history.take() {
            say(&format!(
                "kv: cannot save the command history: {}: {error}; set {HISTORY_VARIABLE} to use \
                 another file",
                crate::notation::path(&path)
            ));
        }
    }
}

fn new_editor<H: Helper>(
    history: FileHistory,
    filter: &KeyFilter,
) -> Result<Editor<H, FileHistory>, ReadlineError> {
    let mut editor: Editor<H, FileHistory> = Editor::with_history(config()?, history)?;
    editor.bind_sequence(Event::Any, EventHandler::Conditional(Box::new(filter.clone())));
    Ok(editor)
}

fn config() -> Result<Config, ReadlineError> {
    let builder = Config::builder().max_history_size(HISTORY_LINES_MAX)?;
    Ok(builder.history_ignore_space(true).completion_type(CompletionType::List).build())
}

/// No command takes a secret, but people type one behind these words from habit.
fn may_have_secret(typed: &str) -> bool {
    let is_risky = |line: &str| {
        let first: Option<&str> = line.split_whitespace().find(|word| *word != "kv");
        first.is_some_and(|word| {
            ["auth", "hello", "login", "user"].iter().any(|it| word.eq_ignore_ascii_case(it))
        })
    };
    typed.lines().any(is_risky) || typed.contains(kv_client::access::Credentials::TOKEN_PREFIX)
}

/// Returns whether a line begins with a command of `kv`.
pub(crate) fn is_command(line: &str) -> bool {
    let commands: Command = Words::new().commands;
    let first: Option<&str> = line.split_whitespace().find(|word| *word != "kv");
    first.is_some_and(|word| commands.find_subcommand(word).is_some())
}

fn history_file() -> Option<PathBuf> {
    match std::env::var_os(HISTORY_VARIABLE) {
        Some(path) if path.is_empty() => None,
        Some(path) => Some(path.into()),
        None => std::env::home_dir().map(|home| home.join(HISTORY_FILE)),
    }
}

/// Prints the name of the program, its cluster, and a hint to the help.
pub(crate) fn greet(session: &Session) {
    if session.style.format != Format::Text {
        return;
    }
    let places = session.endpoints.join(", ");
    let cluster = match session.client.with_deadline(GREETING_TIME_LIMIT).map() {
        Ok(view) => {
            let (cluster, count) = (view.map.cluster, view.map.members.len());
            let nodes = if count == 1 { "node" } else { "nodes" };
            format!("cluster {cluster} of {count} {nodes} at {places}")
        }
        Err(_) => format!("no cluster is reachable yet at {places}"),
    };
    let version = env!("CARGO_PKG_VERSION");
    // Nothing can be done about a standard output that is closed.
    let _ =
        writeln!(io::stdout(), "kv {version}, {cluster}. Type 'help' for help, 'exit' to leave.");
}

/// The words that complete a line: commands, and the options of the one that is typed.
#[derive(Clone)]
pub(crate) struct Words {
    commands: Command,
}

impl Words {
    pub(crate) fn new() -> Self {
        let mut commands = Line::command().subcommand(Command::new("exit"));
        commands.build();
        Self { commands }
    }

    /// Words that may follow `words` and begin with `begun`.
    fn following(&self, words: &str, begun: &str) -> Vec<String> {
        let mut command = &self.commands;
        let mut last_option = None;
        for word in words.split_whitespace() {
            last_option = word.strip_prefix("--");
            command = command.find_subcommand(word).unwrap_or(command);
        }
        let options = || command.get_arguments().filter(|argument| !argument.is_hide_set());
        let named = |argument: &&clap::Arg| {
            argument.get_long().is_some() && argument.get_long() == last_option
        };
        let values = options().find(named).map(|argument| argument.get_possible_values());
        let found: Vec<String> = match values.filter(|values| !values.is_empty()) {
            Some(values) => values.iter().map(|value| value.get_name().to_owned()).collect(),
            None if begun.starts_with('-') => {
                options().filter_map(|it| it.get_long()).map(|long| format!("--{long}")).collect()
            }
            None => command.get_subcommands().map(|it| it.get_name().to_owned()).collect(),
        };
        found.into_iter().filter(|word| word.starts_with(begun)).collect()
    }
}

impl Completer for Words {
    type Candidate = Pair;

    fn complete(
        &self,
        line: &str,
        at: usize,
        context: &Context<'_>,
    ) -> Result<(usize, Vec<Pair>), ReadlineError> {
        let typed = line.get(..at).unwrap_or(line);
        let start = typed
            .rfind(char::is_whitespace)
            .map_or(0, |space| space + typed[space..].chars().next().map_or(0, char::len_utf8));
        let (words, begun) = typed.split_at(start);
        let last = words.split_whitespace().next_back();
        if matches!(last, Some("--file" | "import" | "export")) && !begun.starts_with('-') {
            return FilenameCompleter::new().complete(line, at, context);
        }
        // Inside quotes, a tab is part of a pasted value.
        if crate::words::split(typed).is_err() {
            return Ok((at, vec![Pair { replacement: "\t".into(), display: String::new() }]));
        }
        let pair = |word: String| Pair { replacement: format!("{word} "), display: word };
        Ok((start, self.following(words, begun).into_iter().map(pair).collect()))
    }
}

impl Hinter for Words {
    type Hint = String;
}

impl Highlighter for Words {}

impl Validator for Words {}

impl Helper for Words {}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(words: &str, begun: &str, expected: &[&str]) {
        assert_eq!(Words::new().following(words, begun), expected, "{words}{begun}");
    }

    #[test]
    fn commands_and_their_options_are_completed() {
        check("", "ge", &["get", "get-for-update"]);
        check("", "ex", &["expire", "export", "exit"]);
        check("help ", "sc", &["scan"]);
        check("cluster ", "st", &["status"]);
        check("cluster remove-node ", "--f", &["--force"]);
        check("scan ", "--pre", &["--prefix"]);
        check("ls --prefix a ", "--li", &["--limit"]);
        check("put ", "sc", &[]);
        check("", "--", &["--guard", "--help"]);
    }
}
