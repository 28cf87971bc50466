//! Orders the score ranges of a geo search as Redis visits them. Redis chooses a grid whose cells are about
//! as large as the search area, and reads the centre's cell and then its eight neighbours. That decides the
//! order of an unsorted reply, and which members `COUNT … ANY` finds.
//!
//! *Invariant:* only the order changes. The ranges cover the same scores as before, each of them once.

use std::ops::Range;

use dkc_kv::geo::Point;
use dkc_kv::operation::geo::Shape;

/// The length from which Redis derives the size of its cells.
const HALF_EQUATOR_M: f64 = 20_037_726.37;
const LATITUDE_MAX: f64 = 85.051_128_78;
/// The bits that a score has for each coordinate.
const BITS_MAX: u32 = 26;
/// The cells in Redis's order, as steps to the east and to the north.
const VISITS: [(i32, i32); 9] =
    [(0, 0), (0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1)];

/// One coordinate of the centre, on an axis from `-end` to `end` that has `2^bits` cells.
struct Axis {
    centre: f64,
    end: f64,
    bits: u32,
}

impl Axis {
    /// Returns the axes of longitude and latitude.
    fn both(centre: Point, bits: u32) -> [Axis; 2] {
        [(centre.longitude, 180.0), (centre.latitude, LATITUDE_MAX)].map(|(centre, end)| Axis {
            centre,
            end,
            bits,
        })
    }

    /// Returns the degrees of the cell that is `steps` away from the centre's. The axis wraps around.
    fn cell(&self, steps: i32) -> Range<f64> {
        let count = 1_i32 << self.bits;
        let width = 2.0 * self.end / f64::from(count);
        let index = (((self.centre + self.end) / width) as i32 + steps).rem_euclid(count);
        let start = f64::from(index) * width - self.end;
        start..start + width
    }

    fn middle(&self, steps: i32) -> f64 {
        let cell = self.cell(steps);
        cell.start.midpoint(cell.end)
    }

    /// Whether both neighbouring cells extend this far from the centre.
    fn reaches(&self, degrees: f64) -> bool {
        self.cell(-1).start <= self.centre - degrees && self.centre + degrees <= self.cell(1).end
    }
}

/// Returns how many metres a shape extends to the east and to the north of its centre.
pub(super) fn extent_m(shape: Shape) -> (f64, f64) {
    match shape {
        Shape::Circle(radius) => (radius.0, radius.0),
        Shape::Box(width, height) => (width.0 / 2.0, height.0 / 2.0),
    }
}

/// Returns the length of a degree of longitude at this latitude. It avoids `f64::cos`, whose result may
/// differ between replicas (R1).
fn degree_m(latitude: f64) -> f64 {
    const SHORT_ARC: f64 = 1e-6;
    Point { longitude: 0.0, latitude }.distance_m(Point { longitude: SHORT_ARC, latitude }) / SHORT_ARC
}

/// Returns the bits for each coordinate of the grid that Redis chooses.
fn grid_bits(centre: Point, shape: Shape) -> u32 {
    let (east_m, north_m) = extent_m(shape);
    let radius_m =
        if matches!(shape, Shape::Box(..)) { (east_m * east_m + north_m * north_m).sqrt() } else { east_m };
    let latitude = centre.latitude.abs();
    // Cells are narrower near the poles.
    let widening = u32::from(latitude > 66.0) + u32::from(latitude > 80.0);
    let fits = |bits: &u32| radius_m * f64::from(1_u32 << (bits + widening)) < HALF_EQUATOR_M;
    let Some(bits) = (2..=BITS_MAX).rfind(fits) else { return 1 };
    let north = north_m / degree_m(0.0);
    let east = east_m / degree_m(latitude + north);
    let [columns, rows] = Axis::both(centre, bits);
    if columns.reaches(east) && rows.reaches(north) { bits } else { bits - 1 }
}

/// Cuts ascending ranges at the edges of Redis's cells, and sorts the pieces. Those outside its cells come
/// last.
pub(super) fn in_redis_order(ranges: &[Range<u64>], centre: Point, shape: Shape) -> Vec<Range<u64>> {
    let bits = grid_bits(centre, shape);
    let ([columns, rows], shift) = (Axis::both(centre, bits), 2 * (BITS_MAX - bits));
    let cells = VISITS.map(|(east, north)| {
        let middle = Point { longitude: columns.middle(east), latitude: rows.middle(north) };
        let cell = middle.score() as u64 >> shift;
        cell << shift..(cell + 1) << shift
    });
    let mut pieces = Vec::new();
    for mut rest in ranges.iter().cloned() {
        while !rest.is_empty() {
            let edges = cells.iter().flat_map(|cell| [cell.start, cell.end]);
            let end = edges.filter(|edge| *edge > rest.start).fold(rest.end, u64::min);
            pieces.push(rest.start..end);
            rest.start = end;
        }
    }
    pieces.sort_by_key(|piece| cells.iter().take_while(|cell| !cell.contains(&piece.start)).count());
    pieces
}
