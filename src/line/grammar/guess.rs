//! Makes the guessed lines that errors offer.
//!
//! *Invariant:* a line with guessed targets is offered only in a form that changes nothing.

use dkc_base::ids::HostAddress;
use dkc_inventory::model::Inventory;

use super::{Context, Words, join_words, read_suggested_line, tree};
use crate::line::cli::parse_line;
use crate::words::spellings::{DANGEROUS_OPTIONS, has};
use crate::words::syntax::{Mark, Syntax};

/// The cluster and the hosts in the examples of help pages.
const EXAMPLE_CLUSTER: &str = "c0";
const EXAMPLE_NETWORK: &str = "10.";

/// Returns whether a command or an option can lose data or skip a question.
pub(crate) fn is_dangerous(word: &str) -> bool {
    let mut named = tree::commands().filter(|(_, command)| command.get_name() == word);
    has(DANGEROUS_OPTIONS, word)
        || named.any(|(_, command)| Syntax::of(command).marks.contains(&Mark::Dangerous))
}

/// Returns whether a command or an option can neither lose data nor skip a question or a check.
pub(crate) fn is_harmless(word: &str) -> bool {
    !is_dangerous(word) && !word.starts_with("--allow")
}

/// Returns whether a server was removed from the host, which is then quite likely dead.
pub(crate) fn has_had_server(inventory: &Inventory, host: &HostAddress) -> bool {
    inventory.clusters.values().flat_map(|it| &it.removed).any(|server| server.address.host == *host)
}

/// Returns a registered host that has never had a server, and has no slave.
pub(crate) fn spare_host(context: &Context) -> Option<String> {
    let inventory = &context.inventory;
    inventory
        .hosts
        .keys()
        .find(|host| inventory.nodes_on(host).is_empty() && !has_had_server(inventory, host))
        .map(ToString::to_string)
}

/// Gives an example the operator's cluster. Returns `None` if it also has other names of the manual.
pub(crate) fn with_operator_cluster(mut line: Words, context: &Context) -> Option<Words> {
    let own = context.likely_cluster();
    for word in line.iter_mut().filter(|word| *word == EXAMPLE_CLUSTER) {
        *word = own?.to_string();
    }
    let is_placeholder =
        |word: &String| word.starts_with(EXAMPLE_NETWORK) || word.contains('@') || word.starts_with('>');
    let is_registered = |name: &String| context.resolver().is_name(name) || context.is_config(name);
    let names_unregistered = line.windows(2).any(|two| two[0] == "-n" && !is_registered(&two[1]));
    (!line.iter().any(is_placeholder) && !names_unregistered).then_some(line)
}

/// Returns a guessed line in a form that changes nothing, or `None` if it is invalid or has no such form.
pub(crate) fn as_dry_run(mut line: Words, context: &Context) -> Option<String> {
    let full = read_suggested_line(&line, context)?;
    if !full.iter().all(|words| tree::only_reads(words)) && !line.iter().any(|word| word == "--dry-run") {
        full.iter()
            .all(|words| parse_line(words).is_ok_and(|item| item.command.has_dry_run()))
            .then_some(())?;
        let end = line.iter().position(|word| word == "--").unwrap_or(line.len());
        line.insert(end, "--dry-run".into());
    }
    Some(join_words(&line))
}
