//! Upserts, updates and deletes, and a model of what they do. It shares no code with kv-sql.
//!
//! All clients write the same few rows. After a commit, the model applies the statements to plain reads from just
//! before its timestamp. That must give their `RETURNING` rows, and the plain reads at the timestamp. Other writes
//! store 0.5 in the integer column `m`, and no statement that would destroy it may commit.

use std::collections::BTreeMap;

use kv_router::{Call, CallError};
use kv_sql::{Error, Session};
use kv_task::{Store as _, answer, join_all};
use kv_types::id::Timestamp;
use kv_types::op::Key;
use kv_types::values::{HashOp, Lifetime, Only, Op, Output, StringOp};
use serde_json::{Value, json};

use super::model::{Condition, Record, Table};
use super::{Proof, Result, Store, tasks};
use crate::engine::{Draw as _, Rng};

pub(super) const TABLES: [Table; 2] = [
    Table { name: "a", source: "HASH", prefix: "a/" },
    Table { name: "b", source: "JSON", prefix: "b/" },
];
const ID_COUNT: u64 = 8;
const FIELDS: [&str; 3] = ["g", "m", "paid"];

/// The stored [`FIELDS`] of each id.
type State = BTreeMap<u64, [Value; 3]>;
/// The id, `g` and `m` of each changed row.
type Returned = Vec<(u64, Option<i64>, Option<i64>)>;

#[derive(Debug)]
enum Write {
    /// Ids with their groups; false for `DO NOTHING`.
    Upsert(Vec<(u64, u64)>, bool),
    Update(Condition),
    /// Deletes the last two rows that match.
    Delete(Condition),
    Repair,
}

impl Write {
    fn draw(rng: &mut Rng) -> Self {
        match rng.below(10) {
            0..4 => {
                let rows =
                    (0..=rng.below(6)).map(|_| (rng.below(ID_COUNT), rng.below(4))).collect();
                Self::Upsert(rows, rng.chance(700_000))
            }
            4..7 => Self::Update(Condition::draw(rng, 1)),
            7..9 => Self::Delete(Condition::draw(rng, 1)),
            _ => Self::Repair,
        }
    }

    fn text(&self, Table { name, .. }: Table) -> String {
        let statement: String = match self {
            Self::Upsert(rows, updates) => {
                let rows: Vec<String> =
                    rows.iter().map(|(id, g)| format!("({id}, {g}, 1, FALSE)")).collect();
                let action = if *updates {
                    "UPDATE SET g = excluded.g, m = m + 1, paid = TRUE"
                } else {
                    "NOTHING"
                };
                format!(
                    "INSERT INTO {name} (id, g, m, paid) VALUES {} ON CONFLICT (id) DO {action}",
                    rows.join(", ")
                )
            }
            Self::Update(condition) => {
                format!(
                    "UPDATE {name} SET g = (g + 1) % 4, m = m + 1, paid = TRUE WHERE {}",
                    condition.text()
                )
            }
            Self::Delete(condition) => {
                format!(
                    "DELETE FROM {name} WHERE m ISNULL OR {} ORDER BY id DESC LIMIT 2",
                    condition.text()
                )
            }
            Self::Repair => format!("UPDATE {name} SET m = 0 WHERE unreadable(m) = '0.5'"),
        };
        statement + " RETURNING id, g, m"
    }

    /// Applies the statement; none if it must be rejected.
    fn apply(&self, state: &mut State) -> Option<Returned> {
        let holds = |condition: &Condition, id: u64, row: &[Value; 3]| {
            condition.truth(&Record { key: id.to_string(), n: None, g: row[0].as_i64() })
                == Some(true)
        };
        let updated =
            |row: &[Value; 3], g: u64| Some([json!(g), json!(row[1].as_i64()? + 1), json!(true)]);
        let mut returned = Returned::new();
        let mut report =
            |id: u64, row: &[Value; 3]| returned.push((id, row[0].as_i64(), row[1].as_i64()));
        match self {
            Self::Upsert(rows, updates) => {
                for &(id, g) in rows {
                    let row: [Value; 3] = match state.get(&id) {
                        None => [json!(g), json!(1), json!(false)],
                        Some(old) if *updates => updated(old, g)?,
                        Some(_) => continue,
                    };
                    report(id, &row);
                    state.insert(id, row);
                }
            }
            Self::Update(condition) => {
                for (id, row) in state.iter_mut().filter(|(id, row)| holds(condition, **id, row)) {
                    *row = updated(row, (row[0].as_u64()? + 1) % 4)?;
                    report(*id, row);
                }
            }
            Self::Delete(condition) => {
                let rows = state.clone().into_iter().rev();
                for (id, row) in
                    rows.filter(|(id, row)| row[1].is_f64() || holds(condition, *id, row)).take(2)
                {
                    holds(condition, id, &row).then(|| report(id, &row))?;
                    state.remove(&id);
                }
            }
            Self::Repair => {
                for (id, row) in state.iter_mut().filter(|(_, row)| row[1].is_f64()) {
                    row[1] = json!(0);
                    report(*id, row);
                }
            }
        }
        returned.sort_unstable();
        Some(returned)
    }
}

pub(super) async fn create_tables(sql: &mut Session<Store>) -> Result {
    for Table { name, source, .. } in TABLES {
        let columns: &str =
            "id INT PRIMARY KEY, g INT NOT NULL, m INT, paid BOOLEAN, n INT, t VARCHAR(8)";
        sql.query(&format!("CREATE TABLE IF NOT EXISTS {name} ({columns}) ON {source}"), &[])
            .await?;
    }
    Ok(())
}

/// Runs and checks a transaction, or stores an unreadable value.
pub(super) async fn run(
    store: &Store,
    rng: &mut Rng,
    sql: &mut Session<Store>,
    table: Table,
) -> Result {
    if rng.chance(100_000) {
        return store_unreadable(store, table, rng.below(ID_COUNT)).await.map_err(Error::Store);
    }
    let writes: Vec<Write> = (0..=rng.below(3)).map(|_| Write::draw(rng)).collect();
    let texts: Vec<String> = writes.iter().map(|write| write.text(table)).collect();
    let (returned, at): (Vec<Returned>, Timestamp) = match commit(sql, &texts).await {
        Ok((returned, Some(at))) => (returned, at),
        Err(error) if !error.to_string().contains("cannot read '0.5'") => return Err(error),
        // Without a write there is no timestamp to compare at.
        _ => return Ok(()),
    };
    let before: State = read(store, table, Timestamp(at.0 - 1)).await.map_err(Error::Store)?;
    let after: State = read(store, table, at).await.map_err(Error::Store)?;
    let mut state: State = before.clone();
    let expected: Option<Vec<Returned>> =
        writes.iter().map(|write| write.apply(&mut state)).collect();
    let mistake: Option<String> = (expected.as_ref() != Some(&returned) || state != after).then(|| {
        format!("at {at}, {texts:?} on {before:?} gave {returned:?} and {after:?}, not {expected:?} and {state:?}")
    });
    tasks::judge(store, "writes", Some(Proof::OwnCommit), mistake);
    Ok(())
}

async fn commit(
    sql: &mut Session<Store>,
    texts: &[String],
) -> Result<(Vec<Returned>, Option<Timestamp>)> {
    let (mut all, mut at): (Vec<Returned>, Option<Timestamp>) = (Vec::new(), None);
    if texts.len() > 1 {
        sql.query("BEGIN", &[]).await?;
    }
    for text in texts {
        let rows = sql.query(text, &[]).await?;
        at = rows.timestamp();
        let mut returned: Returned = rows.typed().await?;
        returned.sort_unstable();
        all.push(returned);
    }
    if sql.is_in_transaction() {
        at = sql.query("COMMIT", &[]).await?.timestamp();
    }
    Ok((all, at))
}

fn call(table: Table, id: u64, op: Op, at: Option<Timestamp>) -> Call {
    Call::Run { key: Key::new(format!("{}{id}", table.prefix)), op: op.into(), at }
}

async fn store_unreadable(
    store: &Store,
    table: Table,
    id: u64,
) -> std::result::Result<(), CallError> {
    let op: Op = if table.source == "JSON" {
        Op::String(StringOp::Set(r#"{"g":0,"m":0.5}"#.into(), Only::Always, Lifetime::Default))
    } else {
        Op::Hash(HashOp::Set(
            vec![("g".into(), "0".into()), ("m".into(), "0.5".into())],
            Only::Always,
        ))
    };
    store.call(call(table, id, op, None)).await.map(drop)
}

async fn read(store: &Store, table: Table, at: Timestamp) -> std::result::Result<State, CallError> {
    let op: Op = if table.source == "JSON" {
        Op::String(StringOp::Get)
    } else {
        Op::Hash(HashOp::Get(FIELDS.map(Into::into).into()))
    };
    let reads: Vec<_> =
        (0..ID_COUNT).map(|id| store.call(call(table, id, op.clone(), Some(at)))).collect();
    let parse = |bytes: &[u8]| {
        serde_json::from_slice::<Value>(bytes).expect("all documents and fields are JSON")
    };
    let mut state = State::new();
    for (id, reply) in (0..).zip(join_all(reads).await) {
        let row: [Value; 3] = match answer::done(reply?).result? {
            Output::Bytes(document) => FIELDS.map(|name| parse(&document)[name].clone()),
            Output::Values(fields) if fields.iter().any(Option::is_some) => {
                [0, 1, 2].map(|place| fields[place].as_deref().map_or(Value::Null, parse))
            }
            _ => continue,
        };
        state.insert(id, row);
    }
    Ok(state)
}
