//! Defines [`Session`], the context in which every command runs. It holds the inventory store, the user
//! interface, the settings and the connections to hosts.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use dkc_base::ids::{ClusterName, ConfigName, Namespace};
use dkc_base::text::join;
use dkc_cluster::config::{Pair, Protocol};
use dkc_inventory::edit::{EditError, EditOutcome};
use dkc_inventory::generation::Generation;
use dkc_inventory::model::{Inventory, NodeName};
use dkc_inventory::planning::{Detail, Plan, Screen, Target};

use crate::errors::{Advice, CommandError, Exit, changes, codes, remedy};
use crate::hosts::fleet::Fleet;
use crate::interrupt::Interrupt;
use crate::local::store::{InventoryGuard, Store};
use crate::ui::{Answer, Format, HostNames, Listing, Ui};
use crate::words::arguments::{ConfigOrCluster, ConfigTarget, NodeTarget, Settings};
use crate::words::syntax::Context;
use crate::words::target::Resolver;

/// Default of `--timeout`. A host that does not reply within this time is shown as `unknown`.
pub(crate) const TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);

/// A function that reads and runs commands, from the prompt or standard input, until the operator leaves. It
/// is passed as a value because commands such as `playground` open their own prompt, but must not import the
/// `repl` module above them.
pub(crate) type CommandLoop = for<'a> fn(&'a mut Session) -> Pin<Box<dyn Future<Output = Exit> + 'a>>;

/// The cluster and namespace on which the commands of a data prompt operate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DataPrompt {
    pub cluster: ClusterName,
    pub namespace: Namespace,
}

/// The state that Redis commands leave for the next one.
#[derive(Debug, Clone, Default)]
pub struct RedisConsole {
    pub(crate) kept: Option<KeptConnection>,
    pub(crate) is_in_transaction: bool,
}

/// A connection that a slave keeps open for this session, because of a `MULTI`, `WATCH` or `AUTH`.
#[derive(Debug, Clone)]
pub(crate) struct KeptConnection {
    pub slave: NodeName,
    pub namespace: Namespace,
    pub id: u64,
    pub has_login: bool,
}

/// The state of one invocation of `dkc`, from its first command to its last.
pub struct Session {
    pub store: Store,
    pub ui: Ui,
    /// Settings of the running line: `defaults`, overridden by the line's own flags.
    pub settings: Settings,
    /// Session settings, changed with `set`.
    pub defaults: Settings,
    /// The default cluster, chosen with `use cluster NAME`.
    pub current_cluster: Option<ClusterName>,
    /// Set inside a data prompt, where each line is a subcommand of `data`.
    pub data_prompt: Option<DataPrompt>,
    pub interrupt: Interrupt,
    pub fleet: Arc<Fleet>,
    /// Whether questions may be asked. It is false in a batch and without a terminal.
    pub is_interactive: bool,
    /// Whether the session is inside a playground. The prompt shows this.
    pub is_playground: bool,
    /// Whether plans are printed. It is false while a playground is created, because those plans are always
    /// the same and are shown only on failure.
    pub shows_plans: bool,
    pub command_loop: CommandLoop,
    /// If set, `command_loop` runs this one command instead of reading commands.
    pub only_command: Option<Vec<String>>,
    /// The running line with its secrets redacted, for the lock file, the audit log and the plan.
    pub line: String,
    /// The namespace that was chosen with `use namespace NS`.
    pub current_namespace: Option<Namespace>,
    /// Whether an operator types the lines at the prompt. `data` commands then default to a pair's namespace.
    pub is_at_prompt: bool,
    pub console: RedisConsole,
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
        Session {
            store,
            fleet: Arc::new(Fleet::new(Arc::new(ui.clone()))),
            ui,
            defaults: settings.clone(),
            settings,
            current_cluster: None,
            data_prompt: None,
            interrupt,
            is_interactive,
            is_playground: false,
            shows_plans: true,
            command_loop,
            only_command: None,
            line: String::new(),
            current_namespace: None,
            is_at_prompt: false,
            console: RedisConsole::default(),
        }
    }

    /// Closes the connections to hosts.
    pub async fn close(&mut self) {
        self.fleet.close().await;
    }

    /// Loads the current inventory. It takes no lock, so a reader never waits for a writer.
    pub fn inventory(&self) -> Result<Inventory, CommandError> {
        let inventory = self.store.load()?;
        self.fleet.know_jump_hosts(inventory.jump_pins());
        if let Some(ports) = self.fleet.node_ports() {
            ports.know(&inventory);
        }
        self.fleet.set_inventory_id(self.store.id());
        if self.is_interactive {
            *self.ui.host_names() = HostNames::of(&inventory);
        }
        Ok(inventory)
    }

    /// Locks the inventory for a change. Other operators can see who holds the lock.
    pub fn lock(&self) -> Result<InventoryGuard, CommandError> {
        self.store.lock(&self.line)
    }

    /// Applies one edit to the inventory on this machine and reports the result.
    pub fn edit(
        &self,
        edit: impl FnOnce(&Inventory) -> Result<EditOutcome, EditError>,
    ) -> Result<(), CommandError> {
        let locked = self.lock()?;
        let edited = edit(&locked.load()?)?;
        self.ui.note_change(edited.is_changed);
        if edited.is_changed && !self.settings.dry_run {
            locked.save(&edited.inventory)?;
        }
        edited.messages().iter().for_each(|line| self.ui.say(line));
        self.ui.offer_forms(|| edited.next_commands());
        if !edited.is_changed && edited.lines.is_empty() && !self.settings.dry_run {
            self.ui.say("already up to date");
        }
        if self.settings.dry_run {
            let would = if edited.is_changed { "would make" } else { "no change to" };
            self.ui.say(&format!("{would} generation {}", edited.inventory.generation));
            self.exit_if_pending(edited.is_changed)?;
        }
        Ok(())
    }

    /// Ends a command that has found nothing to change, and says why.
    pub(crate) fn nothing_to_do(&self, reason: &str) -> Result<(), CommandError> {
        self.ui.note_change(false);
        self.ui.say(reason);
        Ok(())
    }

    /// Ends the command with the status for pending changes, if there are any and `--exit-code` was given.
    pub(crate) fn exit_if_pending(&self, is_pending: bool) -> Result<(), CommandError> {
        if is_pending && self.settings.exit_code { Err(CommandError::silent(Exit::Pending)) } else { Ok(()) }
    }

    /// Appends a command to the audit log, with its result and the generations before and after it. A failure
    /// to write the log is only a warning.
    pub fn record(
        &self,
        line: &str,
        result: &Result<(), CommandError>,
        generations: (Generation, Generation),
    ) {
        let (word, exit) = match result {
            Ok(()) => ("done".to_owned(), Exit::Done),
            Err(error) => (error.code.to_string(), error.exit),
        };
        match self.store.record(line, &word, exit.number(), generations) {
            Ok(false) => {}
            Ok(true) => {
                self.ui.warn("removed the last line of the audit log: it was cut off while it was written")
            }
            Err(error) => self.ui.warn(&format!("cannot write the audit log: {}", error.what)),
        }
    }

    /// Prints an error in this line's format. It says "nothing changed" only if that is true of the whole
    /// command.
    pub fn report(&self, error: &CommandError) {
        let error = changes::with_changes(error);
        // An operator who has answered no needs only the state, and no error id.
        let is_plain_no = error.code == &codes::DECLINED && !error.is_silent && error.next.is_empty();
        let now = error.now.as_ref().map(ToString::to_string);
        match now.as_deref().and_then(|now| now.split_at_checked(1)) {
            Some((first, rest)) if is_plain_no && self.brief_screen().is_some() => {
                self.ui.say(&format!("{}{rest}.", first.to_uppercase()));
            }
            _ => self.ui.print_error(&error, self.settings.output),
        }
    }

    /// Prints a listing in the requested output format, or in `default_format` if none was requested.
    pub fn show(&self, default_format: Format, listing: &Listing) {
        let named = self.brief_screen().map(|_| self.ui.host_names().in_table(listing.clone()));
        self.ui.show(self.settings.output.unwrap_or(default_format), named.as_ref().unwrap_or(listing));
        self.say_nothing_found(listing.rows.is_empty() && listing.documents.is_empty());
    }

    /// Prints a listing only if an output format was requested. Otherwise the command prints its own text.
    pub(crate) fn show_if_requested(&self, listing: &Listing) {
        if let Some(format) = self.settings.output {
            self.show(format, listing);
        }
    }

    /// Prints a note if the result is empty. Scripts do not get the note, because they may count lines.
    pub(crate) fn say_nothing_found(&self, is_empty: bool) {
        if is_empty && self.is_interactive {
            self.ui.say("nothing to show");
        }
    }

    /// Returns the timeout per host reply.
    pub fn timeout(&self) -> Duration {
        self.settings.timeout.unwrap_or(TIMEOUT_DEFAULT)
    }

    /// Returns the slaves named with `--id`, or else the selected servers of the command's cluster.
    pub fn target(&self, nodes: &NodeTarget) -> Result<Target, CommandError> {
        if !nodes.id.is_empty() {
            return Ok(Target::Slaves { ids: nodes.id.clone() });
        }
        let cluster = self.cluster_name(nodes.of.name.as_ref())?;
        Ok(Target::Servers { cluster, numbers: nodes.no.clone() })
    }

    /// Returns the cluster of a command: the named cluster, else the cluster in use, else the only registered
    /// cluster. Commands that lose data require a name instead of using this default.
    pub fn cluster_name(&self, named: Option<&ClusterName>) -> Result<ClusterName, CommandError> {
        if let Some(name) = named.or(self.current_cluster.as_ref()) {
            return Ok(name.clone());
        }
        let registered: Vec<ClusterName> = self.inventory()?.clusters.into_keys().collect();
        let no_cluster_error = |message: &str| CommandError::new(&codes::NO_CLUSTER_NAMED, message);
        match registered.as_slice() {
            [only] => Ok(only.clone()),
            [] => Err(no_cluster_error("no cluster is registered")
                .next("launch NAME HOST…\nplayground     (starts a test cluster on this machine)")),
            several => Err(no_cluster_error("no cluster specified")
                .cause(format!("registered are {}", join(several, ", ")))
                .next("add -n NAME, or set a default: use cluster NAME")),
        }
    }

    /// Returns the context in which the next line is read. An unreadable inventory counts as empty, and the
    /// command reports it.
    pub(crate) fn context(&self) -> Context {
        let inventory = self.store.load().unwrap_or_default();
        let cluster = self.current_cluster.as_ref().or(inventory.clusters.keys().next());
        Context {
            namespace: cluster
                .filter(|_| self.is_at_prompt)
                .map(|name| self.default_namespace(&inventory, name)),
            inventory,
            cluster: self.current_cluster.clone(),
            is_terminal: self.is_interactive && self.ui.columns().is_some(),
            is_in_transaction: self.console.is_in_transaction,
            is_script: !self.is_interactive && !self.ui.is_remote(),
            is_confirmed: self.defaults.yes,
            is_dry_run: self.defaults.dry_run,
            is_strict: self.ui.is_strict(),
            is_suggestion: false,
        }
    }

    pub(crate) fn resolver<'a>(&'a self, inventory: &'a Inventory) -> Resolver<'a> {
        Resolver::new(inventory, self.current_cluster.as_ref())
    }

    /// Returns the namespace of a `data` command that names none. `use namespace` takes precedence.
    /// Otherwise the prompt uses a pair's namespace. A script uses `default`, so that a new pair cannot
    /// change its meaning, and `data` refuses the line if the prompt would use another namespace.
    pub(crate) fn default_namespace(&self, inventory: &Inventory, cluster: &ClusterName) -> Namespace {
        self.namespace_if(self.is_at_prompt, inventory, cluster)
    }

    /// Returns the default namespace at the prompt, which prefers Redis pairs and then `{default}`.
    pub(crate) fn prompt_namespace(&self, inventory: &Inventory, cluster: &ClusterName) -> Namespace {
        self.namespace_if(true, inventory, cluster)
    }

    fn namespace_if(&self, is_at_prompt: bool, inventory: &Inventory, cluster: &ClusterName) -> Namespace {
        let usual = inventory.serving_namespace(cluster, &"{default}".parse().expect("a valid name"));
        let rank = |pair: &&Pair| (pair.protocol != Protocol::Redis, pair.namespace != usual);
        let first = inventory.pairs_of(cluster).min_by_key(rank).filter(|_| is_at_prompt);
        let chosen = self.current_namespace.clone().or(first.map(|pair| pair.namespace.clone()));
        inventory.serving_namespace(cluster, &chosen.unwrap_or_default())
    }

    /// Returns the default limit of a list that a person reads, or `None` if the output goes to a pipe or a
    /// file.
    pub(crate) fn screen_limit<T>(&self, limit: T) -> Option<T> {
        (self.ui.screen().is_some() || self.ui.is_remote()).then_some(limit)
    }

    /// Changes the namespace of an open data prompt, or the session's namespace if none is open. `None`
    /// always resets the session's namespace.
    pub(crate) fn use_namespace(&mut self, namespace: Option<Namespace>) {
        match (&mut self.data_prompt, namespace) {
            (Some(prompt), Some(namespace)) => prompt.namespace = namespace,
            (_, namespace) => self.current_namespace = namespace,
        }
    }

    /// Returns the error for a health check that finds nothing to check. Success would keep a monitoring job
    /// green while it reads the wrong inventory.
    pub(crate) fn nothing_to_check(&self, verb: &str, message: &str) -> CommandError {
        let file = self.store.inventory_file();
        let state = if file.exists() { "has none" } else { "does not exist" };
        CommandError::new(&codes::NO_CLUSTERS, format!("{verb}: no {message} is registered"))
            .cause(format!("the inventory {} {state}", file.display()))
            .next("select another inventory with --inventory PATH, or build this one: fetch --follow HOST")
    }

    /// Returns the configuration group that the command names, or else the command's cluster.
    pub(crate) fn config_target(&self, config_args: &ConfigOrCluster) -> Result<ConfigTarget, CommandError> {
        match &config_args.name {
            Some(name) => self.config_named(name),
            None => Ok(ConfigTarget::Cluster(self.cluster_name(config_args.cluster.as_ref())?)),
        }
    }

    /// Resolves a name to a configuration group, or to a cluster if only a cluster has that name. Other
    /// commands name their cluster with `-n` too.
    fn config_named(&self, name: &ConfigName) -> Result<ConfigTarget, CommandError> {
        let inventory = self.inventory()?;
        let cluster = inventory.clusters.keys().find(|cluster| cluster.as_str() == name.as_str());
        Ok(match cluster.filter(|_| !inventory.configs.contains_key(name)) {
            Some(cluster) => ConfigTarget::Cluster(cluster.clone()),
            None => ConfigTarget::Config(name.clone()),
        })
    }

    /// Renders a plan at this line's level of detail.
    pub(crate) fn plan_text(&self, plan: &Plan) -> String {
        self.plan_text_with(&self.ui.host_names(), plan)
    }

    /// Like [`Session::plan_text`], for an inventory that may not be saved yet.
    pub(crate) fn plan_text_for(&self, inventory: &Inventory, plan: &Plan) -> String {
        self.plan_text_with(&HostNames::of(inventory), plan)
    }

    fn plan_text_with(&self, names: &HostNames, plan: &Plan) -> String {
        match self.brief_screen() {
            Some(screen) => names.in_plan(plan.clone()).text_on(screen),
            None if self.ui.is_remote() => plan.text_on_page(),
            None => plan.text_in(if self.settings.long { Detail::Full } else { Detail::Grouped }),
        }
    }

    /// Returns the terminal's size if output should be shortened to fit it. That is the case in an
    /// interactive session without `--long` or `-o`.
    pub(crate) fn brief_screen(&self) -> Option<Screen> {
        self.ui.screen().filter(|_| self.is_on_screen() && !self.settings.long)
    }

    /// Returns whether the operator reads this line's output on a terminal, and has not chosen a format.
    pub(crate) fn is_on_screen(&self) -> bool {
        self.is_interactive && self.settings.output.is_none() && self.ui.screen().is_some()
    }

    /// Asks the operator to confirm a reversible or disruptive operation. `--yes` confirms without asking,
    /// and is required when there is no terminal.
    pub fn confirm(&self, question: &str) -> Result<(), CommandError> {
        if self.settings.yes {
            return Ok(());
        }
        let answer = if self.is_interactive { self.ui.ask_yes(question) } else { Answer::NoTerminal };
        check_confirmed(answer, remedy::add(&["--yes"], "add --yes to apply without asking"))
    }

    /// Asks the operator to type `word` before an operation that loses data. `--confirm WORD` confirms
    /// without asking, but `--yes` does not.
    pub(crate) fn confirm_word(&self, question: &str, word: &str) -> Result<(), CommandError> {
        match &self.settings.confirm {
            Some(given) if given == word => Ok(()),
            Some(given) => Err(CommandError::unchanged(
                &codes::WRONG_CONFIRMATION,
                format!("--confirm {given} does not match"),
            )
            .next(remedy::set(
                "--confirm",
                word,
                format!("review the plan, then add --confirm {word}"),
            ))),
            None => {
                let answer =
                    if self.is_interactive { self.ui.ask_word(question, word) } else { Answer::NoTerminal };
                check_confirmed(answer, remedy::set("--confirm", word, format!("add --confirm {word}")))
            }
        }
    }
}

fn check_confirmed(answer: Answer, hint: Advice) -> Result<(), CommandError> {
    match answer {
        Answer::Yes => Ok(()),
        Answer::No => Err(CommandError::unchanged(&codes::DECLINED, "not confirmed")),
        Answer::NoTerminal => Err(CommandError::unchanged(
            &codes::CONFIRMATION_NEEDED,
            "confirmation required, but there is no terminal",
        )
        .next(hint)),
    }
}
