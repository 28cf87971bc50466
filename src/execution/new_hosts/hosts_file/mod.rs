//! Reads a file of hosts: a plain list, a table with a header, or an Ansible inventory.
//!
//! *Invariant:* a word becomes a host only if it cannot be a comment, a header, a column or a value. Anything
//! ambiguous is refused with its line.

mod ansible;
mod catalogue;
mod inventory_listing;
mod lines;
mod settings;
mod table;
#[cfg(test)]
mod tests;

use std::io::Read as _;
use std::path::Path;

use dkc_base::saved_text;

use self::ansible::Plugin;
use self::catalogue::Catalogue;
use self::inventory_listing::{ALL, InventoryListing};
use super::destination::Destination;
use crate::errors::{CommandError, codes, remedy};

const FILE_MAX_BYTES: usize = 1 << 20;
/// The limit for the JSON of `ansible-inventory --list`.
const LISTING_MAX_BYTES: usize = 16 << 20;

/// Returns the hosts in the file. If `group` is given, returns only the hosts of that group.
pub(crate) fn read_hosts_file(path: &Path, group: Option<&str>) -> Result<Vec<Destination>, CommandError> {
    let name = path.display();
    let bytes = read_limited(path, LISTING_MAX_BYTES).map_err(|error| {
        CommandError::new(&codes::FILE_UNREADABLE, format!("cannot read {name}")).cause(error.to_string())
    })?;
    let invalid = |cause: String| {
        CommandError::usage(format!("{name}: invalid list of hosts"))
            .cause(cause)
            .next("write one host on each line, such as: admin@db1 zone=a")
    };
    let text = text_of(bytes).map_err(invalid)?;
    let listing = match (InventoryListing::parse(&text), Plugin::for_text(&text)) {
        (Some(listing), _) => listing,
        (None, Some(plugin)) => ansible::list(plugin, &text, path)?,
        (None, None) if let Some(group) = group.filter(|group| *group != ALL) => {
            return Err(CommandError::usage(format!("{name} has no group {group} with hosts"))
                .next(remedy::omit("--hosts-group", "omit --hosts-group")));
        }
        (None, None) => return own_format(&text).and_then(Catalogue::destinations).map_err(invalid),
    };
    let choices = listing.groups_with_hosts();
    let problem = match group {
        Some(group) if !choices.contains(&group) => format!("{name} has no group {group} with hosts"),
        None if !listing.is_one_group() => format!("{name} has hosts in separate groups"),
        _ => {
            return listing
                .catalogue(group.unwrap_or(ALL))
                .and_then(Catalogue::destinations)
                .map_err(invalid);
        }
    };
    let error = CommandError::usage(problem).cause(format!("its groups are {}", choices.join(", ")));
    Err(error.next(remedy::set("--hosts-group", choices[0], "choose one with --hosts-group")))
}

/// Reads one byte more than the limit, so that the caller notices a larger file.
fn read_limited(path: &Path, bytes_max: usize) -> std::io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    std::fs::File::open(path)?.take(bytes_max as u64 + 1).read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn text_of(bytes: Vec<u8>) -> Result<String, String> {
    let bytes_max = if bytes.starts_with(b"{") { LISTING_MAX_BYTES } else { FILE_MAX_BYTES };
    if bytes.len() > bytes_max {
        return Err(format!("the file is larger than {} MiB", bytes_max >> 20));
    }
    let text = saved_text::decode(&bytes).map_err(|error| error.to_string())?;
    Ok(text.replace(saved_text::is_like_space, " "))
}

fn own_format(text: &str) -> Result<Catalogue, String> {
    table::read(text).unwrap_or_else(|| lines::read(text))
}
