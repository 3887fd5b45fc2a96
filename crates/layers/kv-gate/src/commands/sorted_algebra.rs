//! Unions, intersections and differences of sorted sets. A set counts as one whose scores are 1.

use std::collections::BTreeMap;

use bytes::Bytes;
use kv_types::op::Key;
use kv_types::values::{Algebra, ErrorKind, Number};

use super::sets::{self, limit_of};
use super::sorted::{Members, everything, replace, reply_of};
use crate::args::{Args, float};
use crate::context::Cx;
use crate::error::{Result, command_error, ensure, syntax};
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
        let mut sum: BTreeMap<Bytes, f64> = BTreeMap::new();
        for (at, (key, weight)) in self.sources.iter().enumerate() {
            let members: Members = match cx.run(key, everything()).await {
                Err(error) if error.is(ErrorKind::WrongType) => {
                    let members: Vec<Bytes> = sets::members(cx, key).await?;
                    members.into_iter().map(|member| (member, Number(1.0))).collect()
                }
                result => result?.scored(),
            };
            cx.charge_memory(members.len() * size_of::<(Bytes, f64)>())?;
            let mut common: BTreeMap<Bytes, f64> = BTreeMap::new();
            for (member, score) in members {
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
