//! Random SQL statements and transactions, each with the model of its results and its effect.

use std::collections::BTreeSet;

use bytes::Bytes;
use kv_sql::{Error, Session};
use kv_types::access::Right;
use kv_types::index::Scalar;
use kv_types::values::{ErrorKind, HashOp, Lifetime, Only, Op, StringOp};

use super::connection::Connection;
use super::model::{Draft, Entry, Outcome};
use super::step::Response;
use super::tables::{
    COLUMNS, Cell, Condition, ID, Index, KEY, N, Row, Table, U, document, members,
};
use super::{Result, Stop, Tenant, pick};
use crate::engine::{Draw as _, Rng};

type Rows = Vec<Vec<Cell>>;
type Projection = Box<dyn Fn(Vec<Row>) -> Rows + Send + Sync>;
type Model = Box<dyn Fn(&mut Draft<'_>) -> Outcome<Rows> + Send + Sync>;

struct Statement {
    text: String,
    is_write: bool,
    /// True if the order of the returned rows is defined.
    is_ordered: bool,
    model: Model,
}

impl Statement {
    /// The comparable form of a result.
    fn result(&self, changed_count: Option<u64>, mut rows: Vec<Vec<Scalar>>) -> String {
        if !self.is_ordered {
            rows.sort_by_cached_key(|row| format!("{row:?}"));
        }
        format!("{changed_count:?} {rows:?}")
    }

    fn predict(&self, draft: &mut Draft<'_>) -> Outcome<String> {
        let rows: Rows = (self.model)(draft)?;
        let scalars = rows.iter().map(|row| row.iter().map(Cell::to_scalar).collect());
        Ok(self.result(self.is_write.then_some(rows.len() as u64), scalars.collect()))
    }

    /// A write returns all rows that it changes, so that its count is checked too.
    fn write(text: String, model: Model) -> Self {
        Self { text: text + " RETURNING id, n, u", is_write: true, is_ordered: false, model }
    }
}

/// `WHERE`, and perhaps `ORDER BY` with `LIMIT` and `OFFSET`.
struct Selection {
    table: Table,
    condition: Condition,
    order: Option<Order>,
}

struct Order {
    column: usize,
    is_descending: bool,
    are_nulls_last: bool,
    limit: usize,
    offset: usize,
}

impl Selection {
    fn draw(rng: &mut Rng, table: Table, order_rate: u32) -> (Self, String) {
        let condition: Condition = Condition::draw(rng, table, 2);
        let mut text: String = format!("WHERE {}", condition.text);
        let order: Option<Order> = rng.chance(order_rate).then(|| {
            let (column, is_descending) = (rng.index(COLUMNS.len()), rng.chance(500_000));
            let (nulls, are_nulls_last): (&str, bool) = pick(
                rng,
                &[
                    ("", is_descending),
                    ("", is_descending),
                    ("NULLS LAST", true),
                    ("NULLS FIRST", false),
                ],
            );
            let (limit, offset): (usize, usize) =
                (pick(rng, &[1, 2, 3, 99]), pick(rng, &[0, 0, 1]));
            let (name, way) = (COLUMNS[column], if is_descending { "DESC" } else { "ASC" });
            text +=
                &format!(" ORDER BY {name} {way} {nulls}, key {way} LIMIT {limit} OFFSET {offset}");
            Order { column, is_descending, are_nulls_last, limit, offset }
        });
        (Self { table, condition, order }, text)
    }

    fn rows(&self, draft: &mut Draft<'_>, right: Right) -> Outcome<Vec<Row>> {
        draft.may_need(right, self.table.prefix().as_bytes());
        let mut rows: Vec<Row> = self.table.rows(&draft.state);
        rows.retain(|row| (self.condition.test)(row, false) == Some(true));
        if let Some(Order { column, is_descending, are_nulls_last, limit, offset }) = self.order {
            rows.sort_by(|one, other| one.cells[column].cmp(&other.cells[column]));
            if is_descending {
                rows.reverse();
            }
            rows.sort_by_key(|row| (row.cells[column] == Cell::Null) == are_nulls_last);
            rows = rows.into_iter().skip(offset).take(limit).collect();
        }
        rows.iter().for_each(|row| draft.needs(Right::Read, &row.key));
        // A write must not select a row because of a value that it cannot read.
        let is_blind = |row: &Row| {
            (self.condition.test)(row, true).is_none()
                || self.order.as_ref().is_some_and(|order| row.is_unreadable[order.column])
        };
        if right == Right::Write && rows.iter().any(is_blind) {
            Err(ErrorKind::Invalid)
        } else {
            Ok(rows)
        }
    }
}

fn draw_select(rng: &mut Rng, table: Table) -> Statement {
    fn numbers(rows: &[Row]) -> impl Iterator<Item = i64> {
        rows.iter().filter_map(|row| row.cells[N].integer())
    }
    fn cells<const COUNT: usize>(numbers: [Option<i64>; COUNT]) -> Vec<Cell> {
        numbers.map(|number| number.map_or(Cell::Null, Cell::Integer)).into()
    }
    let totals = |rows: &[Row]| {
        let counts = [rows.len(), numbers(rows).count(), BTreeSet::from_iter(numbers(rows)).len()];
        let sum: Option<i64> = numbers(rows).reduce(|sum, number| sum + number);
        [cells(counts.map(|count| Some(count as i64))), cells([sum])].concat()
    };
    let aggregates: &str = "count(*), count(n), count(DISTINCT n), sum(n)";
    let form: u64 = rng.below(8);
    let (selection, clauses) = Selection::draw(rng, table, if form < 4 { 700_000 } else { 0 });
    let (is_ordered, name): (bool, &str) = (selection.order.is_some(), table.name());
    let (text, project): (String, Projection) = match form {
        0..4 => (
            format!("SELECT * FROM {name} {clauses}"),
            Box::new(|rows| rows.iter().map(|row| row.cells[..KEY].to_vec()).collect()),
        ),
        4 => (
            format!("SELECT DISTINCT n FROM {name} {clauses}"),
            Box::new(|rows| {
                Vec::from_iter(BTreeSet::from_iter(
                    rows.iter().map(|row| vec![row.cells[N].clone()]),
                ))
            }),
        ),
        5 => (
            format!("SELECT min(n), max(n) FROM {name} {clauses}"),
            Box::new(|rows| vec![cells([numbers(&rows).min(), numbers(&rows).max()])]),
        ),
        6 => (
            format!("SELECT {aggregates} FROM {name} {clauses}"),
            Box::new(move |rows| vec![totals(&rows)]),
        ),
        _ => (
            format!("SELECT {aggregates}, u FROM {name} {clauses} GROUP BY u HAVING count(*) < 3"),
            Box::new(move |mut rows| {
                rows.sort_by_key(|row| row.cells[U].clone());
                let groups = rows.chunk_by(|one, other| one.cells[U] == other.cells[U]);
                let row = |group: &[Row]| [totals(group), vec![group[0].cells[U].clone()]].concat();
                groups.filter(|group| group.len() < 3).map(row).collect()
            }),
        ),
    };
    let model: Model = Box::new(move |draft| selection.rows(draft, Right::Read).map(&project));
    Statement { text, is_write: false, is_ordered, model }
}

/// The built-in table `keys`, which shows and deletes keys of any type.
fn draw_on_keys(rng: &mut Rng) -> Statement {
    let (prefix, is_write): (&str, bool) =
        (pick(rng, &["", "h", "h/1", "j/"]), rng.chance(300_000));
    let (columns, filter) =
        ("key, expires, value", format!("key GLOB '{prefix}*' AND expires > 0"));
    let text: String = match is_write {
        true => format!("DELETE FROM keys WHERE {filter} RETURNING {columns}"),
        false => format!("SELECT {columns} FROM keys WHERE {filter}"),
    };
    let model: Model = Box::new(move |draft| {
        draft.may_need(if is_write { Right::Write } else { Right::Read }, b"");
        let text = |bytes: &[u8]| Cell::Text(String::from_utf8_lossy(bytes).into());
        let mut rows = Rows::new();
        for (key, entry) in draft.state.keys.clone() {
            let Some(end) = entry.expires.filter(|_| key.starts_with(prefix.as_bytes())) else {
                continue;
            };
            draft.needs(Right::Read, &key);
            let value: Cell =
                Entry::kind_and_string(&entry).1.map_or(Cell::Null, |value| text(&value));
            rows.push(vec![text(&key), Cell::Integer(end.cast_signed()), value]);
            if is_write {
                draft.overwrite(&key, None);
            }
        }
        Ok(rows)
    });
    Statement { text, is_write, is_ordered: false, model }
}

#[derive(Clone)]
enum Assignment {
    Constant(Cell),
    Increment,
    /// The value that an upsert has tried to insert.
    Excluded,
}

fn draw_assignments(
    rng: &mut Rng,
    table: Table,
    is_upsert: bool,
) -> (Vec<(usize, Assignment)>, String) {
    let draw = |column: &usize| {
        let name: &str = COLUMNS[*column];
        let (assignment, text): (Assignment, String) = match rng.below(3) {
            0 if is_upsert => (Assignment::Excluded, format!("excluded.{name}")),
            1 if *column == N => (Assignment::Increment, "n + 1".into()),
            _ => {
                let cell: Cell = Cell::draw(rng, table, *column).or_null(rng);
                (Assignment::Constant(cell.clone()), cell.quoted("'"))
            }
        };
        ((*column, assignment), format!("{name} = {text}"))
    };
    let both: Vec<_> = [N, U].iter().map(draw).collect();
    let chosen = both[pick(rng, &[0..1, 0..1, 1..2, 0..2])].iter().cloned();
    let (assignments, texts): (Vec<(usize, Assignment)>, Vec<String>) = chosen.unzip();
    (assignments, texts.join(", "))
}

/// Writes cells of a row, and leaves all else as it is: other fields, other bytes of a document, and the key's TTL.
fn store_cells(
    draft: &mut Draft<'_>,
    table: Table,
    key: &Bytes,
    cells: &[(usize, Cell)],
) -> Outcome {
    if table == Table::Documents {
        let mut members: Vec<(String, String)> =
            draft.string(key)?.and_then(|old| members(&old)).unwrap_or_default();
        for (column, cell) in cells {
            match members.iter_mut().find(|(name, _)| name == COLUMNS[*column]) {
                Some((_, value)) => *value = cell.quoted("\""),
                None if *cell == Cell::Null => {}
                None => members.push((COLUMNS[*column].into(), cell.quoted("\""))),
            }
        }
        let set = StringOp::Set(document(&members), Only::Always, Lifetime::Keep);
        return draft.run(key, &Op::String(set)).map(drop);
    }
    let (removed, set): (Vec<_>, Vec<_>) = cells.iter().partition(|(_, cell)| *cell == Cell::Null);
    let set =
        set.into_iter().map(|(column, cell)| (COLUMNS[*column].into(), cell.quoted("").into()));
    draft.run(key, &Op::Hash(HashOp::Set(set.collect(), Only::Always)))?;
    let removed = removed.into_iter().map(|(column, _)| COLUMNS[*column].into());
    draft.run(key, &Op::Hash(HashOp::Remove(removed.collect())))?;
    // An update must not delete a row by removing its last field.
    if draft.state.keys.contains_key(key) { Ok(()) } else { Err(ErrorKind::Invalid) }
}

fn update(
    draft: &mut Draft<'_>,
    (table, mut row): (Table, Row),
    assignments: &[(usize, Assignment)],
    excluded: &[Cell],
) -> Outcome<Vec<Cell>> {
    let mut cells: Vec<(usize, Cell)> = Vec::new();
    for (column, assignment) in assignments {
        if row.is_unreadable[*column] {
            return Err(ErrorKind::Invalid);
        }
        row.cells[*column] = match assignment {
            Assignment::Constant(cell) => cell.clone(),
            Assignment::Increment => {
                row.cells[N].integer().map_or(Cell::Null, |n| Cell::Integer(n + 1))
            }
            Assignment::Excluded => excluded[*column].clone(),
        };
        cells.push((*column, row.cells[*column].clone()));
    }
    store_cells(draft, table, &row.key, &cells)?;
    Ok(row.cells[..KEY].to_vec())
}

impl Tenant {
    fn draw_insert(&self, rng: &mut Rng, table: Table) -> Statement {
        let draw_row = |_| {
            let id = Cell::Integer(rng.below(self.row_count).cast_signed());
            vec![id, Cell::draw(rng, table, N).or_null(rng), Cell::draw(rng, table, U).or_null(rng)]
        };
        let mut rows: Rows = (0..4).map(draw_row).collect();
        rows.truncate(pick(rng, &[1, 1, 2, 4]));
        let literal = |row: &Vec<Cell>| {
            format!("({})", Vec::from_iter(row.iter().map(|cell| cell.quoted("'"))).join(", "))
        };
        let values: String = Vec::from_iter(rows.iter().map(literal)).join(", ");
        let indexes = self.definitions.indexes.iter();
        let unique = indexes.filter(|index| index.table == table && index.is_unique);
        let all_targets: Vec<&[usize]> =
            unique.map(|index: &Index| index.columns).chain([&[ID][..]]).collect();
        let target: &[usize] = pick(rng, &all_targets);
        let names: String = Vec::from_iter(target.iter().map(|column| COLUMNS[*column])).join(", ");
        let (assignments, set) = draw_assignments(rng, table, true);
        let filter: Option<Condition> = rng.chance(300_000).then(|| Condition::draw(rng, table, 0));
        let (targets, assignments, clause): (Vec<&[usize]>, _, String) = match rng.below(6) {
            0..2 => (Vec::new(), Vec::new(), String::new()),
            2 => (all_targets, Vec::new(), "ON CONFLICT DO NOTHING".into()),
            _ => {
                let filter: &str = filter.as_ref().map_or("TRUE", |filter| &filter.text);
                (
                    vec![target],
                    assignments,
                    format!("ON CONFLICT ({names}) DO UPDATE SET {set} WHERE {filter}"),
                )
            }
        };
        let model: Model = Box::new(move |draft| {
            draft.may_need(Right::Write, table.prefix().as_bytes());
            let mut returned = Rows::new();
            for new in &rows {
                let is_equal = |row: &Row, column: usize| {
                    new[column] != Cell::Null && row.cells[column] == new[column]
                };
                let mut conflicts: Vec<Row> = table.rows(&draft.state);
                conflicts.retain(|row| {
                    targets.iter().any(|target| target.iter().all(|at| is_equal(row, *at)))
                });
                // Uniqueness is checked at the commit, so until then several rows can conflict, and any may be chosen.
                draft.is_ambiguous |= conflicts.len() > 1 && !assignments.is_empty();
                let key: Bytes = format!("{}{}", table.prefix(), new[ID].quoted("")).into();
                if let Some(row) = conflicts.pop() {
                    let test = |is_strict| {
                        filter.as_ref().map_or(Some(true), |filter| (filter.test)(&row, is_strict))
                    };
                    if !assignments.is_empty() && test(false) == Some(true) {
                        test(true).ok_or(ErrorKind::Invalid)?;
                        returned.push(update(draft, (table, row), &assignments, new)?);
                    }
                } else if draft.state.keys.contains_key(&key) {
                    return Err(ErrorKind::Duplicate);
                } else {
                    store_cells(
                        draft,
                        table,
                        &key,
                        &Vec::from_iter(new.iter().cloned().enumerate()),
                    )?;
                    returned.push(new.clone());
                }
            }
            Ok(returned)
        });
        Statement::write(format!("INSERT INTO {} VALUES {values} {clause}", table.name()), model)
    }

    fn draw_write(&self, rng: &mut Rng, table: Table) -> Statement {
        let ((selection, clauses), name) = (Selection::draw(rng, table, 300_000), table.name());
        match rng.below(12) {
            0..6 => self.draw_insert(rng, table),
            6..11 => {
                let (assignments, set) = draw_assignments(rng, table, false);
                let model: Model = Box::new(move |draft| {
                    let rows = selection.rows(draft, Right::Write)?.into_iter();
                    rows.map(|row| update(draft, (table, row), &assignments, &[])).collect()
                });
                Statement::write(format!("UPDATE {name} SET {set} {clauses}"), model)
            }
            _ => {
                let model: Model = Box::new(move |draft| {
                    let rows: Vec<Row> = selection.rows(draft, Right::Write)?;
                    rows.iter().for_each(|row| draft.overwrite(&row.key, None));
                    Ok(rows.iter().map(|row| row.cells[..KEY].to_vec()).collect())
                });
                Statement::write(format!("DELETE FROM {name} {clauses}"), model)
            }
        }
    }

    pub(super) async fn select(&mut self, rng: &mut Rng) -> Result {
        let table: Table = pick(rng, &Table::ALL);
        let statement =
            if rng.chance(150_000) { draw_on_keys(rng) } else { draw_select(rng, table) };
        self.run_statements(rng, vec![statement], None).await
    }

    pub(super) async fn write_sql(&mut self, rng: &mut Rng) -> Result {
        let table: Table = pick(rng, &Table::ALL);
        let mut statements: Vec<Statement> = vec![self.draw_write(rng, table)];
        let end: Option<&str> =
            rng.chance(400_000).then(|| pick(rng, &["COMMIT", "COMMIT", "COMMIT", "ROLLBACK"]));
        for _ in 0..end.map_or(0, |_| rng.between(1, 3)) {
            // Most statements use the same table, so that they must see the earlier writes.
            let table: Table = if rng.chance(800_000) { table } else { pick(rng, &Table::ALL) };
            statements.push(if rng.chance(500_000) {
                draw_select(rng, table)
            } else {
                self.draw_write(rng, table)
            });
        }
        self.run_statements(rng, statements, end).await
    }

    /// Runs one statement, or a transaction that ends with `end`.
    async fn run_statements(
        &mut self,
        rng: &mut Rng,
        statements: Vec<Statement>,
        end: Option<&str>,
    ) -> Result {
        let has_write: bool = statements.iter().any(|statement| statement.is_write);
        let actor = self.draw_actor(rng, if has_write { Right::Write } else { Right::Read });
        // Small pages make few rows cross page boundaries, and make writes lock their keys in bulk.
        let engine = self.engine.clone().with_page_rows(pick(rng, &[1, 2, 3, 100]));
        let session: Session<Connection> =
            engine.session(actor.connection.unreliable(rng, 12), self.keyspace);
        let texts = statements.iter().map(|statement| statement.text.as_str()).chain(end);
        let label: String = Vec::from_iter(texts).join("; ");
        let model = |draft: &mut Draft<'_>| {
            draft.retries_aborts = end.is_none();
            // The session may still know a dropped index. Only outside of a transaction can it plan again.
            draft.excuses.extend(end.map(|_| ErrorKind::NoIndex));
            if statements.iter().any(|statement| statement.text.starts_with(['I', 'U'])) {
                draft.may_add_data();
            }
            let results = statements.iter().map(|statement| statement.predict(draft)).collect();
            if end == Some("ROLLBACK") {
                draft.roll_back();
            }
            results
        };
        self.step((&actor, label), execute(session, &statements, end), model).await.map(drop)
    }
}

async fn execute(
    mut session: Session<Connection>,
    statements: &[Statement],
    end: Option<&str>,
) -> Result<Response> {
    let mut response = Response::default();
    let work = async {
        if end.is_some() {
            session.query("BEGIN", &[]).await?;
        }
        for statement in statements {
            let rows = session.query(&statement.text, &[]).await?;
            response.at = rows.timestamp();
            response.results.push(statement.result(rows.changed_count(), rows.all().await?));
            // A mistake in the text must leave the transaction open.
            match session.query("SELECT typo FROM h", &[]).await {
                Err(Error::Mistake(_)) => {}
                Err(error) if end.is_some() => return Err(error.into()),
                Err(_) => {}
                Ok(_) => return Err(Stop::Violation("an unknown column was accepted".into())),
            }
        }
        Ok(())
    };
    let result: Result = work.await;
    match (result, end) {
        (Ok(()), Some(end)) => response.at = session.query(end, &[]).await?.timestamp(),
        (Ok(()), None) => {}
        (Err(stop), Some(_)) => {
            // A script that ignores the error must change nothing, which the step then verifies.
            for text in ["DELETE FROM keys", "COMMIT"] {
                _ = session.query(text, &[]).await;
            }
            return Err(stop);
        }
        (Err(stop), None) => return Err(stop),
    }
    Ok(response)
}
