//! Encodes geographic positions as sorted-set scores, as Redis does. A score interleaves 26 bits of longitude
//! with 26 bits of latitude, so a grid cell of any size is one contiguous range of scores.

use std::collections::BTreeSet;
use std::ops::Range;

use libm::{asin, cos, sin};

/// The radius that Redis uses.
const EARTH_RADIUS_M: f64 = 6_372_797.560_856;
/// The latitude at which the Mercator projection ends.
const LATITUDE_MAX: f64 = 85.051_128_78;
const BITS: u32 = 26;
const CELLS: f64 = (1 << BITS) as f64;

/// A position on the earth, in degrees.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Point {
    /// The longitude. East is positive.
    pub longitude: f64,
    /// The latitude. North is positive.
    pub latitude: f64,
}

/// Returns the index of the cell that contains a coordinate from `-end` to `end`. The coordinate `end` itself
/// gets the index after the last cell.
fn cell(degrees: f64, end: f64) -> u64 {
    ((degrees + end) / (2.0 * end) * CELLS) as u64
}

fn interleave(column: u64, row: u64) -> u64 {
    (0..=BITS).map(|bit| ((column >> bit & 1) << 1 | row >> bit & 1) << (2 * bit)).sum()
}

impl Point {
    /// Returns whether the position is within the area that scores can represent.
    pub fn is_on_map(self) -> bool {
        self.longitude.abs() <= 180.0 && self.latitude.abs() <= LATITUDE_MAX
    }

    /// Returns the score of the position's cell, which is at most 60 cm wide.
    pub fn score(self) -> f64 {
        interleave(cell(self.longitude, 180.0), cell(self.latitude, LATITUDE_MAX)) as f64
    }

    /// Returns the centre of the cell with this score.
    pub fn of_score(score: f64) -> Point {
        let middle = |bits: u64, end: f64| {
            let cell: u64 = (0..32).map(|bit| (bits >> (2 * bit) & 1) << bit).sum();
            let edge = |cell: u64| -end + cell as f64 / CELLS * (2.0 * end);
            ((edge(cell) + edge(cell + 1)) / 2.0).clamp(-end, end)
        };
        Point { longitude: middle(score as u64 >> 1, 180.0), latitude: middle(score as u64, LATITUDE_MAX) }
    }

    /// Returns the standard geohash. Unlike scores, it covers latitudes up to the poles.
    pub fn hash(self) -> Vec<u8> {
        let bits = interleave(cell(self.longitude, 180.0), cell(self.latitude, 90.0));
        let digits = (1..=10).map(|place| bits >> (2 * BITS - 5 * place) & 31).chain([0]);
        digits.map(|digit| b"0123456789bcdefghjkmnpqrstuvwxyz"[digit as usize]).collect()
    }

    /// Returns the distance in metres, by the haversine formula.
    pub fn distance_m(self, other: Point) -> f64 {
        let (from, to) = (self.latitude.to_radians(), other.latitude.to_radians());
        let north = sin((to - from) / 2.0);
        let east = sin((other.longitude.to_radians() - self.longitude.to_radians()) / 2.0);
        2.0 * EARTH_RADIUS_M
            * asin((north * north + cos(from) * cos(to) * east * east).sqrt().clamp(0.0, 1.0))
    }

    /// Returns a few sorted score ranges that cover all positions within `east_m` metres to the east or west
    /// and `north_m` metres to the north or south.
    pub fn surroundings(self, east_m: f64, north_m: f64) -> Vec<Range<u64>> {
        let north = (north_m / EARTH_RADIUS_M).to_degrees();
        let (low, high) =
            ((self.latitude - north).max(-LATITUDE_MAX), (self.latitude + north).min(LATITUDE_MAX));
        // Degrees of longitude are shortest at the edge that is nearer to a pole.
        let half_angle = (east_m / EARTH_RADIUS_M / 2.0).min(std::f64::consts::FRAC_PI_2);
        let east =
            2.0 * asin((sin(half_angle) / cos(low.abs().max(high.abs()).to_radians())).min(1.0)).to_degrees();
        let rows = (cell(low, LATITUDE_MAX).saturating_sub(1), cell(high, LATITUDE_MAX) + 1);
        // Add 360 degrees, so that no column is negative.
        let columns =
            (cell(self.longitude - east + 360.0, 180.0) - 1, cell(self.longitude + east + 360.0, 180.0) + 1);
        let shift = (rows.1 - rows.0).max(columns.1 - columns.0).ilog2().saturating_sub(1);
        let cells_per_row = 1 << (BITS - shift);
        let mut cells = BTreeSet::new();
        for column in (columns.0 >> shift..=columns.1 >> shift).map(|column| column % cells_per_row) {
            for row in rows.0 >> shift..=rows.1 >> shift {
                cells.extend([
                    interleave(column, row),
                    interleave(if column == 0 { cells_per_row } else { column }, row),
                ]);
            }
        }
        cells.into_iter().map(|cell| cell << (2 * shift)..(cell + 1) << (2 * shift)).collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn point() -> impl Strategy<Value = Point> {
        let degrees = |end: f64| prop_oneof![Just(end), Just(-end), -end..end, end - 0.01..end, -0.01..0.01];
        (degrees(180.0), degrees(LATITUDE_MAX))
            .prop_map(|(longitude, latitude)| Point { longitude, latitude })
    }

    proptest! {
        #[test]
        fn search_ranges_cover_every_point_within_the_distance(centre in point(), place in point()) {
            let far_m = centre.distance_m(Point::of_score(place.score()));
            let ranges = centre.surroundings(far_m, far_m);
            prop_assert!(ranges.len() <= 30);
            prop_assert!(ranges.iter().any(|range| range.contains(&(place.score() as u64))));
        }
    }
}
