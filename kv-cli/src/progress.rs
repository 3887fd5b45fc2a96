//! The progress of a long command, on standard error if that is a terminal.

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};

use crate::format::Format;

/// A bar, or without a `total` a counter. It disappears when it is dropped.
pub(crate) fn bar(format: Format, label: &'static str, total: Option<u64>) -> ProgressBar {
    let (bar, template) = match total {
        _ if format == Format::Json => return ProgressBar::hidden(),
        Some(total) => {
            (ProgressBar::new(total), "{human_pos} of {human_len} {msg} {wide_bar} {eta} left")
        }
        None => (ProgressBar::no_length(), "{human_pos} {msg}, {elapsed}"),
    };
    let style = ProgressStyle::with_template(template).expect("the templates are valid");
    bar.with_style(style).with_message(label).with_finish(ProgressFinish::AndClear)
}
