//! Decides which level of the LSM tree to compact next, and measures the debt. It reads no file.
//!
//! Ingestions add sorted runs to level 0. The other levels fill from the last one upwards, and the highest
//! level in use is the *top*. Their target sizes follow from the store's size: they fall by one ratio, from
//! the last level to a top that is about as large as level 0. Obsolete rows thus stay a small share of the
//! store, and a small ingestion rewrites only a small level.
//!
//! lsm-tree 3.1.14 does not let other crates implement a strategy. Each step therefore configures its
//! `Leveled` strategy so that the wanted level has the highest score. Level 0 scores its tables divided by
//! the threshold. Another level scores its size divided by a limit, which is the threshold times the table
//! size for the top. If an ingestion changes the scores meanwhile, the engine makes another valid step.

use std::sync::Arc;

use dkc_cluster::control::StateSize;
use lsm_tree::compaction::{CompactionStrategy, Leveled, MoveDown, PullDown};

use crate::scale::scaled;

pub(crate) const LAST: usize = 6;
/// Level 0 is compacted when it has this many runs, or this size.
pub(crate) const DUE_RUNS: u64 = 7;
pub(crate) const DUE_BYTES: u64 = 512 << 20;
const TOP_MIN_BYTES: u64 = 32 << 20;
/// The bounds of the ratio between the sizes of two levels. A level is added at the upper one.
const RATIO_MIN: f64 = 4.0;
const RATIO_MAX: f64 = 10.0;
pub(crate) const TABLE_MIN_BYTES: u64 = 16 << 20;
const TABLE_BYTES: u64 = 64 << 20;
const TABLE_MAX_BYTES: u64 = 256 << 20;
/// The last level is never a step's source, so its larger tables add only their overhang to a step.
const LAST_TABLE_MAX_BYTES: u64 = 512 << 20;
/// Tables grow beyond `TABLE_BYTES` to keep a level within this many. The engine's time for a step grows with
/// the square of the number of tables in the source level, and in the destination.
const INNER_TABLES: u64 = 256;
const LAST_TABLES: u64 = 2048;
/// One step reads at most this many tables of the destination's table size.
const STEP_TABLES: u64 = 51;
const RESERVE_BYTES: u64 = StateSize::COMPACTION_RESERVE_BYTES.1;
/// A limit that no level reaches.
const NO_LIMIT: f64 = 1e18;

/// The sizes of the levels.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Shape {
    pub bytes: [u64; LAST + 1],
    /// The sorted runs and the tables of level 0.
    pub runs: u64,
    pub tables: u64,
}

type Strategy = Arc<dyn CompactionStrategy + Send + Sync>;

/// One compaction, which takes a whole level or a few of its tables.
pub(crate) struct Step {
    pub strategy: Strategy,
    /// The free space that it needs.
    pub room_bytes: u64,
}

impl Shape {
    pub(crate) fn total_bytes(&self) -> u64 {
        self.bytes.iter().sum()
    }

    fn top(&self) -> usize {
        (1..LAST).find(|level| self.bytes[*level] > 0).unwrap_or(LAST)
    }

    /// Returns the size of the last level, or of a larger level that has yet to move there.
    fn largest_bytes(&self) -> f64 {
        self.bytes[1..].iter().copied().max().unwrap_or(0) as f64
    }

    fn first_score(&self) -> f64 {
        (self.bytes[0] as f64 / scaled(DUE_BYTES) as f64).max(self.runs as f64 / DUE_RUNS as f64)
    }
}

/// The memory of the planning between steps.
#[derive(Clone, Copy)]
pub(crate) struct Planner {
    /// The shape before level 0 was last compacted.
    earlier: Shape,
    /// The levels in which the engine has found nothing to do. It cannot take a table that reaches beyond the
    /// next level's keys, or overlaps too many of its tables. Further rows change that.
    is_stuck: [bool; LAST],
}

impl Planner {
    pub(crate) fn new(mut shape: Shape) -> Planner {
        shape.bytes[0] = scaled(DUE_BYTES);
        Planner { earlier: shape, is_stuck: [false; LAST] }
    }

    /// Records the outcome of a step for `level`, which was planned for the shape `before`.
    pub(crate) fn record(&mut self, level: usize, before: Shape, has_changed: bool) {
        if has_changed && level == 0 {
            *self = Planner { earlier: before, is_stuck: [false; LAST] };
        }
        self.is_stuck[level] = !has_changed && level > 0;
    }

    /// Gives every level another attempt.
    pub(crate) fn retry_all(&mut self) {
        self.is_stuck = [false; LAST];
    }

    fn top_bytes(&self) -> f64 {
        self.earlier.bytes[0].clamp(scaled(TOP_MIN_BYTES), scaled(DUE_BYTES)) as f64
    }

    fn ratio(&self, shape: &Shape) -> f64 {
        let steps = (LAST - shape.top()).max(1);
        (shape.largest_bytes() / self.top_bytes()).powf(1.0 / steps as f64).max(RATIO_MIN)
    }

    fn target_bytes(&self, shape: &Shape, level: usize) -> u64 {
        let bytes = shape.largest_bytes() / self.ratio(shape).powi((LAST - level) as i32);
        (bytes as u64).max(scaled(TOP_MIN_BYTES))
    }

    fn table_bytes(&self, shape: &Shape, level: usize) -> u64 {
        let target = self.target_bytes(shape, level);
        let usual = (target / 8).clamp(scaled(TABLE_MIN_BYTES), scaled(TABLE_BYTES));
        let (tables, max_bytes) =
            if level == LAST { (LAST_TABLES, LAST_TABLE_MAX_BYTES) } else { (INNER_TABLES, TABLE_MAX_BYTES) };
        // While writers are faster than compaction, every inner level has about three times its target size.
        (target.max(shape.bytes[level]) / tables).clamp(usual, scaled(max_bytes))
    }

    /// Returns the level that exceeds its target by the largest factor, or `None` if there is no debt.
    pub(crate) fn next_level(&self, shape: &Shape) -> Option<usize> {
        let first_score = shape.first_score();
        let score = |level: usize| {
            if level == 0 {
                return first_score;
            }
            let score = shape.bytes[level] as f64 / self.target_bytes(shape, level) as f64;
            // An old debt, such as an earlier release may leave, is paid in parts while writes continue.
            let has_shrunk = shape.bytes[level] + shape.bytes[0] / 2 <= self.earlier.bytes[level];
            let yields = first_score >= 1.0 && has_shrunk && level != shape.top();
            if self.is_stuck[level] || yields { 0.0 } else { score }
        };
        (0..LAST).filter(|level| score(*level) >= 1.0).max_by(|a, b| score(*a).total_cmp(&score(*b)))
    }

    /// Estimates the bytes that compaction must write until every level is within its target.
    pub(crate) fn debt_bytes(&self, shape: &Shape) -> u64 {
        let mut excess = if shape.first_score() >= 1.0 { shape.bytes[0] } else { 0 };
        let rewrites_top = excess > 0 && !Planner { earlier: *shape, ..*self }.adds_level(shape);
        let mut debt = if rewrites_top { excess + shape.bytes[shape.top()] } else { excess };
        for level in shape.top()..LAST {
            let bytes = shape.bytes[level] + excess;
            excess =
                if self.is_stuck[level] { 0 } else { bytes.saturating_sub(self.target_bytes(shape, level)) };
            debt += excess + (excess as f64 / bytes.max(1) as f64 * shape.bytes[level + 1] as f64) as u64;
        }
        debt
    }

    /// Returns the steps that can move rows of `level` downwards, in the order in which to try them.
    pub(crate) fn steps(&self, shape: &Shape, level: usize, wants_all: bool) -> Vec<Step> {
        if level == 0 {
            return vec![Planner { earlier: *shape, ..*self }.first_step(shape)];
        }
        if shape.bytes[level + 1] == 0 {
            // `Leveled` asserts that the next level has tables.
            return vec![Step { strategy: Arc::new(MoveDown(level as u8, level as u8 + 1)), room_bytes: 0 }];
        }
        let both_bytes = shape.bytes[level] + shape.bytes[level + 1];
        // The engine cannot pick every table, so a store that fits into the reserve merges whole levels.
        let whole = (wants_all && shape.total_bytes() <= scaled(RESERVE_BYTES)).then(|| Step {
            strategy: Arc::new(PullDown(level as u8, level as u8 + 1)),
            room_bytes: both_bytes,
        });
        // The usual step is far below its bound, and must work within the reserve.
        let usual = inner_step(shape, level, self.table_bytes(shape, level + 1))
            .map(|step| Step { room_bytes: step.room_bytes.min(RESERVE_BYTES), ..step });
        // This one takes a table that overlaps too many others for the usual step.
        let wide = inner_step(shape, level, scaled(TABLE_MAX_BYTES));
        [whole, usual, wide].into_iter().flatten().collect()
    }

    /// Returns whether level 0 becomes a new top, instead of being merged into the present one.
    fn adds_level(&self, shape: &Shape) -> bool {
        let top = shape.top();
        let is_small = shape.largest_bytes() <= 2.0 * self.top_bytes();
        let needs_level = top > 1 && if top == LAST { !is_small } else { self.ratio(shape) > RATIO_MAX };
        needs_level && shape.bytes[top..].is_sorted() && shape.bytes[top] > scaled(TABLE_MIN_BYTES)
    }

    fn first_step(&self, shape: &Shape) -> Step {
        let top = shape.top();
        if self.adds_level(shape) {
            // The engine adds a level if all exceed their limits. Each then gets the next one's limit.
            let limits = shape.bytes[top + 1..].iter().map(|bytes| *bytes as f64 * 0.99);
            return Step {
                strategy: leveled(1, scaled(TABLE_MIN_BYTES), limits),
                room_bytes: shape.bytes[0],
            };
        }
        let threshold = shape.tables.clamp(1, u8::MAX.into());
        let table_bytes = self.table_bytes(shape, top).max(shape.bytes[top] / threshold + 1);
        let strategy = leveled(threshold as u8, table_bytes, std::iter::empty());
        Step { strategy, room_bytes: shape.bytes[0] + shape.bytes[top] }
    }
}

fn inner_step(shape: &Shape, level: usize, table_bytes: u64) -> Option<Step> {
    let (threshold, table_bytes) = if level == shape.top() {
        // The top outscores level 0 only if it amounts to more tables.
        (1, table_bytes.min(shape.bytes[level].saturating_sub(1) / shape.tables.max(1)))
    } else {
        (u8::MAX, table_bytes)
    };
    let limits = (shape.top() + 1..=level).map(|other| if other == level { 2.0 } else { NO_LIMIT });
    (table_bytes >= scaled(TABLE_MIN_BYTES) / 4).then(|| Step {
        strategy: leveled(threshold, table_bytes, limits),
        room_bytes: (shape.bytes[level] + shape.bytes[level + 1]).min(STEP_TABLES * table_bytes),
    })
}

/// Returns the strategy with these limits for the levels after the top. Further levels have no limit.
fn leveled(threshold: u8, table_bytes: u64, limits: impl Iterator<Item = f64>) -> Strategy {
    let mut previous = f64::from(threshold) * table_bytes as f64;
    let ratios =
        limits.chain([NO_LIMIT; 2]).map(|limit| (limit / std::mem::replace(&mut previous, limit)) as f32);
    let leveled = Leveled::default()
        .with_l0_threshold(threshold)
        .with_table_target_size(table_bytes)
        .with_level_ratio_policy(ratios.collect());
    Arc::new(leveled)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shape(megabytes: [u64; LAST + 1]) -> Shape {
        Shape { bytes: megabytes.map(|size| scaled(size << 20)), runs: 2, tables: 10 }
    }

    #[test]
    fn there_is_debt_exactly_while_a_level_is_due() {
        for (megabytes, want) in [
            ([100, 0, 0, 0, 500, 3_000, 20_000], None),
            ([600, 0, 0, 0, 500, 3_000, 20_000], Some(0)),
            ([600, 0, 0, 0, 1_100, 3_000, 20_000], Some(4)),
            ([100, 0, 0, 0, 500, 4_000, 20_000], Some(5)),
            ([0, 0, 0, 0, 0, 0, 0], None),
        ] {
            let (shape, planner) = (shape(megabytes), Planner::new(shape(megabytes)));
            assert_eq!(planner.next_level(&shape), want, "{megabytes:?}");
            assert_eq!(planner.debt_bytes(&shape) > 0, want.is_some(), "{megabytes:?}");
        }
    }

    #[test]
    fn the_last_level_of_a_terabyte_keeps_its_number_of_tables() {
        let shape = shape([0, 0, 500, 3_400, 23_000, 150_000, 1 << 20]);
        assert_eq!(shape.bytes[LAST] / Planner::new(shape).table_bytes(&shape, LAST), LAST_TABLES);
    }

    #[test]
    fn a_level_above_its_target_keeps_its_number_of_tables() {
        let shape = shape([1_600, 0, 1_500, 10_000, 60_000, 150_000, 1 << 20]);
        assert_eq!(shape.bytes[4] / Planner::new(shape).table_bytes(&shape, 4), INNER_TABLES);
    }

    #[test]
    fn an_installed_snapshot_is_no_debt() {
        let shape = shape([600, 0, 0, 0, 0, 0, 1 << 20]);
        assert_eq!(Planner::new(shape).debt_bytes(&shape), shape.bytes[0]);
    }

    #[test]
    fn an_old_debt_does_not_hold_up_new_rows() {
        let with = |inner| shape([600, 0, 0, 0, 400, inner, 20_000]);
        let mut planner = Planner::new(with(19_000));
        assert_eq!(planner.next_level(&with(19_000)), Some(5));
        assert_eq!(planner.next_level(&with(18_600)), Some(0));
        planner.record(0, with(18_600), true);
        assert_eq!(planner.next_level(&with(18_600)), Some(5));
    }
}
