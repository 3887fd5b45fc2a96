//! The workload `redis-settings`: default TTLs, size limits and tables as a Redis client meets them.
//!
//! Client 0 is an operator, who creates the databases. Client 1 then runs each case once, sent in a way that the seed
//! chooses: as single commands, in a pipeline, in `MULTI` or in a script. All ways must give the same result.

use std::collections::VecDeque;
use std::time::Duration;

use kv_gate::{ClientId, Reply};
use kv_router::{Call, CallError};
use kv_sql::Engine;
use kv_task::{Store as _, answer, catalog};
use kv_types::keyspace::{KeyspaceChange, Setting};
use kv_types::op::{Key, Value, WriteOp};

use super::{MILLISECOND, Port, Program, name_of, spawn, words};
use crate::engine::{Boot, Completion, Draw as _, Outbox, Rng, Violation};
use crate::kv::clients::caller::Caller;
use crate::kv::clients::client::Share;
use crate::kv::clients::tasks::{self, Event, Proof, Recorder, Store};
use crate::kv::clients::workload::{History, Workload};
use crate::kv::note::Note;
use crate::scenario::{Scenario, WorkloadKind};

const NAME: &str = "redis-settings";
const PAUSE: Duration = Duration::from_millis(200);

/// Commands, and the reply to the last one. Database 1 has a default TTL of 100 s, 2 a limit of 1,000 bytes, and 3 was
/// dropped while it had a table. `FILL` stands for appends until the limit is reached.
const CASES: [(&str, &str); 21] = [
    ("SELECT 1", "OK"),
    ("HSET greater a 1; EXPIRE greater 5000 GT", "1"),
    ("HSET present a 1; EXPIRE present 5000 XX", "1"),
    ("HSET absent a 1; EXPIRE absent 5000 NX", "0"),
    ("SET kept v; PERSIST kept", "1"),
    ("COPY kept copy; RENAME kept renamed", "OK"),
    ("TTL copy", "-1"),
    ("TTL renamed", "-1"),
    ("SELECT 2", "OK"),
    ("SETRANGE padded 5000000 x", "OOM"),
    ("SETBIT padded 5000000 1", "OOM"),
    ("XGROUP CREATE s g 0 MKSTREAM; XADD s 1-1 a 1; XADD s 1-2 a 1; XADD s 1-3 a 1", "1-3"),
    ("SET other 1234", "OK"),
    ("FILL", "OOM"),
    ("XREADGROUP GROUP g consumer STREAMS s >", "s 1-1 a 1 1-2 a 1 1-3 a 1"),
    ("SET other 123", "OK"),
    ("XADD s 1-4 a 1", "OOM"),
    ("XACK s g 1-1 1-2 1-3", "3"),
    ("SELECT 3", "OK"),
    ("SELECT 0", "OK"),
    ("SET done 1", "OK"),
];

#[derive(Debug)]
pub(in crate::kv::workloads) struct Settings;

impl Workload for Settings {
    fn kind(&self) -> WorkloadKind {
        WorkloadKind { uses: &[], ..WorkloadKind::new(NAME, 1) }
    }

    fn check(&self, scenario: &Scenario) -> Result<(), String> {
        let is_calm: bool = scenario.faults.is_empty() && scenario.beside.is_empty();
        if is_calm && scenario.workload.clients == 2 && scenario.cluster.shards == 1 {
            return Ok(());
        }
        Err(format!(
            "`{NAME}` expects exact replies, so it needs two clients, one shard, no faults and no `beside`"
        ))
    }

    fn client(&self, scenario: &Scenario, boot: Boot) -> Box<dyn Caller> {
        let (own, share) = (scenario.clone(), Share::new(scenario, &boot));
        if share.client > 0 {
            let mut rng = Rng::fork(boot.seed, "operations", 0);
            let steps = CASES.iter().flat_map(|case| steps_of(*case, &mut rng)).collect();
            let is_ready = false;
            return spawn(scenario, &boot, |port, _| User {
                id: port.open(),
                steps,
                is_ready,
                awaited: None,
                due_at: 0,
            });
        }
        tasks::client(scenario, &boot, |store| async move {
            let mistake = operate(&store).await.unwrap_or_else(|error| Some(error.to_string()));
            tasks::judge(&store, NAME, Some(Proof::Query), mistake);
            // The cases take a few seconds, and a valid run needs more operations than they have.
            while store.next_operation(30 * MILLISECOND, &mut Rng::fork(0, "idle", 0)).await {
                _ = tasks::timestamp(&store).await;
            }
            tasks::finish(&store, &own, share).await;
        })
    }

    fn history(&self, _scenario: &Scenario) -> Box<dyn History> {
        Recorder::of(&[(NAME, &[Proof::OwnCommit, Proof::Query])])
    }
}

/// Creates the databases, waits for the user, and returns the mistake if the new database 3 has a table.
async fn operate(store: &Store) -> Result<Option<String>, kv_sql::Error<CallError>> {
    while !catalog::time(store).await.is_ok_and(|time| time.step_max_ms.is_some()) {
        store.sleep(PAUSE).await;
    }
    let change = |change: KeyspaceChange| store.call(Call::ChangeKeyspace(change));
    let settings = [
        Setting::DefaultTtlMs(Some(100_000)),
        Setting::BytesMax(Some(1_000)),
        Setting::BytesMax(None),
    ];
    for (number, setting) in (1..).zip(settings) {
        change(KeyspaceChange::Create(format!("db{number}"), vec![setting]))
            .await
            .map_err(kv_sql::Error::Store)?;
    }
    let session = || async {
        let catalog = catalog::keyspaces(store).await.map_err(kv_sql::Error::Store)?.catalog;
        Ok::<_, kv_sql::Error<CallError>>(
            Engine::default().session(store.clone(), catalog.named("db3")?.id),
        )
    };
    session().await?.query("CREATE TABLE old (n INTEGER)", &[]).await?;
    // As a client of 0.3.0 drops it, which leaves the table's definition in place.
    change(KeyspaceChange::Purge("db3".into())).await.map_err(kv_sql::Error::Store)?;
    // The shard takes a moment to learn of the settings.
    store.sleep(10 * PAUSE).await;
    let ready = WriteOp::Put { key: Key::new("ready"), value: Value::string("1") };
    store.call(Call::Write(ready)).await.map_err(kv_sql::Error::Store)?;
    while !store
        .call(Call::Get { key: Key::new("done") })
        .await
        .is_ok_and(|it| answer::found(it).is_some())
    {
        store.sleep(PAUSE).await;
    }
    let tables = session().await?.tables().await?;
    Ok(tables
        .iter()
        .any(|table| table.name == "old")
        .then(|| "a new database has inherited a table".to_owned()))
}

/// Commands that are sent together, and the expected reply to the last one; none if any will do.
type Step = (Vec<Vec<String>>, Option<&'static str>);

fn steps_of((case, expected): (&str, &'static str), rng: &mut Rng) -> Vec<Step> {
    let split = |command: &str| command.split(' ').map(str::to_owned).collect::<Vec<String>>();
    let mut commands: Vec<Vec<String>> = case.split("; ").map(split).collect();
    let mut way: u64 = if case.starts_with("SELECT") { 0 } else { rng.below(4) };
    if case == "FILL" {
        (commands, way) = (vec![split("APPEND fill 12345678901234567890"); 50], 0);
    }
    match way {
        0 => {
            let last: Vec<String> = commands.pop().expect("a case has a command");
            let earlier = commands.into_iter().map(|command| (vec![command], None));
            earlier.chain([(vec![last], Some(expected))]).collect()
        }
        1 => vec![(commands, Some(expected))],
        2 => vec![([vec![split("MULTI")], commands, vec![split("EXEC")]].concat(), Some(expected))],
        _ => {
            let call =
                |command: &Vec<String>| format!("last = redis.call('{}')", command.join("','"));
            let calls: Vec<String> = commands.iter().map(call).collect();
            let script: String = format!("local last {} return last", calls.join(" "));
            vec![(vec![vec!["EVAL".into(), script, "0".into()]], Some(expected))]
        }
    }
}

#[derive(Debug)]
struct User {
    id: ClientId,
    steps: VecDeque<Step>,
    is_ready: bool,
    awaited: Option<Step>,
    due_at: u64,
}

fn text_of(reply: &Reply, is_exec: bool) -> String {
    match reply {
        Reply::Array(replies) if is_exec => {
            replies.last().map(|last| text_of(last, false)).unwrap_or_default()
        }
        Reply::Error(text) if text.contains("OOM") => "OOM".into(),
        Reply::Error(text) => name_of(text).into(),
        Reply::Status(text) => text.to_string(),
        _ => words(reply).join(" "),
    }
}

impl Program for User {
    fn step(&mut self, now: u64, port: &mut Port, goes_on: bool, out: &mut Outbox<Note>) {
        if let Some((commands, expected)) = &self.awaited {
            let Some(replies) = port.take(self.id, commands.len()) else { return };
            let found: String = text_of(&replies[commands.len() - 1], commands[0][0] == "MULTI");
            out.note(Note::Client(Box::new(Event::Ended(Completion::Ok))));
            if !self.is_ready {
                (self.is_ready, self.due_at) = (found == "1", now + 200 * MILLISECOND);
            } else if expected.is_some_and(|expected| expected != found) {
                let detail: String =
                    format!("{commands:?} ends with {:?}, not {expected:?}", replies.last());
                out.note(Note::Client(Box::new(Violation { check: NAME, detail })));
            } else {
                out.note(Note::Client(Box::new(Event::Held(Proof::OwnCommit))));
            }
            self.awaited = None;
        }
        if goes_on && self.due_at <= now {
            let poll: Step = (vec![vec!["GET".into(), "ready".into()]], None);
            self.awaited = if self.is_ready { self.steps.pop_front() } else { Some(poll) };
            self.awaited.iter().for_each(|(commands, _)| port.send(self.id, commands));
        }
    }

    fn due_at(&self) -> Option<u64> {
        (self.awaited.is_none() && !self.steps.is_empty()).then_some(self.due_at)
    }

    fn is_idle(&self) -> bool {
        self.awaited.is_none()
    }
}
