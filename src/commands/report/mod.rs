//! `report` writes one archive for a bug report, with the inventory, facts about hosts and nodes, logs and
//! metrics.
//!
//! *Invariant:* every text passes through `secrets::mask` on its way into the archive, and files with private
//! keys are never read.

mod archive;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use archive::Archive;
use dkc_base::ids::HostAddress;
use dkc_base::ordering::Gather;
use dkc_cluster::control::RoleStatus;
use dkc_inventory::model::{Inventory, NodeName};
use dkc_inventory::observed::{HostView, ObservedState};
use dkc_inventory::secrets::MASK;
use dkc_inventory::{check, yaml};
use serde::Serialize;

use super::{logs, metrics};
use crate::errors::{CommandError, codes};
use crate::execution::operation;
use crate::execution::session::Session;
use crate::hosts::observe::Scope;
use crate::ui::{Format, Listing, numbers};
use crate::words::arguments::ClusterNameFilter;
use crate::words::syntax::{Shape, Syntax};

/// Size limit of one file in the archive. A longer file is cut down to its end.
pub(crate) const FILE_MAX_BYTES: usize = 2 * 1024 * 1024;
/// Size limit of all files together, before compression.
pub(crate) const REPORT_MAX_BYTES: usize = 32 * 1024 * 1024;
/// Number of recent audit log entries to include.
const AUDIT_LINES: usize = 500;

/// Collect everything a bug report needs into one archive
///
/// Writes a tar.gz file with the inventory, facts about the hosts, the status, configuration, metrics and
/// logs of the nodes, the results of check, and the end of the audit log. It changes nothing on the hosts.
/// Private keys and your data are not collected, and passwords and tokens are masked. Review the archive
/// before you share it: it contains host names and addresses.
#[derive(Debug, clap::Args)]
#[command(after_help = "EXAMPLES\n  report\n  report -n c0 --to /tmp/c0.tar.gz --lines 5000")]
#[command(add = syntax())]
pub struct Args {
    #[command(flatten)]
    pub of: ClusterNameFilter,
    /// The archive to write; must not exist (default: dkc-report-TIME.tar.gz in this directory)
    #[arg(long, value_name = "FILE")]
    pub to: Option<PathBuf>,
    /// Log lines per node
    #[arg(long, default_value_t = 2_000, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub lines: u32,
}

fn syntax() -> Syntax {
    Syntax::new()
        .verbs("diagnose diag bundle support")
        .main("to", Shape::Any)
        .search("debug sosreport")
        .idiom("support|debug bundle", "")
        .idiom("collect logs|diagnostics", "")
}

#[derive(Serialize)]
struct ReportFile {
    file: String,
    bytes: u64,
    files: usize,
    left_out: Vec<String>,
}

pub(crate) async fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    let path = args.to.clone().unwrap_or_else(default_path);
    if path.exists() {
        let message = format!("report: {} exists", path.display());
        return Err(CommandError::unchanged(&codes::REPORT_FILE, message).next("--to FILE"));
    }
    let inventory = session.inventory()?;
    let (nodes, hosts) = match &args.of.name {
        Some(name) => (inventory.nodes_of(name), operation::cluster_hosts("report", &inventory, name)?),
        None => (inventory.node_names(), inventory.hosts.keys().cloned().gather()),
    };
    let mut archive = Archive::default();
    add_local_info(session, &mut archive);
    let scope =
        Scope { wants_reaches: true, wants_exact_clock: true, ..Scope::of(hosts.clone(), session.timeout()) };
    let (inventory, mut observed) = operation::observe_scope(session, scope).await?;
    remove_key_names(&mut observed);
    add_hosts(&mut archive, &inventory, &observed, &hosts);
    add_nodes(session, &mut archive, &inventory, &observed, &nodes, args.lines).await?;
    write(session, archive, &path)
}

fn default_path() -> PathBuf {
    let time = crate::local::store::now_text().replace([':', '-'], "");
    PathBuf::from(format!("dkc-report-{time}.tar.gz"))
}

/// Adds the local information: version, inventory and audit log.
fn add_local_info(session: &Session, archive: &mut Archive) {
    let text = format!(
        "dkc {}\ntime {}\ncommand {}\nsystem {} {}\n",
        env!("DKC_VERSION"),
        crate::local::store::now_text(),
        session.line,
        std::env::consts::OS,
        std::env::consts::ARCH,
    );
    archive.add("about.txt", &text);
    match session.inventory() {
        Ok(inventory) => archive.add("inventory.yaml", &yaml::to_text(&inventory)),
        Err(error) => archive.add("inventory.error.txt", &error.to_string()),
    }
    let audit = std::fs::read_to_string(session.store.audit_file()).unwrap_or_default();
    let lines: Vec<String> = audit.lines().map(without_keys).collect();
    archive.add("audit.jsonl", &format!("{}\n", lines[lines.len().saturating_sub(AUDIT_LINES)..].join("\n")));
}

/// Masks the arguments of a `data` command in a line of the audit log, because they contain key names.
fn without_keys(line: &str) -> String {
    let Ok(mut entry) = serde_json::from_str::<serde_json::Value>(line) else { return MASK.to_owned() };
    let command = entry["command"].as_str().unwrap_or_default();
    let args: Vec<&str> = command.split(' ').collect();
    if let Some(at) = args.iter().position(|word| *word == "data") {
        entry["command"] = format!("{} {MASK}", args[..args.len().min(at + 2)].join(" ")).into();
    }
    entry.to_string()
}

/// Removes the names of locked keys from the servers' statuses, because they are applications' data.
fn remove_key_names(observed: &mut ObservedState) {
    for view in observed.hosts.values_mut() {
        let HostView::Facts(facts) = view else { continue };
        for status in facts.nodes.values_mut().filter_map(|node| node.status.as_mut()) {
            if let RoleStatus::Server(server) = &mut status.role {
                server.replica_problems.locked_keys.iter_mut().for_each(|locked| locked.keys.clear());
            }
        }
    }
}

fn add_hosts(
    archive: &mut Archive,
    inventory: &Inventory,
    observed: &ObservedState,
    hosts: &BTreeSet<HostAddress>,
) {
    for (host, view) in &observed.hosts {
        match view {
            HostView::Silent { message, .. } => archive.add(&format!("hosts/{host}.silent.txt"), message),
            HostView::Facts(facts) => archive.add(&format!("hosts/{host}.txt"), &format!("{facts:#?}\n")),
        }
    }
    let program = super::deploy::own_program().unwrap_or_default();
    let findings = check::check(inventory, observed, &Default::default(), hosts, &program, &|_| true);
    archive.add("check.txt", &check::text(&findings));
}

async fn add_nodes(
    session: &Session,
    archive: &mut Archive,
    inventory: &Inventory,
    observed: &ObservedState,
    nodes: &[NodeName],
    lines: u32,
) -> Result<(), CommandError> {
    for node in nodes {
        let Some(view) = observed.node(node) else { continue };
        if let Some(text) = &view.config_text {
            archive.add(&format!("nodes/{node}/node.yaml"), text);
        }
        if let Some(status) = &view.status {
            let text = serde_json::to_string_pretty(status).unwrap_or_default();
            archive.add(&format!("nodes/{node}/status.json"), &text);
        }
    }
    let present: Vec<NodeName> = nodes.iter().filter(|node| observed.node(node).is_some()).cloned().collect();
    let read = |node| logs::read(&session.fleet, inventory, node, lines);
    let (logs, failures) = operation::ask_each(session, &present, read).await?;
    for (node, log) in logs {
        archive.add(&format!("nodes/{node}/log.txt"), &format!("{}\n{}\n", log.place, log.lines.join("\n")));
    }
    let running: Vec<NodeName> = present
        .into_iter()
        .filter(|node| observed.node(node).is_some_and(|view| view.is_running()))
        .collect();
    let (metrics, silent) =
        operation::ask_each(session, &running, |node| metrics::fetch(session, inventory, node)).await?;
    metrics.into_iter().for_each(|(node, text)| archive.add(&format!("nodes/{node}/metrics.txt"), &text));
    let failures: Vec<String> = failures.into_iter().chain(silent).collect();
    if !failures.is_empty() {
        archive.add("failures.txt", &failures.join("\n"));
    }
    Ok(())
}

fn write(session: &Session, archive: Archive, path: &Path) -> Result<(), CommandError> {
    let (files, left_out) = (archive.count(), archive.left_out().to_vec());
    let bytes = archive.write(path).map_err(|error| {
        let message = format!("report: {}: {error}", path.display());
        CommandError::new(&codes::REPORT_FILE, message).next("--to FILE")
    })?;
    let file = path.display().to_string();
    if session.settings.output.is_none() {
        session.ui.data_line(&file);
        session.ui.say(&format!(
            "{}, {}; review it before you share it",
            numbers::count(files, "file"),
            numbers::bytes(bytes)
        ));
        left_out.iter().for_each(|name| session.ui.warn(&format!("left out, the report is full: {name}")));
        return Ok(());
    }
    let mut listing = Listing::new(&["file", "bytes", "files", "left out"]);
    let row = vec![file.clone(), bytes.to_string(), files.to_string(), left_out.join(", ")];
    listing.push(row, ReportFile { file, bytes, files, left_out });
    session.show(Format::Table, &listing);
    Ok(())
}
