//! `kv top`: the cluster on one screen, drawn anew every second.
//!
//! The terminal keeps its modes, so that it is usable however the program ends.

use std::io::Write;
use std::thread;
use std::time::{Duration, Instant};

use bytesize::ByteSize;
use console::{Term, style, truncate_str};
use kv_types::observe::{Activity, Health, NodeView, Overview, time};

use super::parts;
use crate::exit::ExitCode;
use crate::failure::Failure;
use crate::format::Format;
use crate::output::print_table;
use crate::session::Session;

const INTERVAL: Duration = Duration::from_secs(1);
/// The seconds in a line of history.
const HISTORY_CHARS: usize = 50;
/// The most slow requests on the screen.
const SLOW_MAX: usize = 5;

/// Shows the cluster `count` times. Without a count a terminal gets it until Ctrl-C, all others once.
pub(crate) fn top(
    session: &Session,
    count: Option<u64>,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    let is_json = session.style.format == Format::Json;
    let is_screen = session.style.is_terminal && !is_json && !session.is_prompt;
    let mut due = Instant::now();
    for turn in 0..count.unwrap_or(if is_screen { u64::MAX } else { 1 }) {
        thread::sleep(due.saturating_duration_since(Instant::now()));
        due = Instant::now() + INTERVAL;
        let mut text: Vec<u8> = Vec::new();
        match session.client.overview() {
            Ok(all) if is_json => writeln!(text, "{}", serde_json::json!(all))?,
            Ok(all) => print(&all, &mut text)?,
            // A person watches just when things go wrong.
            Err(error) if is_screen && turn > 0 => writeln!(text, "{}", style(error).red())?,
            Err(error) => return Err(error.into()),
        }
        if is_screen {
            text = screen(&String::from_utf8_lossy(&text), turn == 0).into();
        }
        out.write_all(&text)?;
        out.flush()?;
    }
    Ok(ExitCode::Done)
}

/// The text cut to the terminal, to be written over the last one.
fn screen(text: &str, is_first: bool) -> String {
    const HOME: &str = "\x1b[H";
    const CLEAR_LINE: &str = "\x1b[2K";
    const CLEAR_BELOW: &str = "\x1b[J";
    let (rows, columns) = Term::stdout().size();
    let rows = usize::from(rows).saturating_sub(1);
    let cut = |line: &str| format!("{CLEAR_LINE}{}\n", truncate_str(line, columns.into(), "…"));
    // Earlier output scrolls away, and is not overwritten.
    let room = "\n".repeat(if is_first { rows } else { 0 });
    format!("{room}{HOME}{}{CLEAR_BELOW}", text.lines().take(rows).map(cut).collect::<String>())
}

fn print(all: &Overview, out: &mut dyn Write) -> Result<(), Failure> {
    writeln!(out, "{}: {}", style(all.cluster.escape_debug()).bold(), parts::summary(&all.now))?;
    for finding in &all.findings {
        writeln!(out, "{:9} {}", parts::severity(finding.severity), finding.text)?;
    }
    let (rates, most) = history(all, |second| second.rate);
    writeln!(out, "\nrequests {rates} up to {most}/s")?;
    let (times, most) = history(all, |second| second.p99_micros);
    writeln!(out, "p99      {times} up to {}\n", time(most))?;
    let head = ["NODE", "STATE", "LEADS", "LAG", "REQ/S", "P99", "SYNC", "MEMORY", "FREE"];
    let mut table: Vec<Vec<String>> = vec![head.map(String::from).into()];
    table.extend(all.nodes.iter().map(row));
    print_table(&table, out)?;
    writeln!(out)?;
    parts::stages(&all.now, out)?;
    parts::slow(&all.slow[..all.slow.len().min(SLOW_MAX)], out)
}

/// A figure of the last seconds as a line of blocks, and its highest value.
fn history(all: &Overview, read: fn(&Activity) -> u64) -> (String, u64) {
    const BLOCKS: [char; 9] = [' ', '▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
    let values = (0..HISTORY_CHARS).rev().map(|age| all.history.get(age).map_or(0, read));
    let most = values.clone().max().unwrap_or(0);
    let block = |value: u64| BLOCKS[value.saturating_mul(8).div_ceil(most.max(1)) as usize];
    (values.map(block).collect(), most)
}

fn row(node: &NodeView) -> Vec<String> {
    let state = match node.health {
        Health::Well => style("healthy").green(),
        Health::Troubled => style("troubled").yellow(),
        Health::Down => style("down").red(),
    };
    let mut row = vec![node.node.to_string(), state.to_string(), node.leader_count.to_string()];
    if let (Some(now), Some(host)) = (&node.now, &node.host) {
        row.extend([node.lag, now.rate].map(|count| count.to_string()));
        row.extend(
            [now.p99_micros, now.sync_micros].map(|it| if it > 0 { time(it) } else { "-".into() }),
        );
        row.extend([host.memory_bytes, host.free_bytes].map(|bytes| ByteSize(bytes).to_string()));
    }
    row
}
