//! HyperLogLogs: strings in Redis' own form, so that both servers read those of the other.
//!
//! An element raises one of 16,384 registers to the number of zeros at the end of its hash, plus one. The estimate is
//! that of O. Ertl: New cardinality estimation algorithms for HyperLogLog sketches, 2017.

use bytes::Bytes;
use kv_types::op::Key;
use kv_types::values::{Lifetime, Only, Op, StringOp};

use crate::args::Args;
use crate::context::Cx;
use crate::error::{Error, Result};
use crate::resp::Reply;
use crate::results::Contents as _;

/// The bits of a hash that choose the register, and the others.
const INDEX_BITS: u32 = 14;
const REST_BITS: usize = 50;
const REGISTER_COUNT: usize = 1 << INDEX_BITS;
/// The header: a mark, the form, and a kept estimate. The highest bit says that there is none.
const HEADER: [u8; 16] = *b"HYLL\0\0\0\0\0\0\0\0\0\0\0\x80";
const FORM_AT: usize = 4;
/// The dense form has six bits for each register.
const DENSE_BYTES: usize = HEADER.len() + REGISTER_COUNT * 6 / 8;
/// The limits of the sparse form, which has runs of equal registers.
const SPARSE_BYTES_MAX: usize = 3_000;
const SPARSE_VALUE_MAX: u8 = 32;

#[derive(Clone, PartialEq)]
struct Registers(Vec<u8>);

/// MurmurHash64A of A. Appleby, with the seed of Redis.
fn hash(bytes: &[u8]) -> u64 {
    const FACTOR: u64 = 0xc6a4_a793_5bd1_e995;
    let mix = |number: u64| number ^ number >> 47;
    let (words, rest) = bytes.as_chunks::<8>();
    let mut sum: u64 = 0xadc8_3b19 ^ (bytes.len() as u64).wrapping_mul(FACTOR);
    for word in words {
        sum = (sum ^ mix(u64::from_le_bytes(*word).wrapping_mul(FACTOR)).wrapping_mul(FACTOR))
            .wrapping_mul(FACTOR);
    }
    if !rest.is_empty() {
        sum = (sum ^ rest.iter().rfold(0, |word: u64, byte| word << 8 | u64::from(*byte)))
            .wrapping_mul(FACTOR);
    }
    mix(mix(sum).wrapping_mul(FACTOR))
}

impl Registers {
    fn decode(string: Option<&Bytes>) -> Result<Self> {
        let Some(string) = string else { return Ok(Self(vec![0; REGISTER_COUNT])) };
        let mut registers: Vec<u8> = Vec::with_capacity(REGISTER_COUNT);
        match string
            .split_at_checked(HEADER.len())
            .filter(|_| string.starts_with(&HEADER[..FORM_AT]))
        {
            Some((header, body)) if header[FORM_AT] == 0 && string.len() == DENSE_BYTES => {
                for [low, middle, high] in body.as_chunks::<3>().0 {
                    let bits = u32::from_le_bytes([*low, *middle, *high, 0]);
                    registers.extend([0, 6, 12, 18].map(|shift| (bits >> shift) as u8 & 63));
                }
            }
            Some((header, mut body)) if header[FORM_AT] == 1 => {
                while let Some(first) =
                    body.split_off_first().filter(|_| registers.len() <= REGISTER_COUNT)
                {
                    let (value, more): (u8, usize) = match first {
                        ..0x40 => (0, (*first).into()),
                        0x40..0x80 => (
                            0,
                            usize::from(first & 0x3f) << 8
                                | body.split_off_first().map_or(0, |it| usize::from(*it)),
                        ),
                        _ => ((first >> 2 & 0x1f) + 1, (first & 3).into()),
                    };
                    registers.resize(registers.len() + more + 1, value);
                }
            }
            _ => {
                return Err(Error::Command(
                    "WRONGTYPE Key is not a valid HyperLogLog string value.".into(),
                ));
            }
        }
        let is_whole: bool = registers.len() == REGISTER_COUNT;
        is_whole
            .then_some(Self(registers))
            .ok_or_else(|| Error::Command("INVALIDOBJ Corrupted HLL object detected".into()))
    }

    fn sparse(&self) -> Option<Vec<u8>> {
        let mut string: Vec<u8> = HEADER.into();
        string[FORM_AT] = 1;
        for run in self.0.chunk_by(u8::eq) {
            match (run[0], run.len() - 1) {
                (0, more @ ..64) => string.push(more as u8),
                (0, more) => string.extend((0x4000 | more as u16).to_be_bytes()),
                (value @ ..=SPARSE_VALUE_MAX, _) => {
                    string.extend(
                        run.chunks(4).map(|part| 0x80 | (value - 1) << 2 | (part.len() as u8 - 1)),
                    );
                }
                _ => return None,
            }
        }
        (string.len() <= SPARSE_BYTES_MAX).then_some(string)
    }

    fn dense(&self) -> Vec<u8> {
        let packed = |four: &[u8; 4]| {
            four.iter().rfold(0, |bits: u32, it| bits << 6 | u32::from(*it)).to_le_bytes()
        };
        let body =
            self.0.as_chunks::<4>().0.iter().flat_map(|four| packed(four).into_iter().take(3));
        HEADER.into_iter().chain(body).collect()
    }

    fn add(&mut self, element: &[u8]) {
        let hash: u64 = hash(element);
        let register: &mut u8 = &mut self.0[hash as usize % REGISTER_COUNT];
        *register =
            (*register).max((hash >> INDEX_BITS | 1 << REST_BITS).trailing_zeros() as u8 + 1);
    }

    fn merge(&mut self, other: &Self) {
        self.0.iter_mut().zip(&other.0).for_each(|(own, other)| *own = (*own).max(*other));
    }

    fn estimate(&self) -> u64 {
        let (mut counts, all) = ([0.0_f64; 64], REGISTER_COUNT as f64);
        self.0.iter().for_each(|value| counts[usize::from(*value)] += 1.0);
        let top: f64 = all * tau(1.0 - counts[REST_BITS + 1] / all);
        let sum: f64 = counts[1..=REST_BITS].iter().rfold(top, |sum, count| (sum + count) / 2.0);
        (all * all / (2.0 * std::f64::consts::LN_2) / (sum + all * sigma(counts[0] / all))).round()
            as u64
    }
}

/// The correction for registers that are zero. The series is at the precision of a float long before its end.
fn sigma(share: f64) -> f64 {
    let terms = std::iter::successors(Some((share * share, 1.0)), |(power, weight)| {
        Some((power * power, weight * 2.0))
    });
    if share == 1.0 {
        f64::INFINITY
    } else {
        terms.take(64).fold(share, |sum, (power, weight)| sum + power * weight)
    }
}

/// The correction for registers that are full.
fn tau(share: f64) -> f64 {
    let terms = std::iter::successors(Some((share.sqrt(), 0.5)), |(root, weight)| {
        Some((root.sqrt(), weight / 2.0))
    });
    terms
        .take(64)
        .fold(1.0 - share, |sum, (root, weight)| sum - (1.0 - root) * (1.0 - root) * weight)
        / 3.0
}

async fn get(cx: &mut Cx, key: &Key) -> Result<(Option<Bytes>, Registers)> {
    let string: Option<Bytes> = cx.run(key, Op::String(StringOp::Get)).await?.bytes();
    Registers::decode(string.as_ref()).map(|registers| (string, registers))
}

/// Stores registers in place of the `old` string.
async fn put(cx: &mut Cx, key: &Key, old: Option<Bytes>, new: &Registers) -> Result<()> {
    let dense: Option<Bytes> = old.filter(|old| old[FORM_AT] == 0);
    let new: Bytes =
        dense.is_none().then(|| new.sparse()).flatten().unwrap_or_else(|| new.dense()).into();
    let changed: Vec<usize> = (0..dense.as_ref().map_or(0, Bytes::len))
        .filter(|at| dense.as_ref().is_some_and(|old| old[*at] != new[*at]))
        .collect();
    // A few bytes are less for the log than all twelve thousand.
    let ops: Vec<StringOp> = match changed.len() {
        1..16 => changed
            .into_iter()
            .map(|at| StringOp::SetRange(at as u64, Bytes::copy_from_slice(&new[at..=at])))
            .collect(),
        _ => vec![StringOp::Set(new, Only::Always, Lifetime::Keep)],
    };
    cx.run_all(key, ops.into_iter().map(Op::String).collect()).await.map(drop)
}

pub(super) async fn pfadd(cx: &mut Cx, mut args: Args) -> Result {
    let (key, elements) = (cx.next_key(&mut args)?, args.rest());
    // Most additions to a large count change nothing, and so need no lock.
    loop {
        let (string, old) = get(cx, &key).await?;
        let mut new: Registers = old.clone();
        elements.iter().for_each(|element| new.add(element));
        if string.is_some() && new == old {
            return Ok(false.into());
        } else if !cx.is_alone() {
            return put(cx, &key, string, &new).await.map(|()| true.into());
        }
        cx.atomic().await?;
    }
}

async fn union(cx: &mut Cx, keys: &[Key]) -> Result<Registers> {
    let mut all: Registers = Registers::decode(None)?;
    for key in keys {
        all.merge(&get(cx, key).await?.1);
    }
    Ok(all)
}

pub(super) async fn pfcount(cx: &mut Cx, mut args: Args) -> Result {
    let keys: Vec<Key> = cx.keys(&args.rest());
    if keys.len() > 1 {
        cx.consistent().await?;
    }
    Ok(union(cx, &keys).await?.estimate().into())
}

pub(super) async fn pfmerge(cx: &mut Cx, mut args: Args) -> Result {
    let keys: Vec<Key> = cx.keys(&args.rest());
    cx.atomic().await?;
    let (all, (old, _)) = (union(cx, &keys).await?, get(cx, &keys[0]).await?);
    put(cx, &keys[0], old, &all).await.map(|()| Reply::OK)
}
