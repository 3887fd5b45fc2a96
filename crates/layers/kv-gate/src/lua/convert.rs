//! Replies as values of Lua, and back.

use mlua::{IntoLua as _, Lua, Result, Table, Value};

use super::{Abort, BYTES_MAX, table_of};
use crate::resp::{Reply, score_text};

/// The deepest nesting of a value that leaves Lua.
const DEPTH_MAX: usize = 100;
/// The memory of an element beside its bytes.
const ELEMENT_BYTES: usize = 32;

/// The memory that a value has taken on its way out of Lua, where one table may be in it many times.
#[derive(Default)]
pub(super) struct Budget(usize);

impl Budget {
    pub(super) fn spend(&mut self, bytes: usize, depth: usize) -> Result<()> {
        self.0 = self.0.saturating_add(bytes).saturating_add(ELEMENT_BYTES);
        let fits = self.0 <= BYTES_MAX && depth <= DEPTH_MAX;
        fits.then_some(()).ok_or_else(|| Abort::limit("a value is too large, or too deeply nested"))
    }

    /// Counts a value without those in it.
    pub(super) fn count(&mut self, value: &Value, depth: usize) -> Result<()> {
        self.spend(value.as_string().map_or(0, |text| text.as_bytes().len()), depth)
    }
}

/// The number in a value, however the binding holds it.
pub(super) fn number_of(value: &Value) -> Option<f64> {
    value.as_number().or_else(|| value.as_integer().map(|number| number as f64))
}

pub(super) fn to_lua(lua: &Lua, reply: Reply, is_resp3: bool) -> Result<Value> {
    let inner = |reply: Reply| to_lua(lua, reply, is_resp3);
    let tagged = |tag: &str, value: Value| lua.create_table_from([(tag, value)]).map(Value::Table);
    let array = |items: Vec<Reply>| table_of(lua, items.into_iter().map(inner)).map(Value::Table);
    let map = |tag: &str, pairs: Vec<(Reply, Reply)>| {
        let table = lua.create_table()?;
        pairs
            .into_iter()
            .try_for_each(|(name, value)| table.raw_set(inner(name)?, inner(value)?))?;
        tagged(tag, Value::Table(table))
    };
    match (reply, is_resp3) {
        (Reply::Status(word), _) => tagged("ok", word.into_lua(lua)?),
        (Reply::Error(text), _) => tagged("err", text.into_lua(lua)?),
        (Reply::Int(number), _) => Ok(Value::Number(number as f64)),
        (Reply::Bulk(bytes), _) => lua.create_string(bytes).map(Value::String),
        (Reply::Verbatim(text), _) => text.into_lua(lua),
        (Reply::Null | Reply::NullArray, true) => Ok(Value::Nil),
        (Reply::Null | Reply::NullArray, false) => Ok(Value::Boolean(false)),
        (Reply::Bool(is_so), true) => Ok(Value::Boolean(is_so)),
        (Reply::Bool(is_so), false) => inner(is_so.into()),
        (Reply::Double(score), true) => tagged("double", Value::Number(score)),
        (Reply::Double(score), false) => score_text(score).into_lua(lua),
        (Reply::Set(members), true) => {
            map("set", members.into_iter().map(|it| (it, Reply::Bool(true))).collect())
        }
        (Reply::Map(pairs), true) => map("map", pairs),
        (Reply::Pairs(pairs), true) => {
            array(pairs.into_iter().map(|it| Reply::Array(vec![it.0, it.1])).collect())
        }
        (Reply::Map(pairs) | Reply::Pairs(pairs), false) => {
            array(pairs.into_iter().flat_map(<[Reply; 2]>::from).collect())
        }
        (
            Reply::Array(items) | Reply::Set(items) | Reply::Push(items) | Reply::Several(items),
            _,
        ) => array(items),
    }
}

pub(super) fn to_reply(
    value: &Value,
    is_resp3: bool,
    budget: &mut Budget,
    depth: usize,
) -> Result<Reply> {
    budget.count(value, depth)?;
    Ok(match value {
        Value::String(text) => Reply::Bulk(text.as_bytes().to_vec().into()),
        Value::Boolean(is_so) if is_resp3 => Reply::Bool(*is_so),
        Value::Boolean(true) => Reply::Int(1),
        Value::Table(table) => table_reply(table, is_resp3, budget, depth + 1)?,
        other => number_of(other).map(|number| number as i64).into(),
    })
}

fn table_reply(table: &Table, is_resp3: bool, budget: &mut Budget, depth: usize) -> Result<Reply> {
    let mut inner = |value: &Value| to_reply(value, is_resp3, budget, depth);
    // A large number is its digits, as in RESP2.
    type Make = fn(String) -> Reply;
    let tags: [(&str, Make); 3] = [
        ("err", Reply::Error),
        ("ok", |text| Reply::Status(text.into())),
        ("big_number", Reply::text),
    ];
    for (tag, make) in tags {
        if let value @ Value::String(_) = table.raw_get(tag)?
            && let Reply::Bulk(text) = inner(&value)?
        {
            // The replacement character takes three bytes.
            budget.spend(text.utf8_chunks().map(|chunk| 2 * chunk.invalid().len()).sum(), 0)?;
            return Ok(make(String::from_utf8_lossy(&text).into()));
        }
    }
    if let Value::Table(verbatim) = table.raw_get("verbatim_string")?
        && let (Value::String(_), text @ Value::String(_)) =
            (verbatim.raw_get("format")?, verbatim.raw_get("string")?)
        && let Reply::Bulk(text) = inner(&text)?
    {
        return Ok(str::from_utf8(&text)
            .map_or_else(|_| Reply::Bulk(text.clone()), |it| Reply::Verbatim(it.into())));
    }
    if let Some(score) = number_of(&table.raw_get("double")?) {
        return Ok(Reply::Double(score));
    }
    if let Value::Table(map) = table.raw_get("map")? {
        let pairs = map
            .pairs::<Value, Value>()
            .map(|pair| pair.and_then(|it| Ok((inner(&it.0)?, inner(&it.1)?))));
        return pairs.collect::<Result<_>>().map(Reply::Map);
    }
    if let Value::Table(set) = table.raw_get("set")? {
        return set
            .pairs::<Value, Value>()
            .map(|pair| inner(&pair?.0))
            .collect::<Result<_>>()
            .map(Reply::Set);
    }
    table
        .sequence_values::<Value>()
        .map(|item| inner(&item?))
        .collect::<Result<_>>()
        .map(Reply::Array)
}

/// The highest key of a table and the number of its keys, if all are positive integers.
pub(super) fn extent_of(table: &Table) -> Result<Option<(usize, usize)>> {
    let (mut highest, mut count): (usize, usize) = (0, 0);
    for pair in table.pairs::<Value, Value>() {
        let Some(index) = number_of(&pair?.0).filter(|it| *it >= 1.0 && it.fract() == 0.0) else {
            return Ok(None);
        };
        (highest, count) = (highest.max(index as usize), count + 1);
    }
    Ok(Some((highest, count)))
}
