//! Reads a file of hosts: a plain list, a table with a header, or an Ansible inventory in INI or YAML. Each
//! format has a reader that fills a [`Catalogue`].
//!
//! *Invariant:* a word becomes a host only if it cannot be a comment, a header, a column or a value. Anything
//! ambiguous is refused with its line.

mod catalogue;
mod lines;
mod settings;
mod table;
#[cfg(test)]
mod tests;
mod yaml;

use std::collections::BTreeSet;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use dkc_base::saved_text;

use self::catalogue::Catalogue;
use super::destination::Destination;
use crate::errors::{CommandError, codes, remedy};

const FILE_MAX_BYTES: usize = 1 << 20;
/// The endings of the files of variables that Ansible reads.
const ENDINGS: [&str; 4] = ["", ".yml", ".yaml", ".json"];
/// The most levels of directories with such files. The limit stops a link that leads back.
const DEPTH_MAX: usize = 4;

/// Returns the hosts in the file. If `group` is given, returns only the hosts of that group.
pub fn read_hosts_file(path: &Path, group: Option<&str>) -> Result<Vec<Destination>, CommandError> {
    let name = path.display();
    let bytes = read_limited(path).map_err(|error| {
        CommandError::new(&codes::FILE_UNREADABLE, format!("cannot read {name}")).cause(error.to_string())
    })?;
    let invalid = |cause: String| {
        CommandError::usage(format!("{name}: invalid list of hosts"))
            .cause(cause)
            .next("write one host on each line, such as: admin@db1 zone=a")
    };
    let mut catalogue = parse(bytes).map_err(invalid)?;
    if catalogue.has_groups() {
        add_variable_files(&mut catalogue, path.parent().unwrap_or(path));
    }
    let choices = catalogue.groups_with_hosts();
    let problem = match group {
        Some(group) if !choices.contains(&group) => format!("{name} has no group {group} with hosts"),
        None if !catalogue.is_one_group() => format!("{name} has hosts in separate groups"),
        _ => return catalogue.destinations(group).map_err(invalid),
    };
    let error = CommandError::usage(problem).cause(format!("its groups are {}", choices.join(", ")));
    let first = choices.first().copied().unwrap_or(catalogue::ALL);
    Err(error.next(remedy::set("--hosts-group", first, "choose one with --hosts-group")))
}

/// Reads one byte more than the limit, so that the caller notices a larger file.
fn read_limited(path: &Path) -> std::io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    std::fs::File::open(path)?.take(FILE_MAX_BYTES as u64 + 1).read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn parse(bytes: Vec<u8>) -> Result<Catalogue, String> {
    if bytes.len() > FILE_MAX_BYTES {
        return Err(format!("the file is larger than {} MiB", FILE_MAX_BYTES >> 20));
    }
    let text = String::from_utf8(saved_text::plain(bytes)).map_err(|_| "it is not UTF-8 text")?;
    let text = text.replace("\r\n", "\n").replace('\r', "\n").replace(saved_text::is_like_space, " ");
    let catalogue = if yaml::is_yaml(&text) {
        yaml::read(&text)?
    } else {
        table::read(&text).unwrap_or_else(|| lines::read(&text))?
    };
    if catalogue.is_empty() { Err("the file names no host".into()) } else { Ok(catalogue) }
}

/// Adds the variables of the directories `group_vars` and `host_vars` beside an Ansible inventory. A file
/// that is encrypted or invalid is skipped, because most of them have nothing about logins.
fn add_variable_files(catalogue: &mut Catalogue, directory: &Path) {
    catalogue.add_outside_variables(|kind, name| {
        let place = directory.join(kind);
        let mut files = BTreeSet::from(ENDINGS.map(|ending| place.join(format!("{name}{ending}"))));
        add_files_below(&place.join(name), DEPTH_MAX, &mut files);
        let read = |file: &Path| {
            let bytes = read_limited(file).ok().filter(|bytes| bytes.len() <= FILE_MAX_BYTES)?;
            let value = yaml::parse(std::str::from_utf8(&saved_text::plain(bytes)).ok()?).ok()?;
            Some(yaml::variables(&value, &file.display().to_string()))
        };
        files.iter().filter(|file| file.is_file()).filter_map(|file| read(file)).flatten().collect()
    });
}

/// Adds the files that Ansible reads in a directory of variables. It skips hidden files and editors' copies.
fn add_files_below(directory: &Path, depth: usize, files: &mut BTreeSet<PathBuf>) {
    for entry in std::fs::read_dir(directory).into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let ending = name.rfind('.').map_or("", |at| &name[at..]);
        if name.starts_with('.') || name.ends_with('~') || !ENDINGS.contains(&ending) {
            continue;
        }
        if ending.is_empty() && depth > 1 {
            add_files_below(&entry.path(), depth - 1, files);
        }
        files.insert(entry.path());
    }
}
