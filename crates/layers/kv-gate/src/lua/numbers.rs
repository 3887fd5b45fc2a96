//! The libraries `bit` and `struct`.

use mlua::{BString, Error, Lua, LuaString, Result, Table, Value};

use super::Abort;
use super::convert::Budget;

/// A number as the argument of a command: the shortest text that reads back as the same number, laid out as in Redis.
pub(super) fn argument_text(number: f64) -> String {
    if number.fract() == 0.0 && number.abs() <= (i64::MAX / 2) as f64 {
        return (number as i64).to_string();
    }
    let scientific: String = format!("{number:e}");
    let Some((digits, exponent)) = scientific.split_once('e') else {
        return scientific.to_lowercase();
    };
    let exponent: i32 = exponent.parse().unwrap_or(0);
    let trailing_zeros: i32 =
        exponent + 1 - digits.bytes().filter(u8::is_ascii_digit).count() as i32;
    let is_plain: bool =
        (-6..8).contains(&trailing_zeros) || trailing_zeros < 0 && exponent.abs() < 4;
    if is_plain { number.to_string() } else { format!("{digits}e{exponent:+}") }
}

/// The most fields of a format.
const FIELDS_MAX: usize = 8_000;

/// The lowest 32 bits of a number.
fn word(number: f64) -> i32 {
    number.round_ties_even().rem_euclid(4_294_967_296.0) as u32 as i32
}

pub(super) fn bit(lua: &Lua) -> Result<Table> {
    let table = lua.create_table()?;
    type Unary = fn(i32) -> i32;
    type Binary = fn(i32, i32) -> i32;
    let unary: [(&str, Unary); 3] =
        [("tobit", |it| it), ("bnot", |it| !it), ("bswap", i32::swap_bytes)];
    for (name, change) in unary {
        table.set(name, lua.create_function(move |_, number: f64| Ok(change(word(number))))?)?;
    }
    let binary: [(&str, Binary); 8] = [
        ("band", |one, other| one & other),
        ("bor", |one, other| one | other),
        ("bxor", |one, other| one ^ other),
        ("lshift", |it, count| it.wrapping_shl(count as u32)),
        ("rshift", |it, count| (it as u32).wrapping_shr(count as u32) as i32),
        ("arshift", |it, count| it.wrapping_shr(count as u32)),
        ("rol", |it, count| it.rotate_left(count as u32)),
        ("ror", |it, count| it.rotate_right(count as u32)),
    ];
    for (name, join) in binary {
        let both = move |_: &Lua, (one, other): (f64, f64)| Ok(join(word(one), word(other)));
        table.set(name, lua.create_function(both)?)?;
    }
    let hex = |_: &Lua, (number, digits): (f64, Option<f64>)| {
        let (digits, text) = (digits.map_or(8, word), format!("{:08x}", word(number)));
        let text = &text[8 - digits.unsigned_abs().min(8) as usize..];
        Ok(if digits < 0 { text.to_ascii_uppercase() } else { text.to_owned() })
    };
    table.set("tohex", lua.create_function(hex)?)?;
    Ok(table)
}

pub(super) fn structs(lua: &Lua) -> Result<Table> {
    lua.create_table_from([
        ("pack", lua.create_function(pack)?),
        ("unpack", lua.create_function(unpack)?),
        ("size", lua.create_function(size)?),
    ])
}

/// A field of a format: its letter, its bytes, true if the highest byte comes first, and the number of which its
/// offset is a multiple.
type Field = (u8, usize, bool, usize);

fn fields_of(mut format: &[u8]) -> Result<Vec<Field>> {
    let (mut fields, mut is_big): (Vec<Field>, bool) = Default::default();
    let mut alignment: usize = 1;
    while let [letter, rest @ ..] = format {
        let digits = rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
        let size: Option<usize> =
            str::from_utf8(&rest[..digits]).ok().and_then(|it| it.parse().ok());
        format = &rest[digits..];
        let size = match (letter, size) {
            (b' ' | b'<' | b'>' | b'=', None) => {
                is_big = *letter == b'>' || (is_big && *letter == b' ');
                continue;
            }
            (b'!', None | Some(1 | 2 | 4 | 8 | 16 | 32)) => {
                alignment = size.unwrap_or(8);
                continue;
            }
            (b'b' | b'B' | b'x' | b'c', None) => 1,
            (b'h' | b'H', None) => 2,
            (b'i' | b'I' | b'f', None) => 4,
            (b'l' | b'L' | b'T' | b'd', None) => 8,
            (b's', None) => 0,
            (b'i' | b'I', Some(size @ 1..=32)) | (b'c', Some(size)) => size,
            _ => {
                return Err(Error::runtime(format!(
                    "invalid format option '{}'",
                    letter.escape_ascii()
                )));
            }
        };
        fields.push((
            *letter,
            size,
            is_big,
            if *letter == b'c' { 1 } else { size.clamp(1, alignment) },
        ));
        if fields.len() > FIELDS_MAX {
            return Err(Abort::limit("the format is too long"));
        }
    }
    Ok(fields)
}

/// The bytes that pad an offset. As in C, this is right only for a power of two.
fn padding(offset: usize, alignment: usize) -> usize {
    (alignment - (offset & (alignment - 1))) & (alignment - 1)
}

fn size(_: &Lua, format: BString) -> Result<usize> {
    fields_of(&format)?.into_iter().try_fold(0, |sum: usize, (_, size, _, alignment)| match size {
        0 => Err(Error::runtime("options 'c0' - 's' have no fixed size")),
        _ => Ok(sum.saturating_add(padding(sum, alignment)).saturating_add(size)),
    })
}

fn pack(lua: &Lua, (format, values): (BString, Table)) -> Result<LuaString> {
    let mut values = values.sequence_values::<Value>();
    let mut next = || values.next().and_then(Result::ok).unwrap_or_default();
    let (mut out, mut budget): (Vec<u8>, Budget) = Default::default();
    for (letter, size, is_big, alignment) in fields_of(&format)? {
        out.resize(out.len() + padding(out.len(), alignment), 0);
        let mut bytes: Vec<u8> = match letter {
            b'x' => vec![0],
            b'c' | b's' => lua.unpack::<BString>(next())?.into(),
            b'f' => lua.unpack::<f32>(next())?.to_le_bytes().into(),
            b'd' => lua.unpack::<f64>(next())?.to_le_bytes().into(),
            // As in Redis, an integer has 64 bits, and any further ones are zero.
            _ => [&(lua.unpack::<f64>(next())? as i128).to_le_bytes()[..8], &[0; 24]].concat(),
        };
        budget.spend(bytes.len(), 0)?;
        if bytes.len() < size {
            return Err(Error::runtime("string too short"));
        }
        bytes.truncate(if size == 0 { usize::MAX } else { size });
        bytes.extend((letter == b's').then_some(0));
        if is_big && !matches!(letter, b'c' | b's') {
            bytes.reverse();
        }
        out.extend(bytes);
    }
    lua.create_string(out)
}

fn unpack(lua: &Lua, (format, data, start): (BString, BString, Option<usize>)) -> Result<Table> {
    let start: Option<usize> = start.unwrap_or(1).checked_sub(1);
    let start: usize = start.ok_or_else(|| Error::runtime("offset must be 1 or greater"))?;
    let short = || Error::runtime("data string too short");
    let (mut rest, values) = (data.get(start..).ok_or_else(short)?, lua.create_table()?);
    for (letter, size, is_big, alignment) in fields_of(&format)? {
        rest.split_off(..padding(data.len() - rest.len(), alignment)).ok_or_else(short)?;
        let size = match (letter, size) {
            (b's', _) => rest.iter().position(|byte| *byte == 0).ok_or_else(short)? + 1,
            // The number before it is the length.
            (b'c', 0) => values.raw_pop()?,
            _ => size,
        };
        let bytes = rest.split_off(..size).ok_or_else(short)?;
        let next = |sum: u64, byte: &u8| sum << 8 | u64::from(*byte);
        let bits = if is_big { bytes.iter().fold(0, next) } else { bytes.iter().rfold(0, next) };
        values.raw_push(match letter {
            b'x' => continue,
            b'c' | b's' => {
                Value::String(lua.create_string(&bytes[..size - usize::from(letter == b's')])?)
            }
            b'f' => Value::Number(f32::from_bits(bits as u32).into()),
            b'd' => Value::Number(f64::from_bits(bits)),
            b'a'..=b'z' => {
                let unused: usize = 64 - 8 * size.min(8);
                Value::Number(((bits << unused).cast_signed() >> unused) as f64)
            }
            _ => Value::Number(bits as f64),
        })?;
    }
    values.raw_push(data.len() - rest.len() + 1)?;
    Ok(values)
}
