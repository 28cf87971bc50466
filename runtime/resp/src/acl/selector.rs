//! Implements a selector, which is one set of permissions for commands, keys and channels. A user has one or
//! more selectors.

use bytes::Bytes;
use dkc_kv::channels::TopicKind;
use dkc_kv::glob::matches;
use dkc_kv::operation::Act;

use super::categories::{Names, command_of, commands_in};
use crate::command::{Request, key_uses};

const SYNTAX: &str = "Syntax error";
const UNKNOWN: &str = "Unknown command or category name in ACL";

/// The permission that a command lacks. Later variants are more specific, and are preferred if several
/// selectors deny a command.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum MissingPermission {
    /// The command is not allowed. The name includes the subcommand.
    Command(&'static str),
    /// The first key that is not allowed.
    Key(Bytes),
    /// The first channel that is not allowed.
    Channel(Bytes),
}

impl MissingPermission {
    /// Returns the kind (`command`, `key` or `channel`) and the name of the denied object.
    pub fn what(&self) -> (&'static str, String) {
        match self {
            MissingPermission::Command(name) => ("command", (*name).to_owned()),
            MissingPermission::Key(key) => ("key", String::from_utf8_lossy(key).into()),
            MissingPermission::Channel(channel) => ("channel", String::from_utf8_lossy(channel).into()),
        }
    }

    /// Returns the error message for the client.
    pub fn words(&self) -> String {
        match self.what() {
            ("command", name) => format!("NOPERM this user has no permissions to run the '{name}' command"),
            (kind, _) => {
                format!("NOPERM this user has no permissions to access one of the {kind}s used as arguments")
            }
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct KeyPattern {
    glob: String,
    reads: bool,
    writes: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Selector {
    /// The command rules since the last `-@all`, as they were given. Categories are not expanded here, so
    /// that they include the commands that later releases add.
    command_rules: Vec<String>,
    commands: Names,
    /// Commands that are allowed with this first argument, as in `+select|1`.
    first_arguments: Vec<(&'static str, String)>,
    keys: Vec<KeyPattern>,
    channels: Vec<String>,
}

fn pattern_after_all_error(kind: &str, target: &str) -> String {
    format!(
        "Adding a pattern after the * pattern (or the 'all{kind}' flag) is not valid and does not have any \
         effect. Try 'reset{kind}' to start with an empty list of {target}"
    )
}

impl Selector {
    pub(crate) fn apply(&mut self, rule: &str) -> Result<(), String> {
        match rule.to_ascii_lowercase().as_str() {
            _ if rule.contains(|letter: char| letter.is_whitespace() || letter == '\0') => {
                return Err(SYNTAX.into());
            }
            "allkeys" | "~*" => self.keys = vec![KeyPattern { glob: "*".into(), reads: true, writes: true }],
            "resetkeys" => self.keys.clear(),
            "allchannels" | "&*" => self.channels = vec!["*".into()],
            "resetchannels" => self.channels.clear(),
            "allcommands" => self.apply_to_commands("+@all")?,
            "nocommands" => self.apply_to_commands("-@all")?,
            lower if rule.starts_with(['+', '-']) => self.apply_to_commands(lower)?,
            _ if rule.starts_with('&') && self.channels == ["*"] => {
                return Err(pattern_after_all_error("channels", "channels"));
            }
            _ if rule.starts_with('&') => {
                if !self.channels.iter().any(|known| *known == rule[1..]) {
                    self.channels.push(rule[1..].into())
                }
            }
            _ => self.add_keys(rule)?,
        }
        Ok(())
    }

    fn add_keys(&mut self, rule: &str) -> Result<(), String> {
        let (access, glob) = rule.split_once('~').ok_or(SYNTAX)?;
        if self.keys_text() == "~*" {
            return Err(pattern_after_all_error("keys", "patterns"));
        }
        let (reads, writes) = match access.to_ascii_lowercase().as_str() {
            "" | "%rw" | "%wr" => (true, true),
            "%r" => (true, false),
            "%w" => (false, true),
            _ => return Err(SYNTAX.into()),
        };

        match self.keys.iter_mut().find(|known| known.glob == glob) {
            Some(known) => (known.reads, known.writes) = (known.reads || reads, known.writes || writes),
            None => self.keys.push(KeyPattern { glob: glob.into(), reads, writes }),
        }
        if self.keys.iter().any(|known| known.glob == "*" && known.reads && known.writes) {
            self.apply("~*")?;
        }
        Ok(())
    }

    fn apply_to_commands(&mut self, rule: &str) -> Result<(), String> {
        let (is_allowed, name, all) = (rule.starts_with('+'), &rule[1..], commands_in("all").ok_or(UNKNOWN)?);
        let named = |name: &str| -> Names {
            all.iter().copied().filter(|known| *known == name || command_of(known) == name).collect()
        };
        let names = match name.strip_prefix('@') {
            Some(category) => commands_in(category).ok_or(UNKNOWN)?.clone(),
            None => named(name),
        };
        self.first_arguments.retain(|(command, _)| !names.contains(command));
        match name.split_once('|') {
            _ if !names.is_empty() && is_allowed => self.commands.extend(names),
            _ if !names.is_empty() => self.commands.retain(|known| !names.contains(known)),
            Some((command, argument))
                if is_allowed
                    && named(command).len() == 1
                    && !argument.is_empty()
                    && !argument.contains('|') =>
            {
                self.first_arguments
                    .extend(named(command).first().map(|command| (*command, argument.to_owned())))
            }
            // Rules that were copied from Redis may name commands that dkc does not have.
            _ if UNSUPPORTED_COMMANDS
                .split(' ')
                .any(|absent| absent == name || absent == command_of(name)) => {}
            _ => return Err(UNKNOWN.into()),
        }
        self.command_rules.retain(|earlier| name != "@all" && earlier[1..] != *name);
        self.command_rules.extend((rule != "-@all").then(|| rule.to_owned()));
        Ok(())
    }

    pub(crate) fn commands_text(&self) -> String {
        let has_all = self.command_rules.first().is_some_and(|first| first == "+@all");
        let rules =
            (!has_all).then_some("-@all").into_iter().chain(self.command_rules.iter().map(String::as_str));
        rules.collect::<Vec<_>>().join(" ")
    }

    pub(crate) fn keys_text(&self) -> String {
        let rule = |known: &KeyPattern| {
            format!(
                "{}~{}",
                match (known.reads, known.writes) {
                    (true, true) => "",
                    (true, false) => "%R",
                    _ => "%W",
                },
                known.glob
            )
        };
        self.keys.iter().map(rule).collect::<Vec<_>>().join(" ")
    }

    pub(crate) fn channels_text(&self) -> String {
        self.channels.iter().map(|glob| format!("&{glob}")).collect::<Vec<_>>().join(" ")
    }

    /// Returns the rules that recreate this selector.
    pub(crate) fn text(&self) -> String {
        let reset = if self.channels == ["*"] { "" } else { "resetchannels" };
        let parts = [&self.keys_text(), reset, &self.channels_text(), &self.commands_text()];
        parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join(" ")
    }

    /// Returns whether a channel is allowed. As in Redis, a pattern subscription must equal one of the rules,
    /// unless all channels are allowed.
    pub(crate) fn allows_channel(&self, kind: TopicKind, name: &[u8]) -> bool {
        self.channels.iter().map(String::as_bytes).any(|glob| {
            if kind == TopicKind::Pattern { glob == b"*" || glob == name } else { matches(glob, name) }
        })
    }

    pub(crate) fn check(
        &self,
        name: &'static str,
        args: &[Bytes],
        request: &Request,
    ) -> Result<(), MissingPermission> {
        let has_argument = |(command, argument): &(&str, String)| {
            *command == name
                && args.get(1).is_some_and(|first| first.eq_ignore_ascii_case(argument.as_bytes()))
        };
        if !self.commands.contains(name) && !self.first_arguments.iter().any(has_argument) {
            return Err(MissingPermission::Command(name));
        }
        for (key, flags) in key_uses(name, request) {
            let (reads, writes) = (flags.contains("access"), !flags.starts_with("RO"));
            if !self.keys.iter().any(|known| {
                known.reads >= reads && known.writes >= writes && matches(known.glob.as_bytes(), key)
            }) {
                return Err(MissingPermission::Key(key.clone()));
            }
        }
        let (kind, channels) = match (request, request.operation().map(|operation| &operation.act)) {
            (_, Some(act))
                if act.has_patterns() && !self.keys.iter().any(|known| known.reads && known.glob == "*") =>
            {
                return Err(MissingPermission::Key("*".into()));
            }
            (_, Some(Act::Publish(message))) => (TopicKind::Channel, std::slice::from_ref(&message.channel)),
            (Request::Subscription(change), _) if !change.is_ending => (change.kind, &change.names[..]),
            _ => return Ok(()),
        };
        channels
            .iter()
            .find(|name| !self.allows_channel(kind, name))
            .map_or(Ok(()), |name| Err(MissingPermission::Channel(name.clone())))
    }
}

/// Redis commands that dkc does not have. Rules that name them are accepted and have no effect.
const UNSUPPORTED_COMMANDS: &str = "acl|load asking bgrewriteaof bgsave cluster config|rewrite debug \
    failover lolwut \
    memory|doctor memory|purge memory|stats migrate module pfdebug pfselftest psync readonly readwrite \
    replconf replicaof save script|debug shutdown slaveof sync";
