//! The library `cmsgpack`.

use mlua::{BString, Error, IntoLuaMulti as _, Lua, MultiValue, Result, Table, Value};
use rmp::{Marker, decode, encode};

use super::convert::{Budget, extent_of, number_of};

/// The depth from which on tables are written as nil, as in Redis.
const DEPTH_MAX: usize = 16;
/// The most values that one call returns.
const VALUES_MAX: usize = 4_096;

pub(super) fn library(lua: &Lua) -> Result<Table> {
    super::library(lua, &[("pack", pack), ("unpack", unpack)])
}

fn pack(lua: &Lua, args: MultiValue) -> Result<MultiValue> {
    let (mut bytes, mut budget): (Vec<u8>, Budget) = Default::default();
    args.iter().try_for_each(|value| write(value, (&mut budget, 0), &mut bytes))?;
    lua.create_string(bytes)?.into_lua_multi(lua)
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

fn unpack(lua: &Lua, args: MultiValue) -> Result<MultiValue> {
    let bytes: BString = lua.unpack_multi(args)?;
    let (mut rest, mut values, mut budget): (&[u8], MultiValue, Budget) =
        (&bytes, MultiValue::new(), Budget::default());
    while !rest.is_empty() && values.len() < VALUES_MAX {
        values.push_back(read(lua, &mut rest, (&mut budget, 0))?);
    }
    Ok(values)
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
