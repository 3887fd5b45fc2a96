//! Building, dropping and reading indexes.

use std::ops::{Bound, RangeBounds as _};
use std::sync::Arc;

use bytes::Bytes;
use kv_index::Reader;
use kv_router::CallError;
use kv_sql::Engine;
use kv_task::catalog;
use kv_types::access::Right;
use kv_types::id::KeyspaceId;
use kv_types::index::{Lookup, Shape};
use kv_types::values::ErrorKind;

use super::connection::Connection;
use super::model::Draft;
use super::step::{Response, text};
use super::tables::{Cell, Index, N, Table, U};
use super::{Result, Stop, Tenant, ensure_eq, error_kind, pick};
use crate::engine::{Draw as _, Rng};

pub(super) const COLUMN_LISTS: [&[usize]; 3] = [&[N], &[U], &[N, U]];

async fn create(
    connection: Connection,
    engine: Option<Engine>,
    keyspace: KeyspaceId,
    index: Index,
) -> Result {
    let (name, table, columns) =
        (index.name(), index.table.name(), index.column_names().join(", "));
    if let Some(engine) = engine {
        let unique: &str = if index.is_unique { "UNIQUE" } else { "" };
        let statement: String = format!("CREATE {unique} INDEX {name} ON {table} ({columns})");
        return Ok(engine.session(connection, keyspace).query(&statement, &[]).await.map(drop)?);
    }
    let definition = (name.as_str(), index.shape(keyspace).into(), index.is_unique);
    let created = kv_index::create(&connection, definition, |_| {}).await?;
    ensure_eq("whether a new index is finished", created.is_finished, true)
}

impl Tenant {
    pub(super) async fn manage_index(&mut self, rng: &mut Rng) -> Result {
        let (table, columns): (Table, &[usize]) =
            (pick(rng, &Table::ALL), pick(rng, &COLUMN_LISTS));
        let index =
            Index { table, columns, is_unique: columns.contains(&U) && rng.chance(700_000) };
        let (name, keyspace, needed) =
            (index.name(), self.keyspace, (Right::Admin, table.prefix()));
        let existing: Option<Index> =
            self.definitions.indexes.iter().copied().find(|other| other.name() == name);
        let actor = self.draw_actor(rng, Right::Admin);
        let connection: Connection = actor.connection.clone();
        match (existing, rng.below(5)) {
            (None, _) => {
                // With its own engine, SQL must wait until the tenant's sessions know about a unique index.
                let engine: Option<Engine> = rng.chance(300_000).then(Engine::default);
                if engine.is_none() && index.is_unique {
                    self.engine = Engine::default();
                }
                let unreliable: Connection = connection.unreliable(rng, 12);
                let build = async {
                    match create(unreliable, engine.clone(), keyspace, index).await {
                        // Running the same command again must finish an interrupted build.
                        Err(Stop::Failed(CallError::Unavailable { .. })) => {
                            create(connection, engine, keyspace, index).await
                        }
                        result => result,
                    }
                };
                // The model cannot know from which write on a new unique index is enforced.
                let result: Result = if index.is_unique {
                    build.await
                } else {
                    self.write_during(rng, build).await?
                };
                let had_duplicates: bool = index.is_unique && index.has_duplicates(&self.state);
                match actor.check("create an index", needed, error_kind(result))? {
                    Some(None) => _ = self.definitions.indexes.insert(index),
                    Some(Some(ErrorKind::Duplicate)) if had_duplicates => {}
                    Some(Some(kind)) => {
                        return Err(Stop::Failed(kind.because("the build failed").into()));
                    }
                    None => {}
                }
            }
            (Some(old), 0..2) => {
                let result = kv_index::drop(&connection, keyspace, &name).await.map_err(Stop::from);
                if actor.check("drop an index", needed, result)?.is_some() {
                    self.definitions.indexes.remove(&old);
                }
                // Sessions must cope with a dropped index that they still know, but `ON CONFLICT` would use it.
                if old.is_unique {
                    self.engine = Engine::default();
                }
            }
            (Some(_), 2..4) => {
                let rebuild = kv_index::rebuild(&connection, (keyspace, &name), |_| {});
                let result = self.write_during(rng, rebuild).await?.map_err(Stop::from);
                actor.check("rebuild an index", needed, result)?;
            }
            (Some(_), _) => {
                let error = error_kind(create(self.admin.clone(), None, keyspace, index).await)?;
                ensure_eq(
                    "creating an index whose name is taken",
                    error,
                    Some(ErrorKind::IndexExists),
                )?;
            }
        }
        self.check_definitions().await?;
        self.check_unchanged(&format!("a change of the index {name}"), &[]).await
    }

    /// Pages through a lookup, counts it, and runs the checks of `kv index check`, all in one snapshot.
    pub(super) async fn look_up(&mut self, rng: &mut Rng) -> Result {
        let indexes: Vec<Index> = self.definitions.indexes.iter().copied().collect();
        if indexes.is_empty() {
            return Ok(());
        }
        let index: Index = pick(rng, &indexes);
        let (fixed, rest): (&[usize], &[usize]) =
            index.columns.split_at(rng.index(index.columns.len() + 1));
        let equal: Vec<Cell> =
            fixed.iter().map(|column| Cell::draw(rng, index.table, *column).or_null(rng)).collect();
        let [lower, upper]: [Bound<Cell>; 2] = [(); 2].map(|()| {
            let Some(column) = rest.first() else { return Bound::Unbounded };
            let cell: Cell = Cell::draw(rng, index.table, *column);
            pick(
                rng,
                &[
                    Bound::Unbounded,
                    Bound::Unbounded,
                    Bound::Included(cell.clone()),
                    Bound::Excluded(cell),
                ],
            )
        });
        let (bounds, is_reversed, limit) =
            ((lower, upper), rng.chance(500_000), rng.between(1, 4) as u32);
        let mut lookup: Lookup =
            if is_reversed { Lookup::all().reverse() } else { Lookup::all() }.limit(limit);
        lookup.equal = equal.iter().map(Cell::to_scalar).collect();
        lookup.bounds =
            (bounds.0.as_ref().map(Cell::to_scalar), bounds.1.as_ref().map(Cell::to_scalar));
        let (actor, label) =
            (self.draw_actor(rng, Right::Read), format!("{lookup:?} in {index:?}"));
        let (connection, shape): (Connection, Arc<Shape>) =
            (actor.connection.clone(), index.shape(self.keyspace).into());
        let call = async {
            let at = catalog::timestamp(&connection).await?;
            let count: u64 = kv_index::count(&connection, Reader::At(at), &shape, &lookup).await?;
            let mut keys: Vec<Bytes> = Vec::new();
            loop {
                let hits = kv_index::find(&connection, Reader::At(at), &shape, &lookup).await?;
                let is_right: bool = hits.keys.len() == limit as usize
                    || (hits.keys.len() < limit as usize && hits.cursor.is_none());
                ensure_eq("whether a page is full or the last one", is_right, true)?;
                keys.extend(hits.keys);
                lookup.cursor = hits.cursor;
                if lookup.cursor.is_none() {
                    break;
                }
            }
            let comparison = kv_index::compare(&connection, at, &shape).await?;
            let survey = kv_index::survey(&connection, at, &shape, 1_000).await?;
            let columns = survey
                .columns
                .iter()
                .map(|column| [column.readable_count, column.unreadable_count]);
            let counts = [comparison.row_count, comparison.key_count, survey.key_count];
            let results = text((keys, count, counts, comparison.wrong, Vec::from_iter(columns)));
            Ok(Response { results, at: Some(at) })
        };
        let model = |draft: &mut Draft<'_>| {
            draft.needs(Right::Read, index.table.prefix().as_bytes());
            let matches = |(values, _): &(Vec<Cell>, Bytes)| {
                let is_within = |next: &Cell| *next != Cell::Null && bounds.contains(next);
                values.starts_with(&equal)
                    && (bounds == (Bound::Unbounded, Bound::Unbounded)
                        || is_within(&values[equal.len()]))
            };
            let mut keys: Vec<Bytes> = index
                .entries(&draft.state)
                .into_iter()
                .filter(matches)
                .map(|(_, key)| key)
                .collect();
            if is_reversed {
                keys.reverse();
            }
            let rows = index.table.rows(&draft.state);
            let columns = index.columns.iter().map(|column| {
                let readable = rows.iter().filter(|row| row.cells[*column] != Cell::Null);
                [readable.count(), rows.iter().filter(|row| row.is_unreadable[*column]).count()]
            });
            Ok(text((
                &keys,
                keys.len(),
                [rows.len(); 3],
                Vec::<Bytes>::new(),
                Vec::from_iter(columns),
            )))
        };
        self.step((&actor, label), call, model).await.map(drop)
    }
}
