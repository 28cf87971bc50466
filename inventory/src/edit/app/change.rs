//! Changes an application's password or quota, and removes an application.

use dkc_base::ids::{ClusterName, SlaveId};
use dkc_base::units::format_size;
use dkc_cluster::config::{Pair, PasswordHash, Protocol, Vocabulary};
use dkc_kv::quota::{self, Quota};

use super::App;
use super::register::set_tls;
use crate::edit::pair::{ModifyPair, OldPassword, modify_pair};
use crate::edit::{Change, EditError, EditOutcome};
use crate::facts::observed::ObservedState;
use crate::wanted::model::{Inventory, NodeName};

/// Removes all pairs of the application's namespace. Also returns the slaves that have no others. These keep
/// their pairs until a plan has removed them.
pub fn unregister_app(inventory: &Inventory, app: &App) -> (EditOutcome, Vec<SlaveId>) {
    let (mut after, mut emptied) = (inventory.clone(), Vec::new());
    let is_own = |pair: &Pair| pair.namespace == app.namespace;
    let slaves = after.slaves.iter_mut().filter(|(_, slave)| slave.cluster == app.cluster);
    for (id, slave) in slaves.filter(|(_, slave)| !slave.pairs.is_empty()) {
        if slave.pairs.iter().all(is_own) {
            emptied.push(*id);
        } else {
            slave.pairs.retain(|pair| !is_own(pair));
        }
    }
    (EditOutcome::from(inventory, after, Vec::new()), emptied)
}

/// Parses `SIZE` or `SIZE:POLICY`. Without a policy, writes are refused at the limit, so that no key is lost.
pub fn parse_app_quota(text: &str) -> Result<Quota, String> {
    let (limit, scope) = text.strip_suffix(":all").map_or((text, ""), |limit| (limit, ":all"));
    let policy = if limit.contains(':') { "" } else { ":refuse" };
    let usage = || format!("a quota is SIZE or SIZE:POLICY, as in 2GiB:lru, not {text}");
    if text.contains([',', ';', '=']) || limit.matches(':').count() > 1 {
        return Err(usage());
    }
    quota::parse(&format!("app:{limit}{policy}{scope}"))?.into_values().next().ok_or_else(usage)
}

/// Sets or removes the quota of the application's namespace, and keeps all other quotas. The cluster's
/// standby or primary, `partner`, gets the same one, because either may serve the application. A new quota
/// counts all databases. With `has_old_shell` it counts only database 0, because 0.5.0 cannot read `:all`.
/// An existing quota is widened only on request, because it may evict their keys.
pub fn set_app_quota(
    inventory: &Inventory,
    observed: &ObservedState,
    app: &App,
    partner: Option<&ClusterName>,
    quota: Option<Quota>,
    has_old_shell: bool,
) -> EditOutcome {
    let (mut after, mut lines, name) = (inventory.clone(), Vec::new(), &app.namespace);
    let present = inventory.quotas_of(&app.cluster).remove(name);
    let servers = partner.into_iter().chain([&app.cluster]).flat_map(|cluster| inventory.servers_of(cluster));
    let is_old =
        |node: NodeName| observed.node(&node).is_some_and(|view| view.vocabulary() < Vocabulary::NEWEST);
    let obstacle = if servers.into_iter().any(is_old) {
        Some("a server still runs 0.5.0")
    } else {
        (!app.owns_databases(inventory, observed)).then_some("a pair or a token names another one")
    };
    let quota = quota.map(|typed| {
        let is_wanted = typed.all_databases || present.map_or(!has_old_shell, |old| old.all_databases);
        Quota { all_databases: obstacle.is_none() && is_wanted, ..typed }
    });
    for cluster in partner.into_iter().chain([&app.cluster]) {
        after.change_quotas(cluster, |quotas| {
            quotas.remove(&inventory.serving_namespace(cluster, &app.namespace));
            quotas.extend(quota.map(|quota| (app.namespace.clone(), quota)));
        });
    }
    if let Some((old, new)) = present.zip(quota).map(|(old, new)| (old.policy, new.policy))
        && old != new
    {
        lines.push(format!(
            "the policy of {name} changes from {old} to {new}; to keep it, write :{old} after the size"
        ));
    }
    if let Some(quota) = quota.filter(|_| app.protocol(inventory) == Some(Protocol::Redis)) {
        lines.push(match (quota.all_databases, obstacle) {
            (true, _) => format!("the Redis databases of {name} share the quota"),
            (false, None) => {
                format!("the quota counts only database 0 of {name}; for all of them: --quota {quota}:all")
            }
            (false, Some(obstacle)) => {
                format!("the quota counts only database 0 of {name}, because {obstacle}")
            }
        });
    }
    EditOutcome::from(inventory, after, lines)
}

/// Gives a standby the quotas of the primary that it is about to replace. There is a line for each change.
pub fn copy_quotas(inventory: &Inventory, from: &ClusterName, to: &ClusterName) -> EditOutcome {
    let wanted = inventory.follow_quotas(to, &inventory.quotas_of(from));
    let (mut after, own) = (inventory.clone(), inventory.quotas_of(to));
    let changed = wanted.iter().filter(|(name, quota)| own.get(name) != Some(quota)).map(|(name, quota)| {
        let (size, scope) =
            (format_size(quota.bytes_max), if quota.all_databases { ", all databases" } else { "" });
        format!("{name} has a quota of {size} ({}{scope}) in {from}", quota.policy)
    });
    let lifted = own.keys().filter(|name| !wanted.contains_key(name));
    let lines = changed.chain(lifted.map(|name| format!("{name} has no quota in {from}"))).collect();
    after.change_quotas(to, |quotas| *quotas = wanted);
    EditOutcome::from(inventory, after, lines)
}

/// Changes the passwords of the application's pairs, and of the namespace's other pairs that have one of
/// these passwords, in one generation. A first password needs no TLS.
pub fn modify_app(
    inventory: &Inventory,
    app: &App,
    password: Option<PasswordHash>,
    old: OldPassword,
) -> Result<EditOutcome, EditError> {
    let (own, mut after) = (app.pairs(inventory), inventory.clone());
    let shares_password = |pair: &Pair| {
        own.iter().any(|(_, it)| it.password_sha256.is_some_and(|_| it.passwords().eq(pair.passwords())))
    };
    let mut lines = Vec::new();
    for entry @ (id, pair) in app.all_pairs(inventory) {
        if !own.contains(&entry) && !shares_password(pair) {
            let access = if pair.password_sha256.is_some() { "its own password" } else { "no password" };
            lines.push(format!("{} of slave {id} also serves {}, with {access}", pair.listen, app.namespace));
            continue;
        }
        // The edit of a sibling, or an earlier run with the same file, has already changed this pair.
        let is_rotating = old == OldPassword::Keep && pair.password_sha256 == password;
        if !after.slaves[&id].pairs.contains(pair) || is_rotating {
            continue;
        }
        let request = ModifyPair {
            id,
            listen: Some(pair.listen.clone()),
            password: password.map_or(Change::Keep, Change::Set),
            old_password: old,
            ..ModifyPair::default()
        };
        after = modify_pair(&after, &request)?.inventory;
    }
    let was_open = own.iter().all(|(_, pair)| pair.password_sha256.is_none());
    if was_open && app.pairs(&after).iter().all(|(_, pair)| pair.app_on_loopback().is_some()) {
        set_tls(&mut after, app, false)?;
    }
    Ok(EditOutcome::from(inventory, after, lines))
}
