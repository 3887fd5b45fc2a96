//! Indexes of drawn shapes over odd values, each in a keyspace of one client.
//!
//! Nobody else writes there, so the client knows the one right answer to each write, build and lookup. It reads JSON by
//! another library than the store. After a write whose outcome is unknown it drops the keyspace, and begins anew.

use std::collections::BTreeMap;
use std::ops::{Bound, RangeBounds as _};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kv_index::Reader;
use kv_router::{Answer, Call, CallError};
use kv_task::{Store as _, StoreError as _};
use kv_types::id::KeyspaceId;
use kv_types::index::{
    Build, Column, ColumnType, Lookup, Scalar, SchemaChange, SchemaView, Shape, Source,
};
use kv_types::keyspace::KeyspaceChange;
use kv_types::op::{Key, Value, WriteOp};
use kv_types::values::{ErrorKind, HashOp, Only, Op};

use super::tasks::{self, Proof, Recorder, Store};
use crate::engine::{Boot, Draw as _, Rng};
use crate::kv::clients::caller::Caller;
use crate::kv::clients::client::Share;
use crate::kv::clients::workload::{History, Workload, crashing};
use crate::scenario::{Scenario, WorkloadKind};

/// The places of a record: each as a field, as a path, and as a pointer of RFC 6901.
const PLACES: [(&str, &str, &str); 4] = [
    ("a", "$.a", "/a"),
    ("b", "$.\"b c\"[0]", "/b c/0"),
    ("c", "$.\"b c\"[1]", "/b c/1"),
    ("d", "$.d.e", "/d/e"),
];
/// The content of places, between bars.
const SOUND: &str = concat!(
    "1.0|7.0|70e-1|",
    "0|1|-1|7|-0.0|2.5|-2.5|1e2|-1E-2|25e+1|9223372036854775807|-9223372036854775808|",
    r#"9223372036854775808|true|false|null|[]|{"a":1}|""|"a"|"\u0061"|"a\u0000"|"a\u0000\u0001"|"#,
    r#""ab"|"7"|"\b\f\n\r\t\"\\\/"|"é"|"\u00e9"|"\ud83d\ude00"|"more than sixteen \"plain\" bytes""#
);
/// The same, if it is to spoil a whole document.
const BROKEN: &str =
    "01|1.|1e|+1|-|inf|tru|[1,]|[1 2]|{\"a\" 1}|{1:1}|\"\\x\"|\"\\u12g4\"|\"a\nb\"|a\0b|1}} 1";
/// The bytes of a text that have an order, and the most objects and arrays within each other.
const TEXT_BYTES: usize = 1_024;
const DEPTH_MAX: usize = 64;
const INDEX: &str = "drawn";
const KINDS: [ColumnType; 7] = {
    use ColumnType::{Boolean, Float, Integer, StrictFloat, StrictInteger, Text};
    [Text, Text, StrictInteger, StrictFloat, Integer, Float, Boolean]
};

type Result<T = ()> = std::result::Result<T, CallError>;

/// The value of a column, in its order.
#[derive(Clone, Debug, PartialEq, PartialOrd)]
enum Cell {
    Null,
    Integer(i64),
    Float(f64),
    Text(String),
}

impl Cell {
    /// The value of a word for a type that is not strict.
    fn of_lenient(kind: ColumnType, word: &str) -> Option<Self> {
        let truth: Option<f64> = word.parse::<bool>().ok().map(f64::from);
        let float: f64 = truth.or_else(|| word.parse().ok()).filter(|float| float.is_finite())?;
        let whole: Option<i64> =
            (float.fract() == 0.0 && float.abs() < 1e15).then_some(float as i64);
        match kind {
            ColumnType::Float => Some(Self::Float(float)),
            ColumnType::Boolean => {
                whole.filter(|number| (0..=1).contains(number)).map(Self::Integer)
            }
            _ => whole.or_else(|| word.parse().ok()).map(Self::Integer),
        }
    }

    fn is_long(&self) -> bool {
        matches!(self, Self::Text(text) if text.len() > TEXT_BYTES)
    }
}

impl From<Cell> for Scalar {
    fn from(cell: Cell) -> Self {
        match cell {
            Cell::Null => Self::Null,
            Cell::Integer(number) => number.into(),
            Cell::Float(number) => number.into(),
            Cell::Text(text) => text.into(),
        }
    }
}

/// The workload `index-forms`.
#[derive(Debug)]
pub(in crate::kv::workloads) struct Forms;

impl Workload for Forms {
    fn kind(&self) -> WorkloadKind {
        crashing("index-forms", 8)
    }

    fn client(&self, scenario: &Scenario, boot: Boot) -> Box<dyn Caller> {
        let (mut rng, share) = (Rng::fork(boot.seed, "operations", 0), Share::new(scenario, &boot));
        let own: Scenario = scenario.clone();
        tasks::client(scenario, &boot, |store| async move {
            for life in 0.. {
                if !store.next_operation(0, &mut rng).await {
                    break;
                }
                let name: String = format!("forms{}.{life}", share.client);
                let error: Option<CallError> = store
                    .until_crash(live(&store, &name, &own, &mut rng))
                    .await
                    .and_then(Result::err);
                let refusal = error
                    .filter(|error| error.kind().is_some() || (own.faults.is_empty() && life > 0));
                tasks::judge(&store, "indexes", None, refusal.map(|it| format!("{name}: {it}")));
                drop_keyspace(&store, name).await;
            }
            tasks::finish(&store, &own, share).await;
        })
    }

    fn history(&self, _scenario: &Scenario) -> Box<dyn History> {
        Recorder::of(&[("indexes", &[Proof::Build, Proof::Lookup]), ("unique", &[])])
    }
}

/// Makes a keyspace with keys and an index, and works there for a while.
async fn live(store: &Store, name: &str, scenario: &Scenario, rng: &mut Rng) -> Result {
    let create = KeyspaceChange::Create(name.into(), Vec::new());
    let Answer::Done(done) = store.call(Call::ChangeKeyspace(create)).await? else {
        unreachable!("a change is done")
    };
    // The cluster may not have its level yet.
    done.result.map_err(|_| CallError::Unavailable { last: None })?;
    let keyspace: KeyspaceId = kv_task::catalog::keyspaces(store).await?.catalog.named(name)?.id;
    let mut table = Table::draw(store, keyspace, scenario.workload.keys, rng);
    table.refuse_lookups();
    table.refuse_definitions().await?;
    for _ in 0..table.key_count {
        table.write().await?;
    }
    table.build_decoy().await?;
    while !table.build().await? {
        table.write().await?;
    }
    for step in 0..100 {
        if step == 50 {
            kv_index::rebuild(store, (keyspace, INDEX), |_| {}).await?;
            table.count_indexes(1).await?;
            table.survey().await?;
        }
        if !store.next_operation(table.rng.below(40) * 1_000_000, table.rng).await {
            break;
        }
        let result: Result =
            if table.rng.chance(500_000) { table.write().await } else { table.look_up().await };
        result.or_else(|error| match error {
            CallError::Unavailable { .. } | CallError::Aborted(_)
                if !scenario.faults.is_empty() =>
            {
                Ok(())
            }
            error => Err(error),
        })?;
    }
    if table.rng.chance(500_000) {
        kv_index::drop(store, keyspace, INDEX).await?;
        table.count_indexes(0).await?;
    }
    Ok(())
}

/// Ends when the index has gone with its keyspace.
async fn drop_keyspace(store: &Store, name: String) {
    let drop = Call::ChangeKeyspace(KeyspaceChange::Purge(name));
    let pause = || store.sleep(Duration::from_millis(200));
    while store.call(drop.clone()).await.is_err_and(|error| error.kind().is_none()) {
        pause().await;
    }
    loop {
        pause().await;
        if let (Ok(view), Ok(keyspaces)) =
            (kv_index::schema(store).await, kv_task::catalog::keyspaces(store).await)
            && view
                .schema
                .indexes()
                .filter(|index| index.name == INDEX)
                .all(|index| keyspaces.catalog.get(index.shape.prefix.keyspace).is_some())
        {
            return;
        }
    }
}

/// An index, and the rows that it must have.
struct Table<'a> {
    store: &'a Store,
    rng: &'a mut Rng,
    key_count: u64,
    shape: Arc<Shape>,
    /// The number in [`PLACES`] of each column.
    places: Vec<usize>,
    is_unique: bool,
    is_built: bool,
    /// A few contents, so that records are often equal.
    contents: Vec<String>,
    rows: BTreeMap<Bytes, Vec<Cell>>,
}

impl<'a> Table<'a> {
    fn draw(store: &'a Store, keyspace: KeyspaceId, key_count: u64, rng: &'a mut Rng) -> Self {
        let source: Source = if rng.chance(700_000) { Source::Paths } else { Source::Fields };
        let count: usize = [1, 1, 2, 2, 3, 4][rng.index(6)];
        let places: Vec<usize> = (0..count).map(|_| rng.index(PLACES.len())).collect();
        let mut column = |place: &usize| Column {
            place: if source == Source::Paths { PLACES[*place].1 } else { PLACES[*place].0 }.into(),
            kind: KINDS[rng.index(KINDS.len())],
        };
        let columns: Vec<Column> = places.iter().map(&mut column).collect();
        let shape = Shape { prefix: Key { keyspace, ..Key::new("in/") }, source, columns }.into();
        let mut content = || match rng.below(12) {
            0 => format!("\"{}{}\"", "l".repeat(TEXT_BYTES), ["", "1", "2"][rng.index(3)]),
            _ => pick(SOUND, rng),
        };
        let contents: Vec<String> = (0..8).map(|_| content()).collect();
        let (is_unique, rows) = (rng.chance(500_000), BTreeMap::new());
        Self { store, rng, key_count, shape, places, is_unique, is_built: false, contents, rows }
    }

    fn require(&self, check: &'static str, holds: bool, mistake: impl FnOnce() -> String) {
        let mistake =
            (!holds).then(|| format!("{}; {:?} has {:?}", mistake(), self.shape, self.rows));
        tasks::judge(self.store, check, None, mistake);
    }

    /// A write of a key, and the row that it gives.
    fn record(&mut self, key: Key) -> (Call, Vec<Cell>) {
        let mut all: [String; 4] = [(); 4].map(|()| self.contents[self.rng.index(8)].clone());
        if self.rng.chance(150_000) {
            all[self.rng.index(4)] = pick(BROKEN, self.rng);
        }
        let columns = self.places.iter().copied().zip(self.shape.columns.iter().map(|it| it.kind));
        if self.shape.source == Source::Fields {
            let cell = |(place, kind): (usize, ColumnType)| match kind {
                ColumnType::StrictInteger => all[place].parse().ok().map(Cell::Integer),
                ColumnType::StrictFloat => {
                    all[place].parse().ok().filter(|it: &f64| it.is_finite()).map(Cell::Float)
                }
                ColumnType::Text => Some(Cell::Text(all[place].clone())),
                _ => Cell::of_lenient(kind, &all[place]),
            };
            let row = columns.map(|column| cell(column).unwrap_or(Cell::Null)).collect();
            let fields = PLACES.iter().zip(all).map(|(place, it)| (place.0.into(), it.into()));
            let op = Op::Hash(HashOp::Set(fields.collect(), Only::Always));
            return (Call::Run { key, op: op.into(), at: None }, row);
        }
        let depth: usize = if self.rng.chance(100_000) { DEPTH_MAX + self.rng.index(2) } else { 2 };
        let (nest, [a, b, c, d]) = ("[".repeat(depth - 1) + &"]".repeat(depth - 1), all);
        let document = format!(
            " {{\"e\":{nest},\"a\":{a}, \"b c\" :\t[{b} ,\r\n{c}],\"\\u0064\":{{\"e\":{d}}}}} "
        );
        let json: Option<serde_json::Value> = serde_json::from_str(&document).ok();
        let cell = |(place, kind): (usize, ColumnType)| {
            let found = json.as_ref().filter(|_| depth <= DEPTH_MAX)?.pointer(PLACES[place].2)?;
            match kind {
                ColumnType::StrictInteger => found.as_i64().map(Cell::Integer),
                ColumnType::StrictFloat => found.as_f64().map(Cell::Float),
                ColumnType::Text => found.as_str().map(|text| Cell::Text(text.into())),
                _ => Cell::of_lenient(kind, &found.to_string()),
            }
        };
        let row = columns.map(|column| cell(column).unwrap_or(Cell::Null)).collect();
        (Call::Write(WriteOp::Put { key, value: Value::string(document) }), row)
    }

    /// Returns whether a unique index must refuse this row of a key.
    fn is_taken(&self, key: &Bytes, row: &[Cell]) -> bool {
        let mut others = self.rows.iter().filter(|(other, _)| *other != key);
        self.is_unique && !row.contains(&Cell::Null) && others.any(|(_, other)| other == row)
    }

    async fn write(&mut self) -> Result {
        let is_covered: bool = self.rng.chance(900_000);
        let name =
            format!("{}{}", if is_covered { "in/" } else { "in" }, self.rng.below(self.key_count));
        let key = Key { bytes: name.into(), ..self.shape.prefix };
        if self.rng.chance(150_000) {
            self.store.call(Call::Write(WriteOp::Delete { key: key.clone() })).await?;
            self.rows.remove(&key.bytes);
            return Ok(());
        }
        let (call, row) = self.record(key.clone());
        let result: Result = self.store.call(call.clone()).await.and_then(|answer| match answer {
            Answer::Done(done) => Ok(done.result.map(drop)?),
            _ => Ok(()),
        });
        let is_refused: bool = is_duplicate(result)?;
        let is_taken: bool = is_covered && self.is_built && self.is_taken(&key.bytes, &row);
        self.require("unique", is_refused == is_taken, || {
            format!("{call:?} is refused: {is_refused}")
        });
        if is_covered && !is_refused {
            self.rows.insert(key.bytes, row);
        }
        Ok(())
    }

    /// Makes the index. Returns false if it has met duplicates.
    async fn build(&mut self) -> Result<bool> {
        let (index, mut last) =
            ((INDEX, Arc::clone(&self.shape), self.is_unique), Build::default());
        let result = kv_index::create(self.store, index, |build| last = *build).await;
        self.is_built = !is_duplicate(result.map(drop))?;
        let is_taken: bool = self.rows.iter().any(|(key, row)| self.is_taken(key, row));
        self.require("unique", self.is_built != is_taken, || format!("built: {}", self.is_built));
        let SchemaView { shard_count, .. } = kv_index::schema(self.store).await?;
        let is_counted: bool = last.built_count < shard_count
            || [last.keys_done, last.key_count, last.row_count] == [self.rows.len() as u64; 3];
        self.require("indexes", is_counted, || format!("the build ends with {last:?}"));
        tasks::judge(self.store, "indexes", Some(Proof::Build), None);
        self.is_unique &= self.is_built;
        // Shards that still guard the failed index would refuse further duplicates.
        while !self.is_built && !is_followed(&kv_index::schema(self.store).await?) {
            self.store.sleep(Duration::from_millis(50)).await;
        }
        Ok(self.is_built)
    }

    /// Creates an older index over the same places with the other rules. It must never serve the lookups.
    async fn build_decoy(&self) -> Result {
        let mut shape: Shape = Shape::clone(&self.shape);
        for Column { kind, .. } in &mut shape.columns {
            *kind = if *kind == kind.base() { kind.strict() } else { kind.base() };
        }
        if shape != *self.shape {
            kv_index::create(self.store, ("decoy", shape.into(), false), |_| {}).await?;
        }
        Ok(())
    }

    /// A survey counts exactly the values that are not NULL as readable.
    async fn survey(&self) -> Result {
        let at = tasks::timestamp(self.store).await?;
        let survey = kv_index::survey(self.store, at, &self.shape, u64::MAX).await?;
        for (place, column) in survey.columns.iter().enumerate() {
            let count: usize = self.rows.values().filter(|row| row[place] != Cell::Null).count();
            self.require("indexes", column.readable_count == count as u64, || {
                format!("{survey:?} is wrong")
            });
        }
        Ok(())
    }

    /// No index is made of a wrong definition.
    async fn refuse_definitions(&self) -> Result {
        let shape: &Shape = &self.shape;
        let column = |place: String| vec![Column { place, kind: ColumnType::Text }];
        let definitions: [(&str, Shape); 7] = [
            (".hidden", shape.clone()),
            ("a name", shape.clone()),
            (INDEX, Shape { columns: Vec::new(), ..shape.clone() }),
            (INDEX, Shape { columns: vec![shape.columns[0].clone(); 5], ..shape.clone() }),
            (INDEX, Shape { columns: column("$.".repeat(10_000)), ..shape.clone() }),
            (
                INDEX,
                Shape { columns: column("$.a[".into()), source: Source::Paths, ..shape.clone() },
            ),
            (
                INDEX,
                Shape {
                    prefix: Key { keyspace: shape.prefix.keyspace.of_nodes(), ..Key::new("") },
                    ..shape.clone()
                },
            ),
        ];
        for (name, shape) in definitions {
            let create =
                SchemaChange::Create { name: name.into(), shape: shape.into(), is_unique: false };
            let kind: Option<ErrorKind> = match self
                .store
                .call(Call::ChangeKeyspace(KeyspaceChange::Schema(create.clone())))
                .await
            {
                Ok(Answer::Done(done)) => done.result.err().map(|error| error.kind),
                Ok(_) => None,
                Err(error) => Some(error.kind().ok_or(error)?),
            };
            self.require("indexes", kind == Some(ErrorKind::Invalid), || {
                format!("{create:?} gets {kind:?}")
            });
        }
        Ok(())
    }

    /// Lookups that do not fit the columns ask no node.
    fn refuse_lookups(&self) {
        let (kind, count): (ColumnType, usize) =
            (self.shape.columns[0].kind, self.shape.columns.len());
        let nulls =
            |count: usize| (0..count).fold(Lookup::all(), |lookup, _| lookup.and(Scalar::Null));
        let cases: [(Lookup, bool); 7] = [
            (Lookup::all().prefix("a"), kind == ColumnType::Text),
            (Lookup::all().prefix("a").range("7"..), false),
            (Lookup::all().prefix("l".repeat(TEXT_BYTES + 1)), false),
            (Lookup::all().range(Scalar::Null..), false),
            (Lookup::equal(2.5), kind.base() == ColumnType::Float),
            (nulls(count + 1), false),
            (nulls(count).range("7"..), false),
        ];
        for (lookup, fits) in cases {
            self.require("indexes", lookup.select(&self.shape).is_ok() == fits, || {
                format!("{lookup:?} must fit: {fits}")
            });
        }
    }

    async fn count_indexes(&self, expected: usize) -> Result {
        let SchemaView { schema, .. } = kv_index::schema(self.store).await?;
        let count: usize = schema.all_named(self.shape.prefix.keyspace, INDEX).count();
        self.require("indexes", count == expected, || {
            format!("{count} have its name, not {expected}")
        });
        Ok(())
    }

    async fn look_up(&mut self) -> Result {
        let [one, other] = [(); 2].map(|()| self.record(Key::new("")).1);
        let stored = self.rows.values().nth(self.rng.index(self.rows.len() + 1));
        let equal: Vec<Cell> = stored.unwrap_or(&one)[..self.rng.index(one.len() + 1)].to_vec();
        let mut bound = |row: &[Cell]| match (row.get(equal.len()), self.rng.below(3)) {
            (Some(cell), _) if *cell == Cell::Null || cell.is_long() => Bound::Unbounded,
            (Some(cell), 0) => Bound::Included(cell.clone()),
            (Some(cell), 1) => Bound::Excluded(cell.clone()),
            _ => Bound::Unbounded,
        };
        let bounds: (Bound<Cell>, Bound<Cell>) = (bound(&one), bound(&other));
        let prefix: Option<String> = match &bounds {
            (Bound::Included(Cell::Text(text)), Bound::Unbounded) => {
                Some(text.chars().take([1, 2, TEXT_BYTES][self.rng.index(3)]).collect())
            }
            _ => None,
        };
        let fits = |cell: Option<&Cell>| match (cell, &prefix) {
            _ if bounds == (Bound::Unbounded, Bound::Unbounded) => true,
            (Some(Cell::Text(text)), Some(prefix)) => text.starts_with(prefix),
            (cell, _) => cell.is_some_and(|cell| *cell != Cell::Null && bounds.contains(cell)),
        };
        let mut rows: Vec<(&Vec<Cell>, &Bytes)> =
            self.rows.iter().map(|(key, row)| (row, key)).collect();
        rows.retain(|(row, _)| row.starts_with(&equal) && fits(row.get(equal.len())));
        rows.sort_by(|one, other| one.partial_cmp(other).expect("floats are finite"));
        let mut expected: Vec<Bytes> = rows.iter().map(|(_, key)| Bytes::clone(key)).collect();
        let mut lookup: Lookup = equal.iter().cloned().fold(Lookup::all(), Lookup::and);
        lookup = match prefix {
            Some(prefix) => lookup.prefix(prefix),
            None => lookup.range(bounds),
        };
        if self.rng.chance(500_000) {
            expected.reverse();
            lookup = lookup.reverse();
        }
        lookup.limit = 1 + self.rng.below(6) as u32;
        let reader = Reader::At(tasks::timestamp(self.store).await?);
        let count: u64 = kv_index::count(self.store, reader, &self.shape, &lookup).await?;
        let mut found: Vec<Bytes> = Vec::new();
        loop {
            let hits = kv_index::find(self.store, reader, &self.shape, &lookup).await?;
            found.extend(hits.keys);
            lookup.cursor = hits.cursor;
            if lookup.cursor.is_none() {
                break;
            }
        }
        if rows.iter().any(|(row, _)| row.iter().any(Cell::is_long)) {
            found.sort();
            expected.sort();
        }
        let is_right: bool = found == expected && count == expected.len() as u64;
        self.require("indexes", is_right, || {
            format!("{lookup:?} counts {count}, and finds {found:?}")
        });
        tasks::judge(self.store, "indexes", Some(Proof::Lookup), None);
        Ok(())
    }
}

fn pick(choices: &str, rng: &mut Rng) -> String {
    let choices: Vec<&str> = choices.split('|').collect();
    choices[rng.index(choices.len())].into()
}

fn is_duplicate(result: Result) -> Result<bool> {
    match result {
        Err(error) if error.kind() == Some(ErrorKind::Duplicate) => Ok(true),
        result => result.map(|()| false),
    }
}

fn is_followed(view: &SchemaView) -> bool {
    view.followed >= view.schema.version
}
