//! `join` uses a token to make this machine a slave of a cluster. The script from `userdata` calls it, and it
//! can also be run by hand.
//!
//! *Invariant:* all local checks (a port in use, no space, foreign files) run before the token is presented
//! to a server.
//!
//! *Invariant:* if the command is killed at any point and run again with the same token, it continues as the
//! same slave.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use dkc_base::ids::{MemberNo, Namespace, NodeId, NodeUuid};
use dkc_cluster::config::{NODE_CONFIG_VERSION, NodeConfig, Protocol, Role, ServerEntry, SlaveRole, paths};
use dkc_cluster::meta::ENROLLED_ID_FIRST;
use dkc_cluster::token::JoinToken;
use dkc_inventory::model::this_machine;
use dkc_inventory::planning::{self, JoinRequest, Plan, inventory_of};
use dkc_platform::durable_file::{self, PRIVATE_MODE};
use dkcd::join::{JoinError, NewSlave, StagedKey, WantedPair, enrol_somewhere, read_token};
use uuid::Uuid;

use super::deploy::own_program;
use super::register::pair::protocol;
use crate::errors::{CommandError, codes};
use crate::execution::operation::{self, InventoryChanges, STAGED_ANCHORS, STAGED_NODE};
use crate::execution::session::Session;
use crate::hosts::observe::{self, Scope};
use crate::words::syntax::{Mark, Shape, Syntax};

/// Subdirectory of the inventory's directory, with one staging directory for each token that this machine
/// joined with.
const JOINING_DIR: &str = "joining";
/// The new slave's private key in the staging directory. It is deleted once the join has succeeded.
const KEY_FILE: &str = "join.key";

/// Make this machine a slave of a cluster, with a token
///
/// Enrols at one of the token's servers, installs this program and a service as deploy does, and starts it.
/// The slave keeps its own certificate and follows the cluster. userdata prints a script that does this on a
/// bare machine.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "EXAMPLES\n  join --token token.txt\n  join --token token.txt --listen 127.0.0.1:11311 --namespace sessions"
)]
#[command(add = Syntax::new().main("token", Shape::Any).mark(Mark::NotOnPage))]
pub struct Args {
    /// File with the token (- for standard input); never the token itself
    #[arg(long, value_name = "FILE")]
    pub token: PathBuf,
    #[command(flatten)]
    pub pair: PairArguments,
}

// The options for the pair on which the new slave listens.
#[derive(Debug, Clone, clap::Args)]
pub struct PairArguments {
    /// Loopback ADDRESS:PORT, or the path of a Unix socket (default: 127.0.0.1:11211, for redis
    /// 127.0.0.1:6379)
    #[arg(long, value_name = "ADDRESS:PORT")]
    pub listen: Option<String>,
    /// Group whose members may connect to the Unix socket (default: only the slave's user may)
    #[arg(long, value_name = "GROUP", requires = "listen")]
    pub socket_group: Option<String>,
    /// Protocol for applications
    #[arg(long, value_name = "PROTOCOL", value_parser = protocol(), default_value = "memcache")]
    pub protocol: Protocol,
    /// Namespace for applications (default: the token's first)
    #[arg(long, value_name = "NS")]
    pub namespace: Option<Namespace>,
}

pub(crate) async fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    let token = read_token(&args.token).map_err(join_error)?;
    let PairArguments { listen, socket_group, protocol, namespace } = args.pair;
    let wanted = WantedPair { listen, protocol, namespace, socket_group };
    let staged = session.store.dir().join(JOINING_DIR).join(token.id.to_string());
    let config = match earlier_enrolment_config(&staged)? {
        Some(config) => config,
        None => {
            let provisional = placeholder_config(&token, &wanted);
            let checked = plan(session, &provisional, &staged).await?;
            if session.settings.dry_run {
                return operation::carry_out(session, checked, InventoryChanges::default()).await;
            }
            session.confirm(&format!(
                "This machine becomes a slave of cluster {}, which uses the token once. Go on?",
                token.cluster
            ))?;
            enrol(&token, &wanted, &staged).await?
        }
    };
    let plan = plan(session, &config, &staged).await?;
    // The operator already confirmed before the token was presented.
    let previous_yes = std::mem::replace(&mut session.settings.yes, true);
    let joined = operation::carry_out(session, plan, InventoryChanges::default()).await;
    session.settings.yes = previous_yes;
    joined?;
    if !session.settings.dry_run {
        forget_secrets(&staged);
        session.ui.say(&describe(&config));
    }
    Ok(())
}

fn join_error(error: JoinError) -> CommandError {
    CommandError::new(&codes::NOT_JOINED, error.to_string())
}

/// Describes the result, such as `this machine is slave 1000000 of c0: memcache on 127.0.0.1:11211, namespace
/// default`.
fn describe(config: &NodeConfig) -> String {
    let Role::Slave(role) = &config.role else { return String::new() };
    let pairs = role
        .pairs
        .iter()
        .map(|pair| format!("{} on {}, namespace {}", pair.protocol, pair.listen, pair.namespace));
    format!(
        "this machine is slave {} of {}: {}",
        role.id,
        config.cluster,
        pairs.collect::<Vec<_>>().join("; ")
    )
}

async fn plan(session: &Session, file: &NodeConfig, staged: &Path) -> Result<Plan, CommandError> {
    let (mut inventory, _) = inventory_of(file).ok_or_else(|| CommandError::bug("not a slave"))?;
    let own = session.inventory()?;
    let is_supervised = observe::playground::find(&own).is_some();
    if is_supervised {
        // The hosts lead to the playground's directory.
        inventory.hosts = own.hosts;
    }
    let scope = Scope {
        wants_manager: true,
        is_supervised,
        ..Scope::of(BTreeSet::from([this_machine()]), session.timeout())
    };
    let observed = observe::observe(&session.fleet, &inventory, &scope).await;
    let request = JoinRequest {
        operation: operation::begin(session),
        generation: session.inventory()?.generation,
        program: own_program()?,
        config: file.clone(),
        staged: super::backup::path_text(staged)?,
    };
    planning::join(&observed, &request).map_err(operation::refused("join"))
}

/// Returns a placeholder configuration, so that the local checks can run before enrolment.
fn placeholder_config(token: &JoinToken, wanted: &WantedPair) -> NodeConfig {
    let server = |(index, address): (usize, &dkc_base::ids::NodeAddress)| ServerEntry {
        number: MemberNo(index as u32),
        node_id: NodeId(index as u64 + 1),
        node_uuid: NodeUuid(Uuid::new_v4()),
        address: address.clone(),
        zone: None,
    };
    let namespace = wanted.namespace.clone().unwrap_or_default();
    NodeConfig {
        version: NODE_CONFIG_VERSION,
        moved: Default::default(),
        cluster: "joining".parse().expect("a name"),
        cluster_id: token.cluster,
        node_uuid: NodeUuid(Uuid::new_v4()),
        role: Role::Slave(SlaveRole { id: ENROLLED_ID_FIRST, pairs: vec![wanted.pair(namespace)] }),
        servers: token.servers.iter().enumerate().map(server).collect(),
        parameters: Default::default(),
    }
}

fn file_error(action: &'static str, path: &Path, source: std::io::Error) -> CommandError {
    join_error(JoinError::file(action, path)(source))
}

/// Returns the configuration from an earlier enrolment with this token, if there is one.
fn earlier_enrolment_config(staged: &Path) -> Result<Option<NodeConfig>, CommandError> {
    let path = staged.join(paths::CONFIG);
    let read = durable_file::if_exists(fs::read_to_string(&path));
    let Some(text) = read.map_err(|error| file_error("read", &path, error))? else { return Ok(None) };
    NodeConfig::parse(&text, &path.display().to_string()).map(Some).map_err(|error| join_error(error.into()))
}

/// Enrols with the token and stages the slave's files. The configuration is written last, so its presence
/// means that all files are complete.
async fn enrol(token: &JoinToken, wanted: &WantedPair, staged: &Path) -> Result<NodeConfig, CommandError> {
    durable_file::create_private_directory(staged).map_err(|error| file_error("make", staged, error))?;
    let key = StagedKey::at(&staged.join(KEY_FILE)).map_err(join_error)?;
    let enrolled = enrol_somewhere(token, &key).await.map_err(join_error)?;
    let slave = NewSlave::of(token, &key, enrolled, wanted).map_err(join_error)?;
    let file = slave.config;
    let text = file.to_yaml();
    let files =
        [(STAGED_NODE, &slave.node_pem), (STAGED_ANCHORS, &slave.anchors_pem), (paths::CONFIG, &text)];
    for (name, content) in files {
        let path = staged.join(name);
        durable_file::replace(&path, content.as_bytes(), PRIVATE_MODE)
            .map_err(|error| file_error("write", &path, error))?;
    }
    Ok(file)
}

/// Deletes the staged copies of the key, which is now in the slave's directory. Errors are ignored, because
/// only the owner can read these files.
fn forget_secrets(staged: &Path) {
    for name in [KEY_FILE, STAGED_NODE] {
        let _ = fs::remove_file(staged.join(name));
    }
}
