//! Operations on places. `GEOADD` is a `ZADD` of `kv::geo::Point::score`.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::usage::{OtherKeys, Usage};
use crate::{Feature, Score};

/// On a sorted set of places.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum GeoAct {
    /// `GEOPOS`
    Positions(Vec<Bytes>),
    /// `GEOHASH`
    Hashes(Vec<Bytes>),
    /// `GEODIST`, with the metres of its unit.
    Distance(Bytes, Bytes, Score),
    /// `GEOSEARCH`, `GEORADIUS` and their like.
    Search(Box<Search>),
}

impl GeoAct {
    pub(super) fn usage(&self) -> Usage {
        use GeoAct::*;
        match self {
            Search(search) => Usage { is_write: search.into.is_some(), feature: Feature::Settings },
            Positions(..) | Hashes(..) | Distance(..) => Usage::read(Feature::Settings),
        }
    }

    pub(super) fn other_keys(&self) -> OtherKeys<'_> {
        use GeoAct::*;
        match self {
            Search(search) => OtherKeys::list(search.into.as_slice()),
            Positions(..) | Hashes(..) | Distance(..) => OtherKeys::NONE,
        }
    }
}

/// Where a search begins.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Centre {
    /// `FROMMEMBER`
    Member(Bytes),
    /// `FROMLONLAT`
    Point(Score, Score),
}

/// How far it goes, in metres.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Shape {
    /// `BYRADIUS`
    Circle(Score),
    /// `BYBOX`: width and height.
    Box(Score, Score),
}

/// Which places, and what becomes of them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Search {
    /// Of the shape.
    pub centre: Centre,
    /// What is inside is found.
    pub shape: Shape,
    /// Of distances that are answered or stored.
    pub unit_m: Score,
    /// How they are told.
    pub options: SearchOptions,
    /// `STORE`
    pub into: Option<Bytes>,
    /// Asked for by `GEORADIUS`, whose key event has another name.
    pub is_old_form: bool,
}

/// The optional words of a search.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SearchOptions {
    /// `DESC` or `ASC`.
    pub is_descending: Option<bool>,
    /// `COUNT`
    pub count: Option<u64>,
    /// `ANY`: the search ends when it has that many.
    pub takes_any: bool,
    /// `WITHDIST`
    pub with_distance: bool,
    /// `WITHHASH`
    pub with_score: bool,
    /// `WITHCOORD`
    pub with_position: bool,
    /// `STOREDIST`
    pub stores_distance: bool,
}
