//! Lets `ansible-inventory` read an inventory.
//!
//! *Invariant:* Ansible runs no script or plugin that comes with the inventory. It sees only a copy of the
//! file, the two directories of variables, and an empty configuration.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};

use super::inventory_listing::InventoryListing;
use super::read_limited;
use crate::errors::CommandError;

/// Limits the memory to 200 MiB, the output to 16 MiB or more, and the time. An inherited limit may be lower.
const RUN: &str = r#"{ ulimit -d 204800; ulimit -f 32768; ulimit -t 20; } 2>/dev/null
exec timeout 60 ansible-inventory --inventory "$1" --list"#;
const MESSAGE_MAX_BYTES: usize = 600;
const NOT_FOUND: i32 = 127;

/// The plugin with which Ansible reads a format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Plugin {
    Ini,
    Yaml,
}

impl Plugin {
    /// Returns `None` if the text is a list or a table of hosts.
    pub(crate) fn for_text(text: &str) -> Option<Plugin> {
        let lines = text.lines().map(|line| line.split('#').next().unwrap_or(line).trim());
        let mut lines =
            lines.filter(|line| !line.is_empty() && !line.starts_with(';') && *line != "---").peekable();
        let first = lines.peek()?.split(' ').next()?;
        if first.starts_with('{') || (first.ends_with(':') && !first.ends_with("::")) {
            return Some(Plugin::Yaml);
        }
        let has_variable =
            |line: &str| line.split_whitespace().any(|it| it.starts_with("ansible_") && it.contains('='));
        lines.any(|line| is_heading(line) || has_variable(line)).then_some(Plugin::Ini)
    }
}

/// An IPv6 address in brackets is no heading.
fn is_heading(line: &str) -> bool {
    let inside = line.strip_prefix('[').and_then(|rest| rest.split_once(']')).map(|(inside, _)| inside);
    inside.is_some_and(|it| {
        it.split_once(':').is_none_or(|(_, kind)| ["hosts", "vars", "children"].contains(&kind))
    })
}

/// Returns the hosts, groups and variables of the inventory at `path`, whose text is given.
pub(crate) fn list(plugin: Plugin, text: &str, path: &Path) -> Result<InventoryListing, CommandError> {
    let name = crate::ui::word(&path.to_string_lossy()).to_string();
    let failure = |cause: String| {
        CommandError::usage(format!("Ansible cannot read the inventory {name}")).cause(cause).next(format!(
            "where Ansible can, save the output of ansible-inventory -i {name} --list, and use that as --hosts-file"
        ))
    };
    if plugin == Plugin::Yaml
        && let Some(((line, _), limit)) = dkc_inventory::yaml_limits::violation(text)
    {
        return Err(failure(format!("line {line}: {limit}")));
    }
    let (status, output, messages) = run(plugin, text, path).map_err(|error| failure(error.to_string()))?;
    let listing = InventoryListing::parse(&output).filter(|listing| status.success() && listing.has_hosts());
    listing.ok_or_else(|| {
        failure(match status.code() {
            Some(NOT_FOUND) => {
                "ansible-inventory is not installed on this machine (package ansible-core)".into()
            }
            Some(0) if messages.is_empty() => "the file names no host".into(),
            _ if messages.is_empty() => "it needs more time or memory than dkc allows".into(),
            _ => messages,
        })
    })
}

/// Returns the program's status, its output, and the start of its messages.
fn run(plugin: Plugin, text: &str, path: &Path) -> io::Result<(ExitStatus, String, String)> {
    let scratch = tempfile::tempdir()?;
    let file = |name: &str| scratch.path().join(name);
    let (plugin, copy) = if plugin == Plugin::Ini { ("ini", "hosts") } else { ("yaml", "hosts.yml") };
    fs::write(file(copy), text)?;
    fs::write(file("ansible.cfg"), "")?;
    for variables in ["group_vars", "host_vars"] {
        std::os::unix::fs::symlink(std::path::absolute(path)?.with_file_name(variables), file(variables))?;
    }
    let status = Command::new("sh")
        .args(["-c", RUN, "dkc"])
        .arg(file(copy))
        .envs([("ANSIBLE_CONFIG", file("ansible.cfg")), ("ANSIBLE_HOME", file("home"))])
        .envs([("ANSIBLE_INVENTORY_ENABLED", plugin), ("ANSIBLE_VARS_ENABLED", "host_group_vars")])
        .envs([("ANSIBLE_INVENTORY_ANY_UNPARSED_IS_FAILED", "1"), ("ANSIBLE_INVENTORY_EXPORT", "0")])
        .envs([("ANSIBLE_NOCOLOR", "1"), ("LC_ALL", "C.UTF-8")])
        .stdin(Stdio::null())
        .stdout(File::create(file("listing"))?)
        .stderr(File::create(file("messages"))?)
        .status()?;
    let read = |name, bytes_max| {
        read_limited(&file(name), bytes_max).map(|it| String::from_utf8_lossy(&it).into_owned())
    };
    let messages =
        read("messages", MESSAGE_MAX_BYTES)?.replace(&*file(copy).to_string_lossy(), &path.to_string_lossy());
    Ok((
        status,
        read("listing", super::LISTING_MAX_BYTES)?,
        Vec::from_iter(messages.split_whitespace()).join(" "),
    ))
}
