//! Places, which are members of a sorted set with a [geohash](super::geohash) as their score.

use bytes::Bytes;
use kv_types::op::Key;
use kv_types::values::{End, Number, Op, SortedOp, Span};

use super::geohash::{Area, LATITUDE_MAX, Place};
use super::sorted::{self, replace};
use crate::args::{Args, float};
use crate::context::Cx;
use crate::error::{Result, command_error, ensure, syntax};
use crate::pages::FEW_ELEMENTS;
use crate::resp::Reply;
use crate::results::Contents as _;

fn next_place(args: &mut Args) -> Result<Place> {
    let (longitude, latitude) = (args.float()?, args.float()?);
    let wrong: String = format!("invalid longitude,latitude pair {longitude:.6},{latitude:.6}");
    ensure(longitude.abs() <= 180.0 && latitude.abs() <= LATITUDE_MAX, &wrong)
        .map(|()| Place { longitude, latitude })
}

/// The metres of the unit in the next word.
fn next_unit(args: &mut Args) -> Result<f64> {
    let name: String = args.option().ok_or_else(syntax)?;
    let found = [("m", 1.0), ("km", 1_000.0), ("ft", 0.3048), ("mi", 1_609.34)]
        .into_iter()
        .find(|it| it.0 == name);
    found
        .map(|it| it.1)
        .ok_or_else(|| command_error("unsupported unit provided. please use M, KM, FT, MI"))
}

/// The area in the next words, and its unit.
fn next_area(args: &mut Args, is_box: bool) -> Result<(Area, f64)> {
    let mut size = |what: &str| {
        float(&args.next()?).ok_or_else(|| command_error(format_args!("need numeric {what}")))
    };
    if is_box {
        let (width, height) = (size("width")?, size("height")?);
        ensure(width >= 0.0 && height >= 0.0, "height or width cannot be negative")?;
        return next_unit(args).map(|unit| (Area::Box(width * unit, height * unit), unit));
    }
    let radius: f64 = size("radius")?;
    ensure(radius >= 0.0, "radius cannot be negative")?;
    next_unit(args).map(|unit| (Area::Circle(radius * unit), unit))
}

fn place_reply(place: Place, is_resp3: bool) -> Reply {
    let text = |degrees: f64| {
        Reply::text(format!("{degrees:.17}").trim_end_matches('0').trim_end_matches('.'))
    };
    Reply::array(
        [place.longitude, place.latitude]
            .map(|it| if is_resp3 { Reply::Double(it) } else { text(it) }),
    )
}

fn distance_reply(distance: f64) -> Reply {
    Reply::text(format!("{distance:.4}"))
}

async fn places(cx: &mut Cx, key: &Key, members: Vec<Bytes>) -> Result<Vec<Option<Place>>> {
    let reads =
        members.into_iter().map(|member| (key.clone(), Op::Sorted(SortedOp::Score(member))));
    let scores = cx.read_each(reads.collect()).await?.into_iter();
    scores.map(|score| Ok(score?.float().map(Place::of_score))).collect()
}

pub(super) async fn geoadd(cx: &mut Cx, mut args: Args) -> Result {
    let mut words: Vec<Bytes> = vec!["zadd".into(), args.next()?];
    while let Some(flag) = ["nx", "xx", "ch"].into_iter().find(|flag| args.eat(flag)) {
        words.push(flag.into());
    }
    let has_both: bool = ["nx", "xx"].iter().all(|flag| words[2..].iter().any(|word| word == flag));
    ensure(args.left() > 0 && args.left().is_multiple_of(3) && !has_both, "syntax error")?;
    while args.left() > 0 {
        words.extend([next_place(&mut args)?.score().to_string().into(), args.next()?]);
    }
    sorted::zadd(cx, Args::new(words)).await
}

pub(super) async fn geopos(cx: &mut Cx, mut args: Args) -> Result {
    let found = places(cx, &cx.next_key(&mut args)?, args.rest()).await?.into_iter();
    Ok(Reply::array(
        found.map(|place| place.map_or(Reply::NullArray, |it| place_reply(it, cx.is_resp3))),
    ))
}

pub(super) async fn geohash(cx: &mut Cx, mut args: Args) -> Result {
    let found = places(cx, &cx.next_key(&mut args)?, args.rest()).await?.into_iter();
    Ok(Reply::array(found.map(|place| place.map(|it| Reply::text(it.text())))))
}

pub(super) async fn geodist(cx: &mut Cx, mut args: Args) -> Result {
    ensure(args.left() <= 4, "syntax error")?;
    let (key, members) = (cx.next_key(&mut args)?, args.take(2)?);
    let unit: f64 = if args.left() > 0 { next_unit(&mut args)? } else { 1.0 };
    let found: Vec<Option<Place>> = places(cx, &key, members).await?;
    Ok(found[0].zip(found[1]).map(|(one, other)| distance_reply(one.distance(other) / unit)).into())
}

/// The way in which a command asks for a search.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    AroundPlace,
    AroundMember,
    Options,
}

#[derive(Default)]
struct Search {
    place: Option<Place>,
    member: Option<Bytes>,
    area: Option<(Area, f64)>,
    /// The end of the order by distance at which the result begins.
    from: Option<End>,
    count: Option<usize>,
    takes_any: bool,
    /// True for each of distance, score and place that the reply shows.
    shows: [bool; 3],
    target: Option<Key>,
    stores_distance: bool,
}

impl Search {
    fn read_options(
        &mut self,
        cx: &Cx,
        args: &mut Args,
        form: Form,
        may_store: bool,
    ) -> Result<()> {
        while let Some(option) = args.option() {
            let is_new: bool = form == Form::Options;
            match &*option {
                "withdist" => self.shows[0] = true,
                "withhash" => self.shows[1] = true,
                "withcoord" => self.shows[2] = true,
                "any" => self.takes_any = true,
                "asc" => self.from = Some(End::Front),
                "desc" => self.from = Some(End::Back),
                "count" => {
                    let count: Option<usize> =
                        args.int()?.try_into().ok().filter(|count| *count > 0);
                    self.count = Some(count.ok_or_else(|| command_error("COUNT must be > 0"))?);
                }
                "storedist" if is_new && may_store => self.stores_distance = true,
                "store" | "storedist" if !is_new && may_store => {
                    (self.target, self.stores_distance) =
                        (Some(cx.next_key(args)?), option == "storedist");
                }
                "frommember" if is_new && self.place.is_none() => self.member = Some(args.next()?),
                "fromlonlat" if is_new && self.member.is_none() => {
                    self.place = Some(next_place(args)?)
                }
                "byradius" | "bybox" if is_new && self.area.is_none() => {
                    self.area = Some(next_area(args, option == "bybox")?);
                }
                _ => return Err(syntax()),
            }
        }
        let store: &str =
            if form == Form::Options { "GEOSEARCHSTORE" } else { "STORE option in GEORADIUS" };
        let clash: String =
            format!("{store} is not compatible with WITHDIST, WITHHASH and WITHCOORD options");
        ensure(self.target.is_none() || !self.shows.contains(&true), &clash)?;
        let one_of =
            |names: &str| format!("exactly one of {names} can be specified for {}", args.name());
        ensure(self.place.is_some() || self.member.is_some(), &one_of("FROMMEMBER or FROMLONLAT"))?;
        ensure(self.area.is_some(), &one_of("BYRADIUS and BYBOX"))?;
        ensure(self.count.is_some() || !self.takes_any, "the ANY argument requires COUNT argument")
    }

    /// The members that are found, each with its score and its distance in the unit of the area.
    async fn run(&self, cx: &mut Cx, key: &Key) -> Result<Vec<(Bytes, f64, f64)>> {
        let mut found: Vec<(Bytes, f64, f64)> = Vec::new();
        let exists: bool = cx.int(key, Op::Sorted(SortedOp::Count(Span::ALL))).await? > 0;
        let Some((area, unit)) = self.area.filter(|_| exists) else { return Ok(found) };
        let middle: Option<Place> =
            places(cx, key, Vec::from_iter(self.member.clone())).await?.pop().flatten();
        let middle: Place = middle
            .or(self.place)
            .ok_or_else(|| command_error("could not decode requested zset member"))?;
        let enough: usize = self.count.filter(|_| self.takes_any).unwrap_or(usize::MAX);
        // With `ANY`, a cell is read in growing pages, so that the search stops soon after it has enough.
        let mut limit: u64 = if self.takes_any { FEW_ELEMENTS } else { u64::MAX };
        for cell in area.cells(middle) {
            let (span, mut skip) = (Span::scores(cell.start as f64..cell.end as f64), 0);
            while found.len() < enough {
                let read = SortedOp::Range { span: span.clone(), from: End::Front, skip, limit };
                let page: Vec<(Bytes, Number)> = cx.run(key, Op::Sorted(read)).await?.scored();
                let is_last: bool = (page.len() as u64) < limit;
                found.extend(page.into_iter().filter_map(|(member, Number(score))| {
                    Some((member, score, area.reaches(middle, Place::of_score(score))? / unit))
                }));
                if is_last {
                    break;
                }
                (skip, limit) = (skip + limit, 2 * limit);
            }
        }
        found.truncate(enough);
        match self.from.or_else(|| (self.count.is_some() && !self.takes_any).then_some(End::Front))
        {
            Some(End::Front) => found.sort_by(|one, other| one.2.total_cmp(&other.2)),
            Some(End::Back) => found.sort_by(|one, other| other.2.total_cmp(&one.2)),
            None => {}
        }
        found.truncate(self.count.unwrap_or(usize::MAX));
        Ok(found)
    }
}

pub(super) async fn search(cx: &mut Cx, mut args: Args, form: Form, may_store: bool) -> Result {
    let target: Option<Key> =
        (form == Form::Options && may_store).then(|| cx.next_key(&mut args)).transpose()?;
    let (key, mut search) = (cx.next_key(&mut args)?, Search { target, ..Search::default() });
    search.place = (form == Form::AroundPlace).then(|| next_place(&mut args)).transpose()?;
    search.member = (form == Form::AroundMember).then(|| args.next()).transpose()?;
    search.area = (form != Form::Options).then(|| next_area(&mut args, false)).transpose()?;
    search.read_options(cx, &mut args, form, may_store)?;
    if let Some(target) = &search.target {
        cx.begin(vec![key.clone(), target.clone()]).await?;
        let stored = |(member, score, distance)| {
            (member, Number(if search.stores_distance { distance } else { score }))
        };
        let members = search.run(cx, &key).await?.into_iter().map(stored).collect();
        return replace(cx, target, members).await;
    }
    cx.consistent().await?;
    let found = search.run(cx, &key).await?.into_iter().map(|(member, score, distance)| {
        if !search.shows.contains(&true) {
            return member.into();
        }
        let facts = [
            distance_reply(distance),
            (score as i64).into(),
            place_reply(Place::of_score(score), cx.is_resp3),
        ];
        let shown = facts
            .into_iter()
            .zip(search.shows)
            .filter_map(|(fact, is_shown)| is_shown.then_some(fact));
        Reply::array([member.into()].into_iter().chain(shown))
    });
    Ok(Reply::array(found))
}
