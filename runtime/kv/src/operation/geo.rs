//! Defines the geospatial actions. `GEOADD` has none, because it is a `ZADD` of [`crate::geo::Point::score`].

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::usage::Usage;
use crate::{Capability, Score};

/// An action on a sorted set whose scores are geographic positions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum GeoAct {
    /// `GEOPOS`
    Positions(Vec<Bytes>),
    /// `GEOHASH`
    Hashes(Vec<Bytes>),
    /// `GEODIST`, with the two members and the length of the unit in metres.
    Distance(Bytes, Bytes, Score),
    /// `GEOSEARCH`, `GEORADIUS` and their variants.
    Search(Box<Search>),
}

impl GeoAct {
    #[inline(always)]
    pub(super) fn usage(&self) -> Usage<'_> {
        use GeoAct::*;
        match self {
            Search(search) => {
                Usage::grow_if(search.into.is_some(), Capability::Settings).with_keys(search.into.as_slice())
            }
            Positions(..) | Hashes(..) | Distance(..) => Usage::read(Capability::Settings),
        }
    }
}

/// The centre of a search area.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Centre {
    /// `FROMMEMBER`
    Member(Bytes),
    /// `FROMLONLAT`
    Point(Score, Score),
}

/// The shape and size of a search area, in metres.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Shape {
    /// `BYRADIUS`
    Circle(Score),
    /// `BYBOX`, with width and height.
    Box(Score, Score),
}

/// The arguments of a geospatial search.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Search {
    /// The centre of the search area.
    pub centre: Centre,
    /// The shape of the search area.
    pub shape: Shape,
    /// The unit of returned or stored distances, in metres.
    pub unit_m: Score,
    /// The order, number and format of the results.
    pub options: SearchOptions,
    /// The key that stores the results (`STORE`).
    pub into: Option<Bytes>,
    /// Whether the command is a variant of `GEORADIUS`, whose keyspace event has a different name.
    pub is_old_form: bool,
}

/// The optional arguments of a search.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SearchOptions {
    /// `DESC` or `ASC`.
    pub is_descending: Option<bool>,
    /// `COUNT`
    pub count: Option<u64>,
    /// `ANY`, which stops the search after `count` matches.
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
