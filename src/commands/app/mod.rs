//! `register app` connects an application to a cluster, and `modify app` changes its password or quota. Both
//! edit the application's pairs, roll them out in one plan, and test and print the connections.

mod connections;
pub(crate) mod move_cluster;
pub(crate) mod move_host;
pub(crate) mod password;
mod rollout;
pub(crate) mod unregister;

use std::cmp::Ordering;
use std::net::{Ipv4Addr, SocketAddr};

use dkc_base::ids::Namespace;
use dkc_base::ordering::Gather;
use dkc_base::text::{count, join};
use dkc_cluster::config::{Emulation, Protocol};
use dkc_inventory::edit::{self, App, AppPassword, EditOutcome, OldPassword, RegisterApp};
use dkc_inventory::model::Inventory;
use dkc_inventory::observed::ObservedState;
use dkc_inventory::planning::InactiveSlaves;
use uuid::Uuid;

use self::connections::Login;
use self::password::GivenPasswordArgs;
use self::rollout::{NewQuota, Rollout};
use super::deploy;
use super::register::pair::check_spread;
use super::register::{Candidates, CertificateArgs, one_slot};
use crate::errors::{CommandError, codes};
use crate::execution::new_hosts::{NewHostArgs, NewHosts, destinations};
use crate::execution::operation;
use crate::execution::session::Session;
use crate::hosts::observe::Scope;
use crate::words::applications::{self, slaves_of};
use crate::words::arguments::OptionalCluster;
use crate::words::spellings::has;
use crate::words::syntax::{Context, Mark, Outline, Syntax};

const REGISTER: &str = "register app";
const MODIFY: &str = "modify app";
const GENERATED: &str = "dkc generates a password, or reads it with --password-file or --password-env";
const QUOTA_HELP: &str = "Limit its keys in all databases to SIZE, or none. At the limit, refuse rejects writes (the default), and lru \
                          and ttl evict keys";

// The words that identify an application.
#[derive(Debug, clap::Args)]
struct NamedApp {
    /// Name of the application and of its namespace
    #[arg(value_name = "APP")]
    app: Namespace,
    #[command(flatten)]
    of: OptionalCluster,
    /// Use the namespace {APP}, where every script works (the default for Redis, unless APP is in use)
    #[arg(long)]
    one_slot: bool,
    /// Use the namespace APP, whose keys spread over all servers
    #[arg(long, conflicts_with = "one_slot")]
    spread: bool,
}

/// Connect an application: deploy a pair on each of its hosts, test it, and print the URL
///
/// A host that has no slave of the cluster gets one, and a new host is registered. You confirm one plan. Run
/// the command again after a failure, or to add a host, which gets the same address and password. A new Redis
/// application gets a password. dkc prints it only once, as a part of the URL, and stores only its digest.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "EXAMPLES\n  register app shop --on 10.0.0.21 10.0.0.22 --quota 2GiB\n  register app shop --on admin@app3\n  \
                  register app wiki --on @web --memcached --quota 4GiB:lru\n  \
                  register app jobs --on @web --sentinel mymaster --password-env JOBS_PASSWORD\n  \
                  register app pages --on @web --spread --dry-run\n  register app api --on 10.0.0.21 --tls --listen 0.0.0.0:6390"
)]
#[command(add = register_syntax(), mut_arg("cert_file", |arg| arg.requires("tls")))]
pub struct RegisterArgs {
    #[command(flatten)]
    named: NamedApp,
    /// The application's hosts: HOST, USER@HOST, an alias of ~/.ssh/config, a range such as web[1-3], or
    /// @GROUP
    #[arg(long = "on", required = true, num_args = 1.., value_name = "HOST", add = crate::words::complete::hosts())]
    hosts: Vec<String>,
    /// Serve memcached clients. The keys are spread, and have a password only on request
    #[arg(long, alias = "memcache")]
    memcached: bool,
    /// Also answer as a Sentinel whose master has this name
    #[arg(long, value_name = "NAME", value_parser = sentinel, conflicts_with = "memcached")]
    sentinel: Option<Emulation>,
    /// Require a password, which dkc generates, but no TLS (the default for a new Redis application)
    #[arg(long, group = "password_source", conflicts_with = "tls")]
    password: bool,
    #[command(flatten)]
    given: GivenPasswordArgs,
    /// Let every user of the hosts connect without a password
    #[arg(long, group = "password_source", conflicts_with = "tls")]
    no_password: bool,
    /// Require TLS and a password. Clients on other hosts need this
    #[arg(long)]
    tls: bool,
    #[command(flatten)]
    certificate: CertificateArgs,
    /// A port on 127.0.0.1, or an address such as 0.0.0.0:6390 for clients on other hosts (default: the first
    /// free port from 6380, or from 11212 for memcached)
    #[arg(long, value_name = "ADDRESS:PORT", value_parser = listen_address)]
    listen: Option<SocketAddr>,
    #[arg(long, value_name = "SIZE[:POLICY]", value_parser = parse_quota, help = QUOTA_HELP)]
    quota: Option<NewQuota>,
    /// With --quota, leave out the hosts of other nodes that do not answer
    #[arg(long, requires = "quota")]
    allow_silent: bool,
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
    #[arg(long, group = "password_source")]
    password: bool,
    #[command(flatten)]
    given: GivenPasswordArgs,
    /// With a new password, keep accepting the old one until --reset old-password
    #[arg(long, requires = "password_source", conflicts_with = "reset")]
    keep_old_password: bool,
    /// Reset a field to its default
    #[arg(long, value_name = "FIELD")]
    reset: Option<Field>,
    /// Leave out hosts that do not answer. Their slaves keep their present passwords
    #[arg(long)]
    allow_silent: bool,
    #[arg(long, value_name = "SIZE[:POLICY]", value_parser = parse_quota, help = QUOTA_HELP)]
    quota: Option<NewQuota>,
}

fn sentinel(name: &str) -> Result<Emulation, String> {
    format!("sentinel:{name}").parse()
}

fn parse_quota(word: &str) -> Result<NewQuota, String> {
    if has("none off", word) {
        return Ok(NewQuota(None));
    }
    Ok(NewQuota(Some(edit::parse_app_quota(word)?)))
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
        .told_by("on tls password one-slot spread sentinel")
        .search("application url")
        .prepare(on_only_host)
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
        .told_by("password password-env one-slot spread allow-silent quota")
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
    /// The name may imply the cluster.
    async fn resolve(&self, session: &Session, verb: &str, is_memcached: bool) -> Result<App, CommandError> {
        let inventory = session.inventory()?;
        let found = applications::named(&inventory, None, self.app.as_str());
        let implied = found.first().filter(|_| found.len() == 1 && session.current_cluster.is_none());
        let cluster = session.cluster_name(self.of.name.as_ref().or(implied.map(|app| &app.cluster)))?;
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
            prefers_spread: is_memcached,
        };
        // Of two applications with this name, the one with the wanted protocol is meant.
        let fit = |namespace: &Namespace| {
            app(namespace).protocol(&inventory).map(|it| (it == Protocol::Memcache) == is_memcached)
        };
        let namespace = match fit(&candidates.one_slot).cmp(&fit(&candidates.spread)) {
            _ if self.one_slot || self.app.tag().is_some() => candidates.one_slot,
            Ordering::Greater => candidates.one_slot,
            Ordering::Less => candidates.spread,
            _ => candidates.choose(session, &inventory, Some(&cluster)).await?,
        };
        Ok(app(&namespace))
    }

    /// Like [`Self::resolve`], for an application that must have pairs.
    async fn existing(self, session: &Session, verb: &str) -> Result<App, CommandError> {
        let inventory = session.inventory()?;
        let app = self.resolve(session, verb, false).await?;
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
    let login = args.given.read()?.map_or_else(Login::generated, |password| Ok(Login::given(password)))?;
    let password = match login.password.hash() {
        _ if args.no_password => AppPassword::Declined,
        hash if !login.is_generated => AppPassword::Given(hash),
        hash if args.tls || args.password => AppPassword::Any(hash),
        hash => AppPassword::Usual(hash),
    };
    let app = args.named.resolve(session, REGISTER, args.memcached).await?;
    let (inventory, certificate) = (session.inventory()?, args.certificate.files());
    if args.memcached && app.namespace == Namespace::default() {
        return Err(CommandError::usage("an application for memcached needs another name than default")
            .next("help register app"));
    }
    check_namesake(session, &inventory, &args.named.app, &app, args.memcached)?;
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
            protocol: if args.memcached { Protocol::Memcache } else { Protocol::Redis },
            emulate: args.sentinel.clone(),
            password,
            needs_tls: (args.tls || args.password).then_some(args.tls),
            certificate: certificate.clone(),
        };
        let hosts = new.edit(&inventory);
        let slaves = edit::register_app_slaves(&hosts.inventory, &request, &mut Uuid::new_v4)?;
        Ok((hosts.and(slaves), request))
    };
    // A mistake in the request is reported before any login to a new host.
    let (edited, request) = add_slaves(&new)?;
    let add_pairs = |edited: EditOutcome, observed: &ObservedState, request: &RegisterApp| {
        let pairs = edit::register_app_pairs(&edited.inventory, observed, request)?;
        Ok::<_, CommandError>(edited.and(pairs))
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
    let (allow_silent, quota, login) = (args.allow_silent, args.quota, Some(login));
    let rollout = Rollout { verb: REGISTER, app, slaves, inactive, allow_silent, quota, login, undo };
    rollout.run(session, edited, observed).await
}

pub(crate) async fn modify(session: &mut Session, args: ModifyArgs) -> Result<(), CommandError> {
    let login = if args.password { Some(Login::generated()?) } else { args.given.read()?.map(Login::given) };
    let (app, inventory) = (args.named.existing(session, MODIFY).await?, session.inventory()?);
    let is_only_quota = args.quota.is_some() && login.is_none() && args.reset.is_none();
    let old = match args.reset {
        Some(Field::OldPassword) => OldPassword::Drop,
        None if args.keep_old_password => OldPassword::Keep,
        None => OldPassword::Unchanged,
    };
    let mut edited = edit::modify_app(&inventory, &app, login.as_ref().map(|it| it.password.hash()), old)?;
    let mut slaves = slaves_of(&inventory, &app);
    if is_only_quota {
        edited.lines.clear();
        slaves.clear();
    }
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
    let quota = args.quota;
    let rollout = Rollout { verb: MODIFY, app, slaves, inactive, allow_silent, quota, login, undo: None };
    rollout.run(session, edited, observed).await
}

/// Refuses a new application whose name is in use with the other layout, because the name would then lead to
/// its empty namespace. A cache for memcached may share the name of a Redis application.
fn check_namesake(
    session: &Session,
    inventory: &Inventory,
    name: &Namespace,
    app: &App,
    is_memcached: bool,
) -> Result<(), CommandError> {
    for namespace in one_slot(name.clone()).into_iter().chain([name.clone()]) {
        let other = App { cluster: app.cluster.clone(), namespace };
        let (new, old) = (&app.namespace, &other.namespace);
        match other.protocol(inventory).filter(|_| app.pairs(inventory).is_empty()) {
            Some(protocol) if (protocol == Protocol::Memcache) == is_memcached => {
                let message =
                    format!("the application {name} has its keys in {old}, and {new} would be empty");
                return Err(CommandError::unchanged(&codes::REFUSED, message)
                    .next("choose another name, or change its layout: help modify namespace"));
            }
            Some(_) => session
                .ui
                .warn(&format!("{new} is a second application, without the keys or password of {old}")),
            None => {}
        }
    }
    Ok(())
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
