//! The longest common subsequence of two strings.

use bytes::Bytes;
use kv_types::values::{ErrorKind, Op, StringOp};

use crate::args::Args;
use crate::context::Cx;
use crate::error::{Result, ensure, ensure_fits, syntax};
use crate::resp::Reply;
use crate::results::Contents as _;

/// The most pairs of bytes that are compared, which takes a tenth of a second. So no length exceeds 16 bits.
const PAIRS_MAX: usize = 1 << 24;

/// The places of the common bytes in both strings, the last ones first.
fn common(one: &[u8], other: &[u8]) -> Vec<(usize, usize)> {
    let width: usize = other.len() + 1;
    let mut lengths: Vec<u16> = vec![0; (one.len() + 1) * width];
    for (row, column) in (1..=one.len()).flat_map(|row| (1..width).map(move |column| (row, column)))
    {
        let at: usize = row * width + column;
        let is_same: bool = one[row - 1] == other[column - 1];
        lengths[at] = if is_same {
            lengths[at - width - 1] + 1
        } else {
            lengths[at - width].max(lengths[at - 1])
        };
    }
    let (mut row, mut column, mut places) = (one.len(), other.len(), Vec::new());
    while row > 0 && column > 0 {
        if one[row - 1] == other[column - 1] {
            (row, column) = (row - 1, column - 1);
            places.push((row, column));
        } else if lengths[(row - 1) * width + column] > lengths[row * width + column - 1] {
            row -= 1;
        } else {
            column -= 1;
        }
    }
    places
}

pub(super) async fn lcs(cx: &mut Cx, mut args: Args) -> Result {
    let reads = cx.keys(&args.take(2)?).into_iter().map(|key| (key, Op::String(StringOp::Get)));
    let strings = cx
        .read_each(reads.collect())
        .await?
        .into_iter()
        .map(|it| Ok(it?.bytes().unwrap_or_default()));
    let strings: Result<Vec<Bytes>> = strings.collect();
    let strings = strings.map_err(|it| {
        it.naming(ErrorKind::WrongType, "The specified keys must contain string values")
    })?;
    let (mut wants_places, mut wants_length, mut shows_lengths, mut least) =
        (false, false, false, 0_i64);
    while let Some(option) = args.option() {
        match &*option {
            "idx" => wants_places = true,
            "len" => wants_length = true,
            "withmatchlen" => shows_lengths = true,
            "minmatchlen" => least = args.int()?,
            _ => return Err(syntax()),
        }
    }
    ensure(
        !(wants_places && wants_length),
        "If you want both the length and indexes, please just use IDX.",
    )?;
    let pair_count: usize = (strings[0].len() + 1).saturating_mul(strings[1].len() + 1);
    ensure_fits(
        pair_count <= PAIRS_MAX,
        "String too long for LCS: the product of the lengths is at most 16 million",
    )?;
    let places: Vec<(usize, usize)> = common(&strings[0], &strings[1]);
    if !wants_places {
        let string: Bytes = places.iter().rev().map(|(at, _)| strings[0][*at]).collect();
        return Ok(if wants_length { string.len().into() } else { string.into() });
    }
    let runs = places.chunk_by(|later, earlier| *later == (earlier.0 + 1, earlier.1 + 1));
    let runs = runs.filter(|run| run.len() as i64 >= least).map(|run| {
        let (first, last) = (run[run.len() - 1], run[0]);
        let ends = [Reply::array([first.0, last.0]), Reply::array([first.1, last.1])];
        Reply::array(ends.into_iter().chain(shows_lengths.then(|| run.len().into())))
    });
    Ok(Reply::record([("matches", Reply::array(runs)), ("len", places.len().into())]))
}
