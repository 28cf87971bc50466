//! The released form of a session.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use dkc_base::ids::{ClusterName, ConfigName, Namespace};
use dkc_inventory::edit::{EditError, EditOutcome};
use dkc_inventory::generation::Generation;
use dkc_inventory::model::Inventory;
use dkc_inventory::plan::{Plan, Screen, Target};

use super::error::{CommandError, Exit, live_result};
use super::store::{InventoryGuard, Store};
use crate::execution::session::Session as LiveSession;
pub use crate::execution::session::{DataPrompt, RedisConsole, TIMEOUT_DEFAULT};
use crate::hosts::world::World;
use crate::interrupt::Interrupt;
use crate::ui::{Format, Listing, Ui};
use crate::words::arguments::{ConfigOrCluster, ConfigTarget, NodeTarget, Settings};

/// A function that reads and runs commands until the operator leaves.
pub type CommandLoop = for<'a> fn(&'a mut Session) -> Pin<Box<dyn Future<Output = Exit> + 'a>>;

/// Defines the session with these fields, which the live session has too, and the conversions.
macro_rules! session {
    ($($field:ident: $type:ty,)*) => {
        /// The state of one invocation of `dkc`.
        pub struct Session {
            pub store: Store,
            pub command_loop: CommandLoop,
            $(pub $field: $type,)*
        }

        impl Session {
            fn of(live: LiveSession, command_loop: CommandLoop) -> Session {
                Session { store: Store(live.store), command_loop, $($field: live.$field,)* }
            }

            /// Returns a live session that shares this one's store, terminal and connections.
            pub(super) fn live(&self) -> LiveSession {
                let store = self.store.0.clone();
                LiveSession { store, command_loop: no_commands, $($field: Clone::clone(&self.$field),)* }
            }
        }
    };
}

session! {
    ui: Ui,
    settings: Settings,
    defaults: Settings,
    current_cluster: Option<ClusterName>,
    data_prompt: Option<DataPrompt>,
    interrupt: Interrupt,
    world: Arc<World>,
    is_interactive: bool,
    is_playground: bool,
    shows_plans: bool,
    only_command: Option<Vec<String>>,
    line: String,
    current_namespace: Option<Namespace>,
    is_at_prompt: bool,
    console: RedisConsole,
}

/// Only commands start a command loop, and no released function runs a command.
fn no_commands(_: &mut LiveSession) -> Pin<Box<dyn Future<Output = Exit> + '_>> {
    Box::pin(std::future::ready(Exit::Bug))
}

impl Session {
    pub fn new(
        store: Store,
        ui: Ui,
        settings: Settings,
        interrupt: Interrupt,
        is_interactive: bool,
        command_loop: CommandLoop,
    ) -> Session {
        Session::of(
            LiveSession::new(store.0, ui, settings, interrupt, is_interactive, no_commands),
            command_loop,
        )
    }

    /// Runs a live function that may change the session, and keeps its changes.
    pub(super) async fn with_live<T>(
        &mut self,
        work: impl AsyncFnOnce(&mut LiveSession) -> Result<T, crate::errors::CommandError>,
    ) -> Result<T, CommandError> {
        let mut live = self.live();
        let result = work(&mut live).await;
        *self = Session::of(live, self.command_loop);
        result.map_err(CommandError::of)
    }

    pub async fn close(&mut self) {
        self.live().close().await;
    }

    pub fn lock(&self) -> Result<InventoryGuard, CommandError> {
        self.live().lock().map(InventoryGuard).map_err(CommandError::of)
    }

    pub fn record(
        &self,
        line: &str,
        result: &Result<(), CommandError>,
        generations: (Generation, Generation),
    ) {
        self.live().record(line, &live_result(result), generations);
    }

    pub fn report(&self, error: &CommandError) {
        self.live().report(&error.live());
    }

    pub fn show(&self, default_format: Format, listing: &Listing) {
        self.live().show(default_format, listing);
    }

    pub fn plan_text(&self, plan: &Plan) -> String {
        self.live().plan_text(&plan.into())
    }

    pub fn say_nothing_found(&self, is_empty: bool) {
        self.live().say_nothing_found(is_empty);
    }

    forward! { |session| session.live();
        fn brief_screen() -> Option<Screen>;
        fn timeout() -> Duration;
    }

    forward_fallible! { |session| session.live();
        fn cluster_name(named: Option<&ClusterName>) -> ClusterName;
        fn config_named(name: &ConfigName) -> ConfigTarget;
        fn config_target(arguments: &ConfigOrCluster) -> ConfigTarget;
        fn confirm(question: &str) -> ();
        fn confirm_word(question: &str, word: &str) -> ();
        fn edit(edit: impl FnOnce(&Inventory) -> Result<EditOutcome, EditError>) -> ();
        fn inventory() -> Inventory;
        fn target(nodes: &NodeTarget) -> Target;
    }
}
