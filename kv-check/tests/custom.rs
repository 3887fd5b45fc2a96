//! Models in Rust and in another program.

use std::cell::Cell;

use kv_check::custom::{Error, Model, Operation, Transition};
use kv_check::{Finding, Options, Reading, Verdict, check};

use crate::cli::{expect, run};
use crate::formats::{generate, history, row};
use crate::support::Rng;

/// A register in which every `flaky_interval`th write, counted over the whole check, is lost.
struct Register {
    flaky_interval: u32,
    write_count: Cell<u32>,
}

impl Model for Register {
    type State = Option<u32>;

    fn initial(&self) -> Result<Option<u32>, Error> {
        Ok(None)
    }

    fn step(
        &self,
        state: &Option<u32>,
        operation: &Operation,
    ) -> Result<Vec<Transition<Option<u32>>>, Error> {
        Ok(match operation.name() {
            "get" => vec![Transition::new(*state, state)?],
            "maybe-put" => {
                vec![Transition::new(*state, ())?, Transition::new(operation.input()?, ())?]
            }
            _ => {
                self.write_count.set(self.write_count.get() + 1);
                let is_lost = self.write_count.get().is_multiple_of(self.flaky_interval);
                vec![Transition::new(if is_lost { *state } else { operation.input()? }, ())?]
            }
        })
    }

    fn is_read_only(&self, operation: &Operation) -> bool {
        operation.name() == "get"
    }
}

fn check_register(text: &str, flaky_interval: u32) -> Result<Finding, Error> {
    let mut reading = Reading::default();
    reading.has_custom_model = true;
    let model = Register { flaky_interval, write_count: Cell::new(0) };
    reading.text(text)?.check_model(&model, &Options::default())
}

/// A history in the `operations` format, and the verdict of the built-in register.
pub(crate) fn sample(seed: u64) -> (String, Verdict) {
    let ops = generate(&mut Rng(seed));
    (ops.iter().map(|op| format!("{}\n", row(op))).collect(), check(&history(&ops)).verdict)
}

#[test]
fn a_register_in_rust_agrees_with_the_built_in_one() {
    for seed in 0..2_000 {
        let (text, expected) = sample(seed);
        let Finding::Objects(objects) = check_register(&text, u32::MAX).unwrap() else {
            panic!("{text}")
        };
        assert_eq!(objects.verdict, expected, "{text}");
        assert!(objects.windows.iter().all(|window| window.is_minimal), "{text}");
    }
}

#[test]
fn a_model_may_be_nondeterministic_but_not_inconsistent() {
    let reads = |first: &str, second: &str| {
        format!(
            "client,start,end,op,input,output\na,1,2,maybe-put,1,\na,3,4,get,,{first}\na,5,6,get,,{second}\n"
        )
    };
    for (first, second, expected) in
        [("1", "1", Verdict::Holds), ("", "", Verdict::Holds), ("", "1", Verdict::Violated)]
    {
        assert_eq!(check_register(&reads(first, second), u32::MAX).unwrap().verdict(), expected);
    }
    let text = reads("1", "1").replace("maybe-put", "put");
    assert!(check_register(&text, 2).unwrap_err().to_string().contains("two different answers"));
    assert!(
        check_register(&text.replace("put,1", "put,x"), 9)
            .unwrap_err()
            .to_string()
            .contains("invalid type")
    );
}

#[test]
fn a_broken_program_gives_an_error_and_no_verdict() {
    let text = r#"{"client":1,"start":1,"end":2,"op":"get","output":0}"#;
    let answering = |reply: &str| {
        format!(
            r#"echo '{{"initial":0,"read_only":["get"]}}'; while read -r line; do {reply}; done"#
        )
    };
    for (command, part) in [
        ("exit 1".to_owned(), "has exited"),
        ("echo starting".to_owned(), "but got 'starting'"),
        (answering("exit 1"), "for the operation 'get', the model has failed"),
        (answering(":"), "no answer within 1s"),
        (answering(r#"echo '{"state":0,"ouput":0}'"#), "unknown field `ouput`"),
        (answering(r#"echo '{"state":1,"output":0}'"#), "calls it read-only"),
        (answering(r#"n=$((n + 1)); echo "{\"state\":0,\"output\":$n}""#), "two different answers"),
    ] {
        let arguments = ["-", "--model-timeout", "1s", "--model-command", &command];
        let output = run(&arguments, text);
        assert_eq!((output.status.code(), &output.stdout[..]), (Some(6), &[][..]), "{command}");
        assert!(String::from_utf8_lossy(&output.stderr).contains(part), "{output:?}");
    }
    let hidden = r#"echo '{"initial":0}'; while read -r line; do case $line in
        *\"put\"*) s=${line#*input\":}; echo '{"state":0}';;
        *) echo "{\"state\":0,\"output\":${s%%[!0-9]*}}";; esac; done"#;
    let racing = "client,start,end,op,input,output\na,1,4,put,1,\nb,2,4,put,2,\na,5,6,get,,1\n";
    expect(&["-", "--model-command", hidden], racing, 6, "two different answers");
    let writer = answering(r#"echo '{"state":1}'"#);
    expect(
        &["-", "--model-command", &writer],
        r#"{"client":1,"start":1,"op":"get"}"#,
        6,
        "calls it read-only",
    );
    let constant = answering(r#"echo '{"state":0,"output":0}'"#);
    let arguments = ["-", "--model-command", &constant];
    expect(&arguments, text, 0, "holds");
    expect(&arguments, &text.replace(":0", ":1"), 1, "client 1: get => 1 [1 - 2]");
    expect(&arguments, &text.replace(r#","output":0"#, ""), 4, "for which the model has one: 1");
}
