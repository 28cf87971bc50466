//! Names the writes that often change nothing, as idle workers and clients that wait for a lock send them.
//!
//! A leader tries such a write on its applied state first, and answers it like a read if it changes nothing.
//! Senders must know which writes that can happen to, so the list is part of the wire version. A later
//! version may add to it only for senders of that version.

use crate::operation::stream::GroupAct;
use crate::operation::{
    Act, FieldAct, HashAct, HyperLogLogAct, KeyAct, ListAct, SetAct, SortedSetAct, StreamAct, StringAct,
};
use crate::{StoreMode, Write};

impl Write {
    /// Returns whether a leader may answer without a log entry if this write changes nothing, although it
    /// has no script. The session then has no record of the attempt, as with [`Write::may_be_unlogged`].
    pub fn may_lack_effect(&self) -> bool {
        match self {
            Write::Store { mode, .. } => {
                matches!(mode, StoreMode::Add | StoreMode::AddAs(_) | StoreMode::Replace | StoreMode::Cas(_))
            }
            Write::Delete { .. } | Write::Touch { .. } => true,
            Write::Operations(all) => {
                all.all.iter().all(|operation| may_lack_effect(&operation.act))
                    && !all.all.is_empty()
                    && all.watched.as_ref().is_none_or(Vec::is_empty)
                    && all.step().is_none()
                    && !self.needs_evaluation()
            }
            _ => false,
        }
    }
}

fn may_lack_effect(act: &Act) -> bool {
    match act {
        // A pipeline sends these as writes so that they get the time of a log entry.
        Act::Key(KeyAct::IdleTime) | Act::Compound(_) | Act::Namespace(_) => false,
        Act::String(
            StringAct::Set { condition: Some(_), .. }
            | StringAct::SetMany { only_if_none: true, .. }
            | StringAct::SetBit { .. }
            | StringAct::GetAndDelete
            | StringAct::GetAndExpire { .. },
        )
        | Act::Key(KeyAct::Delete { .. } | KeyAct::Expire { .. } | KeyAct::Persist)
        | Act::Key(KeyAct::Rename { only_if_absent: true, .. } | KeyAct::Copy { replaces: false, .. })
        | Act::Fields(_, FieldAct::Expire(..) | FieldAct::Persist)
        | Act::List(
            ListAct::Pop { .. }
            | ListAct::PopOne { .. }
            | ListAct::PopFirst { .. }
            | ListAct::Move { .. }
            | ListAct::Remove { .. }
            | ListAct::Insert { .. }
            | ListAct::Trim { .. }
            | ListAct::Push { only_if_present: true, .. },
        )
        | Act::Hash(HashAct::SetIfAbsent { .. } | HashAct::Delete { .. })
        | Act::Set(SetAct::Add { .. } | SetAct::Remove { .. } | SetAct::Pop { .. } | SetAct::Move { .. })
        | Act::SortedSet(
            SortedSetAct::Add { .. }
            | SortedSetAct::Remove { .. }
            | SortedSetAct::RemoveRange { .. }
            | SortedSetAct::Pop { .. }
            | SortedSetAct::PopOne { .. }
            | SortedSetAct::PopFirst { .. },
        )
        | Act::Stream(StreamAct::Trim(_) | StreamAct::Delete(_))
        | Act::Stream(StreamAct::Group {
            act: GroupAct::Acknowledge { .. } | GroupAct::CreateConsumer { .. } | GroupAct::Pending { .. },
            ..
        })
        | Act::HyperLogLog(HyperLogLogAct::Add(_)) => true,
        _ => !act.is_write(),
    }
}
