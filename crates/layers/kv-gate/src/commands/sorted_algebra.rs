//! Unions, intersections and differences of sorted sets. A set counts as one whose scores are 1.

use std::collections::BTreeMap;

use bytes::Bytes;
use kv_types::op::Key;
use kv_types::values::{Algebra, ErrorKind, Number, Op, SetOp, SortedOp, Span};

use super::sets::limit_of;
use super::sorted::{Members, by_rank, replace, reply_of};
use crate::args::{Args, float};
use crate::context::Cx;
use crate::error::{Result, command_error, ensure, syntax};
use crate::pages::{ELEMENTS_PER_REQUEST, FEW_ELEMENTS, in_parts};
use crate::results::Contents as _;

/// A combination of the sources.
struct Recipe {
    algebra: Algebra,
    sources: Vec<(Key, f64)>,
    join: fn(f64, f64) -> f64,
    has_scores: bool,
}

/// Infinities that cancel each other give zero.
fn number(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score + 0.0 }
}

/// A sorted set or a set, of which only the first members may have been read.
struct Source<'a> {
    key: &'a Key,
    is_set: bool,
    len: u64,
    members: Members,
}

impl<'a> Source<'a> {
    /// Reads up to `limit` members, and the length.
    async fn open(cx: &mut Cx, key: &'a Key, limit: u64) -> Result<Self> {
        let mut source = Self { key, is_set: false, len: 0, members: Vec::new() };
        match source.read(cx, limit).await {
            Err(error) if error.is(ErrorKind::WrongType) => {
                source.is_set = true;
                source.read(cx, limit).await?;
            }
            result => result?,
        }
        let count: Op = if source.is_set {
            Op::Set(SetOp::Len)
        } else {
            Op::Sorted(SortedOp::Count(Span::ALL))
        };
        source.len = match source.members.len() as u64 {
            len if len < limit => len,
            _ => cx.int(key, count).await?.cast_unsigned(),
        };
        Ok(source)
    }

    async fn read(&mut self, cx: &mut Cx, limit: u64) -> Result<()> {
        self.members = if self.is_set {
            let members: Vec<Bytes> =
                cx.run(self.key, Op::Set(SetOp::Members(None, limit))).await?.items();
            members.into_iter().map(|member| (member, Number(1.0))).collect()
        } else {
            cx.run(self.key, by_rank(0, limit)).await?.scored()
        };
        cx.charge_memory(self.members.len() * size_of::<(Bytes, f64)>())
    }

    /// Reads the remaining members: at least those that are among `wanted`, if only these matter.
    async fn complete(&mut self, cx: &mut Cx, wanted: Option<&[Bytes]>) -> Result<()> {
        if self.members.len() as u64 == self.len {
            return Ok(());
        }
        let Some(wanted) = wanted.filter(|it| (it.len() as u64) < self.len / ELEMENTS_PER_REQUEST)
        else {
            return self.read(cx, u64::MAX).await;
        };
        let ops: Vec<Op> = match self.is_set {
            true => in_parts(wanted.to_vec(), |it| it, |part| Op::Set(SetOp::Contains(part))),
            false => wanted.iter().map(|it| Op::Sorted(SortedOp::Score(it.clone()))).collect(),
        };
        let mut scores: Vec<Option<f64>> = Vec::new();
        for output in
            cx.read_each(ops.into_iter().map(|op| (self.key.clone(), op)).collect()).await?
        {
            match self.is_set {
                true => scores.extend(output?.ints().iter().map(|has| (*has == 1).then_some(1.0))),
                false => scores.push(output?.float()),
            }
        }
        let scored = wanted.iter().zip(scores);
        self.members =
            scored.filter_map(|(it, score)| Some((it.clone(), Number(score?)))).collect();
        Ok(())
    }
}

impl Recipe {
    /// Reads the keys.
    fn new(cx: &Cx, args: &mut Args, algebra: Algebra) -> Result<Self> {
        let count = args.int()?;
        let too_few = format!("at least 1 input key is needed for '{}' command", args.name());
        ensure(count > 0, &too_few)?;
        let sources =
            cx.keys(&args.take(count as usize)?).into_iter().map(|key| (key, 1.0)).collect();
        Ok(Self { algebra, sources, join: |one, other| one + other, has_scores: false })
    }

    fn with_options(mut self, args: &mut Args, may_show: bool) -> Result<Self> {
        while let Some(option) = args.option() {
            match (&*option, self.algebra) {
                ("withscores", _) if may_show => self.has_scores = true,
                (_, Algebra::Difference) => return Err(syntax()),
                ("weights", _) => {
                    let words: Vec<Bytes> = args.take(self.sources.len())?;
                    let error = || command_error("weight value is not a float");
                    for (word, (_, weight)) in words.iter().zip(&mut self.sources) {
                        *weight = float(word).ok_or_else(error)?;
                    }
                }
                ("aggregate", _) if args.eat("sum") => self.join = |one, other| one + other,
                ("aggregate", _) if args.eat("min") => self.join = f64::min,
                ("aggregate", _) if args.eat("max") => self.join = f64::max,
                _ => return Err(syntax()),
            }
        }
        Ok(self)
    }

    /// The result, in the order of the scores.
    async fn members(&self, cx: &mut Cx) -> Result<Members> {
        cx.consistent().await?;
        // An intersection has only members of its smallest source, and a difference only those of its first. The other
        // sources are asked about these alone, so they may have any size.
        let (mut opened, mut wanted): (Vec<Source<'_>>, Option<Vec<Bytes>>) = Default::default();
        if self.algebra != Algebra::Union {
            for (key, _) in &self.sources {
                opened.push(Source::open(cx, key, FEW_ELEMENTS + 1).await?);
            }
            let count: usize = if self.algebra == Algebra::Difference { 1 } else { opened.len() };
            if let Some(bound) = opened[..count].iter_mut().min_by_key(|source| source.len) {
                bound.complete(cx, None).await?;
                wanted = Some(bound.members.iter().map(|(member, _)| member.clone()).collect());
            }
        }
        let (mut opened, mut sum) = (opened.into_iter(), BTreeMap::<Bytes, f64>::new());
        for (at, (key, weight)) in self.sources.iter().enumerate() {
            let mut source: Source<'_> = match opened.next() {
                Some(source) => source,
                None => Source::open(cx, key, u64::MAX).await?,
            };
            source.complete(cx, wanted.as_deref()).await?;
            let mut common: BTreeMap<Bytes, f64> = BTreeMap::new();
            for (member, score) in source.members {
                let score: f64 = number(score.0 * weight);
                let joined = sum.remove(&member).map(|old| number((self.join)(old, score)));
                match self.algebra {
                    Algebra::Intersection if at > 0 => {
                        common.extend(joined.map(|joined| (member, joined)))
                    }
                    Algebra::Difference if at > 0 => {}
                    _ => _ = sum.insert(member, joined.unwrap_or(score)),
                }
            }
            if self.algebra == Algebra::Intersection && at > 0 {
                sum = common;
            }
        }
        let mut members: Members =
            sum.into_iter().map(|(member, score)| (member, Number(score))).collect();
        members.sort_by(|one, other| one.1.0.total_cmp(&other.1.0));
        Ok(members)
    }
}

pub(super) async fn combine(cx: &mut Cx, mut args: Args, algebra: Algebra) -> Result {
    let recipe = Recipe::new(cx, &mut args, algebra)?.with_options(&mut args, true)?;
    Ok(reply_of(recipe.members(cx).await?, recipe.has_scores))
}

pub(super) async fn store(cx: &mut Cx, mut args: Args, algebra: Algebra) -> Result {
    let target = cx.next_key(&mut args)?;
    let recipe = Recipe::new(cx, &mut args, algebra)?.with_options(&mut args, false)?;
    cx.atomic().await?;
    let members = recipe.members(cx).await?;
    replace(cx, &target, members).await
}

pub(super) async fn zintercard(cx: &mut Cx, mut args: Args) -> Result {
    let (recipe, limit) =
        (Recipe::new(cx, &mut args, Algebra::Intersection)?, limit_of(&mut args)?);
    Ok(recipe.members(cx).await?.len().min(limit).into())
}
