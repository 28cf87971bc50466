//! Defines and parses the geospatial commands.

use dkc_kv::Score;
use dkc_kv::geo::Point;
use dkc_kv::operation::geo::{Centre, GeoAct, Search, SearchOptions, Shape};
use dkc_kv::operation::{AddHow, Condition, SortedSetAct};

use super::args::Words;
use super::row::*;
use super::{Parse, Refused, SYNTAX, on};

#[rustfmt::skip]
pub const ROWS: &[CommandInfo] = &group("geo", [
    row("geoadd", -5, Grows, Logarithmic, Basic, one(UPDATE), GEO | SLOW,
        |words| on(words.next()?, add(words)?)),
    row("geodist", -4, Reads, Constant, Settings, one(READ), GEO | SLOW, distance),
    row("geohash", -2, Reads, PerItem, Settings, one(READ), GEO | SLOW,
        |words| on(words.next()?, GeoAct::Hashes(words.rest()))),
    row("geopos", -2, Reads, PerItem, Settings, one(READ), GEO | SLOW,
        |words| on(words.next()?, GeoAct::Positions(words.rest()))),
    row("georadius", -6, Grows, Logarithmic, Settings, one_and(READ, REPLACE), GEO | SLOW,
        |words| search(words, Form::Radius { by_member: false, may_store: true })),
    row("georadius_ro", -6, Reads, Logarithmic, Settings, one(READ), GEO | SLOW,
        |words| search(words, Form::Radius { by_member: false, may_store: false })),
    row("georadiusbymember", -5, Grows, Logarithmic, Settings, one_and(READ, REPLACE), GEO | SLOW,
        |words| search(words, Form::Radius { by_member: true, may_store: true })),
    row("georadiusbymember_ro", -5, Reads, Logarithmic, Settings, one(READ), GEO | SLOW,
        |words| search(words, Form::Radius { by_member: true, may_store: false })),
    row("geosearch", -7, Reads, Logarithmic, Settings, one(READ), GEO | SLOW,
        |words| search(words, Form::Search)),
    row("geosearchstore", -8, Grows, Logarithmic, Settings, two(READ, REPLACE), GEO | SLOW,
        |words| search(words, Form::SearchStore)),
]);

/// The commands that search an area.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    /// `GEORADIUS` and its variants, which have the centre and the radius at fixed positions.
    Radius {
        by_member: bool,
        may_store: bool,
    },
    Search,
    SearchStore,
}

fn distance(words: &mut Words<'_>) -> Parse {
    let (key, from, to) = (words.next()?, words.next()?, words.next()?);
    if words.left() > 1 {
        return Err(SYNTAX);
    }
    on(key, GeoAct::Distance(from, to, Score(if words.left() > 0 { unit_m(words)? } else { 1.0 })))
}

fn add(words: &mut Words<'_>) -> Result<SortedSetAct, Refused> {
    let mut how = AddHow::default();
    while let Some(option) = words.takes_any(&["nx", "xx", "ch"]) {
        let condition = if option == "nx" { Condition::Absent } else { Condition::Present };
        if option == "ch" {
            how.counts_changed = true;
        } else if how.condition.replace(condition).is_some_and(|before| before != condition) {
            return Err(SYNTAX);
        }
    }
    if words.left() == 0 || !words.left().is_multiple_of(3) {
        return Err(SYNTAX);
    }
    let elements = (0..words.left() / 3).map(|_| Ok((Score(point(words)?.score()), words.next()?)));
    Ok(SortedSetAct::Add { how, elements: elements.collect::<Result<_, Refused>>()? })
}

fn point(words: &mut Words<'_>) -> Result<Point, Refused> {
    let (longitude, latitude) = (words.float()?, words.float()?);
    Some(Point { longitude, latitude })
        .filter(|point| point.is_on_map())
        .ok_or_else(|| format!("ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}").into())
}

fn centre(words: &mut Words<'_>, is_member: bool) -> Result<Centre, Refused> {
    if is_member {
        return words.next().map(Centre::Member);
    }
    point(words).map(|point| Centre::Point(Score(point.longitude), Score(point.latitude)))
}

fn unit_m(words: &mut Words<'_>) -> Result<f64, Refused> {
    let unit = [("m", 1.0), ("km", 1000.0), ("ft", 0.3048), ("mi", 1609.34)]
        .into_iter()
        .find(|(unit, _)| words.takes(unit));
    Ok(unit.ok_or("ERR unsupported unit provided. please use M, KM, FT, MI")?.1)
}

/// Parses the size and unit of a search area. Returns the shape and the length of the unit in metres.
fn shape(words: &mut Words<'_>, is_box: bool) -> Result<(Shape, f64), Refused> {
    let mut length = |name| words.float().map_err(|_| format!("ERR need numeric {name}"));
    let (first, second) =
        if is_box { (length("width")?, length("height")?) } else { (length("radius")?, 0.0) };
    if first < 0.0 || second < 0.0 {
        return Err(
            format!("ERR {} cannot be negative", if is_box { "height or width" } else { "radius" }).into()
        );
    }
    let unit_m = unit_m(words)?;
    let (first, second) = (Score(first * unit_m), Score(second * unit_m));
    Ok((if is_box { Shape::Box(first, second) } else { Shape::Circle(first) }, unit_m))
}

fn search(words: &mut Words<'_>, form: Form) -> Parse {
    let mut into = (form == Form::SearchStore).then(|| words.next()).transpose()?;
    let (key, mut options) = (words.next()?, SearchOptions::default());
    let (mut from, mut by) = (None, None);
    if let Form::Radius { by_member, .. } = form {
        (from, by) = (Some(centre(words, by_member)?), Some(shape(words, false)?));
    }
    while let Ok(option) = words.next() {
        match (&option.to_ascii_lowercase()[..], words.left()) {
            (b"withdist", _) => options.with_distance = true,
            (b"withhash", _) => options.with_score = true,
            (b"withcoord", _) => options.with_position = true,
            (b"any", _) => options.takes_any = true,
            (order @ (b"asc" | b"desc"), _) => options.is_descending = Some(order == b"desc"),
            (b"count", 1..) => {
                options.count = Some(
                    u64::try_from(words.integer()?)
                        .ok()
                        .filter(|count| *count > 0)
                        .ok_or("ERR COUNT must be > 0")?,
                )
            }
            (b"storedist", _) if form == Form::SearchStore => options.stores_distance = true,
            (store @ (b"store" | b"storedist"), 1..)
                if matches!(form, Form::Radius { may_store: true, .. }) =>
            {
                (into, options.stores_distance) = (Some(words.next()?), store != b"store")
            }
            (b"frommember", 1..) if from.is_none() => from = Some(centre(words, true)?),
            (b"fromlonlat", 2..) if from.is_none() => from = Some(centre(words, false)?),
            (b"byradius", 2..) if by.is_none() => by = Some(shape(words, false)?),
            (b"bybox", 3..) if by.is_none() => by = Some(shape(words, true)?),
            _ => return Err(SYNTAX),
        }
    }
    if into.is_some() && (options.with_distance || options.with_score || options.with_position) {
        let what = if form == Form::SearchStore { "GEOSEARCHSTORE" } else { "STORE option in GEORADIUS" };
        return Err(
            format!("ERR {what} is not compatible with WITHDIST, WITHHASH and WITHCOORD options").into()
        );
    }
    let missing = |what| {
        format!("ERR exactly one of {what} can be specified for {}", String::from_utf8_lossy(&words.all[0]))
    };
    let centre = from.ok_or_else(|| missing("FROMMEMBER or FROMLONLAT"))?;
    let (shape, unit_m) = by.ok_or_else(|| missing("BYRADIUS and BYBOX"))?;
    if options.takes_any && options.count.is_none() {
        return Err("ERR the ANY argument requires COUNT argument".into());
    }
    let is_old_form = matches!(form, Form::Radius { .. });
    let search = Search { centre, shape, unit_m: Score(unit_m), options, into, is_old_form };
    on(key, GeoAct::Search(Box::new(search)))
}
