//! The library `cmsgpack`.

use mlua::{BString, Error, Lua, LuaString, Result, Table, Value};
use rmp::{Marker, decode, encode};

use super::convert::{Budget, extent_of, number_of};

/// The depth from which on tables are written as nil, as in Redis.
const DEPTH_MAX: usize = 16;

pub(super) fn library(lua: &Lua) -> Result<Table> {
    lua.create_table_from([
        ("pack", lua.create_function(pack)?),
        ("unpack", lua.create_function(unpack)?),
    ])
}

fn pack(lua: &Lua, (values, count): (Table, usize)) -> Result<LuaString> {
    let (mut bytes, mut budget): (Vec<u8>, Budget) = Default::default();
    (1..=count).try_for_each(|at| write(&values.raw_get(at)?, (&mut budget, 0), &mut bytes))?;
    lua.create_string(bytes)
}

fn write(value: &Value, (budget, depth): (&mut Budget, usize), out: &mut Vec<u8>) -> Result<()> {
    budget.count(value, depth)?;
    // Memory takes all bytes, so no write fails.
    match (value, number_of(value)) {
        (_, Some(number)) if number as i64 as f64 == number => {
            _ = encode::write_sint(out, number as i64)
        }
        (_, Some(number)) if f64::from(number as f32) == number => {
            _ = encode::write_f32(out, number as f32)
        }
        (_, Some(number)) => _ = encode::write_f64(out, number),
        (Value::Boolean(is_so), _) => _ = encode::write_bool(out, *is_so),
        (Value::String(text), _) => {
            _ = encode::write_str_len(out, text.as_bytes().len() as u32);
            out.extend_from_slice(&text.as_bytes());
        }
        (Value::Table(table), _) if depth < DEPTH_MAX => {
            match extent_of(table)?.filter(|it| it.0 == it.1) {
                Some((length, _)) => {
                    _ = encode::write_array_len(out, length as u32);
                    (1..=length).try_for_each(|index| {
                        write(&table.raw_get(index)?, (budget, depth + 1), out)
                    })?;
                }
                None => {
                    _ = encode::write_map_len(out, table.pairs::<Value, Value>().count() as u32);
                    for pair in table.pairs::<Value, Value>() {
                        <[Value; 2]>::from(pair?)
                            .iter()
                            .try_for_each(|it| write(it, (budget, depth + 1), out))?;
                    }
                }
            }
        }
        _ => _ = encode::write_nil(out),
    }
    Ok(())
}

/// At most so many values from an offset on: their table, their number, and the offset behind them or else -1.
fn unpack(
    lua: &Lua,
    (bytes, count_max, offset): (BString, usize, usize),
) -> Result<(Table, usize, isize)> {
    let beyond = || Error::runtime("Start offset is greater than input length.");
    let mut rest: &[u8] = bytes.get(offset..).ok_or_else(beyond)?;
    let (values, mut count, mut budget) = (lua.create_table()?, 0, Budget::default());
    while !rest.is_empty() && count < count_max {
        count += 1;
        values.raw_set(count, read(lua, &mut rest, (&mut budget, 0))?)?;
    }
    Ok((values, count, if rest.is_empty() { -1 } else { (bytes.len() - rest.len()).cast_signed() }))
}

fn read(lua: &Lua, rest: &mut &[u8], (budget, depth): (&mut Budget, usize)) -> Result<Value> {
    fn bad<E>(_: E) -> Error {
        Error::runtime("Bad data format in input.")
    }
    budget.spend(0, depth)?;
    let string = |rest: &mut &[u8], length: u32| {
        lua.create_string(rest.split_off(..length as usize).ok_or_else(|| bad(()))?)
            .map(Value::String)
    };
    Ok(match Marker::from_u8(*rest.first().ok_or_else(|| bad(()))?) {
        Marker::Null => decode::read_nil(rest).map(|()| Value::Nil).map_err(bad)?,
        Marker::True | Marker::False => Value::Boolean(decode::read_bool(rest).map_err(bad)?),
        Marker::F32 => Value::Number(decode::read_f32(rest).map_err(bad)?.into()),
        Marker::F64 => Value::Number(decode::read_f64(rest).map_err(bad)?),
        Marker::FixStr(_) | Marker::Str8 | Marker::Str16 | Marker::Str32 => {
            decode::read_str_len(rest).map_err(bad).and_then(|length| string(rest, length))?
        }
        Marker::Bin8 | Marker::Bin16 | Marker::Bin32 => {
            decode::read_bin_len(rest).map_err(bad).and_then(|length| string(rest, length))?
        }
        Marker::FixArray(_) | Marker::Array16 | Marker::Array32 => {
            let table = lua.create_table()?;
            for index in 1..=decode::read_array_len(rest).map_err(bad)? {
                table.raw_set(index, read(lua, rest, (budget, depth + 1))?)?;
            }
            Value::Table(table)
        }
        Marker::FixMap(_) | Marker::Map16 | Marker::Map32 => {
            let table = lua.create_table()?;
            for _ in 0..decode::read_map_len(rest).map_err(bad)? {
                table.raw_set(
                    read(lua, rest, (budget, depth + 1))?,
                    read(lua, rest, (budget, depth + 1))?,
                )?;
            }
            Value::Table(table)
        }
        _ => Value::Number(decode::read_int::<i128, _>(rest).map_err(bad)? as f64),
    })
}
