//! The verdict on the histories: as text, as JSON, and as files for CI.

use std::fmt::Write as _;
use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::path::Path;

use kv_check::report::{printable, xml_escaped};
use kv_check::{Finding, Format, Options, Recording};
use serde_json::{Value as Json, json};

use super::recorder::{Counts, Recorder};
use super::service::Service;
use crate::args::{VerifyArgs, Workload};
use crate::exit::ExitCode;
use crate::failure::Failure;
use crate::output::Style;

/// All files that a test may write.
pub(super) const FILES: [&str; 5] =
    ["junit.xml", "register.html", "register.jsonl", "transactions.edn", "transactions.html"];

/// From the best to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Verdict {
    Pass,
    Inconclusive,
    /// A limit on stalls or latency was exceeded.
    TooSlow,
    Violation,
}

impl Verdict {
    fn name(self) -> &'static str {
        match self {
            Self::Pass => "pass",
            Self::Inconclusive => "inconclusive",
            Self::TooSlow => "too-slow",
            Self::Violation => "violation",
        }
    }
}

/// A workload that was checked.
pub(super) struct Checked {
    workload: Workload,
    counts: Counts,
    service: Service,
    history: (String, &'static str),
    recording: Recording,
    finding: Finding,
    pub(super) verdict: Verdict,
    /// The guarantee that holds, or why there is no pass.
    summary: String,
}

impl Checked {
    /// `counts` lacks the final reads, which would make a run look busier than it was. `problem` is a reason why the
    /// run as a whole cannot pass.
    pub(super) fn new(
        recorder: &Recorder,
        (counts, service): (Counts, Service),
        args: &VerifyArgs,
        problem: Option<&str>,
    ) -> Self {
        let min_ok = args.min_ok;
        let (workload, history) = (recorder.workload, recorder.history());
        // The text is checked, so that kv-check finds the same in the file.
        let (recording, guarantee) = match workload {
            Workload::Register => (Format::JsonLines.read(&history.0), "linearizable"),
            Workload::Transactions => (
                Format::JepsenEdn.read_as(&history.0, kv_check::Workload::ListAppend),
                "strictly serializable",
            ),
        };
        let mut recording: Recording = recording.expect("the recorder writes valid histories");
        let Counts { ok, writes, .. } = counts;
        let doubt: Option<String> = problem.map(str::to_owned).or_else(|| {
            (ok < min_ok || writes * 10 < min_ok).then(|| {
                let last: String = recorder.take_last_error();
                format!("only {ok} operations succeeded, {writes} of them writes (--min-ok is {min_ok}){last}")
            })
        });
        // The HTML report must not announce a pass either.
        doubt.iter().for_each(|doubt| recording.add_doubt(doubt.clone()));
        let finding: Finding = recording.check(&Options::default());
        let (verdict, summary): (Verdict, String) =
            match (finding.verdict(), service.excess(args), doubt) {
                (kv_check::Verdict::Violated, ..) => {
                    (Verdict::Violation, format!("NOT {guarantee}"))
                }
                (_, Some(excess), _) => (Verdict::TooSlow, excess),
                (_, _, Some(doubt)) => (Verdict::Inconclusive, doubt),
                (kv_check::Verdict::Unknown, ..) => {
                    (Verdict::Inconclusive, "the check exceeded its search budget".into())
                }
                (kv_check::Verdict::Holds, ..) => (Verdict::Pass, guarantee.into()),
            };
        Self {
            workload,
            counts: recorder.counts(),
            service,
            history,
            recording,
            finding,
            verdict,
            summary,
        }
    }

    fn test_case(&self) -> String {
        let (message, details) = (
            xml_escaped(&self.summary),
            xml_escaped(&(self.recording.report(&self.finding) + &self.service.text())),
        );
        let body: String = match self.verdict {
            Verdict::Pass => format!("<system-out>{details}</system-out>"),
            Verdict::Inconclusive => {
                format!(r#"<error type="inconclusive" message="{message}">{details}</error>"#)
            }
            Verdict::TooSlow | Verdict::Violation => {
                let kind = self.verdict.name();
                format!(r#"<failure type="{kind}" message="{message}">{details}</failure>"#)
            }
        };
        format!(
            "<testcase classname=\"kv verify\" name=\"{}\">{body}</testcase>\n",
            self.workload.name()
        )
    }
}

pub(super) fn write_files(directory: &Path, all: &[Checked]) -> io::Result<()> {
    for Checked { workload, history: (text, extension), recording, finding, .. } in all {
        let path = |extension: &str| directory.join(workload.name()).with_extension(extension);
        fs::write(path(extension), text)?;
        recording.write_page(finding, BufWriter::new(File::create(path("html"))?))?;
    }
    let count = |verdict: Verdict| all.iter().filter(|it| it.verdict == verdict).count();
    let (tests, failures, errors) = (
        all.len(),
        count(Verdict::Violation) + count(Verdict::TooSlow),
        count(Verdict::Inconclusive),
    );
    let cases: String = all.iter().map(Checked::test_case).collect();
    let xml: String = format!(
        "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuites>\n\
         <testsuite name=\"kv verify\" tests=\"{tests}\" failures=\"{failures}\" errors=\"{errors}\">\n\
         {cases}</testsuite>\n</testsuites>\n"
    );
    fs::write(directory.join("junit.xml"), xml)
}

pub(super) fn print(
    all: &[Checked],
    fault_count: u64,
    directory: Option<&Path>,
    style: Style,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    let verdict: Verdict = all.iter().map(|it| it.verdict).max().unwrap_or(Verdict::Inconclusive);
    let (mut text, mut workloads): (String, Vec<Json>) = Default::default();
    for checked in all.iter().filter(|it| it.verdict == Verdict::Violation) {
        _ = writeln!(text, "{}", checked.recording.report(&checked.finding));
    }
    for checked in all {
        let Checked {
            workload,
            counts: Counts { ok, failed, unknown, .. },
            service,
            verdict,
            summary,
            ..
        } = checked;
        let name: &str = workload.name();
        _ = writeln!(
            text,
            "{name:13} {ok} ok, {failed} failed, {unknown} unknown: {}",
            printable(summary)
        );
        _ = writeln!(text, "{:13} {}", "", service.text());
        workloads.push(json!({
            "name": name, "verdict": verdict.name(), "summary": summary, "ok": ok, "failed": failed, "unknown": unknown,
            "service": service.json(), "explanation": checked.recording.explain(&checked.finding),
        }));
    }
    let is_noticed =
        |round: &u64| all.iter().any(|it| it.service.noticed.get(*round as usize) == Some(&true));
    let noticed_count = (0..fault_count).filter(is_noticed).count() as u64;
    let remark = match fault_count - noticed_count {
        0 => String::new(),
        _ if noticed_count == 0 => {
            ", but no client noticed any; check that the command has an effect".into()
        }
        count => format!(", of which no client noticed {count}"),
    };
    _ = writeln!(text, "faults        {fault_count}{remark}");
    let files: Option<String> = directory.map(crate::notation::path);
    text.extend(files.iter().map(|directory| format!("files         {directory}\n")));
    text += &format!("verdict       {}", verdict.name());
    let json: Json = json!({
        "verdict": verdict.name(), "workloads": workloads, "faults": fault_count,
        "faults_noticed": noticed_count, "files": files,
    });
    let printed: Result<ExitCode, Failure> = style.print(&text, &json, out);
    // A closed pipe counts as a success, and must not turn a violation into one.
    match verdict {
        Verdict::Pass => printed,
        Verdict::Inconclusive => Ok(ExitCode::Unknown),
        Verdict::TooSlow | Verdict::Violation => Ok(ExitCode::No),
    }
}
