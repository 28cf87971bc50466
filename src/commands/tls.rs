//! `tls` shows and rotates the certificates of a cluster and its slaves, and revokes a slave's identity.
//! Routine renewal is automatic and needs none of these commands.

use dkc_base::ids::{ClusterName, SlaveId};
use dkc_inventory::certificates::{self, CertificateRow};
use dkc_inventory::enrolled;
use dkc_inventory::model::{Cluster, Inventory};
use dkc_inventory::observed::ObservedState;
use dkc_inventory::planning::{self, NamedSlave, Plan, RevokeRequest, RotateRequest};

use super::deploy;
use super::token::{anchors_pem, observe_cluster};
use crate::errors::{CommandError, Exit, codes, remedy};
use crate::execution::operation::{self, InventoryChanges};
use crate::execution::partner::observe_pair;
use crate::execution::session::Session;
use crate::local::authority;
use crate::local::store::holder;
use crate::ui::{Format, Listing};
use crate::words::arguments::OptionalCluster;
use crate::words::behaviour::{Behaviour, DryRun, Read, Remote};
use crate::words::syntax::{Mark, Syntax};

/// Show, rotate or revoke certificates
///
/// Certificates are valid for 90 days. Servers renew their own and those of slaves automatically when 36 days
/// are left.
#[derive(Debug, clap::Subcommand)]
#[command(
    after_help = "EXAMPLES\n  tls show -n c0\n  tls show -n c0 -o json\n  tls show -n c0 --ca > c0.pem\n  tls rotate -n c0 --overlap --dry-run\n  tls rotate -n c0 --ca --prepare\n  tls rotate -n c0 --ca\n  tls revoke -n c0 --slave 0\n  tls revoke -n c0 --slave 1000000 --with-token"
)]
#[command(add = syntax())]
pub enum Args {
    /// Show each node's certificate, its issuer and its expiry, also of slaves that joined with a token
    Show {
        #[command(flatten)]
        of: OptionalCluster,
        /// Print the certificate of the authority instead, in PEM, for applications that connect to a slave
        /// over TLS
        #[arg(long)]
        ca: bool,
    },
    /// Replace the key and certificate of every node; the cluster keeps serving
    #[command(add = Syntax::new().synonyms("renew"))]
    Rotate {
        #[command(flatten)]
        of: OptionalCluster,
        /// Also replace the certificate authority: trust both, reissue all certificates, trust only the new
        /// one. This also works if the old one is lost
        #[arg(long)]
        ca: bool,
        /// Keep the authority, so that applications need no new CA file. The servers' old keys then stay
        /// valid
        #[arg(long, conflicts_with = "ca")]
        overlap: bool,
        /// With --ca, stop once the nodes trust both authorities, so that clients can get both first. Then
        /// run the command without this option
        #[arg(long, requires = "ca")]
        prepare: bool,
    },
    /// Revoke a slave's identity: every server disconnects it permanently
    #[command(add = Syntax::new().mark(Mark::Dangerous))]
    Revoke {
        #[command(flatten)]
        of: OptionalCluster,
        /// The slave's id or, if it is not in the inventory, its identity as status shows it
        #[arg(long, value_name = "ID", add = crate::words::complete::slaves())]
        slave: NamedSlave,
        /// Also revoke the token that it joined with, if others can still join with it
        #[arg(long)]
        with_token: bool,
        /// Leave that token valid
        #[arg(long, conflicts_with = "with_token")]
        keep_token: bool,
    },
}

fn syntax() -> Syntax {
    const ALWAYS_ON: &str =
        "TLS is always on between nodes, and for applications if their pair has a password";
    Syntax::new()
        .nouns("tls")
        .by_default("show")
        .mark(Mark::ClusterOfSlave)
        .search("ssl encryption")
        .topic("#tls ssl", "expiry expire expiration check-expiration valid enabled", "show")
        .idiom("rotate|renew|replace ca|authority", "rotate --ca")
        .refuse("enable|disable #tls|ssl|encryption ...", ALWAYS_ON, "tls show\nhelp modify pair")
        .refuse("#tls|ssl CLUSTER? enable|disable|on|off", ALWAYS_ON, "tls show\nhelp modify pair")
}

impl Args {
    pub(crate) fn behaviour(&self) -> Behaviour {
        match self {
            Args::Show { .. } => Read(DryRun),
            Args::Rotate { .. } | Args::Revoke { .. } => Remote(DryRun),
        }
    }
}

pub(crate) async fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    match args {
        Args::Show { of, ca: true } => show_authority(session, &of),
        Args::Show { of, ca: false } => show(session, &of).await,
        Args::Rotate { of, prepare: true, .. } => prepare_authority(session, &of).await,
        Args::Rotate { of, ca, overlap, .. } => rotate(session, &of, ca, overlap).await,
        Args::Revoke { of, slave, with_token, keep_token } => {
            let cluster = session.cluster_name(of.name.as_ref())?;
            let (plan, _) = plan_revocation(session, cluster, slave, with_token, keep_token).await?;
            operation::carry_out(session, plan, InventoryChanges::default()).await
        }
    }
}

/// Prints the certificate of the cluster's authority. During a rotation, prints both the old and the new one.
fn show_authority(session: &Session, cluster_args: &OptionalCluster) -> Result<(), CommandError> {
    let (cluster, inventory) = (session.cluster_name(cluster_args.name.as_ref())?, session.inventory()?);
    // Fail if the cluster is not registered.
    operation::cluster_hosts("tls", &inventory, &cluster)?;
    session.ui.data(&anchors_pem(session, &inventory, &cluster)?);
    Ok(())
}

async fn show(session: &mut Session, cluster_args: &OptionalCluster) -> Result<(), CommandError> {
    let (cluster, inventory, observed) = observe_cluster(session, cluster_args, "tls").await?;
    let authority = authority::certificate(&session.store.authority_dir(), &cluster)?;
    let now_s = jiff::Timestamp::now().as_second();
    let rows = certificates::rows(&inventory, &observed, &cluster, authority.as_ref(), now_s);
    let mut listing =
        Listing::new(&["holder", "role", "from", "until", "days left", "issuer", "fingerprint", "notice"]);
    for row in &rows {
        add_row(&mut listing, row);
    }
    session.show(Format::Table, &listing);
    if rows.iter().any(|row| row.is_silent) { Err(CommandError::silent(Exit::Unreachable)) } else { Ok(()) }
}

fn add_row(listing: &mut Listing, row: &CertificateRow) {
    let day = |at_s: Option<i64>| {
        let at = at_s
            .and_then(|at_s| dkc_inventory::calendar::utc(u64::try_from(at_s).ok()?.saturating_mul(1000)));
        at.map(|at| at.date().to_string()).unwrap_or_default()
    };
    let fingerprint: String = row.fingerprint.iter().flat_map(|hex| hex.chars().take(16)).collect();
    listing
        .add(row, &[("from", &day(row.from_s)), ("until", &day(row.until_s)), ("fingerprint", &fingerprint)]);
}

async fn rotation_request(
    session: &mut Session,
    cluster_args: &OptionalCluster,
    ca: bool,
) -> Result<(RotateRequest, Inventory, ObservedState), CommandError> {
    let (cluster, inventory, observed) = observe_cluster(session, cluster_args, "tls rotate").await?;
    let request = RotateRequest {
        operation: operation::begin(session),
        authorities: deploy::authorities_of(session, &inventory, [&cluster].into_iter())?,
        cluster,
        ca,
    };
    Ok((request, inventory, observed))
}

async fn prepare_authority(
    session: &mut Session,
    cluster_args: &OptionalCluster,
) -> Result<(), CommandError> {
    let (request, inventory, observed) = rotation_request(session, cluster_args, true).await?;
    let plan = planning::prepare_authority(&inventory, &observed, &request);
    let plan = plan.map_err(operation::refused("tls rotate"))?;
    operation::carry_out(session, plan, InventoryChanges::default()).await?;
    if !session.settings.dry_run {
        let name = request.cluster;
        session.ui.say(&format!("give all clients both authorities: tls show -n {name} --ca"));
        session.ui.say(&format!("then complete the change: tls rotate -n {name} --ca"));
    }
    Ok(())
}

async fn rotate(
    session: &mut Session,
    cluster_args: &OptionalCluster,
    ca: bool,
    overlap: bool,
) -> Result<(), CommandError> {
    let (request, inventory, observed) = rotation_request(session, cluster_args, ca).await?;
    let mut plan =
        planning::rotate(&inventory, &observed, &request).map_err(operation::refused("tls rotate"))?;
    let name = &request.cluster;
    if ca && authority::is_prepared(&session.store.authority_dir(), name, inventory.clusters[name].id) {
        plan.impact.push(
            "the new authority is the prepared one, so clients that have both stay able to connect".into(),
        );
        plan.impact.push("if its key may have leaked since, run this command twice".into());
    }
    if !ca && !overlap {
        return Err(CommandError::unchanged(&codes::REFUSED, "the servers' old keys would stay valid")
            .cause("only a new authority ends them")
            .next(remedy::add(&["--ca"], "add --ca; applications that use TLS then need the new CA file"))
            .also(remedy::add(&["--overlap"], "if no key has leaked, add --overlap")));
    }
    operation::carry_out(session, plan, InventoryChanges::default()).await
}

/// Plans a revocation. Also returns whether a registered slave is running or connected.
async fn plan_revocation(
    session: &mut Session,
    cluster: ClusterName,
    slave: NamedSlave,
    with_token: bool,
    keeps_token: bool,
) -> Result<(Plan, bool), CommandError> {
    let (inventory, observed) = observe_pair(session, "tls revoke", &cluster).await?;
    let operation = operation::begin(session);
    let node = match slave {
        NamedSlave::Id(id) => inventory.slave_node(id),
        NamedSlave::Identity(_) => None,
    };
    let connected = enrolled::tokens(&inventory, &observed, &cluster).unwrap_or_default().connected;
    let is_serving = node.is_some_and(|node| match observed.node(&node) {
        Some(view) if view.is_running() => true,
        // A connection of a slave that is not installed can only come from a copy of its directory.
        _ => {
            let is_connected = inventory.uuid_of(&node).is_some_and(|uuid| connected.contains_key(&uuid));
            is_connected && inventory.deployed_of(&node).is_some()
        }
    });
    let request = RevokeRequest { operation, cluster, slave, with_token, keeps_token, holder: holder() };
    let plan = planning::revoke(&inventory, &observed, &request).map_err(operation::refused("tls revoke"))?;
    Ok((plan, is_serving))
}

/// Revokes a slave that is about to be unregistered. Otherwise anyone with a copy of its directory could keep
/// using the cluster unnoticed.
///
/// At a terminal, the operator confirms the revocation of a serving slave. A script is not asked, because
/// `--forget` already says that the slave is to go.
pub(crate) async fn revoke_before_removal(session: &mut Session, slave: SlaveId) -> Result<(), CommandError> {
    let inventory = session.inventory()?;
    let Some(known) = inventory.slaves.get(&slave) else { return Ok(()) };
    let (cluster, identity) = (known.cluster.clone(), known.node_uuid);
    let installed = |cluster: &Cluster| cluster.servers.iter().any(|server| server.deployed.is_some());
    if !inventory.clusters.get(&cluster).is_some_and(|cluster| cluster.founded && installed(cluster)) {
        return Ok(());
    }
    if session.settings.dry_run {
        session.ui.say(&format!("would revoke slave {slave} in {cluster} permanently"));
        return Ok(());
    }
    let revoked = match plan_revocation(session, cluster.clone(), NamedSlave::Id(slave), false, true).await {
        Ok((plan, _)) if plan.is_empty() => operation::check_revocations(&plan),
        Ok((plan, is_serving)) => {
            let given = session.settings.yes;
            session.settings.yes |= !is_serving || !session.is_interactive;
            let revoked = operation::carry_out(session, plan, InventoryChanges::default()).await;
            session.settings.yes = given;
            revoked
        }
        Err(error) => Err(error),
    };
    match revoked {
        Err(error) if error.exit == Exit::Interrupted || error.code == &codes::DECLINED => Err(error),
        Err(error) => Err(error
            .now(format!("slave {slave} is not revoked everywhere, and stays registered"))
            .also(remedy::add(&["--keep-serving"], "to leave its certificate valid, add --keep-serving"))
            .also(format!("tls revoke -n {cluster} --slave {identity}     (once the cluster answers)"))),
        Ok(()) => Ok(()),
    }
}
