//! `show` prints registered entries as YAML documents, in the format of dkc's predecessor. `-o` selects a
//! table or JSON instead.

use std::collections::BTreeSet;

use dkc_base::ids::{ClusterName, HostAddress, Namespace, SlaveId};
use dkc_base::ordering::Order;
use dkc_cluster::config::{Parameter, Setting};
use dkc_inventory::model::{Inventory, NodeName};
use dkc_inventory::parameters::{Origin, ResolvedParameter};
use dkc_inventory::show::{self, ClusterFilter, HostFilter, PairFilter, SlaveFilter};
use dkc_inventory::spec;
use dkc_inventory::status::InstanceReport;

use super::data::namespaces;
use crate::errors::{CommandError, codes};
use crate::execution::operation;
use crate::execution::session::Session;
use crate::ui::{Format, Listing};
use crate::words::applications::{self, Row};
use crate::words::arguments::{CLUSTER, ClusterNameFilter, ConfigOrCluster, ConfigTarget, OptionalCluster};
use crate::words::spellings::{self, has};
use crate::words::syntax::{Context, Mark, Outline, Owner, Syntax, is_parameter, slots};
use crate::words::target::{Resolver, SelectorMatches};

/// Show registered hosts, clusters, slaves, pairs and parameters, and the nodes of all clusters
#[derive(Debug, clap::Subcommand)]
#[command(
    after_help = "EXAMPLES\n  show host\n  show host 10.0.0.10 -o json\n  show host --group c0\n  show cluster c0\n  show cluster c0 --spec > c0.yaml\n  show slave --id 0\n  show pair\n  show pair --apps\n  show config -n prod -o table\n  show config -c c0 -o table\n  show namespace -n c0\n  show instance\n  show instance @rack1 -o json"
)]
#[command(add = syntax())]
pub enum Args {
    /// Show hosts
    Host(HostFilterArgs),
    /// Show clusters with their servers
    #[command(alias = "css")]
    Cluster(ClusterFilterArgs),
    /// Show slaves with their pairs
    #[command(alias = "memcache")]
    Slave(SlaveFilterArgs),
    /// Show the listen addresses of slaves
    #[command(add = Syntax::new().search("url uri dsn connection port").prepare(with_app))]
    Pair(PairFilterArgs),
    /// Show the nodes of all clusters with their configuration group, version and health; asks their hosts
    #[command(add = Syntax::new().search("version pid process"))]
    Instance(InstanceFilterArgs),
    /// Show the parameters of a configuration group or of a cluster: value, origin, range and meaning
    #[command(add = Syntax::new().mark(Mark::ClusterBeforeText))]
    Config(ShowConfigArgs),
    /// Show a cluster's namespaces with their keys, size, quota and pairs; asks the servers
    #[command(add = Syntax::new().search("du usage keyspace tenant"))]
    Namespace(OptionalCluster),
}

fn syntax() -> Syntax {
    Syntax::new()
        .verbs("get describe inspect view display cat")
        .phrase("list ls", "server")
        .adding("instance")
        .phrase("list ls show get", "group")
        .adding("host")
        .phrase("export", "cluster")
        .adding("cluster --spec")
        .by_default("cluster")
        .implied_options("all a A")
        .shares("get config", owner)
        .mark(Mark::AnswersNoun)
        .search("inventory")
        .idiom("#show all|of #server", "instance")
        .idiom("#show all #slave", "slave")
        .idiom("#show of #host", "host")
        .idiom("show|list|describe app NAME", "pair app NAME")
        .idiom("show|list|ls|describe app|apps|applications", "pair apps")
        .idiom("app|apps|applications", "pair apps")
        .idiom("app|apps|application|applications list|ls", "pair apps")
        .idiom("app|application show|info? APP", "pair app APP")
        .idiom("usage|size|du of|for? app? APP", "namespace APP")
        .idiom("get|describe pod|pods|po", "instance")
        .at_prompt()
        .idiom("get svc|services", "pair")
        .at_prompt()
        .idiom("get deployments|statefulsets|sts", "cluster")
        .at_prompt()
        .idiom("config get loglevel|log-level", "config log_level")
        .at_prompt()
        .idiom("config dump|export", "config")
        .idiom("export #config", "config")
        .at_prompt()
        .idiom("config get-contexts", "cluster")
        .topic(
            "#server pod container unit process processes service image version",
            "#cluster running",
            "instance",
        )
        .topic("#slave", "#cluster", "slave")
        .topic("#host zone label", "#cluster", "host")
        .topic("#cluster context inventory", "", "cluster")
        .topic(
            "#pair port url uri address addresses dsn string svc",
            "connection redis listen listening",
            "pair",
        )
        .topic("#config option variable", "", "config")
        .topic("loglevel level", "log", "config log_level")
        .topic("#namespace du keyspace size", "data", "namespace")
        .idiom("upgrade status|progress", "instance")
        .idiom("get version", "instance")
        .idiom("auth status", "pair")
        .at_prompt()
        .idiom("config current-context", "cluster")
}

#[derive(Debug, clap::Args)]
pub struct HostFilterArgs {
    /// Only these (default: all)
    #[arg(value_name = "HOST", add = crate::words::complete::hosts())]
    pub hosts: Vec<HostAddress>,
    /// Only hosts in this group; repeatable
    #[arg(short = 'g', long, value_name = "GROUP", add = crate::words::complete::groups())]
    pub group: Vec<String>,
    /// Only hosts with this login user
    #[arg(short = 'u', long, value_name = "USER")]
    pub user: Option<String>,
    /// Only hosts with this SSH port
    #[arg(short = 'p', long, value_name = "PORT")]
    pub port: Option<u16>,
}

#[derive(Debug, clap::Args)]
#[command(mut_arg(CLUSTER, |arg| arg.hide(true)))]
pub struct ClusterFilterArgs {
    /// Only this one (default: all)
    #[arg(value_name = "NAME", conflicts_with = CLUSTER, add = crate::words::complete::clusters())]
    pub positional: Option<ClusterName>,
    // Also accept the name as `-n`, as every other command does.
    #[command(flatten)]
    pub of: ClusterNameFilter,
    /// Only clusters with a server on this host
    #[arg(long, value_name = "HOST", add = crate::words::complete::hosts())]
    pub host: Option<HostAddress>,
    /// Print the cluster's description, which apply FILE reads
    #[arg(long, conflicts_with = "host")]
    pub spec: bool,
}

#[derive(Debug, clap::Args)]
#[command(mut_arg(CLUSTER, |arg| arg.help("Only slaves of this cluster")))]
pub struct SlaveFilterArgs {
    /// Only this one (default: all)
    #[arg(long, value_name = "ID", add = crate::words::complete::slaves())]
    pub id: Option<SlaveId>,
    #[command(flatten)]
    pub of: ClusterNameFilter,
    /// Only slaves on this host
    #[arg(long, value_name = "HOST", add = crate::words::complete::hosts())]
    pub host: Option<HostAddress>,
    /// Only slaves that serve this namespace
    #[arg(long, value_name = "NS")]
    pub namespace: Option<Namespace>,
}

#[derive(Debug, clap::Args)]
pub struct PairFilterArgs {
    /// Only pairs of this slave
    #[arg(long, value_name = "ID", add = crate::words::complete::slaves())]
    pub id: Option<SlaveId>,
    /// Only the pair with this listen address
    #[arg(long, value_name = "ADDRESS:PORT")]
    pub listen: Option<String>,
    /// Only pairs that serve this namespace
    #[arg(long, value_name = "NS")]
    pub namespace: Option<Namespace>,
    /// Show one row for each application instead
    #[arg(long, conflicts_with_all = ["id", "listen"])]
    pub apps: bool,
}

#[derive(Debug, clap::Args)]
pub struct InstanceFilterArgs {
    /// Only these: hosts, groups, clusters, servers or slaves (default: all)
    #[arg(value_name = "SELECTOR", add = crate::words::complete::selectors())]
    pub selectors: Vec<String>,
    #[command(flatten)]
    pub of: ClusterNameFilter,
}

#[derive(Debug, clap::Args)]
pub struct ShowConfigArgs {
    #[command(flatten)]
    pub of: ConfigOrCluster,
    /// Only these parameters
    #[arg(value_name = "KEY", value_parser = known_parameter)]
    pub keys: Vec<&'static str>,
}

fn known_parameter(word: &str) -> Result<&'static str, String> {
    let unknown = || {
        crate::words::foreign_settings::explanation(word, &Inventory::empty())
            .unwrap_or_else(|| "not a parameter or a registered name".into())
    };
    Parameter::named(word).map(|parameter| parameter.name).ok_or_else(unknown)
}

pub(super) fn has_parameters(args: &Args) -> bool {
    matches!(args, Args::Config(args) if !args.keys.is_empty())
}

pub(super) fn is_by_application(args: &Args) -> bool {
    matches!(args, Args::Pair(args) if args.apps)
}

pub(crate) async fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    if let Args::Cluster(arguments @ ClusterFilterArgs { spec: true, .. }) = &args {
        return describe(session, arguments);
    }
    let is_table = matches!(args, Args::Instance(_) | Args::Namespace(_)) || is_by_application(&args);
    let mut default_format = if is_table { Format::Table } else { Format::Yaml };
    let mut listing = listing(session, &args).await?;
    match (&args, session.brief_screen()) {
        (Args::Config(_), Some(_)) => {
            default_format = Format::Table;
            listing.clear(&["unit", "allowed", "change", "meaning"]);
            listing.rows.iter_mut().for_each(|row| row[1] = with_unit(&row[0], &row[1]));
            listing.rows.order_by_key(|row| row[2] == Origin::Default.to_string());
        }
        // An instance's name already shows its role and cluster.
        (Args::Instance(_), Some(_)) => listing.clear(&["role", "cluster"]),
        _ => {}
    }
    session.show(default_format, &listing);
    Ok(())
}

/// Prints one cluster's description as a whole file. JSON is valid YAML, so `apply` reads both forms.
pub(crate) fn describe(session: &Session, args: &ClusterFilterArgs) -> Result<(), CommandError> {
    let name = session.cluster_name(args.filter().name.as_ref())?;
    let inventory = session.inventory()?;
    let description = spec::describe(&inventory, &name)?;
    match session.settings.output {
        Some(Format::Json | Format::Jsonl) => {
            let listing = Listing { documents: vec![description], ..Listing::default() };
            session.ui.show(Format::Jsonl, &listing);
        }
        _ => session.ui.data(&description.file_text()),
    }
    Ok(())
}

/// Formats the value of a parameter with its unit. Only terminals get this, because scripts may read the
/// plain numbers from a table.
pub(crate) fn with_unit(parameter: &str, value: &str) -> String {
    match (Parameter::named(parameter), value.parse()) {
        (Some(parameter), Ok(number)) => parameter.spell(&Setting::Number(number)),
        _ => value.to_owned(),
    }
}

/// Returns the selected entries, as documents and as table rows.
pub(super) async fn listing(session: &mut Session, show_args: &Args) -> Result<Listing, CommandError> {
    let inventory = &session.inventory()?;
    Ok(match show_args {
        Args::Instance(args) => instance_listing(session, args).await?,
        Args::Namespace(cluster_args) => {
            namespaces::listing(session, &session.cluster_name(cluster_args.name.as_ref())?).await?
        }
        Args::Host(args) => show::show_hosts(inventory, &args.filter())?.into(),
        Args::Cluster(args) => show::show_clusters(inventory, &args.filter())?.into(),
        Args::Slave(args) => show::show_slaves(inventory, &args.filter())?.into(),
        Args::Pair(args) if args.apps => {
            let mut rows = applications::rows(inventory);
            let serving = |row: &Row, name| inventory.serving_namespace(&row.cluster, name) == row.namespace;
            rows.retain(|row| args.namespace.as_ref().is_none_or(|name| serving(row, name)));
            let mut listing = Listing::new(&[
                "application",
                "cluster",
                "namespace",
                "protocol",
                "address",
                "access",
                "quota",
                "hosts",
            ]);
            for row in &rows {
                listing.add(row, &[("address", &row.addresses.join(", ")), ("hosts", &row.hosts.join(", "))]);
            }
            listing
        }
        Args::Pair(args) => show::show_pairs(inventory, &args.filter())?.into(),
        Args::Config(args) => parameter_listing(inventory, &session.config_target(&args.of)?, &args.keys)?,
    })
}

/// Reads `app shop` as a filter for that application's namespace. People get a table of applications, and
/// scripts get the pairs.
fn with_app(mut outline: Outline, context: &Context) -> Result<Vec<Outline>, CommandError> {
    let is_noun = |word: &String| has("app apps", word) && !context.resolver().is_name(word);
    let count = match &outline.bare[..] {
        [noun, ..] if noun == "apps" && is_noun(noun) => 1,
        [noun, _, ..] if is_noun(noun) => 2,
        _ => return Ok(vec![outline]),
    };
    let name = outline.bare.drain(..count).nth(1);
    if !context.is_script && !["output", "id", "listen"].iter().any(|option| outline.has(option)) {
        outline.options.extend(slots::option(outline.command(), "apps").map(|arg| (arg, Vec::new())));
    }
    let Some(name) = name else { return Ok(vec![outline]) };
    let inventory = &context.inventory;
    let served = inventory.slaves.values().flat_map(|slave| &slave.pairs).map(|pair| pair.namespace.clone());
    let of_apps = applications::named(inventory, None, &name).into_iter().map(|app| app.namespace);
    let namespaces =
        BTreeSet::from_iter(served.filter(|it| applications::name_of(it) == name).chain(of_apps));
    if namespaces.is_empty() {
        let message = format!("there is no application {name}");
        return Err(CommandError::unchanged(&codes::UNKNOWN_NAME, message).next("show pair"));
    }
    let line = |namespace: &Namespace| {
        let mut line = outline.clone();
        line.set("namespace", namespace);
        line
    };
    Ok(namespaces.iter().rev().map(line).collect())
}

impl HostFilterArgs {
    pub fn filter(&self) -> HostFilter {
        HostFilter {
            hosts: self.hosts.clone(),
            user: self.user.clone(),
            port: self.port,
            group: self.group.clone(),
        }
    }
}

impl ClusterFilterArgs {
    pub fn filter(&self) -> ClusterFilter {
        ClusterFilter { name: self.positional.clone().or(self.of.name.clone()), host: self.host.clone() }
    }
}

impl SlaveFilterArgs {
    pub fn filter(&self) -> SlaveFilter {
        SlaveFilter {
            id: self.id,
            cluster: self.of.name.clone(),
            host: self.host.clone(),
            namespace: self.namespace.clone(),
        }
    }
}

impl PairFilterArgs {
    pub fn filter(&self) -> PairFilter {
        PairFilter { id: self.id, listen: self.listen.clone(), namespace: self.namespace.clone() }
    }
}

/// Returns the selected nodes, servers first within each cluster.
pub(crate) fn nodes(inventory: &Inventory, args: &InstanceFilterArgs) -> Result<Vec<NodeName>, CommandError> {
    let selected =
        SelectorMatches::parse(Resolver::new(inventory, args.of.name.as_ref()), &args.selectors, None)?;
    let filter = ClusterFilter { name: args.of.name.clone(), host: None };
    show::list_clusters(inventory, &filter)?;
    let is_selected = |node: &NodeName| {
        (args.selectors.is_empty() || selected.means(inventory, node))
            && args.of.name.as_ref().is_none_or(|name| name == node.cluster())
    };
    Ok(inventory.node_names().into_iter().filter(is_selected).collect())
}

async fn instance_listing(session: &mut Session, args: &InstanceFilterArgs) -> Result<Listing, CommandError> {
    let inventory = session.inventory()?;
    let nodes = nodes(&inventory, args)?;
    let (inventory, observed) = operation::observe(session, inventory.hosts_of(&nodes)).await?;
    let mut listing =
        Listing::new(&["instance", "role", "cluster", "config", "address", "version", "status", "why"]);
    for report in InstanceReport::all(&inventory, &observed, &nodes) {
        listing.add(&report, &[("status", &report.status.to_string())]);
    }
    Ok(listing)
}

/// Lists every parameter with its value and where that value was set.
fn parameter_listing(
    inventory: &Inventory,
    target: &ConfigTarget,
    keys: &[&str],
) -> Result<Listing, CommandError> {
    let resolved = match target {
        ConfigTarget::Config(name) => {
            show::check_config(inventory, name)?;
            inventory.resolved_of_config(name)
        }
        ConfigTarget::Cluster(name) => {
            show::show_clusters(inventory, &ClusterFilter { name: Some(name.clone()), host: None })?;
            inventory.resolved_of_cluster(name)
        }
    };
    let mut listing = Listing::new(&["parameter", "value", "origin", "unit", "allowed", "change", "meaning"]);
    for ResolvedParameter { parameter, value, origin } in resolved {
        if !keys.is_empty() && !keys.contains(&parameter.name) {
            continue;
        }
        let document = serde_json::json!({
            "parameter": parameter.name,
            "value": value,
            "origin": origin.to_string(),
            "unit": parameter.unit,
            "allowed": parameter.range.to_string(),
            "change": parameter.change.to_string(),
            "meaning": parameter.explanation,
        });
        let (value, allowed, change) = (value.to_string(), parameter.allowed(), parameter.takes_effect());
        listing.add(document, &[("value", &value), ("allowed", &allowed), ("change", &change)]);
    }
    Ok(listing)
}

/// `get hosts` and `config get log_level` are dkc's, and `get greeting` and `config get maxmemory` Redis's.
fn owner(name: &str, arguments: &[String], context: &Context) -> Owner {
    let is_name = |word: &str| context.resolver().is_full_name(word);
    let is_own_noun = |word: &str| spellings::noun(word).is_some() && !has("key user token lock", word);
    Owner::redis_if(match (name, arguments) {
        ("get", [key]) => !is_name(key) && !is_own_noun(key),
        ("config", [action]) => has("resetstat rewrite", &action.to_lowercase()),
        ("config", [action, first, _]) if action == "set" => {
            crate::words::foreign_settings::is_forwarded(first)
        }
        ("config", [action, first, ..]) if action.eq_ignore_ascii_case("get") => {
            !(is_parameter(first)
                || is_name(first)
                || context.is_config(first)
                || is_own_noun(first)
                || first.starts_with('-'))
        }
        _ => false,
    })
}
