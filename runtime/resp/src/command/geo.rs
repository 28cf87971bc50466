//! Defines and parses the geospatial commands.

use dkc_kv::Score;
use dkc_kv::geo::Point;
use dkc_kv::operation::geo::{Centre, GeoAct, Search, SearchOptions, Shape};
use dkc_kv::operation::{AddHow, Condition, SortedSetAct};

use super::args::Args;
use super::row::*;
use super::{ErrorMessage, Parse, SYNTAX, on_key};

#[rustfmt::skip]
pub(crate) const ROWS: &[CommandInfo] = &group("geo", [
    row("geoadd", -5, Grows, Logarithmic, Basic, one(UPDATE), GEO | SLOW,
        |args| on_key(args.next()?, add(args)?)),
    row("geodist", -4, Reads, Constant, Settings, one(READ), GEO | SLOW, distance),
    row("geohash", -2, Reads, PerItem, Settings, one(READ), GEO | SLOW,
        |args| on_key(args.next()?, GeoAct::Hashes(args.rest()))),
    row("geopos", -2, Reads, PerItem, Settings, one(READ), GEO | SLOW,
        |args| on_key(args.next()?, GeoAct::Positions(args.rest()))),
    row("georadius", -6, Grows, Logarithmic, Settings, one_and(READ, REPLACE), GEO | SLOW,
        |args| search(args, Form::Radius { by_member: false, may_store: true })),
    row("georadius_ro", -6, Reads, Logarithmic, Settings, one(READ), GEO | SLOW,
        |args| search(args, Form::Radius { by_member: false, may_store: false })),
    row("georadiusbymember", -5, Grows, Logarithmic, Settings, one_and(READ, REPLACE), GEO | SLOW,
        |args| search(args, Form::Radius { by_member: true, may_store: true })),
    row("georadiusbymember_ro", -5, Reads, Logarithmic, Settings, one(READ), GEO | SLOW,
        |args| search(args, Form::Radius { by_member: true, may_store: false })),
    row("geosearch", -7, Reads, Logarithmic, Settings, one(READ), GEO | SLOW,
        |args| search(args, Form::Search)),
    row("geosearchstore", -8, Grows, Logarithmic, Settings, two(READ, REPLACE), GEO | SLOW,
        |args| search(args, Form::SearchStore)),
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

fn distance(args: &mut Args<'_>) -> Parse {
    let (key, from, to) = (args.next()?, args.next()?, args.next()?);
    if args.left() > 1 {
        return Err(SYNTAX);
    }
    on_key(key, GeoAct::Distance(from, to, Score(if args.left() > 0 { unit_m(args)? } else { 1.0 })))
}

fn add(args: &mut Args<'_>) -> Result<SortedSetAct, ErrorMessage> {
    let mut how = AddHow::default();
    while let Some(option) = args.takes_any(&["nx", "xx", "ch"]) {
        let condition = if option == "nx" { Condition::Absent } else { Condition::Present };
        if option == "ch" {
            how.counts_changed = true;
        } else if how.condition.replace(condition).is_some_and(|before| before != condition) {
            return Err(SYNTAX);
        }
    }
    if args.left() == 0 || !args.left().is_multiple_of(3) {
        return Err(SYNTAX);
    }
    let elements = (0..args.left() / 3).map(|_| Ok((Score(point(args)?.score()), args.next()?)));
    Ok(SortedSetAct::Add { how, elements: elements.collect::<Result<_, ErrorMessage>>()? })
}

fn point(args: &mut Args<'_>) -> Result<Point, ErrorMessage> {
    let (longitude, latitude) = (args.float()?, args.float()?);
    Some(Point { longitude, latitude })
        .filter(|point| point.is_on_map())
        .ok_or_else(|| format!("ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}").into())
}

fn centre(args: &mut Args<'_>, is_member: bool) -> Result<Centre, ErrorMessage> {
    if is_member {
        return args.next().map(Centre::Member);
    }
    point(args).map(|point| Centre::Point(Score(point.longitude), Score(point.latitude)))
}

fn unit_m(args: &mut Args<'_>) -> Result<f64, ErrorMessage> {
    let all = [("m", 1.0), ("km", 1000.0), ("ft", 0.3048), ("mi", 1609.34)];
    Ok(args.takes_choice(all).ok_or("ERR unsupported unit provided. please use M, KM, FT, MI")?)
}

/// Parses the size and unit of a search area. Returns the shape and the length of the unit in metres.
fn shape(args: &mut Args<'_>, is_box: bool) -> Result<(Shape, f64), ErrorMessage> {
    let mut length = |name| args.float().map_err(|_| format!("ERR need numeric {name}"));
    let (first, second) =
        if is_box { (length("width")?, length("height")?) } else { (length("radius")?, 0.0) };
    if first < 0.0 || second < 0.0 {
        return Err(
            format!("ERR {} cannot be negative", if is_box { "height or width" } else { "radius" }).into()
        );
    }
    let unit_m = unit_m(args)?;
    let (first, second) = (Score(first * unit_m), Score(second * unit_m));
    Ok((if is_box { Shape::Box(first, second) } else { Shape::Circle(first) }, unit_m))
}

fn search(args: &mut Args<'_>, form: Form) -> Parse {
    let mut into = (form == Form::SearchStore).then(|| args.next()).transpose()?;
    let (key, mut options) = (args.next()?, SearchOptions::default());
    let (mut from, mut area) = (None, None);
    if let Form::Radius { by_member, .. } = form {
        (from, area) = (Some(centre(args, by_member)?), Some(shape(args, false)?));
    }
    while let Ok(option) = args.next() {
        match (&option.to_ascii_lowercase()[..], args.left()) {
            (b"withdist", _) => options.with_distance = true,
            (b"withhash", _) => options.with_score = true,
            (b"withcoord", _) => options.with_position = true,
            (b"any", _) => options.takes_any = true,
            (order @ (b"asc" | b"desc"), _) => options.is_descending = Some(order == b"desc"),
            (b"count", 1..) => {
                options.count = Some(
                    u64::try_from(args.integer()?)
                        .ok()
                        .filter(|count| *count > 0)
                        .ok_or("ERR COUNT must be > 0")?,
                )
            }
            (b"storedist", _) if form == Form::SearchStore => options.stores_distance = true,
            (store @ (b"store" | b"storedist"), 1..)
                if matches!(form, Form::Radius { may_store: true, .. }) =>
            {
                (into, options.stores_distance) = (Some(args.next()?), store != b"store")
            }
            (b"frommember", 1..) if from.is_none() => from = Some(centre(args, true)?),
            (b"fromlonlat", 2..) if from.is_none() => from = Some(centre(args, false)?),
            (b"byradius", 2..) if area.is_none() => area = Some(shape(args, false)?),
            (b"bybox", 3..) if area.is_none() => area = Some(shape(args, true)?),
            _ => return Err(SYNTAX),
        }
    }
    if into.is_some() && (options.with_distance || options.with_score || options.with_position) {
        let option_name =
            if form == Form::SearchStore { "GEOSEARCHSTORE" } else { "STORE option in GEORADIUS" };
        return Err(format!(
            "ERR {option_name} is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
        )
        .into());
    }
    let missing = |option_name| {
        format!(
            "ERR exactly one of {option_name} can be specified for {}",
            String::from_utf8_lossy(&args.all[0])
        )
    };
    let centre = from.ok_or_else(|| missing("FROMMEMBER or FROMLONLAT"))?;
    let (shape, unit_m) = area.ok_or_else(|| missing("BYRADIUS and BYBOX"))?;
    if options.takes_any && options.count.is_none() {
        return Err("ERR the ANY argument requires COUNT argument".into());
    }
    let is_old_form = matches!(form, Form::Radius { .. });
    let search = Search { centre, shape, unit_m: Score(unit_m), options, into, is_old_form };
    on_key(key, GeoAct::Search(Box::new(search)))
}
