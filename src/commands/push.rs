//! `push` copies a local file to several hosts.

use std::path::Path;

use serde::Serialize;

use crate::errors::{CommandError, codes};
use crate::execution::operation::{self, HostResults};
use crate::execution::session::Session;
use crate::hosts::fleet::copy::LocalFile;
use crate::hosts::fleet::{Host, OnBytes};
use crate::ui::{Listing, Transfers};
use crate::words::syntax::{Context, Mark, Outline, Syntax};

/// Copy a file to hosts
///
/// The file keeps its mode and belongs to the login user. It appears only when the copy is complete, and
/// replaces any existing file. If DEST is a directory on a host, the file is copied into it.
#[derive(Debug, clap::Args)]
#[command(
    override_usage = "push [OPTIONS] <SELECTOR>... <FILE> <DEST>",
    after_help = "EXAMPLES\n  push 10.0.0.10 chrony.conf /tmp\n  push @rack1 c0/2 sysctl.conf /etc/sysctl.d/60-dkc.conf\n  push c0 big.tar /var/tmp --dry-run"
)]
#[command(add = Syntax::new().verbs("upload").prepare(with_scp_path).search("cp scp").mark(Mark::NotOnPage))]
pub struct Args {
    /// Hosts, groups, clusters, servers or slaves; then the file here, and its path on the hosts
    #[arg(required = true, num_args = 3.., value_name = "SELECTOR FILE DEST", add = crate::words::complete::selectors())]
    pub words: Vec<String>,
}

pub(crate) async fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    let (selectors, [file, to]) = split(&args.words)?;
    let inventory = session.inventory()?;
    let file = read(file)?;
    let is_dry = session.settings.dry_run;
    let transfers = Transfers::new(&session.ui, session.settings.output);
    let push = async |host: Host| {
        let path = if is_dry {
            host.push_place(&file, to).await?
        } else {
            let push = async |on_bytes: OnBytes<'_>| host.push(&file, to, on_bytes).await;
            transfers.show(host.address().as_str(), push).await?
        };
        Ok((path, file.bytes))
    };
    let copied = operation::on_each_host(session, &inventory, selectors, push).await?;
    drop(transfers);
    report(session, "push", copied)
}

/// Splits the arguments into host selectors and the two paths at the end.
pub(crate) fn split(args: &[String]) -> Result<(&[String], [&str; 2]), CommandError> {
    match args {
        [selectors @ .., first, second] if !selectors.is_empty() => Ok((selectors, [first, second])),
        _ => Err(CommandError::usage("it takes at least one host and two paths")),
    }
}

fn read(file: &str) -> Result<LocalFile, CommandError> {
    LocalFile::read(Path::new(file)).map_err(|error| {
        CommandError::unchanged(&codes::FILE_UNREADABLE, format!("cannot push {file}"))
            .cause(error.to_string())
    })
}

#[derive(Serialize)]
struct CopyRow {
    host: String,
    path: String,
    bytes: u64,
}

/// Prints the destination of each copy, and returns an error if any host failed.
pub(crate) fn report(
    session: &Session,
    verb: &str,
    mut copied: HostResults<(String, u64)>,
) -> Result<(), CommandError> {
    let mut listing = Listing::new(&["host", "path", "bytes"]);
    for (host, (path, bytes)) in std::mem::take(&mut copied.said) {
        if session.settings.output.is_none() {
            let would = if session.settings.dry_run { "would write " } else { "" };
            session.ui.data_line(&format!("{host}: {would}{path}"));
        }
        listing.add(CopyRow { host: host.to_string(), path, bytes }, &[]);
    }
    session.show_if_requested(&listing);
    copied.ended(verb, &codes::COPY_FAILED)
}

/// Reads `push FILE HOST:PATH`, as scp does.
fn with_scp_path(mut outline: Outline, context: &Context) -> Result<Vec<Outline>, CommandError> {
    if let [file, remote] = &outline.bare[..]
        && let Some((host, path)) =
            remote.split_once(':').filter(|(host, _)| context.resolver().is_name(host))
    {
        outline.bare = vec![host.into(), file.clone(), path.into()];
    }
    Ok(vec![outline])
}
