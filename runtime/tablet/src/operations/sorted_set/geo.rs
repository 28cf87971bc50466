//! Implements the geo commands on a sorted set whose scores are geohashes. A search reads the cells around
//! its centre, and the short gaps between them.

use bytes::Bytes;
use dkc_kv::geo::Point;
use dkc_kv::operation::geo::{Centre, GeoAct, Search, SearchOptions, Shape};
use dkc_kv::{Key, Score, Value};

use super::geo_order::{extent_m, in_redis_order};
use super::range::decode_score;
use super::score_of;
use crate::Rows;
use crate::apply::ApplyContext;
use crate::head::marks::BY_SCORE;
use crate::head::{CollectionKind, encode_score};
use crate::migrate::OldRule;
use crate::operations::collection::check_count;
use crate::operations::collection::rows::OpenCollection;
use crate::operations::{ActResult, ELEMENTS_MAX, key_of, refuse};
use crate::view::View;

/// A search reads past at most this many members between two geohash cells. For a longer gap, a new seek is
/// cheaper.
const SKIPPED_MAX: usize = 128;

struct GeoMatch {
    member: Bytes,
    score: f64,
    distance: f64,
}

fn position_reply(point: Point) -> Value {
    Value::Array([point.longitude, point.latitude].map(|degrees| Value::Double(Score(degrees))).into())
}

fn distance_reply(distance: f64) -> Value {
    Value::Text(format!("{distance:.4}").into())
}

fn is_inside(shape: Shape, centre: Point, place: Point) -> bool {
    let corner = Point { longitude: centre.longitude, ..place };
    match shape {
        Shape::Circle(radius) => centre.distance_m(place) <= radius.0,
        Shape::Box(width, height) => {
            corner.distance_m(place) <= width.0 / 2.0 && corner.distance_m(centre) <= height.0 / 2.0
        }
    }
}

fn match_reply(found: GeoMatch, options: &SearchOptions) -> Value {
    let mut parts = vec![Value::Text(found.member)];
    parts.extend(options.with_distance.then(|| distance_reply(found.distance)));
    parts.extend(options.with_score.then_some(Value::Integer(found.score as i64)));
    parts.extend(options.with_position.then(|| position_reply(Point::of_score(found.score))));
    if parts.len() == 1 { parts.remove(0) } else { Value::Array(parts) }
}

impl<R: Rows> View<'_, R> {
    pub(crate) fn geo(&self, key: &Key, act: &GeoAct) -> ActResult<Value, R> {
        let open = self.open(key, CollectionKind::SortedSet)?;
        let each = |members: &[Bytes], none: Value, to_reply: fn(Point) -> Value| {
            let all = members
                .iter()
                .map(|member| Ok(self.place(open.as_ref(), member)?.map_or(none.clone(), to_reply)));
            all.collect::<ActResult<_, R>>().map(Value::Array)
        };
        match act {
            GeoAct::Positions(members) => each(members, Value::NilArray, position_reply),
            GeoAct::Hashes(members) => each(members, Value::Nil, |place| Value::Text(place.hash().into())),
            GeoAct::Distance(one, other, unit_m) => {
                let both = self.place(open.as_ref(), one)?.zip(self.place(open.as_ref(), other)?);
                Ok(both.map_or(Value::Nil, |(one, other)| distance_reply(one.distance_m(other) / unit_m.0)))
            }
            GeoAct::Search(search) => Ok(Value::Array(
                self.search(key, search)?
                    .into_iter()
                    .map(|found| match_reply(found, &search.options))
                    .collect(),
            )),
        }
    }

    /// Returns the members and scores that a search with a destination stores.
    pub(crate) fn places_to_store(&self, key: &Key, search: &Search) -> ActResult<Vec<(Bytes, f64)>, R> {
        let element = |found: GeoMatch| {
            (found.member, if search.options.stores_distance { found.distance } else { found.score })
        };
        Ok(self.search(key, search)?.into_iter().map(element).collect())
    }

    fn place(&self, open: Option<&OpenCollection>, member: &[u8]) -> ActResult<Option<Point>, R> {
        let Some(open) = open else { return Ok(None) };
        Ok(self.element(open, member)?.map(|score| Point::of_score(score_of(&score))))
    }

    fn search(
        &self,
        key: &Key,
        Search { centre, shape, unit_m, options, into, .. }: &Search,
    ) -> ActResult<Vec<GeoMatch>, R> {
        let Some(open) = self.open(key, CollectionKind::SortedSet)? else { return Ok(Vec::new()) };
        let centre = match centre {
            Centre::Point(longitude, latitude) => {
                Some(Point { longitude: longitude.0, latitude: latitude.0 })
            }
            Centre::Member(member) => self.place(Some(&open), member)?,
        };
        let Some(centre) = centre.filter(|centre| centre.is_on_map()) else {
            return refuse("ERR could not decode requested zset member");
        };
        let (east_m, north_m) = extent_m(*shape);
        let count = options.count.map_or(usize::MAX, |count| count as usize);
        let (mut all, mut seen) = (Vec::new(), 0);
        let mut cells = centre.surroundings(east_m.abs(), north_m.abs());
        // A search that stores its result reaches the log even from a script.
        let is_unlogged = into.is_none() && self.is_leaders_answer();
        let is_unsorted_reply = into.is_none() && options.is_descending.is_none() && options.count.is_none();
        if (is_unsorted_reply || options.takes_any)
            && (is_unlogged || !self.tablet.replays(OldRule::OrderOfRows))
        {
            cells = in_redis_order(&cells, centre, *shape);
        }
        for ascending in cells.chunk_by(|one, next| one.end <= next.start) {
            let mut cells = ascending.iter().map(|scores| scores.start as f64..scores.end as f64).peekable();
            let mut seek_to = cells.peek().map(|scores| scores.start);
            while let Some(start) = seek_to.take() {
                let mut skipped = 0;
                self.each(&open, &[BY_SCORE], &encode_score(start), &mut |name, _| {
                    let Some((score, member)) = name.split_first_chunk() else { return true };
                    let score = decode_score(*score);
                    while cells.next_if(|scores| score >= scores.end).is_some() {}
                    let is_enough = options.takes_any && all.len() == count;
                    let Some(scores) = cells.peek().filter(|_| !is_enough) else { return false };
                    if score < scores.start {
                        skipped += 1;
                        seek_to = (skipped > SKIPPED_MAX).then_some(scores.start);
                        return seek_to.is_none();
                    }
                    skipped = 0;
                    let place = Point::of_score(score);
                    if is_inside(*shape, centre, place) {
                        all.push(GeoMatch {
                            member: self.meter.load(member),
                            score,
                            distance: centre.distance_m(place) / unit_m.0,
                        });
                    }
                    seen += 1;
                    seen <= ELEMENTS_MAX
                })?;
                check_count(seen as u64)?;
            }
            if options.takes_any && all.len() == count {
                break;
            }
        }
        if options.is_descending == Some(true) {
            all.sort_by(|one, other| other.distance.total_cmp(&one.distance));
        } else if options.is_descending.is_some() || options.count.is_some() && !options.takes_any {
            all.sort_by(|one, other| one.distance.total_cmp(&other.distance));
        }
        all.truncate(count);
        Ok(all)
    }
}

impl<R: Rows> ApplyContext<'_, R> {
    pub(crate) fn search_into(&mut self, key: &Key, search: &Search) -> ActResult<Value, R> {
        let elements = self.view().places_to_store(key, search)?;
        self.replace_sorted_set(&key_of(&key.namespace, search.into.as_ref().unwrap_or(&key.bytes)), elements)
    }
}
