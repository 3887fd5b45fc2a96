//! Files and payloads, as events.

use std::io::Read;

use bytes::Bytes;
use kv_types::op::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use kv_types::values::{EXPIRY_MAX, NAME_BYTES_MAX};

use super::input::{Input, Kept};
use super::packed::{Form, Packed};
use super::{Event, Flaw, Stop};
use crate::moment;
use crate::record::Item;

/// The newest versions of Redis and of Valkey, which has counted apart since its version 9.
const REDIS_NEWEST: u32 = 14;
const VALKEY_NEWEST: u32 = 80;

/// The end of a part that was read.
pub(super) type Reading<E> = Result<(), Stop<E>>;

/// The reader of one value at a time.
pub(super) struct Reader<'a, R, E> {
    pub(super) input: Input<R>,
    visit: &'a mut dyn FnMut(Event) -> Result<(), E>,
    /// True if the present value was found unfit. The rest of it is only passed over.
    is_unfit: bool,
    /// The number of elements of the present list.
    index: i64,
}

/// The meaning of the strings of a collection.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Shape {
    List,
    Set,
    Sorted,
    Hash,
    /// Each field is followed by its expiry, or zero.
    ExpiringHash,
}

/// Reads a file up to its checksum, and not beyond.
///
/// # Errors
/// At the first flaw or failure. NB: damage may show only at the end, when all events have been told.
pub fn read_file<E>(
    source: impl Read,
    mut visit: impl FnMut(Event) -> Result<(), E>,
) -> Reading<E> {
    let mut reader = Reader::new(source, &mut visit);
    let version: u32 = reader.header()?;
    let (mut database, mut expires): (u64, Option<i64>) = (0, None);
    loop {
        let input: &mut Input<_> = &mut reader.input;
        match input.byte()? {
            0xff if version < 5 => return Ok(()),
            0xff => return Ok(input.check_sum(true)?),
            0xfe => database = input.length()?,
            0xfd => expires = Some(i64::from(i32::from_le_bytes(input.array()?)) * 1_000),
            0xfc => expires = Some(input.time()?),
            // The sizes of tables and of a slot, facts about the server, and the use of a key.
            0xfb => _ = (input.length()?, input.length()?),
            0xf4 => _ = (input.length()?, input.length()?, input.length()?),
            0xfa => {
                if let (Ok(name), Ok(value)) = (input.string()?, input.string()?)
                    && let (b"repl-stream-db", Ok(number)) =
                        (&name[..], String::from_utf8_lossy(&value).parse())
                {
                    reader.tell(Event::Selected(number))?;
                }
            }
            0xf9 => _ = input.byte()?,
            0xf8 => _ = input.length()?,
            0xf7 => _ = reader.pass_module()?,
            0xf5 => {
                let source: Bytes =
                    input.string()?.map_err(|_| input.flaw("a function library is too long"))?;
                reader.tell(Event::Library(source))?;
            }
            note @ 0xf0.. => {
                return Err(input.flaw(format!("unknown RDB opcode {note:#x}")).into());
            }
            kind => {
                let (name, expires) = (input.string()?, expires.take().map(end_of));
                reader.tell(Event::Key {
                    database,
                    name: name.clone().unwrap_or_default(),
                    expires,
                })?;
                reader.is_unfit = false;
                reader.fitting(name, "the key", KEY_BYTES_MAX)?;
                reader.value(kind)?;
            }
        }
    }
}

/// Reads a payload.
///
/// # Errors
/// As [`read_file`].
pub fn read_payload<E>(
    source: impl Read,
    mut visit: impl FnMut(Event) -> Result<(), E>,
) -> Reading<E> {
    let mut reader = Reader::new(source, &mut visit);
    let kind: u8 = reader.input.byte()?;
    reader.value(kind)?;
    let version: u16 = u16::from_le_bytes(reader.input.array()?);
    reader.check_version(version.into())?;
    Ok(reader.input.check_sum(false)?)
}

/// A time as an expiry. One beyond the last that the store knows becomes that.
fn end_of(time: i64) -> u64 {
    time.max(0).cast_unsigned().min(EXPIRY_MAX)
}

impl<'a, R: Read, E> Reader<'a, R, E> {
    fn new(source: R, visit: &'a mut dyn FnMut(Event) -> Result<(), E>) -> Self {
        Self { input: Input::new(source), visit, is_unfit: false, index: 0 }
    }

    fn header(&mut self) -> Result<u32, Flaw> {
        let header: [u8; 9] = self.input.array()?;
        let digits: Option<&[u8]> =
            header.strip_prefix(b"REDIS").or_else(|| header.strip_prefix(b"VALKEY"));
        let version: Option<u32> = digits.and_then(|it| str::from_utf8(it).ok()?.parse().ok());
        let version: u32 =
            version.ok_or_else(|| self.input.flaw("not a Redis or Valkey RDB file"))?;
        self.check_version(version).map(|()| version)
    }

    fn check_version(&self, version: u32) -> Result<(), Flaw> {
        if (1..=REDIS_NEWEST).contains(&version) || version == VALKEY_NEWEST {
            return Ok(());
        }
        let known: &str = "files from Redis up to 8.8 and Valkey up to 9.1 are supported";
        Err(self.input.flaw(format!("unsupported RDB version {version}; {known}")))
    }

    fn tell(&mut self, event: Event) -> Reading<E> {
        (self.visit)(event).map_err(Stop::Visitor)
    }

    pub(super) fn unfit(&mut self, why: String) -> Reading<E> {
        if std::mem::replace(&mut self.is_unfit, true) {
            Ok(())
        } else {
            self.tell(Event::Unfit(why))
        }
    }

    /// A string, or an empty one if it makes the value unfit.
    pub(super) fn fitting(
        &mut self,
        string: Kept,
        what: &str,
        bytes_max: usize,
    ) -> Result<Bytes, Stop<E>> {
        let bytes: u64 = match string {
            Ok(string) if string.len() <= bytes_max => return Ok(string),
            Ok(string) => string.len() as u64,
            Err(bytes) => bytes,
        };
        self.unfit(format!("{what} has {bytes} bytes, and the limit is {bytes_max}"))
            .map(|()| Bytes::new())
    }

    pub(super) fn item(&mut self, item: Item) -> Reading<E> {
        if self.is_unfit { Ok(()) } else { self.tell(Event::Item(item)) }
    }

    fn value(&mut self, kind: u8) -> Reading<E> {
        self.index = 0;
        match kind {
            0 => {
                let string: Kept = self.input.string()?;
                self.fitting(string, "the string", VALUE_BYTES_MAX)
                    .and_then(|it| self.item(Item::String(it)))
            }
            // 22 is a hash of Valkey. Redis has used that number only in candidates for a release.
            1..=5 | 22 | 24 => self.table(kind),
            7 => {
                let module: String = self.pass_module()?;
                self.unfit(format!("it is a value of the module type {module}"))
            }
            10 => self.packed(Form::Ziplist, Shape::List),
            11 => self.packed(Form::Intset, Shape::Set),
            12 => self.packed(Form::Ziplist, Shape::Sorted),
            13 => self.packed(Form::Ziplist, Shape::Hash),
            14 => {
                (0..self.input.length()?).try_for_each(|_| self.packed(Form::Ziplist, Shape::List))
            }
            16 => self.packed(Form::Listpack, Shape::Hash),
            17 => self.packed(Form::Listpack, Shape::Sorted),
            18 => (0..self.input.length()?).try_for_each(|_| match self.input.length()? {
                1 => self
                    .input
                    .string()
                    .map_err(Stop::from)
                    .and_then(|it| self.single(Shape::List, it)),
                _ => self.packed(Form::Listpack, Shape::List),
            }),
            20 => self.packed(Form::Listpack, Shape::Set),
            25 => self
                .input
                .time()
                .map_err(Stop::from)
                .and_then(|_| self.packed(Form::Listpack, Shape::ExpiringHash)),
            15 | 19 | 21 | 26 | 27 => self.stream(kind),
            28 => Err(self
                .input
                .flaw("the last key read is an array, which is not supported; delete it in Redis")
                .into()),
            _ => Err(self.input.flaw(format!("the type {kind} is unknown")).into()),
        }
    }

    /// Reads a collection whose elements are strings of their own.
    fn table(&mut self, kind: u8) -> Reading<E> {
        let earliest: i64 = if kind == 24 { self.input.time()? } else { 0 };
        for _ in 0..self.input.length()? {
            // Redis counts the expiry of a field from just before the earliest one.
            let later: u64 = if kind == 24 { self.input.length()? } else { 0 };
            let name: Kept = self.input.string()?;
            match kind {
                1 => self.single(Shape::List, name),
                2 => self.single(Shape::Set, name),
                3 => {
                    self.old_score().map_err(Stop::from).and_then(|score| self.scored(name, score))
                }
                5 => self
                    .input
                    .array()
                    .map_err(Stop::from)
                    .and_then(|it| self.scored(name, f64::from_le_bytes(it))),
                _ => {
                    let value: Kept = self.input.string()?;
                    let expires: Option<i64> = match kind {
                        22 => Some(self.input.time()?).filter(|time| *time != -1),
                        _ => later
                            .checked_sub(1)
                            .map(|later| earliest.saturating_add_unsigned(later)),
                    };
                    self.field(name, value, expires)
                }
            }?;
        }
        Ok(())
    }

    fn old_score(&mut self) -> Result<f64, Flaw> {
        let text: Bytes = match self.input.byte()? {
            254 => return Ok(f64::INFINITY),
            255 => return Ok(f64::NEG_INFINITY),
            count => self.input.next_bytes(count.into())?.unwrap_or_default(),
        };
        Ok(String::from_utf8_lossy(&text).parse().unwrap_or(f64::NAN))
    }

    /// Opens the next string; none if it is too long, which makes the value unfit.
    pub(super) fn open(&mut self, form: Form) -> Result<Option<Packed>, Stop<E>> {
        match self.input.string()? {
            Ok(bytes) => Ok(Some(Packed::open(form, bytes).ok_or_else(|| self.damaged(form))?)),
            Err(bytes) => self.unfit(format!("a part of it has {bytes} bytes")).map(|()| None),
        }
    }

    pub(super) fn damaged(&self, form: Form) -> Flaw {
        self.input.flaw(format!(
            "the {} before this offset is corrupt",
            format!("{form:?}").to_lowercase()
        ))
    }

    fn packed(&mut self, form: Form, shape: Shape) -> Reading<E> {
        let Some(mut packed) = self.open(form)? else { return Ok(()) };
        while !packed.is_empty() {
            let mut element = || {
                let name: Kept = Ok(packed.next()?);
                Some(match shape {
                    Shape::List | Shape::Set => self.single(shape, name),
                    Shape::Sorted => self.scored(name, packed.parsed()?),
                    Shape::Hash => self.field(name, Ok(packed.next()?), None),
                    Shape::ExpiringHash => self.field(
                        name,
                        Ok(packed.next()?),
                        Some(packed.parsed()?).filter(|time| *time != 0),
                    ),
                })
            };
            element().ok_or_else(|| self.damaged(form))??;
        }
        Ok(())
    }

    fn single(&mut self, shape: Shape, string: Kept) -> Reading<E> {
        let item: Item = match shape {
            Shape::Set => Item::Member(self.fitting(string, "a member", NAME_BYTES_MAX)?),
            _ => Item::Element {
                index: self.index,
                value: self.fitting(string, "an element", VALUE_BYTES_MAX)?,
            },
        };
        self.index += 1;
        self.item(item)
    }

    fn scored(&mut self, member: Kept, score: f64) -> Reading<E> {
        if score.is_nan() {
            return Err(self.input.flaw("a score is not a number").into());
        }
        let member: Bytes = self.fitting(member, "a member", NAME_BYTES_MAX)?;
        // The store has no negative zero.
        self.item(Item::Scored { member, score: score + 0.0 })
    }

    fn field(&mut self, name: Kept, value: Kept, expires: Option<i64>) -> Reading<E> {
        let name: Bytes = self.fitting(name, "the name of a field", NAME_BYTES_MAX)?;
        let value: Bytes = self.fitting(value, "a field", VALUE_BYTES_MAX)?;
        self.item(Item::Field { name, value, expires: expires.map(end_of).map(moment::of_millis) })
    }

    /// Passes over the data of a module, and returns the name of their type.
    fn pass_module(&mut self) -> Result<String, Flaw> {
        const LETTERS: &[u8; 64] =
            b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
        let id: u64 = self.input.length()?;
        loop {
            match self.input.length()? {
                0 => {
                    return Ok((0..9)
                        .map(|at| char::from(LETTERS[(id >> (58 - 6 * at)) as usize & 63]))
                        .collect());
                }
                1 | 2 => _ = self.input.length()?,
                3 => _ = self.input.array::<4>()?,
                4 => _ = self.input.array::<8>()?,
                5 => _ = self.input.string()?,
                _ => return Err(self.input.flaw("module data is corrupt")),
            }
        }
    }
}
