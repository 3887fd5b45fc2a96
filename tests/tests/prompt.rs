//! The prompt: for a person at a terminal, and for scripts that take its place.
//!
//! What would go wrong: what was typed is gone with the session, or lies open to others; a script
//! whose transaction was dropped ends well; a program cannot read what was wrong with its line; a
//! write that never began is reported as perhaps done, and is done later; of several lines that were
//! pasted, only the first one runs.

use std::fs;
use std::io::{Read as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use kv_tests::cluster::Cluster;
use kv_tests::run::Run;
use kv_tests::{build, ports, wait};
use serde_json::Value as Json;

/// Longer than any pause that the prompt expects within a paste.
const PAUSE: Duration = Duration::from_millis(500);

/// A prompt in a terminal.
pub(crate) struct Terminal {
    child: Child,
    keyboard: ChildStdin,
    /// What was shown and not looked at.
    screen: Arc<Mutex<Vec<u8>>>,
}

impl Terminal {
    fn start(cluster: &Cluster, home: &Path) -> Self {
        Self::run("", cluster, home)
    }

    pub(crate) fn run(words: &str, cluster: &Cluster, home: &Path) -> Self {
        Self::of_kind("xterm", words, cluster, home)
    }

    fn of_kind(kind: &str, words: &str, cluster: &Cluster, home: &Path) -> Self {
        kv_tests::require("script");
        let kv = build::kv();
        let program = kv.get_program().to_str().unwrap();
        let command = format!("exec {program} {words} --endpoints {}", cluster.endpoints());
        let mut script = build::isolated("script");
        script.args(["--quiet", "--return", "--command", &command, "/dev/null"]);
        script
            .env("HOME", home)
            .env("TERM", kind)
            .env_remove("KV_HISTORY")
            .env_remove("XDG_CONFIG_HOME");
        let mut child = script.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let keyboard = child.stdin.take().unwrap();
        let mut output = child.stdout.take().unwrap();
        let screen = Arc::new(Mutex::new(vec![]));
        let shown = Arc::clone(&screen);
        thread::spawn(move || {
            let mut bytes = [0; 4_096];
            while let Ok(count @ 1..) = output.read(&mut bytes) {
                shown.lock().unwrap().extend(&bytes[..count]);
            }
        });
        Self { child, keyboard, screen }
    }

    /// Waits until something is shown, and answers what came before it.
    pub(crate) fn see(&self, expected: &str) -> String {
        wait::until(expected, || {
            let mut screen = self.screen.lock().unwrap();
            let text = String::from_utf8_lossy(&screen).into_owned();
            let (before, rest) = text.split_once(expected)?;
            *screen = rest.as_bytes().to_vec();
            Some(before.to_owned())
        })
    }

    /// Returns whether the terminal has stopped to show what is typed. A program asks first, and does that then.
    pub(crate) fn is_raw(&self) -> bool {
        let children =
            fs::read_to_string(format!("/proc/{0}/task/{0}/children", self.child.id())).unwrap();
        let device: String = format!("/proc/{}/fd/0", children.trim());
        String::from_utf8_lossy(
            &Command::new("stty").args(["-F", &device]).output().unwrap().stdout,
        )
        .contains("-echo")
    }

    pub(crate) fn press(&mut self, keys: &str) {
        self.keyboard.write_all(keys.as_bytes()).unwrap();
        self.keyboard.flush().unwrap();
    }

    /// Types `text` and then Tab, after a pause that tells typing from pasting.
    fn complete(&mut self, text: &str) {
        self.press(text);
        self.see(text);
        thread::sleep(PAUSE);
        self.press("\t");
    }

    /// Continues after a paste with a failed line.
    fn acknowledge(&mut self) {
        self.see("press Ctrl-C");
        self.press("\x03");
    }

    pub(crate) fn leave(mut self) {
        self.press("exit\r");
        assert!(self.child.wait().unwrap().success());
    }
}

#[test]
#[ignore = "needs script"]
fn prompt_helps_completes_and_remembers() {
    let cluster = Cluster::start(1);
    let home = cluster.path("home");
    fs::create_dir(&home).unwrap();

    let mut terminal = Terminal::start(&cluster, &home);
    let greeting = terminal.see("Type 'help'");
    assert!(greeting.contains(&format!("kv {}", env!("CARGO_PKG_VERSION"))), "{greeting}");
    assert!(greeting.contains("1 node"), "{greeting}");
    terminal.see("kv> ");
    terminal.complete("pu");
    terminal.press("greeting hello\r");
    terminal.see("ok, version ");
    terminal.see("kv> ");
    terminal.complete("scan --pre");
    terminal.press("gree\r");
    terminal.see("greeting\thello");
    terminal.see("kv> ");
    terminal.press("put --help\r");
    terminal.see("Usage:");
    terminal.see("kv> ");
    terminal.press(" put secret 1\r");
    terminal.see("ok, version ");
    terminal.see("kv> ");
    terminal.leave();
    cluster.check_values(&[("greeting", Some("hello")), ("secret", Some("1"))]);

    let history = home.join(".kv_history");
    assert_eq!(fs::metadata(&history).unwrap().permissions().mode() & 0o777, 0o600);
    let history = fs::read_to_string(history).unwrap();
    assert!(history.contains("put greeting hello\n"), "{history}");
    assert!(!history.contains("secret"), "a line that begins with a space is not kept: {history}");

    cluster.client().delete("greeting").unwrap();
    let mut terminal = Terminal::start(&cluster, &home);
    terminal.see("kv> ");
    // Searches backwards, and takes what it finds.
    terminal.press("\x12greeting he");
    terminal.see("hello");
    terminal.press("\r");
    terminal.see("ok, version ");
    terminal.leave();
    cluster.check_values(&[("greeting", Some("hello"))]);
}

#[test]
#[ignore = "needs script"]
fn sql_prompt_takes_several_lines_completes_and_ends_a_query() {
    let cluster = Cluster::start(1);
    let mut batch = kv_client::WriteBatch::new();
    (0..3_000).for_each(|number| {
        _ = batch.put(format!("u/{number}"), format!("{{\"nickname\":\"{:a<2000}\"}}", ""))
    });
    cluster.client().write_batch(batch).unwrap();
    let mut terminal = Terminal::run("sql --timeout 60", &cluster, &cluster.path(""));
    terminal.see("sql> ");
    terminal.press("create table users (nickname text)\ron json prefix 'u/';\r");
    terminal.see("ok");
    terminal.see("sql> ");
    terminal.complete("sel");
    terminal.complete(" count(*) from us");
    terminal.complete(" where nick");
    terminal.press(" > '';\r");
    terminal.see("3000");
    terminal.see("sql> ");
    // Each row fills a page, and no more than that: Ctrl-C waits for the pages that are under way.
    terminal.press("select 'go' || 'es'; select count(*) from users where nickname like '%' || substr(nickname, 1, \
        40) || 'b';\r");
    terminal.see("goes");
    terminal.press("\x03");
    terminal.see("interrupted");
    terminal.see("sql> ");
    terminal.press("\x12create");
    terminal.see("on json prefix");
    terminal.press("\r");
    terminal.see("exists");
    terminal.see("sql> ");
    terminal.leave();
}

#[test]
#[ignore = "needs script"]
fn lines_that_are_pasted_together_run_up_to_a_mistake() {
    let cluster = Cluster::start(1);
    let mut terminal = Terminal::start(&cluster, &cluster.path(""));
    terminal.see("kv> ");
    terminal.press("\x1b[200~put a 1\nput b 2\nputt c\nput c 3\x1b[201~\r");
    terminal.see("stopped at 'putt c'");
    terminal.see("kv> ");
    terminal.leave();
    cluster.check_values(&[("a", Some("1")), ("b", Some("2")), ("c", None)]);
}

#[test]
#[ignore = "needs script"]
fn lines_that_arrive_together_without_bracketed_paste_run_up_to_a_mistake() {
    let cluster = Cluster::start(1);
    let home = cluster.path("");
    let mut terminal = Terminal::start(&cluster, &home);
    terminal.see("kv> ");
    // More than the terminal holds at a time.
    let rest = "put c 3\r".repeat(2_000);
    terminal.press(&format!("put a \"x\\\"\ty\"\rput\tb\t2\ruser list\rhunter2\r{rest}"));
    terminal.acknowledge();
    terminal.see("kv> ");
    // Nothing follows this line, so the prompt returns by itself.
    terminal.press("hunter2\r\n");
    terminal.see("error");
    terminal.see("kv> ");
    terminal.leave();
    cluster.check_values(&[("a", Some("x\"\ty")), ("b", Some("2")), ("c", None)]);
    let history = fs::read_to_string(home.join(".kv_history")).unwrap();
    assert!(history.ends_with("put\tb\t2\nexit\n"), "{history}");

    let mut terminal = Terminal::run("sql", &cluster, &home);
    terminal.see("sql> ");
    terminal.press(
        "select 1;\rselect 'sec' ||\r\t'ond' /* it's */ || length('a\tb');\r\
         select * from missing;\rcreate table t (a text);\r",
    );
    terminal.see("second3");
    terminal.see("there is no table");
    terminal.acknowledge();
    terminal.see("sql> ");
    terminal.press("hunter2;\r");
    terminal.see("expected SELECT");
    terminal.see("sql> ");
    terminal.leave();
    cluster.kv("sql").arg("SELECT * FROM t").exits(2).says("there is no table");
    let history = fs::read_to_string(home.join(".kv_history_sql")).unwrap();
    assert!(history.contains("missing") && !history.contains("hunter2"), "{history}");
}

#[test]
#[ignore = "needs script"]
fn a_paste_that_pauses_after_a_mistake_runs_nothing_more() {
    let cluster = Cluster::start(1);
    cluster.kv("sql").arg("CREATE TABLE t (id INTEGER PRIMARY KEY)").succeeds();
    cluster.kv("sql").arg("INSERT INTO t VALUES (1), (2)").succeeds();
    let mut terminal = Terminal::run("sql", &cluster, &cluster.path(""));
    for comment in ["-- ", "/*\r", "\r", " "] {
        terminal.see("sql> ");
        terminal.press(&format!("SELECT nope FROM t;\r{comment}"));
        terminal.see("column");
        thread::sleep(PAUSE);
        terminal.press("DELETE FROM t;\r");
        thread::sleep(PAUSE);
        assert_eq!(cluster.kv("count").succeeds().stdout.trim(), "2");
        terminal.acknowledge();
    }
    terminal.see("sql> ");
    // `an` would be completed to a keyword.
    terminal.press("SELECT 'sum' || sum(id) FROM t an\tWHERE an.id\t> 0;\r");
    terminal.see("sum3");
    terminal.see("sql> ");
    terminal.press("SELECT 'length' || length('a\r\nb');\r\n");
    terminal.see("length3");
    terminal.see("sql> ");
    terminal.leave();
}

#[test]
#[ignore = "needs script"]
fn invalid_text_and_password_prompts_cut_no_paste_in_two() {
    let cluster = Cluster::start(1);
    for kind in ["xterm", "dumb"] {
        let mut terminal = Terminal::of_kind(kind, "", &cluster, &cluster.path(""));
        terminal.see("kv> ");
        terminal.keyboard.write_all(b"put a caf\xe9\rput a 1\r").unwrap();
        terminal.see("not valid UTF-8");
        terminal.acknowledge();
        terminal.see("kv> ");
        terminal.press("putt\rput");
        terminal.acknowledge();
        terminal.see("kv> ");
        terminal.press("user add ann\r");
        terminal.see("New password");
        terminal.press("one-password\ranother-password\rput a 2\r");
        terminal.see("do not match");
        terminal.acknowledge();
        terminal.see("kv> ");
        terminal.press("user add ann\r");
        terminal.see("New password");
        terminal.press("\x03");
        terminal.see("no password was entered");
        terminal.see("kv> ");
        terminal.leave();
    }
    let mut terminal = Terminal::of_kind("dumb", "", &cluster, &cluster.path(""));
    terminal.see("kv> ");
    terminal.press(&format!("put a {}\r", "x".repeat(6_000)));
    terminal.see("cut the line off");
    terminal.acknowledge();
    terminal.see("kv> ");
    terminal.leave();
    cluster.check_values(&[("a", None)]);

    let mut terminal = Terminal::start(&cluster, &cluster.path(""));
    terminal.see("kv> ");
    terminal.press("user add ann\rpasted-password\rpasted-password\r");
    terminal.see("New password");
    terminal.press("typed-password\r\ntyped-password\r\n");
    let shown = terminal.see("asks a question");
    assert!(shown.contains("done") && !shown.contains("-password"), "{shown}");
    terminal.acknowledge();
    terminal.see("kv> ");
    terminal.leave();

    // Here the terminal, not the editor, holds the lines after the answers.
    let mut terminal = Terminal::of_kind("dumb", "", &cluster, &cluster.path(""));
    terminal.see("kv> ");
    terminal.press("user add bob\rpasted-password\rpasted-password\rput after question\r");
    terminal.see("asks a question");
    terminal.acknowledge();
    terminal.see("kv> ");
    terminal.leave();
    cluster.check_values(&[("after", None)]);
}

#[test]
fn exit_code_of_a_script_says_whether_anything_failed() {
    let cluster = Cluster::start(1);
    cluster.kv("").input("begin\nput a 1\nputt a 2\ncommit\nput b 1\n").exits(2);
    cluster.check_values(&[("a", None), ("b", Some("1"))]);
    // A "no" is an answer, and counts where it is the last one.
    cluster.kv("").input("get a\n# a remark\nput b 2\n").exits(0);
    cluster.kv("").input("put b 3\nget a\n\n").exits(1);

    cluster
        .kv("--stop-on-error")
        .input("get a\nput a 1\nputt a 2\nput a 3\n")
        .exits(2)
        .says("stopped at line 3");
    cluster.check_values(&[("a", Some("1"))]);
    cluster.kv("--stop-on-error").input("begin\nput a 7\nputt\ncommit\nput a 8\n").exits(2);
    cluster.check_values(&[("a", Some("1"))]);
}

#[test]
fn common_words_are_understood() {
    let cluster = Cluster::start(1);
    let printed = cluster.kv("").input("set a 1\nset b 2\nls\ndel a\nrm b\nls\n").succeeds().stdout;
    let lines: Vec<_> = printed.lines().filter(|line| !line.starts_with("ok")).collect();
    assert_eq!(lines, ["a\t1", "b\t2", "deleted", "deleted"]);
}

/// Errors of usage as a program reads them.
#[track_caller]
fn check_objects(run: Run, expected: &[&str]) {
    let said = run.exits(2).stderr;
    let errors: Vec<Json> =
        said.lines().map(|line| serde_json::from_str(line).expect(line)).collect();
    assert_eq!(errors.len(), expected.len(), "{said}");
    for (error, expected) in errors.iter().zip(expected) {
        assert!(error["error"].as_str().unwrap().contains(expected), "{error}");
        assert_eq!((&error["changed"], &error["exit_code"]), (&"nothing".into(), &2.into()));
        assert!(!error["next"].as_str().unwrap().is_empty(), "{error}");
    }
}

#[test]
fn errors_of_usage_are_objects_for_programs() {
    let cluster = Cluster::start(1);
    check_objects(cluster.kv("--output json putt a b"), &["subcommand 'putt'"]);
    check_objects(cluster.kv("put a --output=json"), &["<VALUE>"]);
    check_objects(cluster.kv("--output json --endpoints a get b"), &["port is missing"]);
    let script = "putt a b\nput a 'b\nput a\ncommit\n";
    let run = cluster.kv("--output json").input(script);
    check_objects(run, &["subcommand 'putt'", "quote", "<VALUE>", "no transaction"]);
}

#[test]
fn endpoints_are_taken_as_people_write_them() {
    let cluster = Cluster::start(1);
    let (here, nobody) = (cluster.endpoints(), format!("127.0.0.1:{}", ports::free(1)[0]));
    let lists = [
        format!("{nobody}, {here}"),
        format!("{nobody} {here}"),
        format!("http://{here}/"),
        format!(" {here} ,"),
    ];
    let put = || cluster.kv("put a 1").env("KV_ENDPOINTS", &nobody);
    for list in lists {
        put().args(["--endpoints", &list]).succeeds();
        put().env("KV_ENDPOINTS", &list).succeeds();
    }
    put().args(["--endpoints", &nobody, "--endpoints", &here]).succeeds();
}

#[test]
fn write_on_a_locked_key_ends_as_never_begun() {
    let cluster = Cluster::start(1);
    let mut holder = cluster.client().begin().unwrap();
    assert!(holder.get_for_update("a").unwrap().is_none());
    thread::scope(|scope| {
        for (line, expected) in [
            ("put a late", "put timed out waiting"),
            ("cas --absent a late", "cas timed out waiting"),
            ("batch", "timed out waiting for a lock"),
        ] {
            let run = cluster.kv("--timeout 4").line(line).input("put a late\n");
            scope.spawn(move || run.exits(5).says(expected).says("Nothing was changed"));
        }
    });
    holder.rollback().unwrap();
    // Whatever still waited for the lock has had its turn when this one has.
    let mut next = cluster.client().begin().unwrap();
    assert!(next.get_for_update("a").unwrap().is_none());
}
