//! Transcripts: fixed sequences of requests, each with the response that it must get.
//!
//! The random workloads draw from a small part of each language, and the reference model for Redis shares the
//! frontend's code. Transcripts cover the rest, including invalid requests, with responses from another implementation.
//!
//! In a file, an empty line separates transcripts, and a line break or ` ; ` separates steps. A step is
//! `REQUEST => RESPONSE`, where `...` in the response matches any text. Lines that begin with `#` are comments.

/// A request and its expected response.
#[derive(Clone, Copy, Debug)]
pub(super) struct Step {
    pub(super) request: &'static str,
    response: &'static str,
}

/// The transcripts of a file.
pub(super) fn parse(file: &'static str) -> Vec<Vec<Step>> {
    let step = |text: &'static str| {
        let (request, response) = text.split_once(" => ").expect("every step has a response");
        Step { request, response }
    };
    let transcript = |paragraph: &'static str| -> Vec<Step> {
        let lines = paragraph.lines().filter(|line| !line.starts_with('#'));
        lines.flat_map(|line| line.split(" ; ")).map(step).collect()
    };
    file.split("\n\n").map(transcript).filter(|steps| !steps.is_empty()).collect()
}

impl Step {
    /// A description of the difference, if `actual` is not the expected response.
    pub(super) fn mismatch(&self, actual: &str) -> Option<String> {
        let Self { request, response } = self;
        (!matches(response, actual))
            .then(|| format!("`{request}` returned `{actual}` instead of `{response}`"))
    }
}

fn matches(pattern: &str, text: &str) -> bool {
    let Some((start, rest)) = pattern.split_once("...") else { return pattern == text };
    text.strip_prefix(start).is_some_and(|text| {
        (0..=text.len()).filter_map(|skipped| text.get(skipped..)).any(|text| matches(rest, text))
    })
}
