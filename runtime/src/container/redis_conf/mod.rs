//! Translates the arguments of `redis-server` into the settings of `serve`.
//!
//! *Invariant:* a directive is applied, refused, or reported as having no effect. No message repeats the
//! values of a directive, because a password may be among them.

mod image;
mod syntax;
#[cfg(test)]
mod tests;
mod unsupported;

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs::File;
use std::io::Read;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use dkc_base::ordering::{Gather, Order};
use dkc_cluster::config::{DATABASES, Parameter, PasswordHash, Setting};
use dkc_resp::acl::User;
use dkc_resp::units::size_bytes;
pub(crate) use image::{Variables, check_dir, check_mounts};
use syntax::Directive;
pub use unsupported::is_tuning_directive;

const FILE_MAX_BYTES: u64 = 4 << 20;
/// The smallest quota.
const MAXMEMORY_MIN_BYTES: u64 = 1_000_000;
/// The directives that name Redis's data files, with their defaults. The append-only files come first.
const DATA_FILES: [(&str, &str); 3] =
    [("appenddirname", "appendonlydir"), ("appendfilename", "appendonly.aof"), ("dbfilename", "dump.rdb")];
/// The directives that add to earlier ones of the same name, instead of replacing them.
const CUMULATIVE: [&str; 5] = ["include", "loadmodule", "rename-command", "sentinel", "user"];
/// The modules that come with Redis 8. They add only commands, so a store without them is still safe.
const BUNDLED_MODULES: [&str; 4] = ["redisbloom.so", "redisearch.so", "redistimeseries.so", "rejson.so"];
/// The most levels of `include`. The limit stops a file that includes itself.
const INCLUDE_DEPTH_MAX: usize = 16;
/// The most directives without effect that a note names.
const NAMED_MAX: usize = 8;

/// An address of the directive `bind`.
#[derive(Debug, PartialEq)]
pub(crate) struct BindAddress {
    pub ip: IpAddr,
    /// Whether to skip the address if this host does not have it.
    pub is_optional: bool,
}

/// The settings that a `redis.conf` and the options after it ask for.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct RedisConf {
    /// Whether the user has configured `serve` as a Redis, with a file or any setting of Redis. The settings
    /// `bind`, `protected-mode` and `timeout` do not count.
    pub is_given: bool,
    pub port: Option<u16>,
    pub bind: Vec<BindAddress>,
    pub password: Option<PasswordHash>,
    /// Whether only loopback may be served without a password.
    pub is_protected: bool,
    /// Whether a store without a password is refused.
    pub requires_password: bool,
    pub dir: Option<PathBuf>,
    pub connections_max: Option<u32>,
    /// The commands that `rename-command` disables, in lower case.
    pub disabled_commands: Vec<String>,
    /// The password that a `user default` line sets.
    user_password: Option<PasswordHash>,
    maxmemory_bytes: u64,
    /// The policy of the quotas, if they evict keys.
    eviction: Option<&'static str>,
    is_append_only: Option<bool>,
    /// The names of the data files, by directive.
    data_files: BTreeMap<String, PathBuf>,
    differences: BTreeSet<&'static str>,
    without_effect: BTreeSet<String>,
}

impl RedisConf {
    /// Reads `[FILE] [--NAME VALUE...]...`. A later directive replaces an earlier one. In the image, its
    /// `variables` come between the file and the options.
    pub(crate) fn read(words: &[String], variables: Option<Variables<'_>>) -> Result<RedisConf, String> {
        let path = words.first().filter(|word| !word.starts_with('-'));
        // Redis is protected by default, but its images are not.
        let mut directives = match variables {
            Some(_) => Vec::new(),
            None => syntax::parse_options(&["--protected-mode=yes".into()])?,
        };
        if let Some(path) = path {
            directives.extend(syntax::parse_file(path, &read_file(path)?)?);
        }
        directives.extend(variables.map(image::directives).transpose()?.into_iter().flatten());
        directives.extend(syntax::parse_options(&words[usize::from(path.is_some())..])?);
        let mut conf = RedisConf::from_directives(&with_includes(directives, 0)?)?;
        conf.is_given |= path.is_some();
        conf.requires_password = variables.is_some_and(image::requires_password);
        Ok(conf)
    }

    /// Applies the directives. The error has one line for each refused one.
    fn from_directives(directives: &[Directive]) -> Result<RedisConf, String> {
        let mut conf = RedisConf::default();
        let last: BTreeMap<&str, usize> = directives.iter().map(|item| item.name.as_str()).zip(0..).gather();
        let mut errors: Vec<String> = (0_usize..)
            .zip(directives)
            .filter(|(at, item)| last[item.name.as_str()] == *at || CUMULATIVE.contains(&item.name.as_str()))
            .filter_map(|(at, item)| {
                let error = conf.apply(item, directives[..at].last()).err()?;
                Some(format!("{}: {error}", item.place))
            })
            .collect();
        conf.password = conf.password.or(conf.user_password);
        if conf.user_password.is_some_and(|password| conf.password != Some(password)) {
            errors.push(
                "requirepass and the line `user default` set different passwords; remove one of them".into(),
            );
        }
        if errors.is_empty() { Ok(conf) } else { Err(errors.join("\n")) }
    }

    fn apply(&mut self, directive: &Directive, previous: Option<&Directive>) -> Result<(), String> {
        let Directive { name, values, .. } = directive;
        let value = String::from_utf8_lossy(&values.join(&b' ')).to_ascii_lowercase();
        let single = match values.as_slice() {
            [only] => Ok(only.as_slice()),
            _ => Err("expected one value; quote it if it is empty or has spaces, or write --NAME=VALUE"),
        };
        self.is_given |= !matches!(name.as_str(), "bind" | "protected-mode" | "timeout");
        match name.as_str() {
            "port" => {
                let port = value.parse::<u16>().ok().filter(|port| *port > 0);
                self.port = Some(port.ok_or("expected a port from 1 to 65535; for none, use --redis off")?);
            }
            "bind" => {
                let all: Option<Vec<_>> = value.split_whitespace().map(bind_address).collect();
                self.bind = all.filter(|all| !all.is_empty()).ok_or("expected IP addresses")?;
            }
            "requirepass" => {
                let password = single?;
                self.password = (!password.is_empty()).then(|| PasswordHash::of(password));
            }
            "protected-mode" => self.is_protected = yes_or_no(&value)?,
            "dir" => self.dir = Some(OsStr::from_bytes(single?).into()),
            "dbfilename" | "appendfilename" | "appenddirname" => {
                self.data_files.insert(name.clone(), OsStr::from_bytes(single?).into());
            }
            "maxclients" => {
                let parameter = Parameter::named("connections_max").expect("it is in the table");
                let is_valid = |count: &u32| parameter.check(&Setting::Number(u64::from(*count))).is_ok();
                let count = value.parse::<u32>().ok().filter(is_valid);
                self.connections_max =
                    Some(count.ok_or_else(|| format!("expected {}", parameter.allowed()))?);
            }
            // `CONFIG REWRITE` adds this line to every file, with the digest of `requirepass` if there is
            // one.
            "user" if default_user_login(&value) == Some("nopass") => {}
            "user" if let Some(digest) = default_user_login(&value).and_then(password_of_rule) => {
                if self.user_password.replace(digest).is_some() {
                    return Err("the default user is defined twice".into());
                }
            }
            "rename-command" if values.len() == 2 && values[1].is_empty() => {
                let command = value.trim_end();
                let is_word = command.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_');
                if !is_word || User::default().with([format!("-{command}").as_str()]).is_err() {
                    return Err("expected the name of a command".into());
                }
                self.disabled_commands.push(command.to_owned());
            }
            // `with_includes` has inserted the file's directives.
            "include" => {}
            "loadmodule" if values.first().is_some_and(|path| is_bundled_module(path)) => {
                self.differences.insert("modules are not loaded, so their commands are unknown");
            }
            "maxmemory" => {
                let bytes = size_bytes(&value).filter(|bytes| !(1..MAXMEMORY_MIN_BYTES).contains(bytes));
                self.maxmemory_bytes = bytes.ok_or("expected 0 or a size of at least 1mb, such as 256mb")?;
            }
            "maxmemory-policy" => self.set_policy(&value)?,
            "databases" if value.parse::<u32>().is_ok_and(|count| (1..=DATABASES).contains(&count)) => {}
            "databases" => {
                return Err(format!("serve has {DATABASES} databases; for more, run a second one"));
            }
            "appendonly" | "save" => {
                if name == "save" {
                    check_save_points(&value)?;
                } else {
                    self.is_append_only = Some(yes_or_no(&value)?);
                }
                self.differences.insert("save and appendonly change nothing: dkc keeps every write on disk");
            }
            _ => {
                unsupported::check(name, &value, directive.has_printable_name(previous))?;
                self.without_effect.insert(name.clone());
            }
        }
        Ok(())
    }

    /// Chooses the policy that may evict the same keys as the given one of Redis.
    fn set_policy(&mut self, policy: &str) -> Result<(), &'static str> {
        let (eviction, difference) = match policy {
            "noeviction" => (None, None),
            "allkeys-lru" => (Some("lru"), None),
            "volatile-ttl" => (Some("ttl"), None),
            "allkeys-lfu" | "allkeys-random" => {
                (Some("lru"), Some("all allkeys policies act as allkeys-lru"))
            }
            "volatile-lru" | "volatile-lfu" | "volatile-random" => {
                (Some("ttl"), Some("all volatile policies act as volatile-ttl"))
            }
            _ => return Err("expected a policy such as noeviction, allkeys-lru or volatile-ttl"),
        };
        self.eviction = eviction;
        self.differences.extend(difference);
        Ok(())
    }

    /// Returns `SIZE:POLICY` for the parameter `quotas`, if there is a limit.
    pub(crate) fn quota(&self) -> Option<String> {
        (self.maxmemory_bytes > 0)
            .then(|| format!("{}:{}", self.maxmemory_bytes, self.eviction.unwrap_or("refuse")))
    }

    /// Returns the data of Redis in this directory. If it has both kinds, `appendonly` must say which is
    /// current.
    pub(crate) fn data_file_in(&self, directory: &Path) -> Result<Option<PathBuf>, String> {
        let [log_directory, log, snapshot] = DATA_FILES.map(|(key, usual)| {
            let name = self.data_files.get(key).map_or(usual.as_ref(), PathBuf::as_path);
            Some(directory.join(name)).filter(|path| name.file_name().is_some() && path.exists())
        });
        match (log_directory.or(log), snapshot, self.is_append_only) {
            (Some(log), Some(snapshot), None) => Err(format!(
                "add --appendonly yes to load {}, or --appendonly no to load {}",
                log.display(),
                snapshot.display()
            )),
            (log, snapshot, Some(true)) => Ok(log.or(snapshot)),
            (log, snapshot, _) => Ok(snapshot.or(log)),
        }
    }

    /// Describes how `serve` differs from a Redis with these settings.
    pub(crate) fn notes(&self) -> Vec<String> {
        let mut notes: Vec<String> = self.differences.iter().copied().map(String::from).collect();
        let names: Vec<&str> = self.without_effect.iter().map(String::as_str).collect();
        match names.len() {
            0 => {}
            1..=NAMED_MAX => notes.push(format!("these settings have no effect: {}", names.join(", "))),
            count => notes.push(format!("{count} settings for tuning, logs and daemons have no effect")),
        }
        notes
    }
}

/// Returns the one rule for logging in, if the rules give the default user every right.
fn default_user_login(rules: &str) -> Option<&str> {
    let rules = rules.split(' ').filter(|rule| !matches!(*rule, "sanitize-payload" | "alldbs"));
    match rules.collect::<Vec<_>>()[..] {
        ["default", "on", login, "~*", "&*", "+@all"] => Some(login),
        _ => None,
    }
}

/// Reads the rule `#DIGEST`.
fn password_of_rule(rule: &str) -> Option<PasswordHash> {
    rule.strip_prefix('#')?.to_owned().try_into().ok()
}

fn is_bundled_module(path: &[u8]) -> bool {
    BUNDLED_MODULES.iter().any(|name| Path::new(OsStr::from_bytes(path)).ends_with(name))
}

/// Inserts the directives of each included file at the place of its `include`.
fn with_includes(directives: Vec<Directive>, depth: usize) -> Result<Vec<Directive>, String> {
    let mut all = Vec::new();
    for directive in directives {
        if directive.name == "include" {
            let at_place = |error: String| format!("{}: {error}", directive.place);
            if depth == INCLUDE_DEPTH_MAX {
                return Err(at_place("too many levels of include".into()));
            }
            for path in included_paths(&directive.values).map_err(at_place)? {
                let text = read_file(&path).map_err(at_place)?;
                all.extend(with_includes(syntax::parse_file(&path, &text)?, depth + 1)?);
            }
        }
        all.push(directive);
    }
    Ok(all)
}

/// Returns the files that an `include` names, in alphabetical order. A pattern may match no file.
fn included_paths(values: &[Vec<u8>]) -> Result<Vec<String>, String> {
    let [pattern] = values else { return Err("expected one path".into()) };
    let pattern = String::from_utf8_lossy(pattern).into_owned();
    let Some((before, end)) = pattern.split_once('*') else { return Ok(vec![pattern]) };
    if end.contains(['*', '/']) || pattern.contains(['?', '[']) {
        return Err("the only supported wildcard is one * in the file's name".into());
    }
    let (directory, start) = before.rsplit_once('/').unwrap_or((".", before));
    let unreadable = |error: std::io::Error| format!("cannot read the directory {directory}/: {error}");
    let entries = match std::fs::read_dir(format!("{directory}/")) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(unreadable)?,
    };
    let mut paths = Vec::new();
    for entry in entries {
        let name = entry.map_err(unreadable)?.file_name().to_string_lossy().into_owned();
        let is_hidden = start.is_empty() && name.starts_with('.');
        if !is_hidden && name.strip_prefix(start).is_some_and(|rest| rest.ends_with(end)) {
            paths.push(format!("{directory}/{name}"));
        }
    }
    paths.order();
    Ok(paths)
}

fn read_file(path: &str) -> Result<Vec<u8>, String> {
    let mut text = Vec::new();
    match File::open(path).and_then(|file| file.take(FILE_MAX_BYTES + 1).read_to_end(&mut text)) {
        Ok(bytes) if bytes as u64 > FILE_MAX_BYTES => Err(format!("{path} is too large for a redis.conf")),
        Ok(_) => Ok(text),
        Err(error) => Err(format!("cannot read the configuration file {path}: {error}")),
    }
}

fn yes_or_no(value: &str) -> Result<bool, &'static str> {
    match value {
        "yes" => Ok(true),
        "no" => Ok(false),
        _ => Err("expected yes or no"),
    }
}

fn check_save_points(value: &str) -> Result<(), &'static str> {
    let numbers: Result<Vec<u64>, _> = value.split_whitespace().map(str::parse).collect();
    // A YAML list passes on the quotes that a shell would remove.
    let is_valid = matches!(value, "\"\"" | "''") || numbers.is_ok_and(|all| all.len().is_multiple_of(2));
    if is_valid { Ok(()) } else { Err("expected \"\" or pairs of numbers, such as 60 1") }
}

fn bind_address(word: &str) -> Option<BindAddress> {
    let ip: IpAddr = match word.strip_prefix('-').unwrap_or(word) {
        "*" => Ipv4Addr::UNSPECIFIED.into(),
        "::*" => Ipv6Addr::UNSPECIFIED.into(),
        "localhost" => Ipv4Addr::LOCALHOST.into(),
        address => address.parse().ok()?,
    };
    Some(BindAddress { ip, is_optional: word.starts_with('-') })
}
