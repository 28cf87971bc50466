//! Decides which commands follow their namespace to its twin, and renames them.

use dkc_base::ids::Namespace;
use dkc_kv::channels::LeaderQueryKind::{Changes, Listen, Wait};
use dkc_kv::operation::Act;
use dkc_kv::operation::transaction::TransactionStep::InNamespace;
use dkc_kv::{Command, Read, Write};

/// Returns whether the command means the same in both layouts. That excludes commands with a position in a
/// tablet, transactions with a command on all keys, and the writes with which servers coordinate each other.
pub(super) fn may_follow(command: &Command) -> bool {
    match command {
        Command::Read(Read::Operations(all)) | Command::Write(Write::Operations(all)) => {
            matches!(all.step(), None | Some(InNamespace { .. }))
                && (all.watched.is_none() || !all.has(|act| matches!(act, Act::Namespace(_))))
        }
        Command::Read(Read::Channels(query)) => !matches!(query.question, Listen(_) | Wait(_) | Changes(_)),
        Command::Read(Read::Scan { .. } | Read::Standby | Read::LayoutReport) => false,
        Command::Write(Write::Effects(_) | Write::Standby(_) | Write::Layout(_)) => false,
        _ => true,
    }
}

/// Replaces each namespace for which `new_name` has a result, if the command may follow. Returns whether the
/// command has changed.
pub(super) fn rename(command: &mut Command, new_name: &dyn Fn(&Namespace) -> Option<Namespace>) -> bool {
    if !may_follow(command) {
        return false;
    }
    let mut has_changed = false;
    let mut replace = |namespace: &mut Namespace| {
        if let Some(name) = new_name(namespace).filter(|name| *name != *namespace) {
            (*namespace, has_changed) = (name, true);
        }
    };
    match command {
        Command::Read(Read::Operations(all)) | Command::Write(Write::Operations(all)) => {
            replace(&mut all.key.namespace);
            if let Some(InNamespace { namespace, .. }) = all.step_mut() {
                replace(namespace);
            }
        }
        Command::Read(Read::Get { key })
        | Command::Write(
            Write::Store { key, .. }
            | Write::Delete { key, .. }
            | Write::Increment { key, .. }
            | Write::Adjust { key, .. }
            | Write::Touch { key, .. }
            | Write::GetAndTouch { key, .. }
            | Write::Invalidate { key, .. }
            | Write::LoadTable { key, .. }
            | Write::Win { key, .. },
        ) => replace(&mut key.namespace),
        Command::Read(Read::Channels(query)) => replace(&mut query.key.namespace),
        Command::Read(
            Read::Count { namespace } | Read::Evicted { namespace } | Read::Expiring { namespace },
        )
        | Command::Write(Write::Flush { namespace, .. } | Write::Notify { namespace, .. }) => {
            replace(namespace)
        }
        Command::Read(Read::Scan { .. } | Read::Standby | Read::LayoutReport)
        | Command::Write(Write::Effects(_) | Write::Standby(_) | Write::Layout(_)) => {}
    }
    has_changed
}
