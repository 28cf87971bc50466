//! Edits the inventory. There is one file for each kind of entry or command.
//!
//! Each edit takes an inventory and a request. It returns either the next inventory with messages for the
//! operator, or an error. It never modifies its input.

mod address;
mod adopt;
mod app;
mod backup_node;
mod catch_up;
mod cluster;
mod config;
mod error;
mod fetch;
mod host;
mod launch;
mod move_pairs;
mod next_command;
mod pair;
mod parameters;
mod quotas;
mod record;
mod recover;
mod server;
mod slave;
mod unknown;
mod validation;
mod value_limits;

pub use address::change_addresses;
pub use adopt::{AdoptSlave, adopt_slave};
pub use app::{
    App, AppPassword, RegisterApp, copy_quotas, modify_app, parse_app_quota, register_app_pairs,
    register_app_slaves, set_app_quota, unregister_app,
};
pub(crate) use app::{check_own_keys, main_pairs};
pub use backup_node::{backup_hosts, forget_backup_node, set_backup_node};
pub use cluster::{
    ModifyCluster, RegisterCluster, TABLETS_MAX, UnregisterCluster, modify_cluster, new_host_line,
    register_cluster, unregister_cluster,
};
pub(crate) use cluster::{check_replicas_and_tablets, default_tablets};
pub use config::{ModifyConfig, RegisterConfig, modify_config, register_config, unregister_config};
pub(crate) use dkc_base::text::count as counted;
pub use error::EditError;
pub use fetch::{Fetch, fetch};
pub use host::{ConfirmedHosts, is_default_data_dir, is_valid_host};
pub use host::{
    ModifyHost, RegisterHosts, modify_host, register_hosts, set_jump_pins, set_pins, unregister_hosts,
};
pub(crate) use host::{apply as apply_to_host, check_host, kept_settings};
pub use launch::{LaunchCluster, launch_cluster, spare_hosts};
pub use move_pairs::{MovedPairs, hand_over_pairs, move_pairs};
pub use pair::{
    ModifyPair, OldPassword, RegisterPair, UnregisterPair, modify_pair, register_pair, unregister_pair,
};
pub(crate) use pair::{
    ROTATION_LABEL, TLS_LABEL, check_free, describe_read_options, is_same_listener, keep_open_socket,
    upstream_text, validate_pairs,
};
pub(crate) use parameters::check_parameters;
pub(crate) use quotas::MisnamedQuota;
pub use quotas::check_not_evicted;
pub use record::{forget_deployed, keep_recorded, record_deployed, record_founded};
pub use recover::{RecoverCluster, recover_cluster};
pub use server::{add_members, remove_members};
pub use slave::{
    ModifySlave, RegisterSlave, UnregisterSlave, modify_slave, register_slave, unregister_slave,
};
pub(crate) use unknown::{check_hosts_known, known_cluster, known_slave, unknown_config, unknown_host};
use uuid::Uuid;
pub(crate) use validation::{check_data_dir, check_group, check_listen, check_pin, check_user};
pub(crate) use value_limits::remove_initial_limits;
pub use value_limits::with_initial_limits;

pub use crate::wanted::model::DEPLOYED_UNSEEN;
use crate::wanted::model::Inventory;

/// The source of new UUIDs, passed in to keep this crate pure.
pub type UuidSource<'a> = &'a mut dyn FnMut() -> Uuid;

/// The result of a successful edit.
#[derive(Debug, Clone, PartialEq)]
pub struct EditOutcome {
    /// The inventory before the edit. The command that saves the result checks that the file still has this
    /// content.
    pub before: Inventory,
    /// The inventory after the edit. Its generation is incremented only if something changed.
    pub inventory: Inventory,
    /// Whether the edit changed anything. It is `false` if the request was already fulfilled.
    pub is_changed: bool,
    /// The side effects and next steps that the edits have reported. See [`EditOutcome::messages`].
    pub lines: Vec<String>,
}

impl EditOutcome {
    /// Increments the generation if something changed. Every edit returns through this function, so no
    /// edit brings back the old name of a namespace.
    pub(crate) fn from(before: &Inventory, mut after: Inventory, lines: Vec<String>) -> EditOutcome {
        if *before != after {
            after.follow_moves();
        }
        let is_changed = *before != after;
        if is_changed {
            after.generation = before.generation.next();
        }
        EditOutcome { before: before.clone(), inventory: after, is_changed, lines }
    }

    /// Returns what the operator should read: the lines, and notes on quotas that miss or evict keys. The
    /// notes compare only the two inventories, so they never describe a state in between.
    pub fn messages(&self) -> Vec<String> {
        let mut all = self.lines.clone();
        quotas::note_misnamed(&self.before, &self.inventory, &mut all);
        quotas::note_evicted_pairs(&self.before, &self.inventory, &mut all);
        all
    }

    /// Combines this edit with `next`, which was applied to its result. Together they count as one
    /// generation.
    pub fn and(self, next: EditOutcome) -> EditOutcome {
        EditOutcome::from(&self.before, next.inventory, [self.lines, next.lines].concat())
    }

    /// Returns an edit that changes nothing.
    pub fn nothing(inventory: &Inventory) -> EditOutcome {
        EditOutcome::from(inventory, inventory.clone(), Vec::new())
    }
}

/// The change that a `modify` command makes to one field.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Change<T> {
    /// Keep the current value.
    #[default]
    Keep,
    /// Set the field to this value.
    Set(T),
    /// Reset the field to its default.
    Reset,
}

impl<T: Clone> Change<T> {
    /// Returns the value of a `Set`. This is for new entries, where `Keep` and `Reset` both mean the default.
    pub fn given(self) -> Option<T> {
        match self {
            Change::Set(value) => Some(value),
            Change::Keep | Change::Reset => None,
        }
    }
    fn apply(&self, field: &mut T, default: T) {
        match self {
            Change::Keep => {}
            Change::Set(value) => *field = value.clone(),
            Change::Reset => *field = default,
        }
    }
    fn apply_optional(&self, field: &mut Option<T>) {
        match self {
            Change::Keep => {}
            Change::Set(value) => *field = Some(value.clone()),
            Change::Reset => *field = None,
        }
    }
}
