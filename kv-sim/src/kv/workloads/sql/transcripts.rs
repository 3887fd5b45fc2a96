//! The workload `sql-transcripts`: clients replay the [transcripts](transcript) of `transcripts.txt`.
//!
//! Each session has a new keyspace. All results must match up to the first error that reports an outage.

use kv_router::{Call, CallError};
use kv_sql::{Engine, Error, Session};
use kv_task::{Store as _, StoreError as _, answer};
use kv_types::index::Scalar;
use kv_types::keyspace::KeyspaceChange;

use super::Result;
use crate::engine::{Boot, Draw as _, Rng};
use crate::kv::clients::caller::Caller;
use crate::kv::clients::client::{Pace, Share};
use crate::kv::clients::tasks::{self, Event, Proof, Recorder, Store};
use crate::kv::clients::workload::{History, Workload};
use crate::kv::workloads::transcript::{self, Step};
use crate::scenario::{Scenario, WorkloadKind};

const NAME: &str = "sql-transcripts";
const FILE: &str = include_str!("transcripts.txt");

#[derive(Debug)]
pub(in crate::kv::workloads) struct Transcripts;

impl Workload for Transcripts {
    fn kind(&self) -> WorkloadKind {
        WorkloadKind { uses: &[], rate_per_client: Some(1.0), ..WorkloadKind::new(NAME, 1) }
    }

    fn client(&self, scenario: &Scenario, boot: Boot) -> Box<dyn Caller> {
        let (mut share, mut pace) =
            (Share::new(scenario, &boot), Pace::new(scenario, &boot, "pace"));
        let (mut rng, own) = (Rng::fork(boot.seed, "operations", 0), scenario.clone());
        let transcripts: Vec<Vec<Step>> = transcript::parse(FILE);
        tasks::client(scenario, &boot, |store| async move {
            while store.next_operation(pace.pause(), &mut rng).await {
                let keyspace: String = format!("session{}", share.value());
                let steps: &[Step] = &transcripts[rng.index(transcripts.len())];
                // Tiny pages put page boundaries into the small tables.
                let engine: Engine = Engine::default().with_page_rows(rng.between(1, 5) as u32);
                if replay(&store, &engine, &keyspace, steps).await.is_some() {
                    tasks::note(&store, Event::Held(Proof::Query));
                }
                // Keyspaces and indexes are limited, so none may stay.
                let drop = Call::ChangeKeyspace(KeyspaceChange::Drop(keyspace));
                while store.call(drop.clone()).await.is_err() && !store.is_final() {
                    store.sleep(std::time::Duration::from_millis(100)).await;
                }
            }
            tasks::finish(&store, &own, share).await;
        })
    }

    fn history(&self, _scenario: &Scenario) -> Box<dyn History> {
        Recorder::of(&[(NAME, &[Proof::Query])])
    }
}

/// Runs a transcript in a new keyspace. Returns none if an outage or the liveness phase ends it early.
async fn replay(store: &Store, engine: &Engine, keyspace: &str, steps: &[Step]) -> Option<()> {
    let create = KeyspaceChange::Create(keyspace.into(), Vec::new());
    store.call(Call::ChangeKeyspace(create)).await.ok()?;
    let view = answer::keyspaces(store.call(Call::Keyspaces).await.ok()?);
    let mut sql: Session<Store> =
        engine.session(store.clone(), view.catalog.named(keyspace).ok()?.id);
    for step in steps.iter().take_while(|_| !store.is_final()) {
        let actual: String = match run(&mut sql, step.request).await {
            Ok(text) => text,
            Err(Error::Mistake(_)) => "mistake".into(),
            Err(Error::Store(
                CallError::OutcomeForgotten { .. }
                | CallError::Refused(kv_types::wire::Refusal::NoSpace { .. }),
            )) => return None,
            Err(error) if error.may_pass() => return None,
            Err(error) => {
                error.kind().map_or_else(|| error.to_string(), |kind| format!("{kind:?}"))
            }
        };
        let mismatch = step.mismatch(&actual).map(|text| format!("in keyspace {keyspace}, {text}"));
        tasks::judge(store, NAME, None, mismatch);
    }
    (!store.is_final()).then_some(())
}

/// The result of a statement in the notation of the file.
async fn run(sql: &mut Session<Store>, statement: &str) -> Result<String> {
    let rows = sql.query(statement, &[]).await?;
    // A table is created even if an outage prevents the sampling of its keys.
    if rows.warnings().iter().any(|warning| warning.starts_with("could not check")) {
        return Err(Error::Store(CallError::Unavailable { last: None }));
    }
    if rows.columns().is_empty() {
        return Ok(match rows.changed_count() {
            Some(count) => format!("{count} changed"),
            None if rows.warnings().is_empty() => "ok".into(),
            None => "ok with warnings".into(),
        });
    }
    let value = |value: Scalar| match value {
        Scalar::Null => "NULL".into(),
        Scalar::Integer(number) => number.to_string(),
        Scalar::Float(number) => format!("{number:?}"),
        Scalar::Text(text) => format!("'{}'", String::from_utf8_lossy(&text)),
        other => format!("{other:?}"),
    };
    let row =
        |row: Vec<Scalar>| format!("({})", Vec::from_iter(row.into_iter().map(value)).join(", "));
    let rows: Vec<String> = rows.all().await?.into_iter().map(row).collect();
    Ok(if rows.is_empty() { "no rows".into() } else { rows.join(" ") })
}
