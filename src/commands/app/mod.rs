//! `register app` connects an application to a cluster, and `modify app` changes its password. Both edit the
//! application's pairs, roll them out in one plan, and test and print the connections.
//!
//! *Invariant:* a new password is printed whenever its digest was saved, even if the plan has failed.

mod connections;
pub(crate) mod unregister;

use std::net::{Ipv4Addr, SocketAddr};

use dkc_base::ids::Namespace;
use dkc_base::ordering::Gather;
use dkc_base::text::{count, join};
use dkc_inventory::edit::{self, App, EditOutcome, OldPassword, RegisterApp};
use dkc_inventory::model::{Inventory, NodeName};
use dkc_inventory::observed::ObservedState;
use dkc_inventory::planning::{self, ApplyRequest, InactiveSlaves, SlavesRequest};
use dkc_kv::quota::{self, Quota};
use uuid::Uuid;

use self::connections::Connections;
use super::change_members::new_lock;
use super::deploy;
use super::launch::destinations;
use super::launch::hosts::NewHostArgs;
use super::register::pair::check_spread;
use super::register::{Candidates, NewPassword, one_slot};
use crate::errors::{CommandError, codes};
use crate::execution::new_hosts::NewHosts;
use crate::execution::operation::{self, InventoryChanges};
use crate::execution::session::Session;
use crate::hosts::observe::Scope;
use crate::words::applications::{self, slaves_of};
use crate::words::arguments::OptionalCluster;
use crate::words::spellings::has;
use crate::words::syntax::{Context, Mark, Outline, Syntax};

const REGISTER: &str = "register app";
const MODIFY: &str = "modify app";
const GENERATED: &str = "dkc generates the password of an application";

// The words that identify an application.
#[derive(Debug, clap::Args)]
struct NamedApp {
    /// Name of the application and of its namespace
    #[arg(value_name = "APP")]
    app: Namespace,
    #[command(flatten)]
    of: OptionalCluster,
    /// Use the namespace {APP}, where every script works (the default, unless APP is in use)
    #[arg(long)]
    one_slot: bool,
    /// Use the namespace APP, whose keys spread over all servers
    #[arg(long, conflicts_with = "one_slot")]
    spread: bool,
}

/// Connect an application: deploy a Redis pair on each of its hosts, test it, and print the URL
///
/// A host that has no slave of the cluster gets one, and a new host is registered. You confirm one plan. Run
/// the command again after a failure, or to add a host, which gets the same address and password. dkc prints
/// the password only once, as a part of the URL, and stores only its digest.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "EXAMPLES\n  register app shop --on 10.0.0.21 10.0.0.22 --password\n  register app shop --on admin@app3\n  register app pages --on @web --spread --dry-run\n  register app api --on 10.0.0.21 --tls --listen 0.0.0.0:6390"
)]
#[command(add = register_syntax())]
pub struct RegisterArgs {
    #[command(flatten)]
    named: NamedApp,
    /// The application's hosts: HOST, USER@HOST, an alias of ~/.ssh/config, a range such as web[1-3], or
    /// @GROUP
    #[arg(long = "on", required = true, num_args = 1.., value_name = "HOST", add = crate::words::complete::hosts())]
    hosts: Vec<String>,
    /// Require a password, which dkc generates. The pair stays on loopback, where it needs no TLS
    #[arg(long, conflicts_with = "tls")]
    password: bool,
    /// Require TLS and a password, which dkc generates. Clients on other hosts need this
    #[arg(long)]
    tls: bool,
    /// A port on 127.0.0.1, or an address such as 0.0.0.0:6390 for clients on other hosts (default: the first
    /// free port from 6380)
    #[arg(long, value_name = "ADDRESS:PORT", value_parser = listen_address)]
    listen: Option<SocketAddr>,
    #[command(flatten)]
    new_hosts: NewHostArgs,
}

/// Change an application's password on all its hosts and print its URL, or change its quota
///
/// You confirm one plan, and need no deploy. For a change without an outage, add --keep-old-password, give
/// the new URL to the application, and then use --reset old-password. Without options, the command completes
/// an interrupted change of the password.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "EXAMPLES\n  modify app shop --password --keep-old-password\n  modify app shop --reset old-password\n  modify app shop --password\n  modify app shop --quota 2GiB:lru"
)]
#[command(add = modify_syntax())]
pub struct ModifyArgs {
    #[command(flatten)]
    named: NamedApp,
    /// Make a new password and print it once. Connections with the old password are closed
    #[arg(long)]
    password: bool,
    /// With --password, keep accepting the old password until --reset old-password
    #[arg(long, requires = "password", conflicts_with = "reset")]
    keep_old_password: bool,
    /// Reset a field to its default
    #[arg(long, value_name = "FIELD")]
    reset: Option<Field>,
    /// Leave out hosts that do not answer. Their slaves keep their present passwords
    #[arg(long)]
    allow_silent: bool,
    /// Limit its keys to SIZE, or none. At the limit, refuse rejects writes (the default), and lru and ttl
    /// evict keys
    #[arg(long, value_name = "SIZE[:POLICY]", value_parser = parse_quota, conflicts_with_all = ["password", "reset"])]
    quota: Option<NewQuota>,
}

#[derive(Debug, Clone, Copy)]
struct NewQuota(Option<Quota>);

fn parse_quota(word: &str) -> Result<NewQuota, String> {
    if has("none off", word) {
        return Ok(NewQuota(None));
    }
    let policy = if word.contains(':') { "" } else { ":refuse" };
    Ok(NewQuota(quota::parse(&format!("app:{word}{policy}"))?.into_values().next()))
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
enum Field {
    /// Only the current password is accepted: a rotation is over
    OldPassword,
}

/// An application may have the name of a cluster, a group or a host, so its name is never read as a target.
pub(super) fn syntax() -> Syntax {
    Syntax::new().mark(Mark::TakesText).prepare(with_cluster)
}

fn register_syntax() -> Syntax {
    syntax()
        .told_by("on tls password one-slot spread")
        .search("application url")
        .prepare(on_only_host)
        .redirect("--quota", "help modify app")
        .idiom("#add app|application KEY ...", "KEY")
        .at_prompt()
        .refuse(
            "rename app? APP to? NAME",
            "an application has the name of its namespace",
            "help register app",
        )
        .at_prompt()
}

fn modify_syntax() -> Syntax {
    syntax()
        .told_by("password one-slot spread allow-silent quota")
        .idiom("quota set KEY to? SIZE", "KEY --quota SIZE")
        .idiom("set|change quota|limit of|for? app? APP to? SIZE", "APP --quota SIZE")
        .at_prompt()
        .idiom("set|modify|change app APP quota|limit to? SIZE", "APP --quota SIZE")
        .at_prompt()
        .idiom("quota|limit app? APP to? SIZE", "APP --quota SIZE")
        .idiom("#remove|clear|reset|unset quota of|for? app? APP", "APP --quota none")
        .idiom("change|rotate|reset|renew password of|for? app? APP", "APP --password")
        .idiom("passwd app? APP", "APP --password")
        .refuse("passwd app? APP VALUE", GENERATED, "modify app APP --password")
        .refuse("set password of|for? app? APP to? VALUE?", GENERATED, "modify app APP --password")
        .at_prompt()
}

/// At the prompt, the only host needs no `--on`.
fn on_only_host(mut outline: Outline, context: &Context) -> Result<Vec<Outline>, CommandError> {
    if let [only] = Vec::from_iter(context.inventory.hosts.keys())[..]
        && !context.is_script
        && !outline.has("on")
    {
        outline.set("on", only);
    }
    with_cluster(outline, context)
}

/// Reads `cluster c0` as `-n c0`.
fn with_cluster(mut outline: Outline, context: &Context) -> Result<Vec<Outline>, CommandError> {
    let names_cluster = |two: &[String]| two[0] == "cluster" && context.resolver().is_cluster(&two[1]);
    if let Some(at) = outline.bare.windows(2).position(names_cluster) {
        let name = outline.bare.remove(at + 1);
        outline.bare.remove(at);
        outline.set("name", name);
    }
    if outline.has("password") && outline.bare.len() > 1 {
        return Err(CommandError::usage(format!("--password takes no value, because {GENERATED}"))
            .next(format!("help {}", outline.name())));
    }
    Ok(vec![outline])
}

fn listen_address(word: &str) -> Result<SocketAddr, &'static str> {
    let on_loopback = |port: u16| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let parsed = word.parse().map(on_loopback).or_else(|_| word.parse::<SocketAddr>());
    parsed.map_err(|_| "give a port such as 6390, or an address such as 0.0.0.0:6390")
}

impl NamedApp {
    /// Returns the application that has pairs under this name, or else chooses a namespace as a pair does.
    async fn resolve(&self, session: &Session, verb: &str) -> Result<App, CommandError> {
        let (inventory, cluster) = (session.inventory()?, session.cluster_name(self.of.name.as_ref())?);
        operation::cluster_servers(verb, &inventory, &cluster)?;
        let app = |namespace: &Namespace| App {
            cluster: cluster.clone(),
            namespace: inventory.serving_namespace(&cluster, namespace),
        };
        if self.spread {
            return check_spread(&self.app).map(|()| app(&self.app));
        }
        let candidates = Candidates {
            spread: self.app.clone(),
            one_slot: one_slot(self.app.clone())?,
            prefers_spread: false,
        };
        let has_pairs = |namespace: &Namespace| !app(namespace).pairs(&inventory).is_empty();
        let namespace = match (has_pairs(&candidates.one_slot), has_pairs(&candidates.spread)) {
            _ if self.one_slot || self.app.tag().is_some() => candidates.one_slot,
            (true, false) => candidates.one_slot,
            (false, true) => candidates.spread,
            _ => candidates.choose(session, &inventory, Some(&cluster)).await?,
        };
        Ok(app(&namespace))
    }

    /// Like [`Self::resolve`], for an application that must have pairs. Its name may imply its cluster.
    async fn existing(mut self, session: &Session, verb: &str) -> Result<App, CommandError> {
        let inventory = session.inventory()?;
        if let ([only], None) = (
            &applications::named(&inventory, session.current_cluster.as_ref(), self.app.as_str())[..],
            &self.of.name,
        ) && session.current_cluster.is_none()
        {
            self.of.name = Some(only.cluster.clone());
        }
        let app = self.resolve(session, verb).await?;
        if !app.pairs(&inventory).is_empty() {
            return Ok(app);
        }
        let message = format!("{} has no application {}", app.cluster, self.app);
        let error = CommandError::unchanged(&codes::UNKNOWN_NAME, message);
        if self.spread || self.one_slot {
            let cause =
                "--spread and --one-slot only select an application; modify namespace changes its layout";
            return Err(error.cause(cause).next("show pair\nhelp modify namespace"));
        }
        Err(error.next("show pair\nhelp register app"))
    }
}

pub(crate) async fn register(session: &mut Session, args: RegisterArgs) -> Result<(), CommandError> {
    let app = args.named.resolve(session, REGISTER).await?;
    let (inventory, password) = (session.inventory()?, NewPassword::generate_if(args.tls || args.password)?);
    warn_of_namesake(session, &inventory, &args.named.app, &app);
    let wanted = args.new_hosts.applied_to_all(destinations(&inventory, &args.hosts)?);
    if wanted.is_empty() || wanted.iter().any(|host| host.node_port.is_some()) {
        return Err(CommandError::usage("--on needs hosts without ports")
            .cause("--listen sets the application's port, and --ssh-port sets sshd's")
            .next("help register app"));
    }
    let members = Vec::from_iter(inventory.hosts_of(inventory.servers_of(&app.cluster)));
    let mut new = NewHosts::new(&inventory, members, args.new_hosts.network());
    let named = new.add(session, wanted, |_| false)?;
    let add_slaves = |new: &NewHosts| -> Result<(EditOutcome, RegisterApp), CommandError> {
        let request = RegisterApp {
            app: app.clone(),
            hosts: named.iter().map(|host| new.address(host)).gather(),
            listen: args.listen,
            password: password.as_ref().map(NewPassword::hash),
        };
        let hosts = new.edit(&inventory);
        let slaves = edit::register_app_slaves(&hosts.inventory, &request, &mut Uuid::new_v4)?;
        Ok((hosts.and(slaves), request))
    };
    // A mistake in the request is reported before any login to a new host.
    let (edited, request) = add_slaves(&new)?;
    let add_pairs = |edited: EditOutcome, observed: &ObservedState, request: &RegisterApp| {
        let pairs = edit::register_app_pairs(&edited.inventory, observed, request)?;
        let is_chosen = args.tls || args.password;
        let tls =
            is_chosen.then(|| edit::set_app_tls(&pairs.inventory, &request.app, args.tls)).transpose()?;
        Ok::<_, CommandError>(tls.into_iter().fold(edited.and(pairs), EditOutcome::and))
    };
    add_pairs(edited, &ObservedState::default(), &request)?;
    new.meet(session, REGISTER).await?;
    let (edited, request) = add_slaves(&new)?;
    let (edited, observed) = observe(session, REGISTER, &app, edited).await?;
    let edited = add_pairs(edited, &observed, &request)?;
    let mut slaves = slaves_of(&edited.inventory, &app);
    // A change between --tls and --password concerns every host of the application.
    let changes_tls = app
        .pairs(&inventory)
        .iter()
        .any(|(id, pair)| inventory.allows_no_tls(*id, pair) != edited.inventory.allows_no_tls(*id, pair));
    let is_named = |host| request.hosts.contains(&host);
    slaves.retain(|node| changes_tls || edited.inventory.host_of(node).is_some_and(is_named));
    let inactive = InactiveSlaves::Start(Box::new(deploy::own_program()?));
    let undo = removal_commands(&edited, &app);
    let rollout = Rollout { verb: REGISTER, app, slaves, inactive, allow_silent: false, password, undo };
    rollout.run(session, edited, &observed).await
}

pub(crate) async fn modify(session: &mut Session, args: ModifyArgs) -> Result<(), CommandError> {
    let app = args.named.existing(session, MODIFY).await?;
    if let Some(NewQuota(quota)) = args.quota {
        return apply_quota(session, &app, quota, args.allow_silent).await;
    }
    let (inventory, password) = (session.inventory()?, NewPassword::generate_if(args.password)?);
    let slaves = slaves_of(&inventory, &app);
    let old = match args.reset {
        Some(Field::OldPassword) => OldPassword::Drop,
        None if args.keep_old_password => OldPassword::Keep,
        None => OldPassword::Unchanged,
    };
    let edited = edit::modify_app(&inventory, &app, password.as_ref().map(NewPassword::hash), old)?;
    let (mut edited, observed) = observe(session, MODIFY, &app, edited).await?;
    if old == OldPassword::Drop && edited.is_changed {
        for (node, figures) in
            operation::figures_of(&session.fleet, &inventory, &observed, slaves.clone()).await
        {
            if let connections @ 1.. = figures.old_password_connections {
                let connections = count(connections, "connection");
                edited.lines.push(format!(
                    "{node} still has {connections} with the old password of any application; only those of {} are closed",
                    app.namespace
                ));
            }
        }
    }
    let (inactive, allow_silent) = (InactiveSlaves::Leave, args.allow_silent);
    let rollout = Rollout { verb: MODIFY, app, slaves, inactive, allow_silent, password, undo: None };
    rollout.run(session, edited, &observed).await
}

/// Saves the quota together with the plan of `apply config`, so that it is in force when the command ends.
async fn apply_quota(
    session: &mut Session,
    app: &App,
    quota: Option<Quota>,
    allow_silent: bool,
) -> Result<(), CommandError> {
    let edited = edit::set_app_quota(&session.inventory()?, app, quota);
    let (edited, observed) = observe(session, MODIFY, app, edited).await?;
    let request = ApplyRequest {
        operation: operation::begin(session),
        clusters: vec![app.cluster.clone()],
        authorities: deploy::authorities_of(session, &edited.inventory, [&app.cluster].into_iter())?,
        allow_silent,
        allow_no_quorum: false,
    };
    let mut plan = planning::apply(&edited.inventory, &observed, &request, &new_lock())
        .map_err(operation::refused(MODIFY))?;
    plan.base = edited.before.generation;
    // A node has one file, so the quota cannot be written without the rest of its configuration.
    let mut pending = edited.before.undeployed();
    pending.retain(|node| plan.nodes().contains(node));
    if !pending.is_empty() {
        let nodes = join(pending, ", ");
        plan.impact.push(format!("this also applies the other pending changes of {nodes}; diff shows them"));
    }
    let record = InventoryChanges { first: Some(edited), ..InventoryChanges::of_plan(&plan) };
    operation::carry_out(session, plan, record).await
}

/// Warns if `app` is new, and the same name is in use with the other layout.
fn warn_of_namesake(session: &Session, inventory: &Inventory, name: &Namespace, app: &App) {
    for namespace in one_slot(name.clone()).into_iter().chain([name.clone()]) {
        let other = App { cluster: app.cluster.clone(), namespace };
        if app.pairs(inventory).is_empty() && !other.pairs(inventory).is_empty() {
            let (new, old) = (&app.namespace, &other.namespace);
            session.ui.warn(&format!("{new} is a second application, without the keys or password of {old}"));
        }
    }
}

/// Returns the commands that remove the edit's new pairs and slaves, if it has any.
fn removal_commands(edited: &EditOutcome, app: &App) -> Option<String> {
    let mut added = app.pairs(&edited.inventory);
    added.retain(|pair| !app.pairs(&edited.before).contains(pair));
    let commands = added.iter().map(|(id, pair)| {
        if edited.before.slaves.contains_key(id) {
            format!("unregister pair --id {id} --listen {}", pair.listen)
        } else {
            format!("destroy slave --id {id}; unregister slave --id {id}")
        }
    });
    (!added.is_empty()).then(|| join(commands, "; ") + "; apply config")
}

async fn observe(
    session: &mut Session,
    verb: &str,
    app: &App,
    edited: EditOutcome,
) -> Result<(EditOutcome, ObservedState), CommandError> {
    let hosts = operation::cluster_hosts(verb, &edited.inventory, &app.cluster)?;
    let scope = Scope { wants_manager: true, ..Scope::of(hosts, session.timeout()) };
    operation::observe_planned(session, verb, edited, scope).await
}

/// Brings an edit of an application to its slaves. [`SlavesRequest`] explains the fields that both have.
struct Rollout {
    verb: &'static str,
    app: App,
    slaves: Vec<NodeName>,
    inactive: InactiveSlaves,
    allow_silent: bool,
    /// The generated password, which the edit may not have used.
    password: Option<NewPassword>,
    undo: Option<String>,
}

impl Rollout {
    async fn run(
        self,
        session: &mut Session,
        edited: EditOutcome,
        observed: &ObservedState,
    ) -> Result<(), CommandError> {
        let Rollout { verb, app, slaves, inactive, allow_silent, password, undo } = self;
        let request = SlavesRequest {
            operation: operation::begin(session),
            cluster: app.cluster.clone(),
            slaves,
            base: edited.before.generation,
            inactive,
            authorities: deploy::authorities_of(session, &edited.inventory, [&app.cluster].into_iter())?,
            allow_silent,
        };
        let (mut plan, deployed) = planning::update_slaves(&edited.inventory, observed, &request)
            .map_err(operation::refused(verb))?;
        plan.impact.extend(edited.lines.iter().cloned());
        plan.undo = undo.unwrap_or(plan.undo);
        let record = InventoryChanges { first: Some(edited), deployed, ..InventoryChanges::default() };
        let result = operation::carry_out(session, plan, record).await;
        let Ok(inventory) = session.inventory() else { return result };
        let is_saved = |new: &NewPassword| {
            app.pairs(&inventory).iter().any(|(_, pair)| pair.password_sha256 == Some(new.hash()))
        };
        let password = password.filter(is_saved);
        if session.settings.dry_run || (result.is_err() && password.is_none()) {
            return result;
        }
        let mut connections = Connections::new(&inventory, observed, &app, &request.slaves, password);
        if result.is_ok() {
            connections.test(session, request.inactive != InactiveSlaves::Leave).await;
        }
        connections.print(session);
        result.and_then(|()| connections.require_success(verb))
    }
}
