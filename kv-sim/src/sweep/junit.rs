//! The results of a sweep as JUnit XML, which CI servers show: a case for each scenario, and one for each seed that
//! has not passed.

use std::fmt::Write as _;

use kv_check::report::xml_escaped as escaped;

use crate::report::{Report, Verdict};

/// `passed` has the scenarios with their numbers of good seeds and their seconds, and `broken` a promise that the
/// sweep as a whole has broken.
pub(super) fn to_xml(
    passed: &[(&str, u64, f64)],
    findings: &[Report],
    broken: Option<&str>,
) -> String {
    let mut cases = String::new();
    let mut case = |class: &str, name: &str, seconds: f64, body: &str| {
        let class: String = escaped(class);
        _ = writeln!(
            cases,
            r#"<testcase classname="{class}" name="{name}" time="{seconds:.3}">{body}</testcase>"#
        );
    };
    for (scenario, count, seconds) in passed {
        case(scenario, "other seeds", *seconds, &format!("<system-out>{count} pass</system-out>"));
    }
    for (report, check) in
        findings.iter().filter_map(|report| Some((report, report.first_finding()?)))
    {
        let tag: &str = if report.verdict == Verdict::Fail { "failure" } else { "error" };
        let [name, detail, rerun] =
            [&check.name, &check.detail, &report.reproduce].map(|it| escaped(it));
        let body: String = format!(r#"<{tag} type="{name}" message="{detail}">{rerun}</{tag}>"#);
        case(&report.scenario, &format!("seed {}", report.seed), report.cpu_seconds, &body);
    }
    broken
        .iter()
        .for_each(|it| case("sweep", "all seeds", 0.0, &format!(r#"<failure message="{it}"/>"#)));
    let errors: usize = findings.iter().filter(|report| report.verdict != Verdict::Fail).count();
    let failures: usize = findings.len() - errors + usize::from(broken.is_some());
    let tests: usize = passed.len() + failures + errors;
    format!(
        "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuites>\n\
         <testsuite name=\"kv-sim\" tests=\"{tests}\" failures=\"{failures}\" errors=\"{errors}\">\n\
         {cases}</testsuite>\n</testsuites>\n"
    )
}
