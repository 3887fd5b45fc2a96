//! The programs in the manual, as they stand there.

use std::fs;
use std::path::Path;
use std::process::Command;

use kv_check::Verdict;

use crate::cli::expect;
use crate::custom::sample;

/// Writes a code block of the guide to a file, with `driver` after it.
fn save_block(language: &str, number: usize, driver: &str, path: &Path) {
    let guide =
        fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/guide/checking.md"))
            .unwrap();
    let block = guide.split(&format!("```{language}\n")).nth(1 + number).unwrap();
    fs::write(path, block.split("```").next().unwrap().to_owned() + driver).unwrap();
}

/// The program records a correct store, and with an argument one that ignores a write.
fn check_recorder(directory: &Path, program: &[&str]) {
    let history = directory.join("history.jsonl");
    for (argument, code, part) in
        [(None, 0, "1 of unknown outcome"), (Some("lossy"), 1, "VIOLATED")]
    {
        let mut command = Command::new(program[0]);
        command
            .args(&program[1..])
            .args(argument)
            .current_dir(directory)
            .env("GOCACHE", directory.join("cache"));
        assert!(command.status().unwrap().success());
        expect(&[history.to_str().unwrap(), "--min-ok", "200"], "", code, part);
    }
}

#[test]
#[ignore = "needs python3"]
fn the_python_recorder_writes_a_valid_history() {
    let driver = r#"
import sys
store = {}
def work(client):
    for number in range(50):
        record(client, "k", "put", number, lambda: store.update(k=number))
        record(client, "k", "get", None, lambda: store.get("k"))
threads = [threading.Thread(target=work, args=(name,)) for name in "abc"]
[thread.start() for thread in threads]
[thread.join() for thread in threads]
record("a", "k", "put", 99, lambda: None if sys.argv[1:] else store.update(k=99))
record("a", "k", "get", None, lambda: store.get("k"))
record("a", "k", "put", 0, lambda: 1 / 0)
"#;
    let directory = tempfile::tempdir().unwrap();
    save_block("python", 0, driver, &directory.path().join("main.py"));
    check_recorder(directory.path(), &["python3", "main.py"]);
}

#[test]
#[ignore = "needs go"]
fn the_go_recorder_writes_a_valid_history() {
    let driver = r#"
func main() {
	var store sync.Map
	var group sync.WaitGroup
	get := func() (any, error) { value, _ := store.Load("k"); return value, nil }
	put := func(value int) func() (any, error) {
		return func() (any, error) {
			if value < 99 || len(os.Args) == 1 { store.Store("k", value) }
			return nil, nil
		}
	}
	for _, client := range []string{"a", "b", "c"} {
		group.Add(1)
		go func(client string) {
			defer group.Done()
			for number := 0; number < 50; number++ {
				record(client, "k", "put", number, put(number))
				record(client, "k", "get", nil, get)
			}
		}(client)
	}
	group.Wait()
	record("a", "k", "put", 99, put(99))
	record("a", "k", "get", nil, get)
	record("a", "k", "put", 0, func() (any, error) { return nil, os.ErrDeadlineExceeded })
}
"#;
    let directory = tempfile::tempdir().unwrap();
    save_block("go", 0, driver, &directory.path().join("main.go"));
    check_recorder(directory.path(), &["go", "run", "main.go"]);
}

#[test]
#[ignore = "needs python3"]
fn the_python_model_agrees_with_the_built_in_register() {
    let directory = tempfile::tempdir().unwrap();
    let model = directory.path().join("model.py");
    save_block("python", 1, "", &model);
    let command = format!("python3 '{}'", model.display());
    for seed in 0..100 {
        let (text, verdict) = sample(seed);
        expect(
            &["-", "--model-command", &command],
            &text,
            i32::from(verdict == Verdict::Violated),
            "custom model",
        );
    }
}
