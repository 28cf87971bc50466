//! `prometheus` opens a cluster's metrics to a central Prometheus, and writes the files that it needs.

use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};

use dkc_base::ids::ClusterName;
use dkc_base::ordering::Gather;
use dkc_cluster::config::{Parameters, PasswordHash, Setting, Switch};
use dkc_inventory::edit::{self, ModifyCluster};
use dkc_inventory::model::Inventory;
use dkc_inventory::scrape_config::{authority_file, scrape_config, token_file};
use dkc_platform::durable_file::{self, PUBLIC_MODE};

use super::authority::read_trust_anchors;
use super::register::NewPassword;
use crate::errors::{CommandError, Exit, codes};
use crate::execution::operation;
use crate::execution::session::Session;
use crate::words::arguments::OptionalCluster;
use crate::words::syntax::{Shape, Syntax};

const SERVER_PORT: u16 = 9620;
const SLAVE_PORT: u16 = 9621;
const ALERTS: &str = include_str!("../../packaging/monitoring/alerts.yml");
const SECRET_MODE: u32 = 0o600;

/// Let a central Prometheus scrape a cluster, and write its configuration
///
/// The command sets the metrics parameters in the inventory, and apply config then opens the ports without a
/// restart. The ports need TLS and a bearer token. DIR receives the scrape configuration (dkc-NAME.yml), the
/// token, the authority's certificate and the alert rules. Copy these files to Prometheus.
///
/// Prometheus finds new servers by itself. Run the command again after slaves were added or removed, and
/// after tls rotate --ca. It keeps the token.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "EXAMPLES\n  prometheus -n c0 --to monitoring\n  prometheus -n c0 --to monitoring --address :: --port 9700\n  prometheus -n c0 --to monitoring --new-token"
)]
#[command(add = syntax())]
pub struct Args {
    #[command(flatten)]
    pub of: OptionalCluster,
    /// Directory for the files; it is created if needed
    #[arg(long, value_name = "DIR", value_hint = clap::ValueHint::DirPath)]
    pub to: PathBuf,
    /// IP address on which the nodes listen (default: the present one, or 0.0.0.0 instead of loopback)
    #[arg(long, value_name = "IP")]
    pub address: Option<IpAddr>,
    /// Port of the servers (default: the present one, or 9620)
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub port: Option<u16>,
    /// Port of the slaves (default: the present one, or 9621)
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub slave_port: Option<u16>,
    /// Replace the token; the old one works until apply config
    #[arg(long)]
    pub new_token: bool,
}

fn syntax() -> Syntax {
    Syntax::new()
        .main("to", Shape::Any)
        .prepare(|outline, context| Ok(vec![outline.without_noun("config", context)]))
        .search("grafana alert exporter monitoring")
}

/// A file to write, with its name, content and mode.
type File = (String, String, u32);

pub(crate) async fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    let (name, inventory) = (session.cluster_name(args.of.name.as_ref())?, session.inventory()?);
    operation::cluster_servers("prometheus", &inventory, &name)?;
    let now = parameters(&inventory, &name);
    let (request, token) = wanted_parameters(&args, &name, &now)?;
    let after = edit::modify_cluster(&inventory, &request)?.inventory;
    let wanted = parameters(&after, &name);
    let config = scrape_config(&after, &name, &wanted);

    let mut files: Vec<File> = vec![
        (format!("dkc-{name}.yml"), config.text, PUBLIC_MODE),
        ("dkc-alerts.yml".into(), ALERTS.into(), PUBLIC_MODE),
    ];
    let mut notes = config.left_out;
    if let Some(digest) = wanted.metrics_access().ok().and_then(|access| access.token) {
        files.push((
            authority_file(&name),
            trusted_authorities(session, &inventory, &name).await?,
            PUBLIC_MODE,
        ));
        let saved = std::fs::read(args.to.join(token_file(&name))).unwrap_or_default();
        let saved = dkc_base::saved_text::decode_lossy(&saved);
        match token {
            Some(NewPassword(token)) => files.push((token_file(&name), token + "\n", SECRET_MODE)),
            None if digest.is_of(saved.trim_ascii().as_bytes()) => {}
            None => notes.push(format!(
                "the token of {name} is not in {}: keep the {} that Prometheus has, or add --new-token",
                args.to.display(),
                token_file(&name)
            )),
        }
    }
    // The files come first, so that the inventory never has the digest of a token that was lost.
    let has_written = write_changed_files(session, &args.to, &files)?;
    notes.iter().for_each(|note| session.ui.say(note));
    if wanted != now {
        return session.edit(|inventory| edit::modify_cluster(inventory, &request));
    }
    session.ui.note_change(has_written);
    if !has_written {
        session.ui.say("already up to date");
    }
    session.exit_if_pending(has_written && session.settings.dry_run)
}

fn parameters(inventory: &Inventory, name: &ClusterName) -> Parameters {
    inventory.clusters.get(name).and_then(|cluster| inventory.parameters_of(cluster).ok()).unwrap_or_default()
}

/// Returns the edit that sets the metrics parameters, and the token if a new one is needed.
fn wanted_parameters(
    args: &Args,
    name: &ClusterName,
    now: &Parameters,
) -> Result<(ModifyCluster, Option<NewPassword>), CommandError> {
    let present = now.metrics_address.parse().ok().filter(|address: &IpAddr| !address.is_loopback());
    let address = args.address.or(present).unwrap_or(Ipv4Addr::UNSPECIFIED.into());
    let port = |typed: Option<u16>, present: u16, default_port: u16| {
        Setting::Number(typed.unwrap_or(if present == 0 { default_port } else { present }).into())
    };
    let is_protected = now.metrics_protection == Switch::On && !address.is_loopback();
    let has_token = PasswordHash::try_from(now.metrics_token_sha256.clone()).is_ok();
    let token = NewPassword::generate_if(is_protected && (args.new_token || !has_token))?;
    let all = [
        ("metrics_address", Setting::Text(address.to_string())),
        ("metrics_port", port(args.port, now.metrics_port, SERVER_PORT)),
        ("slave_metrics_port", port(args.slave_port, now.slave_metrics_port, SLAVE_PORT)),
    ];
    let digest = token.as_ref().map(|token| ("metrics_token_sha256", Setting::Text(token.hash().into())));
    let set = all.into_iter().chain(digest).map(|(name, value)| (name.to_owned(), value)).gather();
    Ok((ModifyCluster::parameters(name.clone(), set, Vec::new()), token))
}

/// Reads the authorities that the nodes trust from the first server that answers. This works without the
/// authority's key, which only some operators have.
async fn trusted_authorities(
    session: &Session,
    inventory: &Inventory,
    name: &ClusterName,
) -> Result<String, CommandError> {
    let mut error =
        CommandError::unchanged(&codes::NO_SERVER, format!("no server of {name} has sent its authority"))
            .next(format!("status cluster -n {name}"))
            .exit(Exit::Unreachable);
    for node in inventory.servers_of(name) {
        operation::connect(session, inventory, std::slice::from_ref(&node)).await;
        let answer = read_trust_anchors(&session.fleet, inventory, &node).await;
        operation::pin_learned(session)?;
        match answer {
            Ok(pem) if !pem.is_empty() => return Ok(pem),
            Ok(_) => error = error.cause(format!("{node} is not deployed")),
            Err(reason) => error = error.cause(format!("{node}: {reason}")),
        }
    }
    Err(error)
}

/// Writes the files whose content differs, and returns whether there were any.
fn write_changed_files(session: &Session, directory: &Path, files: &[File]) -> Result<bool, CommandError> {
    let mut has_written = false;
    for (name, text, mode) in files {
        let path = directory.join(name);
        if std::fs::read_to_string(&path).is_ok_and(|present| present == *text) {
            continue;
        }
        has_written = true;
        if session.settings.dry_run {
            session.ui.say(&format!("would write {}", path.display()));
            continue;
        }
        let written = std::fs::create_dir_all(directory)
            .and_then(|()| durable_file::replace(&path, text.as_bytes(), *mode));
        written.map_err(|error| {
            CommandError::new(&codes::FILE_UNWRITABLE, format!("cannot write {}", path.display()))
                .cause(error.to_string())
                .next("name a directory that you can write to")
        })?;
        session.ui.say(&format!("wrote {}", path.display()));
    }
    Ok(has_written)
}
