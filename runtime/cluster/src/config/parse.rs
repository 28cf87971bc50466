//! Parses and validates `node.yaml`. Every error names the file, line and column, because a person may have
//! edited the file.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use super::{NODE_CONFIG_VERSION, NodeConfig, Parameters, Role, ServerRole, SlaveRole};
use crate::ring::{REPLICAS_MAX, SLOTS};

/// The maximum length of a Unix socket's path on Linux, without the terminating zero byte.
const SOCKET_PATH_MAX_BYTES: usize = 107;

/// An error in a configuration file, with its position.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{file}:{line}:{column}: {what}")]
pub struct BadConfig {
    /// The file name that was given to [`NodeConfig::parse`].
    pub file: String,
    /// The line number, counted from 1.
    pub line: usize,
    /// The column number, counted from 1.
    pub column: usize,
    /// A description of the problem and of the accepted values.
    pub what: String,
}

/// A validation error for the value at a path of keys and list indexes.
struct ValidationError {
    path: Vec<PathSegment>,
    message: String,
}

#[derive(Clone)]
enum PathSegment {
    Key(&'static str),
    /// A list index, counted from 0.
    Entry(usize),
}
use PathSegment::{Entry, Key};

fn validation_error(path: &[PathSegment], message: impl Into<String>) -> ValidationError {
    ValidationError { path: path.to_vec(), message: message.into() }
}

impl NodeConfig {
    /// Parses and validates the text of a file. `file_name` is used only in errors.
    pub fn parse(text: &str, file_name: &str) -> Result<NodeConfig, BadConfig> {
        let config: NodeConfig =
            serde_yaml::from_str(text).map_err(|error| shape_error(&error, file_name))?;
        config.check().map_err(|invalid| {
            let (line, column) = locate(text, &invalid.path);
            BadConfig { file: file_name.to_owned(), line, column, what: invalid.message }
        })?;
        Ok(config)
    }

    /// Renders the configuration as YAML. Parsing the result gives the same configuration.
    pub fn to_yaml(&self) -> String {
        serde_yaml::to_string(self).expect("a configuration is numbers and words")
    }

    /// Returns warnings about settings that are valid but probably unintended.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        if let Role::Server(server) = &self.role {
            let servers = self.servers.len();
            if server.is_founder && server.replicas as usize > servers {
                let count_text = if servers == 1 {
                    "is only 1 server".into()
                } else {
                    format!("are only {servers} servers")
                };
                warnings.push(format!(
                    "replicas is {}, but there {count_text}: every server holds all data",
                    server.replicas
                ));
            }
        }
        if self.parameters.retired_cache_bytes.is_some() {
            warnings.push(
                "cache_bytes is ignored: memory_bytes replaces it; the next deploy rewrites the file".into(),
            );
        }
        warnings
    }

    fn check(&self) -> Result<(), ValidationError> {
        if self.version != NODE_CONFIG_VERSION {
            let message =
                format!("version {} is unknown; this program reads {NODE_CONFIG_VERSION}", self.version);
            return Err(validation_error(&[Key("version")], message));
        }
        self.check_servers()?;
        match &self.role {
            Role::Server(server) => self.check_server(server)?,
            Role::Slave(slave) => check_slave(slave)?,
        }
        check_parameters(&self.parameters)
    }

    fn check_servers(&self) -> Result<(), ValidationError> {
        if self.servers.is_empty() {
            return Err(validation_error(&[Key("servers")], "servers is empty: name at least one"));
        }
        let mut seen = BTreeMap::new();
        for (n, server) in self.servers.iter().enumerate() {
            if server.node_id.0 == 0 {
                return Err(validation_error(
                    &[Key("servers"), Entry(n), Key("node_id")],
                    "node_id 0 means 'no node'",
                ));
            }
            let facts = [
                ("number", server.number.to_string()),
                ("node_id", server.node_id.to_string()),
                ("node_uuid", server.node_uuid.to_string()),
                ("address", server.address.to_string()),
            ];
            for (key, value) in facts {
                if let Some(first) = seen.insert((key, value.clone()), n + 1) {
                    let message = format!("{key} {value} is used by server {first} earlier in this list");
                    return Err(validation_error(&[Key("servers"), Entry(n), Key(key)], message));
                }
            }
        }
        Ok(())
    }

    fn check_server(&self, server: &ServerRole) -> Result<(), ValidationError> {
        let at = |key: &'static str, message: String| {
            Err(validation_error(&[Key("role"), Key("server"), Key(key)], message))
        };
        if server.node_id.0 == 0 {
            return at("node_id", "node_id 0 means 'no node'".into());
        }
        if server.tablets == 0 || u32::from(server.tablets) > SLOTS {
            return at("tablets", format!("tablets is {}: 1 to {SLOTS} are possible", server.tablets));
        }
        if !(1..=REPLICAS_MAX).contains(&server.replicas) {
            return at(
                "replicas",
                format!("replicas is {}: 1 to {REPLICAS_MAX} are possible", server.replicas),
            );
        }
        let myself = self.servers.iter().find(|entry| entry.node_uuid == self.node_uuid);
        match myself {
            None if server.is_founder => {
                at("is_founder", "an initial server's node_uuid must be listed in servers".into())
            }
            Some(entry) if entry.node_id != server.node_id => {
                at("node_id", format!("node_id is {}, but servers says {}", server.node_id, entry.node_id))
            }
            Some(entry) if entry.number != server.number => {
                at("number", format!("number is {}, but servers says {}", server.number, entry.number))
            }
            _ => Ok(()),
        }
    }
}

fn check_slave(slave: &SlaveRole) -> Result<(), ValidationError> {
    let mut seen = BTreeMap::new();
    for (n, pair) in slave.pairs.iter().enumerate() {
        let path = [Key("role"), Key("slave"), Key("pairs"), Entry(n), Key("listen")];
        check_listen(&pair.listen, pair.password_sha256.is_some())
            .map_err(|message| validation_error(&path, message))?;
        if let Some(first) = seen.insert(&pair.listen, n + 1) {
            let message = format!("{} is used by pair {first} earlier in this list", pair.listen);
            return Err(validation_error(&path, message));
        }
        if let Some((value, rule)) = pair.fault() {
            return Err(validation_error(&path[..4], format!("{value}: {rule}")));
        }
    }
    Ok(())
}

/// Validates a pair's listen address. A pair without a password does not authenticate applications, so it
/// must be reachable only from the same host.
fn check_listen(listen: &str, has_password: bool) -> Result<(), String> {
    if listen.starts_with('/') {
        let is_short = listen.len() <= SOCKET_PATH_MAX_BYTES;
        return if is_short {
            Ok(())
        } else {
            Err(format!(
                "{listen} is longer than the {SOCKET_PATH_MAX_BYTES} bytes a Unix socket's path may have"
            ))
        };
    }
    let expected = "ADDRESS:PORT on loopback (as in 127.0.0.1:11211), or the absolute path of a Unix socket";
    match listen.parse::<SocketAddr>() {
        Err(_) => Err(format!("{listen} is not {expected}")),
        Ok(address) if address.port() == 0 => {
            Err(format!("{listen} has port 0; applications need a fixed port"))
        }
        Ok(address) if !address.ip().is_loopback() && !has_password => {
            Err(format!("{listen} can be reached from other hosts; without a password, use {expected}"))
        }
        Ok(_) => Ok(()),
    }
}

fn check_parameters(parameters: &Parameters) -> Result<(), ValidationError> {
    parameters.check().map_err(|(name, message)| validation_error(&[Key("parameters"), Key(name)], message))
}

fn shape_error(error: &serde_yaml::Error, file_name: &str) -> BadConfig {
    let (line, column) = error.location().map_or((1, 1), |place| (place.line(), place.column()));
    let text = error.to_string();
    // Remove the position that the library appends, because `BadConfig` prints it as a prefix.
    let message = text.find(" at line ").map_or(text.as_str(), |end| &text[..end]);
    BadConfig { file: file_name.to_owned(), line, column, what: message.to_owned() }
}

/// Returns the line and column, counted from 1, of the value at `path` in block-style YAML.
///
/// If the path cannot be followed to its end, for example into a flow-style list or to a missing key, the
/// position of the last segment that was found is returned.
fn locate(text: &str, path: &[PathSegment]) -> (usize, usize) {
    let lines: Vec<Line> = text.lines().enumerate().filter_map(|(n, raw)| Line::parse(n + 1, raw)).collect();
    let mut found = (1, 1);
    let mut inside: &[Line] = &lines;
    for step in path {
        let Some((place, rest)) = descend(inside, step) else { break };
        (found, inside) = (place, rest);
    }
    found
}

/// A line of the file that is neither blank nor a comment.
#[derive(Clone, Copy)]
struct Line<'a> {
    number: usize,
    /// The number of columns before the text. The dash of a list entry counts as indentation.
    indent: usize,
    is_entry: bool,
    text: &'a str,
}

impl<'a> Line<'a> {
    fn parse(number: usize, raw: &'a str) -> Option<Line<'a>> {
        let text = raw.trim_start();
        if text.is_empty() || text.starts_with('#') {
            return None;
        }
        let indent = raw.len() - text.len();
        match text.strip_prefix("- ") {
            None => Some(Line { number, indent, is_entry: false, text }),
            Some(rest) => {
                let text = rest.trim_start();
                Some(Line { number, indent: raw.len() - text.len(), is_entry: true, text })
            }
        }
    }

    fn is_key(&self, key: &str) -> bool {
        self.text.strip_prefix(key).is_some_and(|rest| rest.trim_start().starts_with(':'))
    }
}

/// Follows one path segment in a block. Returns the position of the key or entry, and the lines of its value.
fn descend<'a, 'b>(block: &'b [Line<'a>], step: &PathSegment) -> Option<((usize, usize), &'b [Line<'a>])> {
    let indent = block.first()?.indent;
    let is_here = |line: &Line| line.indent == indent;
    let start = match step {
        Key(key) => block.iter().position(|line| is_here(line) && line.is_key(key))?,
        Entry(n) => {
            let entries = block.iter().enumerate().filter(|(_, line)| is_here(line) && line.is_entry);
            entries.map(|(at, _)| at).nth(*n)?
        }
    };
    let line = block[start];
    // In YAML, a list's dashes may be at the indentation of its key. The entries still count as part of the
    // key's value, because `indent` includes the dash.
    let (first, ends_at): (usize, fn(&Line, usize) -> bool) = match step {
        Key(_) => (start + 1, |next, indent| next.indent <= indent),
        Entry(_) => (start, |next, indent| next.is_entry && next.indent == indent),
    };
    let length = block[start + 1..].iter().take_while(|next| !ends_at(next, indent)).count();
    Some(((line.number, line.indent + 1), &block[first..start + 1 + length]))
}
