//! Names the rules by which tablets applied their entries before state format 13.
//!
//! A leader's first entry starts that format, so these rules matter only for the replay of an old log. The
//! tablet's stored capability says which of them still hold at each entry.
//!
//! *Invariant (R1):* a rule never changes. Replaying an entry by other rules could lose an acknowledged
//! write, for example because a logged `cas` would then fail.

mod unstored_replies;

use dkc_kv::Capability;
pub(crate) use unstored_replies::UnstoredReplies;

use crate::Tablet;

/// A difference between the replay of an old entry and today's behaviour.
#[derive(Debug, Clone, Copy)]
pub(crate) enum OldRule {
    /// Only empty batches remove expired keys, and there are no key events.
    NoKeyEvents,
    /// A collection has a row for each element.
    RowPerElement,
    /// A string is one row, however large it is.
    UnpagedStrings,
    /// Stream consumers have one time, and `DUMP` and `XINFO` have the replies of Redis 7.0.
    RepliesOfRedis7_0,
    /// A field or member is no larger than a key.
    SmallElements,
    /// A session keeps no reply above `KEPT_VALUE_MAX_BYTES`.
    SmallStoredReplies,
    /// `value_max_bytes` does not raise the limit on the answers of `DUMP`, `SORT` and reads of streams.
    FixedAnswerLimit,
    /// The load of a table runs as the transaction that encodes it, which changes nothing.
    NoTables,
    /// A part of a transaction ignores its terms and its check.
    UncheckedParts,
    /// A transaction keeps its other writes if one command exceeds a limit.
    LimitsKeepWrites,
    /// `SMOVE` rewrites a target that already has the member.
    MoveRewritesTarget,
    /// Unsorted geo searches and scans of sorted sets keep the order of the rows.
    OrderOfRows,
    /// A transaction across slots does not wait for an imminent flush.
    IgnoresDelayedFlush,
    /// `ZUNIONSTORE` and `ZINTERSTORE` aggregate their sources in the order of the arguments.
    MergesInArgumentOrder,
    /// A write gives its key a new version even if it changes nothing.
    RewritesUnchanged,
    /// Renewing the expiry of a large string writes its value again.
    RenewalRewritesValue,
    /// `HGETEX` returns the value of a repeated field each time, even if it has just deleted the field.
    RepeatedFieldsAnswered,
}

impl OldRule {
    fn ends_with(self) -> Capability {
        use OldRule::*;
        match self {
            NoKeyEvents => Capability::Settings,
            RowPerElement => Capability::Trees,
            UnpagedStrings => Capability::PagedStrings,
            RepliesOfRedis7_0 => Capability::Transactions,
            SmallElements | SmallStoredReplies | FixedAnswerLimit | NoTables | UncheckedParts
            | LimitsKeepWrites | MoveRewritesTarget | OrderOfRows => Capability::LargeElements,
            IgnoresDelayedFlush
            | MergesInArgumentOrder
            | RewritesUnchanged
            | RenewalRewritesValue
            | RepeatedFieldsAnswered => Capability::ConditionalDeletes,
        }
    }
}

impl Tablet {
    /// Returns whether the tablet is at an entry from before the end of the rule.
    #[inline]
    pub(crate) fn replays(&self, rule: OldRule) -> bool {
        self.capability < rule.ends_with()
    }
}
