//! `pull` copies a file from several hosts to this machine, into one directory per host.

use std::path::Path;

use super::push::{report, split};
use crate::errors::CommandError;
use crate::execution::operation;
use crate::execution::session::Session;
use crate::hosts::fleet::{Host, OnBytes};
use crate::ui::Transfers;
use crate::words::syntax::{Context, Mark, Outline, Syntax};

/// Copy a file from hosts
///
/// Each host's file is saved in DIR/HOST with its name and mode. It appears only when the copy is complete,
/// and replaces any existing file. A growing log is copied up to the size it had at the start.
#[derive(Debug, clap::Args)]
#[command(
    override_usage = "pull [OPTIONS] <SELECTOR>... <FILE> <DIR>",
    after_help = "EXAMPLES\n  pull c0 /var/log/syslog logs\n  pull @rack1 10.0.0.14 /etc/chrony/chrony.conf /tmp/chrony -o json"
)]
#[command(add = Syntax::new().verbs("download").prepare(with_scp_path).search("cp scp").mark(Mark::NotOnPage))]
pub struct Args {
    /// Hosts, groups, clusters, servers or slaves; then the file on the hosts, and the directory
    /// here
    #[arg(required = true, num_args = 3.., value_name = "SELECTOR FILE DIR", add = crate::words::complete::selectors())]
    pub words: Vec<String>,
}

pub(crate) async fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    let (selectors, [file, dir]) = split(&args.words)?;
    let inventory = session.inventory()?;
    let is_dry = session.settings.dry_run;
    let transfers = Transfers::new(&session.ui, session.settings.output);
    let pull = async |host: Host| {
        let into = Path::new(dir).join(host.address().as_str());
        let (path, bytes) = if is_dry {
            let name = Path::new(file).file_name().unwrap_or_default();
            (into.join(name), host.pull_bytes(file).await?)
        } else {
            let pull = async |on_bytes: OnBytes<'_>| host.pull(file, &into, on_bytes).await;
            transfers.show(host.address().as_str(), pull).await?
        };
        Ok((path.display().to_string(), bytes))
    };
    let copied = operation::on_each_host(session, &inventory, selectors, pull).await?;
    drop(transfers);
    report(session, "pull", copied)
}

/// Reads `pull HOST:PATH DIR`, as scp does.
fn with_scp_path(mut outline: Outline, context: &Context) -> Result<Vec<Outline>, CommandError> {
    if let [remote, dir] = &outline.bare[..]
        && let Some((host, path)) =
            remote.split_once(':').filter(|(host, _)| context.resolver().is_name(host))
    {
        outline.bare = vec![host.into(), path.into(), dir.clone()];
    }
    Ok(vec![outline])
}
