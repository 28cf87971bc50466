//! Finds the writes that add a field or member which is longer than a key.

use bytes::Bytes;

use super::{Act, CompoundAct, Content, HashAct, KeyAct, SetAct, SortedSetAct};
use crate::KEY_MAX_BYTES;

fn is_long(name: &Bytes) -> bool {
    name.len() > KEY_MAX_BYTES
}

fn has_long_name(content: &Content) -> bool {
    content.names_and_values().any(|(name, _)| name.len() > KEY_MAX_BYTES)
}

impl Act {
    /// Returns whether the action brings a field or member that needs [`crate::Capability::LargeElements`].
    #[expect(clippy::wildcard_enum_match_arm, reason = "released enums gain no variants")]
    pub fn adds_long_name(&self) -> bool {
        match self {
            Act::Hash(HashAct::Set { pairs, .. }) => pairs.iter().any(|(field, _)| is_long(field)),
            Act::Hash(
                HashAct::SetIfAbsent { field, .. }
                | HashAct::Increment { field, .. }
                | HashAct::IncrementFloat { field, .. },
            ) => is_long(field),
            Act::Set(SetAct::Add { members }) => members.iter().any(is_long),
            Act::SortedSet(SortedSetAct::Add { elements, .. }) => {
                elements.iter().any(|(_, member)| is_long(member))
            }
            Act::SortedSet(SortedSetAct::IncrementBy { member, .. }) => is_long(member),
            Act::Key(KeyAct::Restore { content, .. }) => has_long_name(content),
            Act::Compound(act) => match &**act {
                CompoundAct::SetFields { pairs, .. } | CompoundAct::SetFieldsIfKey { pairs, .. } => {
                    pairs.iter().any(|(field, _)| is_long(field))
                }
                CompoundAct::RestoreExpiringHash { content, .. } => has_long_name(content),
                _ => false,
            },
            _ => false,
        }
    }
}
