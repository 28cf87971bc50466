//! Defines the actions on sorted sets, and which of them write.
//!
//! *Invariant:* variants and fields are only added at the end, because postcard encodes them by position.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::usage::Usage;
use super::{Combination, Condition, Span};
use crate::Capability;
use crate::value::Score;

/// A bound of a range of scores.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScoreBound {
    /// The score, which may be infinite but is never NaN.
    pub score: Score,
    /// Whether the range excludes the score itself, as in `(1.5`.
    pub is_exclusive: bool,
}

/// A bound of a range of members, which are compared bytewise.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LexBound {
    /// `-`
    Lowest,
    /// `+`
    Highest,
    /// `[member`
    Including(Bytes),
    /// `(member`
    Excluding(Bytes),
}

impl LexBound {
    /// Returns whether a range that has this lower bound can contain the member.
    pub fn allows_above(&self, member: &[u8]) -> bool {
        match self {
            LexBound::Lowest => true,
            LexBound::Highest => false,
            LexBound::Including(bound) => member >= bound,
            LexBound::Excluding(bound) => member > bound,
        }
    }

    /// Returns whether a range that has this upper bound can contain the member.
    pub fn allows_below(&self, member: &[u8]) -> bool {
        match self {
            LexBound::Lowest => false,
            LexBound::Highest => true,
            LexBound::Including(bound) => member <= bound,
            LexBound::Excluding(bound) => member < bound,
        }
    }
}

/// A range of elements of a sorted set.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SortedSetRange {
    /// A range of ranks, counted from the lowest score. Negative ranks count from the end.
    Ranks(Span),
    /// A range of scores.
    Scores {
        /// The lower bound.
        min: ScoreBound,
        /// The upper bound.
        max: ScoreBound,
    },
    /// A range of members, for sets in which all scores are equal.
    Lex {
        /// The lower bound.
        min: LexBound,
        /// The upper bound.
        max: LexBound,
    },
}

/// The `LIMIT` option, which selects a part of a range.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    /// The number of elements to skip.
    pub offset: u64,
    /// The maximum number of elements, or `None` for all.
    pub count: Option<u64>,
}

/// The options of `ZADD`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct AddHow {
    /// `NX` or `XX`, for each element.
    pub condition: Option<Condition>,
    /// `GT`: an existing score may only increase.
    pub only_greater: bool,
    /// `LT`: an existing score may only decrease.
    pub only_less: bool,
    /// `CH`: the reply counts changed elements as well as new ones.
    pub counts_changed: bool,
    /// `INCR`: adds to the score of a single element, and returns the new score or nil.
    pub increments: bool,
}

impl AddHow {
    /// Returns whether the options of `ZADD` allow a member with the score `old` to get the score `new`.
    pub fn allows(&self, old: Option<f64>, new: f64) -> bool {
        match (old, self.condition) {
            (Some(_), Some(Condition::Absent)) | (None, Some(Condition::Present)) => false,
            (Some(old), _) => !(self.only_greater && new <= old || self.only_less && new >= old),
            (None, _) => true,
        }
    }
}

/// The function that combines the scores of a member that is in several sets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Aggregate {
    /// The sum of the scores.
    Sum,
    /// The smallest score.
    Min,
    /// The largest score.
    Max,
}

/// The arguments of a union, intersection or difference of sorted sets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Merge {
    /// The set operation.
    pub combination: Combination,
    /// The keys of the inputs. They may be plain sets, whose members have the score 1.
    pub sources: Vec<Bytes>,
    /// One weight for each source. It is empty if `WEIGHTS` was not given.
    pub weights: Vec<Score>,
    /// The function that combines the weighted scores.
    pub aggregate: Aggregate,
}

/// An action on a sorted set, which is ordered by score and then bytewise by member. A sorted set that
/// becomes empty is deleted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SortedSetAct {
    /// `ZADD`
    Add {
        /// The options of the command.
        how: AddHow,
        /// The scores and members to add, at least one.
        #[serde(deserialize_with = "super::slices::shared")]
        elements: Vec<(Score, Bytes)>,
    },
    /// `ZINCRBY`
    IncrementBy {
        /// The amount to add. A result of NaN is an error.
        by: Score,
        /// The member. An absent member starts with the score 0.
        member: Bytes,
    },
    /// `ZREM`. Returns the number of members that existed.
    Remove {
        /// The members to remove, at least one.
        members: Vec<Bytes>,
    },
    /// `ZSCORE`
    Score {
        /// The member to look up. The reply is nil if it is absent.
        member: Bytes,
    },
    /// `ZMSCORE`
    Scores {
        /// The members to look up, in the order of the reply.
        members: Vec<Bytes>,
    },
    /// `ZCARD`
    Length,
    /// `ZCOUNT` and `ZLEXCOUNT`
    Count {
        /// The range to count.
        which: SortedSetRange,
    },
    /// `ZRANK` and `ZREVRANK`
    Rank {
        /// The member to look up. The reply is nil if it is absent.
        member: Bytes,
        /// Whether to count from the highest score (`ZREVRANK`).
        is_reverse: bool,
    },
    /// `ZRANGE` and its variants.
    Range {
        /// The range to return.
        which: Box<SortedSetRange>,
        /// Whether to start at the highest score (`REV`). Ranks then count from there.
        is_reverse: bool,
        /// The `LIMIT`, which is applied in the direction of the reply.
        part: Part,
        /// `WITHSCORES`
        with_scores: bool,
    },
    /// `ZRANGESTORE`. The operation's key is the destination.
    RangeInto {
        /// The key of the sorted set to read, in the same slot.
        source: Bytes,
        /// The range to copy.
        which: Box<SortedSetRange>,
        /// Whether to start at the highest score (`REV`). Ranks then count from there.
        is_reverse: bool,
        /// The `LIMIT`, which is applied in the direction of the range.
        part: Part,
    },
    /// `ZREMRANGEBYRANK`, `ZREMRANGEBYSCORE`, `ZREMRANGEBYLEX`
    RemoveRange {
        /// The range to remove.
        which: SortedSetRange,
    },
    /// `ZPOPMIN` and `ZPOPMAX`
    Pop {
        /// Whether to pop the highest scores (`ZPOPMAX`).
        is_highest: bool,
        /// The number of elements. `None` pops one.
        count: Option<u64>,
    },
    /// One attempt of `BZPOPMIN` or `BZPOPMAX`. Pops from the first non-empty set, and returns its key, the
    /// member and the score.
    PopOne {
        /// The keys to try after the first, in order.
        others: Vec<Bytes>,
        /// Whether to pop the highest score instead of the lowest.
        is_highest: bool,
    },
    /// `ZMPOP` and `BZMPOP`. Pops from the first non-empty set.
    PopFirst {
        /// The keys to try after the first, in order.
        others: Vec<Bytes>,
        /// Whether to pop the highest scores (`MAX`) instead of the lowest (`MIN`).
        is_highest: bool,
        /// The maximum number of elements.
        count: u64,
    },
    /// `ZUNION`, `ZINTER`, `ZDIFF`
    Merged {
        /// The set operation and its inputs.
        merge: Merge,
        /// `WITHSCORES`
        with_scores: bool,
    },
    /// `ZUNIONSTORE`, `ZINTERSTORE`, `ZDIFFSTORE`. The operation's key is the destination.
    MergeInto {
        /// The set operation and its inputs.
        merge: Merge,
    },
    /// `ZINTERCARD`
    IntersectionLength {
        /// The keys of the sets after the first.
        others: Vec<Bytes>,
        /// The count at which to stop, or 0 for no limit.
        limit: u64,
    },
    /// `ZRANDMEMBER`
    Random {
        /// The number of members. A negative count allows repetitions. `None` returns one member as a string.
        count: Option<i64>,
        /// `WITHSCORES`
        with_scores: bool,
        /// The seed for the random choice. The slave generates it, so that all replicas choose the same
        /// members.
        seed: u64,
    },
    /// `ZSCAN`
    Scan {
        /// The cursor from the previous reply, or 0 to start.
        after: u64,
        /// The `COUNT` hint for the number of elements in the reply.
        count: u32,
    },
}

impl SortedSetAct {
    #[inline(always)]
    pub(super) fn usage(&self) -> Usage<'_> {
        use SortedSetAct::*;
        match self {
            Add { .. } | IncrementBy { .. } => Usage::grow(Capability::Basic),
            RangeInto { source, .. } => Usage::grow(Capability::Basic).with_key(source),
            MergeInto { merge } => Usage::grow(Capability::Basic).with_keys(&merge.sources),
            Remove { .. } | RemoveRange { .. } | Pop { .. } => Usage::write(Capability::Basic),
            PopOne { others, .. } | PopFirst { others, .. } => {
                Usage::write(Capability::Basic).with_keys(others)
            }
            Score { .. }
            | Scores { .. }
            | Length
            | Count { .. }
            | Rank { .. }
            | Range { .. }
            | Random { .. }
            | Scan { .. } => Usage::read(Capability::Basic),
            Merged { merge, .. } => Usage::read(Capability::Basic).with_keys(&merge.sources),
            IntersectionLength { others, .. } => Usage::read(Capability::Basic).with_keys(others),
        }
    }
}
