//! The workload `redis-transcripts`: connections replay the [transcripts](transcript) of `transcripts.txt`.
//!
//! Each session has keys of its own and is sent as one pipeline, in random pieces. However the frontend groups and
//! retries the commands, all replies must match up to the first one that reports an outage.

use kv_gate::Reply;

use super::connections::{Connections, Exchange, Plan, Planner};
use super::record::{Record, Run};
use super::{MILLISECOND, spawn};
use crate::engine::{Boot, Check, Draw as _, Rng};
use crate::kv::checks::verdicts::dated;
use crate::kv::clients::caller::Caller;
use crate::kv::clients::client::Share;
use crate::kv::clients::workload::{History, Workload};
use crate::kv::workloads::transcript::{self, Step};
use crate::scenario::{Scenario, WorkloadKind};

const NAME: &str = "redis-transcripts";
const FILE: &str = include_str!("transcripts.txt");
/// The commands before a transcript: `ECHO` with the prefix of the session, and `SELECT`.
const HEADER_COUNT: usize = 2;
/// The clients that have two of the databases 1 to 14 to themselves.
const OWNER_COUNT: u64 = 7;

#[derive(Debug)]
pub(in crate::kv::workloads) struct Transcripts;

impl Workload for Transcripts {
    fn kind(&self) -> WorkloadKind {
        WorkloadKind { uses: &[], ..WorkloadKind::new(NAME, 1) }
    }

    fn check(&self, scenario: &Scenario) -> Result<(), String> {
        match scenario.beside.is_empty() {
            true => Ok(()),
            false => Err(format!("`{NAME}` may flush the default keyspace, so it must run alone")),
        }
    }

    fn client(&self, scenario: &Scenario, boot: Boot) -> Box<dyn Caller> {
        spawn(scenario, &boot, |_, share| {
            let has_empty_databases: bool = share.client < OWNER_COUNT;
            let transcripts: Vec<Vec<Step>> = transcript::parse(FILE);
            Connections::new(Sessions { transcripts, share, has_empty_databases }, boot.seed)
        })
    }

    fn history(&self, _scenario: &Scenario) -> Box<dyn History> {
        Record::boxed(judge)
    }
}

#[derive(Debug)]
struct Sessions {
    transcripts: Vec<Vec<Step>>,
    share: Share,
    /// The first transcript needs whole databases, which a delayed command of an earlier session could still change.
    has_empty_databases: bool,
}

impl Planner for Sessions {
    const CONNECTION_COUNT: usize = 2;

    fn plan(&mut self, now: u64, _connection: usize, rng: &mut Rng) -> Option<Plan> {
        // Sessions are long, so most turns are skipped. At startup the only try of the first transcript would fail.
        if now < 3_000 * MILLISECOND || rng.chance(880_000) {
            return None;
        }
        let number: usize = match std::mem::take(&mut self.has_empty_databases) {
            true => 0,
            false => 1 + rng.index(self.transcripts.len() - 1),
        };
        let prefix: String = format!("t{number}_{}_", self.share.value());
        let [first, second] = [1, 2].map(|offset| (2 * self.share.client + offset).to_string());
        let command = |step: &Step| {
            let text: String = step.request.replace('~', "\t").replace("\\n", "\n");
            text.replace('@', &prefix).replace("DB1", &first).replace("DB2", &second)
        };
        // A pipeline continues after a failed `SELECT`, so `FLUSHDB` can hit database 0. No checked key is there.
        let database: u8 = if number == 0 { 0 } else { 15 };
        let mut commands: Vec<String> =
            vec![format!("ECHO {prefix}"), format!("SELECT {database}")];
        commands.extend(self.transcripts[number].iter().map(command));
        commands.push("RESET".into());
        Some(Plan::of(commands))
    }
}

fn judge(run: &Run<'_>) -> Vec<Check> {
    let transcripts: Vec<Vec<Step>> = transcript::parse(FILE);
    let mut complete_counts: Vec<usize> = vec![0; transcripts.len()];
    for Exchange { commands, replies, .. } in run.exchanges {
        let Some((_, echo)) = commands.first() else { continue };
        let prefix: &str = &echo["ECHO ".len()..];
        let number: Option<usize> = prefix[1..].split('_').next().and_then(|it| it.parse().ok());
        let number: usize = number.expect("a prefix begins with the number of its transcript");
        let known = replies.iter().take_while(|(_, reply)| !is_outage(reply)).skip(HEADER_COUNT);
        for (step, (at, reply)) in transcripts[number].iter().zip(known.clone()) {
            // If the keys cannot be counted in time, `INFO` shows the previous counts.
            if step.request == "INFO keyspace"
                && !run.scenario.faults.is_empty()
                && !run.is_calm(commands[0].0, *at)
            {
                continue;
            }
            if let Some(mismatch) = step.mismatch(&text_of(reply).replace(prefix, "@")) {
                let detail: String = format!("with the prefix {prefix}, {mismatch}");
                return vec![Check::fail(NAME, dated(*at, detail))];
            }
        }
        complete_counts[number] += usize::from(known.count() >= transcripts[number].len());
    }
    let detail: String = format!("complete sessions of each transcript: {complete_counts:?}");
    // The first transcript has one try per client, which a single early fault can end.
    vec![match complete_counts[1..].contains(&0) {
        true => Check::invalid(NAME, format!("too few {detail}")),
        false => Check::pass(NAME, detail),
    }]
}

fn is_outage(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(text) if text.starts_with("OOM no space"))
        || ["-UNKNOWN", "-CLUSTERDOWN", "-TRYAGAIN", "-LOADING"].contains(&text_of(reply).as_str())
}

/// A reply in the notation of the file.
fn text_of(reply: &Reply) -> String {
    let joined = |items: Vec<&Reply>| Vec::from_iter(items.into_iter().map(text_of)).join(" ");
    match reply {
        Reply::Status(text) => text.to_string(),
        Reply::Error(text) => format!("-{}", super::name_of(text)),
        Reply::Int(number) => number.to_string(),
        Reply::Double(number) => number.to_string(),
        Reply::Bool(is_true) => is_true.to_string(),
        Reply::Null | Reply::NullArray => "nil".into(),
        Reply::Bulk(bytes) => format!("\"{}\"", bytes.escape_ascii()),
        Reply::Verbatim(text) => format!("\"{}\"", text.as_bytes().escape_ascii()),
        Reply::Array(items) | Reply::Set(items) | Reply::Push(items) | Reply::Several(items) => {
            format!("[{}]", joined(items.iter().collect()))
        }
        Reply::Map(pairs) | Reply::Pairs(pairs) => {
            format!("{{{}}}", joined(pairs.iter().flat_map(|(key, value)| [key, value]).collect()))
        }
    }
}
