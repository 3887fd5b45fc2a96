//! The page for a browser, looked at in one: Chromium without a window.
//!
//! Would go wrong without it: a page that is empty, or that a key with markup takes over.

use std::fs;
use std::process::Command;

use crate::support::{Rng, Workload, record};
use kv_check::{EventKind, Expect, Format, History, MicroOp, Model, Observed, Options, Process};

/// Ends the element that carries the data, and runs a script that fails, if it is taken for markup.
const KEY: &str = "</script><script>throw 1</script><img src=x onerror='throw 2'>";

/// A page as the browser shows it: its elements as text, and the messages of its console.
struct Seen {
    dom: String,
    console: Vec<String>,
}

fn look(page: &str) -> Seen {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("page.html");
    fs::write(&file, page).unwrap();
    let result = Command::new("chromium")
        .args(["--headless", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage"])
        .args(["--enable-logging=stderr", "--virtual-time-budget=5000", "--dump-dom"])
        .arg(format!("--user-data-dir={}", folder.path().join("profile").display()))
        .arg(format!("file://{}", file.display()))
        .output();
    let output = result.expect("a Chromium that runs, see 'apt-get install chromium'");
    let text = String::from_utf8_lossy(&output.stderr);
    let console = text.lines().filter(|line| line.contains("CONSOLE")).map(str::to_owned).collect();
    Seen { dom: String::from_utf8(output.stdout).unwrap(), console }
}

impl Seen {
    /// Number of elements whose classes begin in this way.
    fn count(&self, classes: &str) -> usize {
        self.dom.matches(&format!("class=\"{classes}")).count()
    }

    #[track_caller]
    fn has(&self, part: &str) {
        assert!(self.dom.contains(part), "{part:?} is in {}", self.dom);
    }
}

fn page(history: &History) -> String {
    let mut text = Vec::new();
    kv_check::write_to(history, &mut text).unwrap();
    page_of(Format::JsonLines, &String::from_utf8(text).unwrap())
}

fn page_of(format: Format, text: &str) -> String {
    let recording = format.read(text).unwrap();
    let finding = recording.check(&Options::default());
    let mut page = Vec::new();
    recording.write_page(&finding, &mut page).unwrap();
    String::from_utf8(page).unwrap()
}

/// Two puts one after the other, a get of the first value after both, one of nobody's business
/// before, one beside it that never ended, and a fault.
fn violated() -> History {
    let mut history = History::new(Model::Kv);
    let mut step = |process: u64, kind: EventKind, op: MicroOp| {
        let time = history.events.len() as u64 * 1_000_000;
        history.push(time, Process::Client(process), kind, vec![op]);
        if history.events.len() == 5 {
            history.push_fault(time, "partition");
        }
    };
    let get = |value: &str| {
        let value = Observed::Value(value.to_owned());
        MicroOp::Get { key: KEY.to_owned(), value, version: None }
    };
    step(1, EventKind::Invoke, MicroOp::put(KEY, "a"));
    step(1, EventKind::Ok, MicroOp::put(KEY, "a"));
    step(2, EventKind::Invoke, MicroOp::get(KEY));
    step(2, EventKind::Ok, get("a"));
    step(1, EventKind::Invoke, MicroOp::put(KEY, "<b>"));
    step(1, EventKind::Ok, MicroOp::put(KEY, "<b>"));
    step(2, EventKind::Invoke, MicroOp::get(KEY));
    step(3, EventKind::Invoke, MicroOp::put(KEY, "c"));
    step(2, EventKind::Ok, get("a"));
    step(1, EventKind::Invoke, MicroOp::get(KEY));
    step(1, EventKind::Ok, get("<b>"));
    history
}

#[test]
#[ignore = "needs chromium"]
fn a_violation_is_marked_and_foreign_text_stays_text() {
    let page = page(&violated());
    assert_eq!(page.matches("</script>").count(), 2, "of the data and of the script");
    // Points at the culprit, as a person would.
    let point = "<script>document.querySelector('.culprit').dispatchEvent(new Event('mouseenter'))\
                 </script>";
    let seen = look(&(page.clone() + point));
    assert_eq!(seen.console, Vec::<String>::new());
    seen.has("<h1 id=\"verdict\" class=\"violated\">Linearizability is VIOLATED</h1>");
    seen.has("&lt;/script&gt;&lt;script&gt;throw 1&lt;/script&gt;");
    assert_eq!((seen.count("bar ok window culprit chosen"), seen.count("bar unknown")), (1, 1));
    assert_eq!(seen.count("bar "), 6);
    // Of the others two are marked; all three of before completed before, and one ran beside.
    assert_eq!((seen.count("bar ok window before"), seen.count("bar ok before")), (2, 1));
    assert_eq!((seen.count("bar unknown beside"), seen.count("bar ok after")), (1, 1));
    assert_eq!((seen.count("fault"), seen.count("open")), (1, 1));
    seen.has("3 completed before it began, 1 began after it completed, 1 ran concurrently.");
    assert_eq!(seen.dom.matches("<tr").count(), 4, "a head and three rows");
    let broken = look(&(page + "<script>throw new Error('seen')</script>"));
    assert!(broken.console.iter().any(|line| line.contains("seen")), "errors are noticed");
}

#[test]
#[ignore = "needs chromium"]
fn a_large_history_that_holds_is_drawn_in_part() {
    let workload = Workload {
        clients: 10,
        operations: 10_000,
        keys: 1,
        values: 0,
        unknown: 1,
        unknown_max: 10,
        failed: 3,
        reported: 100,
        versions: 100,
        slow: 50,
    };
    let page = page(&record(&mut Rng(1), &workload));
    let first = look(&page);
    assert!((1..400).contains(&first.count("bar ")), "rows that are empty at first are left out");
    let ask = "<script>document.getElementById('rows').click()</script>";
    let seen = look(&(page + ask));
    assert_eq!(seen.console, Vec::<String>::new());
    seen.has("<h1 id=\"verdict\" class=\"holds\">Linearizability holds</h1>");
    seen.has("Showing 400 of 10000 operations");
    assert_eq!((seen.count("bar "), seen.dom.matches(" window").count()), (400, 0));
}

#[test]
#[ignore = "needs chromium"]
fn what_explains_a_violation_is_drawn_however_far_away() {
    let mut history = History::new(Model::Kv);
    let mut step = |request: MicroOp, result: MicroOp| {
        for (kind, op) in [(EventKind::Invoke, request), (EventKind::Ok, result)] {
            history.push(history.events.len() as u64, Process::Client(1), kind, vec![op]);
        }
    };
    let get = |value: &str| {
        let value = Observed::Value(value.to_owned());
        MicroOp::Get { key: "k".to_owned(), value, version: None }
    };
    step(MicroOp::put("k", "a"), MicroOp::put("k", "a"));
    step(MicroOp::put("k", "b"), MicroOp::put("k", "b"));
    for _ in 0..1_000 {
        step(MicroOp::get("k"), get("b"));
    }
    step(MicroOp::get("k"), get("a"));
    let seen = look(&page(&history));
    assert_eq!(seen.console, Vec::<String>::new());
    assert_eq!(seen.count("bar ok window"), seen.dom.matches("<tr").count() - 1);
    seen.has("put \"a\"");
}

#[test]
#[ignore = "needs chromium"]
fn objects_and_transactions_have_pages_too() {
    let queue = "[1] call enqueue(1)\n[1] return\n[2] call dequeue\n[3] call dequeue\n\
                 [2] return 2\n[3] return 1\n";
    let lists = r#"{:process 0, :type :invoke, :f :txn, :value [[:append 1 1] [:r 2 nil]]}
{:process 1, :type :invoke, :f :txn, :value [[:append 2 1] [:r 1 nil]]}
{:process 0, :type :ok, :f :txn, :value [[:append 1 1] [:r 2 []]]}
{:process 1, :type :ok, :f :txn, :value [[:append 2 1] [:r 1 []]]}
{:process 0, :type :invoke, :f :txn, :value [[:r 1 nil] [:r 2 nil]]}
{:process 0, :type :ok, :f :txn, :value [[:r 1 [1]] [:r 2 [1]]]}
"#;
    for (format, text, headline, cycles) in [
        (Format::Violin, queue, "Linearizability is VIOLATED", 0),
        (Format::JepsenEdn, lists, "strict-serializable is VIOLATED", 1),
    ] {
        let seen = look(&page_of(format, text));
        assert_eq!(seen.console, Vec::<String>::new());
        seen.has(headline);
        seen.has("class=\"bar ok window");
        assert_eq!((seen.count("bar "), seen.count("cycle")), (3, cycles));
    }
}

/// A history on one key in short: `1 put a` invokes, `1` completes, and `1 a 7` or `1 - ` does so
/// with what was found, or with the version that was written.
fn told(events: &str) -> History {
    let mut history = History::new(Model::Kv);
    let mut open = std::collections::BTreeMap::new();
    for event in events.split(", ") {
        let words: Vec<_> = event.split(' ').collect();
        let process = words[0].parse().unwrap();
        let value = |word: &str| (word != "-").then(|| word.to_owned());
        let (kind, op) = match words[1..] {
            ["put", value] => (EventKind::Invoke, MicroOp::put("k", value)),
            ["get"] => (EventKind::Invoke, MicroOp::get("k")),
            ["delete"] => (EventKind::Invoke, MicroOp::delete("k")),
            ["cas", old, new] => {
                let expect = value(old).map_or(Expect::Absent, Expect::Value);
                (EventKind::Invoke, MicroOp::cas("k", expect, new))
            }
            ref found => {
                let mut op: MicroOp = open.remove(&process).unwrap();
                let number = found.last().and_then(|word| word.parse().ok());
                match &mut op {
                    MicroOp::Get { value: seen, version, .. } => {
                        *seen = value(found[0]).map_or(Observed::Absent, Observed::Value);
                        *version = number;
                    }
                    MicroOp::Put { version, .. } => *version = number,
                    MicroOp::Delete { existed, .. } => *existed = Some(true),
                    MicroOp::Cas { applied, .. } => *applied = Some(found.is_empty()),
                }
                (EventKind::Ok, op)
            }
        };
        if kind == EventKind::Invoke {
            open.insert(process, op.clone());
        }
        history.push(0, Process::Client(process), kind, vec![op]);
    }
    history
}

#[test]
fn one_sentence_says_why_operations_exclude_each_other() {
    for (events, expected) in [
        ("1 get, 1 a", "By the time that process 1 read 'a', nobody had asked to write 'a'."),
        (
            "1 put a, 1 7, 2 put b, 2 5",
            "First, process 1 wrote 'a' as version 7, and later process 2 wrote 'b' as \
             version 5; but versions only grow.",
        ),
        (
            "1 put a, 2 put b, 1 5, 2 5",
            "It cannot be both that process 1 wrote 'a' as version 5 and that process 2 wrote \
             'b' as version 5: each version belongs to one write.",
        ),
        (
            "1 put a, 1 5, 1 delete, 1, 1 put b, 1 6",
            "First, process 1 wrote 'a' as version 5, then process 1 deleted the key, and \
             later process 1 wrote 'b' as version 6; but each change takes a version of its \
             own, and none is left between.",
        ),
        (
            "1 put a, 1, 1 get, 1 -",
            "First, process 1 wrote 'a', and later process 1 read nothing; but nobody had \
             asked for a delete.",
        ),
        (
            "1 put a, 1, 2 put b, 3 get, 3 b, 3 get, 3 a",
            "First, process 1 wrote 'a', and later process 3 read 'a': written only once, it \
             was there all the time between; yet in that time process 3 read 'b'.",
        ),
        (
            "1 put a, 1, 2 cas a b, 3 cas a c, 2, 3",
            "It cannot be both that process 2 put 'b' in the place of 'a' and that process 3 \
             put 'c' in the place of 'a': written only once, it can be replaced only once.",
        ),
        (
            "8 put a, 9 put b, 1 get, 2 get, 1 a, 2 b, 3 get, 4 get, 3 a, 4 b",
            "One value was there from when process 1 read 'a' to when process 3 read 'a', and \
             another one from when process 2 read 'b' to when process 4 read 'b'; but these \
             times overlap.",
        ),
    ] {
        let page = page(&told(events));
        let expected = format!("\"why\":\"{}\"", expected.replace('\'', "\\\""));
        let found = page.lines().find(|line| line.contains("\"why\":")).unwrap_or_default();
        assert!(found.contains(&expected), "{events}: {expected} is in {found}");
    }
}

#[test]
fn nothing_of_the_page_comes_from_elsewhere() {
    let page = page(&violated());
    assert!(page.contains("default-src 'none'"), "the browser would load nothing either");
    let own = page.replace("http://www.w3.org/2000/svg", "");
    for foreign in ["http:", "https:", "src=\"", "href=", "@import", "url(h"] {
        assert!(!own.contains(foreign), "{foreign}");
    }
}
