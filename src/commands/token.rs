//! `token` issues, lists and revokes the tokens with which a machine can become a slave without SSH.
//!
//! The cluster stores only the hash of a token. The token itself is printed once, to standard output, and
//! never appears in a plan, journal, audit log or history.

use std::time::Duration;

use dkc_base::ids::{ClusterId, ClusterName, Namespace};
use dkc_base::ordering::Order;
use dkc_cluster::certificate::abbreviated;
use dkc_cluster::config::DATABASES;
use dkc_cluster::control::TokensView;
use dkc_cluster::meta::{
    NewToken, REUSABLE_TOKEN_TTL_MAX_MS, TOKEN_LABEL_MAX_BYTES, TOKEN_NAMESPACES_MAX, TOKEN_TTL_MAX_MS,
    TOKEN_USES_MAX, TOKEN_USES_UNLIMITED, TokenEnd, TokenView,
};
use dkc_cluster::token::{JoinToken, SecretHash, TokenId};
use dkc_inventory::edit::App;
use dkc_inventory::enrolled;
use dkc_inventory::model::Inventory;
use dkc_inventory::observed::ObservedState;
use dkc_inventory::planning::{self, IssueTokenRequest, RevokeTokenRequest};
use dkc_inventory::ring_facts::RingFacts;
use serde::Serialize;

use super::backup::time_of;
use crate::errors::{CommandError, codes, remedy};
use crate::execution::operation::{self, InventoryChanges};
use crate::execution::partner::observe_pair;
use crate::execution::session::Session;
use crate::local::authority::{self, Authority};
use crate::local::store::holder;
use crate::ui::{Format, Listing};
use crate::words::applications;
use crate::words::arguments::{OptionalCluster, parse_duration};
use crate::words::behaviour::{Behaviour, DryRun, Read, Remote};
use crate::words::syntax::{Mark, Syntax};
use dkc_platform::clock::now_ms;

/// Let machines become slaves without SSH
///
/// Anyone with a token can add a slave with access to its namespaces, until the token expires, is used up or
/// is revoked. A token names the cluster's servers and its certificate authority, so that a machine needs
/// nothing else. It is printed once: keep it where only the machine can read it, and pass it in a file or on
/// standard input.
#[derive(Debug, clap::Subcommand)]
#[command(
    after_help = "EXAMPLES\n  token issue -n c0\n  token issue -n c0 --namespace sessions --ttl 30m --uses 10 --label \"web tier\"\n  \
                  token list -n c0\n  token revoke -n c0 0b1e7c1c-6f0f-4f0e-9d55-3f2b8d0c7a01"
)]
#[command(add = Syntax::new().nouns("token").by_default("list").mark(Mark::AllClusters))]
pub enum Args {
    /// Print a new token
    Issue(IssueArgs),
    /// List tokens, their remaining uses, and the slaves that joined
    List {
        #[command(flatten)]
        of: OptionalCluster,
    },
    /// Revoke a token; slaves that joined with it keep working, unless it is reusable
    #[command(add = Syntax::new().mark(Mark::Dangerous))]
    Revoke {
        #[command(flatten)]
        of: OptionalCluster,
        /// The token's id, as in token list
        #[arg(value_name = "ID", value_parser = token_id)]
        id: TokenId,
    },
}

fn token_id(word: &str) -> Result<TokenId, String> {
    word.parse().map_err(|_| "expected an id as token list shows it".to_owned())
}

#[derive(Debug, clap::Args)]
#[command(
    after_help = "EXAMPLES\n  token issue -n c0\n  token issue -n c0 --namespace sessions --ttl 30m --uses 10 --label \"web tier\"\n  \
                  token issue -n c0 --yes > token\n  token issue -n c0 --namespace {shop} --databases --reusable-for 400d"
)]
pub struct IssueArgs {
    #[command(flatten)]
    pub of: OptionalCluster,
    /// Role of the machines that join with the token
    #[arg(long, value_enum, default_value_t = Role::Slave)]
    pub role: Role,
    /// Namespace that its slaves may use; repeatable
    #[arg(long, value_name = "NS", default_value = "default")]
    pub namespace: Vec<Namespace>,
    /// Also allow the Redis databases 1 to 15 of the namespace (default for a single application)
    #[arg(long)]
    pub databases: bool,
    /// Allow only database 0 of an application
    #[arg(long, conflicts_with = "databases")]
    pub no_databases: bool,
    /// How long the token is valid, at most 7 days
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = parse_ttl)]
    pub ttl: Duration,
    /// How many slaves can join with it, at most 1000
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=i64::from(TOKEN_USES_MAX)))]
    pub uses: u32,
    /// Admit any number of slaves for this long, at most 5 years. Meant for sidecars: status lists the slaves
    /// only while they run, and revoking the token cuts them off
    #[arg(long, value_name = "TIME", conflicts_with_all = ["ttl", "uses"], value_parser = parse_reusable_ttl)]
    pub reusable_for: Option<Duration>,
    /// A short description of the token
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true, value_parser = parse_label)]
    pub label: String,
}

/// The roles that a token enrols for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Role {
    /// A process beside applications
    Slave,
}

fn parse_ttl(word: &str) -> Result<Duration, String> {
    let ttl = parse_duration(word)?;
    let is_allowed = (1..=u128::from(TOKEN_TTL_MAX_MS)).contains(&ttl.as_millis());
    if is_allowed { Ok(ttl) } else { Err("a token works for 1 ms to 7 days".into()) }
}

fn parse_reusable_ttl(word: &str) -> Result<Duration, String> {
    let ttl = parse_duration(word)?;
    let is_allowed = (1..=u128::from(REUSABLE_TOKEN_TTL_MAX_MS)).contains(&ttl.as_millis());
    if is_allowed { Ok(ttl) } else { Err("a reusable token works for 1 ms to 5 years".into()) }
}

fn parse_label(word: &str) -> Result<String, String> {
    if word.len() <= TOKEN_LABEL_MAX_BYTES && !word.chars().any(char::is_control) {
        Ok(word.to_owned())
    } else {
        Err(format!("a label is one line of at most {TOKEN_LABEL_MAX_BYTES} bytes"))
    }
}

impl Args {
    pub(crate) fn behaviour(&self) -> Behaviour {
        match self {
            Args::List { .. } => Read(DryRun),
            Args::Issue(_) | Args::Revoke { .. } => Remote(DryRun),
        }
    }
}

pub(crate) async fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    match args {
        Args::Issue(args) => issue(session, args).await,
        Args::List { of } => list(session, &of).await,
        Args::Revoke { of, id } => revoke(session, &of, id).await,
    }
}

/// Resolves the cluster's name and observes its hosts.
pub(crate) async fn observe_cluster(
    session: &mut Session,
    cluster_args: &OptionalCluster,
    verb: &'static str,
) -> Result<(ClusterName, Inventory, ObservedState), CommandError> {
    let cluster = session.cluster_name(cluster_args.name.as_ref())?;
    let (inventory, observed) = operation::observe_cluster(session, verb, &cluster).await?;
    Ok((cluster, inventory, observed))
}

async fn issue(session: &mut Session, args: IssueArgs) -> Result<(), CommandError> {
    let numbers = 0..if args.databases { DATABASES } else { 1 };
    let databases =
        args.namespace.iter().flat_map(|name| numbers.clone().map(|number| name.database(number)));
    let mut namespaces: Vec<Namespace> =
        databases.collect::<Result<_, _>>().map_err(|error| CommandError::usage(error.to_string()))?;
    if namespaces.len() > TOKEN_NAMESPACES_MAX {
        let or = if args.databases { ", so --databases allows only one --namespace" } else { "" };
        let message = format!("a token is for at most {TOKEN_NAMESPACES_MAX} namespaces{or}");
        return Err(CommandError::unchanged(&codes::USAGE, message));
    }
    let (cluster, inventory, observed) = observe_cluster(session, &args.of, "token issue").await?;
    check_applications(&inventory, &observed, &cluster, &args.namespace)?;
    let names_owner =
        |name: &&Namespace| name.as_database().is_some_and(|(first, _)| namespaces.contains(&first));
    let earlier = enrolled::granted(&inventory, &observed, &cluster);
    let is_renewal = |name: &&Namespace| earlier.iter().any(|names| names.first() == Some(name));
    for name in args.namespace.iter().filter(|name| !names_owner(name) && !is_renewal(name)) {
        dkc_inventory::edit::check_not_evicted(&inventory, &cluster, name)?;
    }
    if let [only] = &args.namespace[..]
        && !args.no_databases
        && *only != Namespace::default()
        && (App { cluster: cluster.clone(), namespace: only.clone() }).owns_databases(&inventory, &observed)
    {
        namespaces.extend(only.databases().skip(1));
    }
    let (token, hash) = new_token(session, &inventory, &observed, &cluster)?;
    let ttl = args.reusable_for.unwrap_or(args.ttl);
    namespaces.order();
    namespaces.dedup();
    let new = NewToken {
        id: token.id,
        hash,
        namespaces,
        uses: args.reusable_for.map_or(args.uses, |_| TOKEN_USES_UNLIMITED),
        ttl_ms: u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX),
        label: args.label,
        by: holder(),
    };
    let request = IssueTokenRequest {
        operation: operation::begin(session),
        ttl: dkc_base::units::format_time(ttl),
        cluster,
        token: new.clone(),
    };
    let plan =
        planning::issue_token(&inventory, &observed, &request).map_err(operation::refused("token issue"))?;
    operation::carry_out(session, plan, InventoryChanges::default()).await?;
    if !session.settings.dry_run {
        print(session, &token, &new);
    }
    Ok(())
}

/// Refuses the namespace `shop` if the application `shop` stores its keys in `{shop}`, and the reverse. The
/// token's slaves would see none of the application's keys and locks. A namespace is still accepted if an
/// earlier token or a joined slave has it, because it may hold their data.
fn check_applications(
    inventory: &Inventory,
    observed: &ObservedState,
    cluster: &ClusterName,
    namespaces: &[Namespace],
) -> Result<(), CommandError> {
    let earlier = enrolled::granted(inventory, observed, cluster).concat();
    let partner = RingFacts::of(inventory, observed, cluster).and_then(|ring| ring.partner(inventory));
    let missed = |name| {
        let mut clusters = [cluster].into_iter().chain(partner);
        Some((name, clusters.find_map(|cluster| applications::missed_by(inventory, cluster, name))?))
    };
    let Some((name, (application, own))) =
        namespaces.iter().filter(|name| !earlier.contains(name)).find_map(missed)
    else {
        return Ok(());
    };
    Err(CommandError::unchanged(
        &codes::REFUSED,
        format!("{application} has its keys in {own}, not in {name}"),
    )
    .cause("the token's slaves would see none of them")
    .next(match namespaces {
        [_] => remedy::set("--namespace", own, "name the application's namespace"),
        _ => remedy::replace(name.as_str(), [own]),
    }))
}

/// Generates a token that names the cluster's current servers and authorities. If no server reported a ring,
/// the token names none, and planning then fails.
fn new_token(
    session: &Session,
    inventory: &Inventory,
    observed: &ObservedState,
    cluster: &ClusterName,
) -> Result<(JoinToken, SecretHash), CommandError> {
    let (id, token_id) = (id_of(inventory, cluster)?, TokenId(uuid::Uuid::new_v4()));
    let nodes = RingFacts::of(inventory, observed, cluster).map(|facts| facts.view.ring.nodes.as_slice());
    let authority =
        nodes.map(|_| Authority::open(&session.store.authority_dir(), cluster, id)).transpose()?;
    authority::new_token(id, token_id, nodes.unwrap_or_default(), authority.as_ref())
        .map_err(CommandError::bug)
}

fn id_of(inventory: &Inventory, cluster: &ClusterName) -> Result<ClusterId, CommandError> {
    let known = inventory.clusters.get(cluster);
    known
        .map(|known| known.id)
        .ok_or_else(|| CommandError::bug("a cluster that is not registered was observed"))
}

/// Returns the trust anchors of the cluster's nodes, in PEM.
pub(crate) fn anchors_pem(
    session: &Session,
    inventory: &Inventory,
    cluster: &ClusterName,
) -> Result<String, CommandError> {
    let authority = Authority::open(&session.store.authority_dir(), cluster, id_of(inventory, cluster)?)?;
    Ok(authority.anchors_pem().to_owned())
}

/// Prints a new token. This is the only place where this command outputs the token's text.
fn print(session: &Session, token: &JoinToken, new: &NewToken) {
    #[derive(Serialize)]
    struct IssuedTokenOutput<'a> {
        token: &'a str,
        id: TokenId,
        namespaces: &'a [Namespace],
        uses: u32,
        ttl_ms: u64,
        label: &'a str,
    }
    let text = token.encode();
    if session.settings.output.is_none() {
        return session.ui.data_line(&text);
    }
    let mut listing = Listing::new(&["id", "token"]);
    let NewToken { id, namespaces, uses, ttl_ms, label, .. } = new;
    let issued = IssuedTokenOutput { token: &text, id: *id, namespaces, uses: *uses, ttl_ms: *ttl_ms, label };
    listing.push(vec![id.to_string(), text.clone()], issued);
    session.show(Format::Table, &listing);
}

/// Returns the cluster's tokens and enrolled slaves, as reported by the servers that answered.
pub(crate) fn tokens_of(
    inventory: &Inventory,
    observed: &ObservedState,
    cluster: &ClusterName,
) -> Result<TokensView, CommandError> {
    enrolled::tokens(inventory, observed, cluster).ok_or_else(|| {
        let message = format!("no server of {cluster} answers");
        CommandError::new(&codes::NO_SERVER, message).next(format!("status cluster -n {cluster}"))
    })
}

async fn list(session: &mut Session, cluster_args: &OptionalCluster) -> Result<(), CommandError> {
    #[derive(Serialize)]
    struct TokenRow<'a> {
        state: String,
        slaves: Vec<String>,
        #[serde(flatten)]
        token: &'a TokenView,
    }
    let (cluster, inventory, observed) = observe_cluster(session, cluster_args, "token list").await?;
    let view = tokens_of(&inventory, &observed, &cluster)?;
    let mut listing =
        Listing::new(&["id", "state", "uses", "namespaces", "issued", "expires", "slaves", "label", "by"]);
    for token in &view.tokens {
        let slaves = view.enrolled.values().filter(|slave| slave.token == token.id);
        let slaves: Vec<String> = slaves.map(|slave| slave.id.to_string()).collect();
        let names = abbreviated(token.namespaces.iter().map(Namespace::as_str));
        let state = invalid_reason(token).unwrap_or_else(|| "alive".into());
        let row = vec![
            token.id.to_string(),
            state.clone(),
            if token.is_reusable() {
                "unlimited".into()
            } else {
                format!("{} of {} left", token.uses_left, token.uses)
            },
            names.join(", "),
            time_of(token.issued_at_ms),
            time_of(token.expires_at_ms),
            slaves.join(", "),
            token.label.clone(),
            token.by.clone(),
        ];
        listing.push(row, TokenRow { state, slaves, token });
    }
    session.show(Format::Table, &listing);
    Ok(())
}

/// Returns why the token is no longer valid, or `None` while it is. The expiry time is also checked here,
/// because the cluster marks a token as expired only after a delay.
pub(crate) fn invalid_reason(token: &TokenView) -> Option<String> {
    match &token.end {
        Some(TokenEnd::UsedUp) => Some("used up".into()),
        Some(TokenEnd::Revoked(revoked_by)) => Some(format!("revoked by {revoked_by}")),
        Some(TokenEnd::Expired) => Some("expired".into()),
        None => (token.expires_at_ms <= now_ms()).then(|| "expired".into()),
    }
}

async fn revoke(
    session: &mut Session,
    cluster_args: &OptionalCluster,
    id: TokenId,
) -> Result<(), CommandError> {
    let cluster = session.cluster_name(cluster_args.name.as_ref())?;
    let (inventory, observed) = observe_pair(session, "token revoke", &cluster).await?;
    let request = RevokeTokenRequest { operation: operation::begin(session), cluster, id, holder: holder() };
    let plan = planning::revoke_token(&inventory, &observed, &request)
        .map_err(operation::refused("token revoke"))?;
    operation::carry_out(session, plan, InventoryChanges::default()).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_to_live_has_bounds() {
        for word in ["1h", "7d", "90s", "1ms"] {
            assert!(parse_ttl(word).is_ok(), "{word}");
        }
        for word in ["0", "7d 1s", "never", "-1h", "1y"] {
            assert!(parse_ttl(word).is_err(), "{word}");
        }
    }

    #[test]
    fn a_label_is_one_short_line() {
        assert!(parse_label("web tier, 東京").is_ok());
        assert!(parse_label(&"x".repeat(TOKEN_LABEL_MAX_BYTES + 1)).is_err());
        assert!(parse_label("a\nb").is_err() && parse_label("\x1b[31m").is_err());
    }
}
