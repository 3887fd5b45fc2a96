//! The forms in which Redis keeps many small strings in one. Integers among them are given as their digits.

use bytes::{Buf as _, Bytes};

/// A form.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    /// Integers of one width.
    Intset,
    /// The form up to Redis 6.
    Ziplist,
    /// The form of streams, and of all types from Redis 7 on.
    Listpack,
}

/// The strings of one of them.
pub(super) struct Packed {
    form: Form,
    rest: Bytes,
    /// The bytes of each integer of an intset.
    width: usize,
}

impl Packed {
    /// None if the header does not fit the length.
    pub(super) fn open(form: Form, mut rest: Bytes) -> Option<Self> {
        let (whole, first) = (rest.len() as u64, u64::from(rest.try_get_u32_le().ok()?));
        let fits: bool = match form {
            Form::Intset => {
                matches!(first, 2 | 4 | 8)
                    && first * u64::from(rest.try_get_u32_le().ok()?) + 8 == whole
            }
            Form::Ziplist | Form::Listpack => {
                take(&mut rest, if form == Form::Ziplist { 6 } else { 2 })?;
                first == whole && rest.split_off(rest.len().checked_sub(1)?)[..] == [0xff]
            }
        };
        fits.then_some(Self { form, rest, width: first as usize })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    /// The next string; none at the end, or if it is damaged.
    pub(super) fn next(&mut self) -> Option<Bytes> {
        match self.form {
            Form::Intset => integer(&mut self.rest, self.width),
            Form::Ziplist => of_ziplist(&mut self.rest),
            Form::Listpack => {
                let (before, string) = (self.rest.len(), of_listpack(&mut self.rest)?);
                let size: usize = before - self.rest.len();
                take(&mut self.rest, back_bytes(size)).map(|_| string)
            }
        }
    }

    pub(super) fn parsed<T: std::str::FromStr>(&mut self) -> Option<T> {
        str::from_utf8(&self.next()?).ok()?.parse().ok()
    }
}

fn take(rest: &mut Bytes, count: usize) -> Option<Bytes> {
    (count <= rest.len()).then(|| rest.split_to(count))
}

fn digits(number: i64) -> Option<Bytes> {
    Some(number.to_string().into())
}

fn integer(rest: &mut Bytes, width: usize) -> Option<Bytes> {
    let unused: usize = 64 - 8 * width;
    digits((rest.try_get_uint_le(width).ok()? << unused).cast_signed() >> unused)
}

fn of_ziplist(rest: &mut Bytes) -> Option<Bytes> {
    // The length of the entry before this one.
    if rest.try_get_u8().ok()? == 0xfe {
        take(rest, 4)?;
    }
    let count: usize = match rest.try_get_u8().ok()? {
        first @ ..0x40 => first.into(),
        first @ ..0x80 => usize::from(first & 0x3f) << 8 | usize::from(rest.try_get_u8().ok()?),
        0x80 => rest.try_get_u32().ok()? as usize,
        first @ 0xf1..=0xfd => return digits(i64::from(first) - 0xf1),
        first => {
            let widths: [(u8, usize); 5] = [(0xfe, 1), (0xc0, 2), (0xf0, 3), (0xd0, 4), (0xe0, 8)];
            return integer(rest, widths.iter().find(|(mark, _)| *mark == first)?.1);
        }
    };
    take(rest, count)
}

fn of_listpack(rest: &mut Bytes) -> Option<Bytes> {
    let count: usize = match rest.try_get_u8().ok()? {
        first @ ..0x80 => return digits(first.into()),
        first @ ..0xc0 => (first & 0x3f).into(),
        first @ ..0xe0 => {
            return digits((i16::from_be_bytes([first, rest.try_get_u8().ok()?]) << 3 >> 3).into());
        }
        first @ ..0xf0 => usize::from(first & 0x0f) << 8 | usize::from(rest.try_get_u8().ok()?),
        0xf0 => rest.try_get_u32_le().ok()? as usize,
        first => return integer(rest, *[2, 3, 4, 8].get(usize::from(first - 0xf1))?),
    };
    take(rest, count)
}

/// The bytes in which a listpack repeats the size of an entry behind it.
fn back_bytes(size: usize) -> usize {
    1 + [128, 16_383, 2_097_151, 268_435_455].into_iter().filter(|least| size >= *least).count()
}

/// A listpack in the making.
#[derive(Default)]
pub(super) struct Listpack {
    pub(super) entries: Vec<u8>,
    count: usize,
}

impl Listpack {
    pub(super) fn number(&mut self, number: i64) {
        match number {
            0..0x80 => self.push(&[number as u8], &[]),
            _ => self.push(&[0xf4], &number.to_le_bytes()),
        }
    }

    pub(super) fn string(&mut self, string: &[u8]) {
        match string.len() {
            count @ ..0x40 => self.push(&[0x80 | count as u8], string),
            count => self.push(&[&[0xf0][..], &(count as u32).to_le_bytes()].concat(), string),
        }
    }

    fn push(&mut self, head: &[u8], body: &[u8]) {
        let (size, back) = (head.len() + body.len(), back_bytes(head.len() + body.len()));
        self.entries.extend(head.iter().chain(body));
        let digit = |at: usize| {
            (size >> (7 * (back - 1 - at))) as u8 & 0x7f | if at > 0 { 0x80 } else { 0 }
        };
        self.entries.extend((0..back).map(digit));
        self.count += 1;
    }

    /// The whole listpack, with the entries of `more` behind these.
    pub(super) fn finish(self, more: &Self) -> Vec<u8> {
        let size = (self.entries.len() + more.entries.len() + 7) as u32;
        let count: u16 = u16::try_from(self.count + more.count).unwrap_or(u16::MAX);
        [&size.to_le_bytes()[..], &count.to_le_bytes(), &self.entries, &more.entries, &[0xff]]
            .concat()
    }
}
