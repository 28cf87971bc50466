//! Defines the arguments that commands share: global flags, the target of a command, sizes and times.

use std::time::Duration;

use clap::{Args, ValueEnum};
use dkc_base::ids::{ClusterName, ConfigName, MemberNo, SlaveId};
use dkc_base::units;

use crate::ui::Format;
use crate::words::target::Kind;

/// Maximum length of a command line. The limit also quickly rejects a file that is not a list of commands.
pub(crate) const LINE_MAX_BYTES: usize = 1024 * 1024;
/// Help heading of the flags that every command accepts.
pub(crate) const GLOBAL_OPTIONS_HEADING: &str = "Global options";

/// The type of an argument that must not reach the audit log, a journal or the history file. A function that
/// stores a value or a password takes this type, so that it cannot be called with a public argument.
#[derive(Debug, Clone, derive_more::Deref, derive_more::FromStr)]
#[deref(forward)]
pub struct SecretText(String);

/// Says which values of an argument are secret, as in `#[arg(add = Secret::If(may_have_password))]`.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Secret {
    /// The default for a [`SecretText`].
    Always,
    /// Only the values for which the function returns true.
    If(fn(&str) -> bool),
    /// The argument is a program after `--`. The program's arguments are secret, and its name is not.
    ProgramArguments,
    /// The function selects values, and every word that equals one of them is secret. Use it for an argument
    /// that may have thousands of values, which are too many to locate one by one.
    Among(fn(&[String]) -> Vec<&str>),
}

impl clap::builder::ArgExt for Secret {}

impl Secret {
    /// Returns `None` for a public argument.
    pub(crate) fn of(argument: &clap::Arg) -> Option<Secret> {
        let has_secret_type = argument.get_value_parser().type_id() == std::any::TypeId::of::<SecretText>();
        argument.get::<Secret>().copied().or(has_secret_type.then_some(Secret::Always))
    }
}

/// The namespaces and the cluster that a line names, whichever command it has.
#[derive(Debug, Clone, Default)]
pub struct Mentions {
    pub namespaces: Vec<String>,
    pub cluster: Option<String>,
}

impl Mentions {
    pub fn of(line: &clap::ArgMatches) -> Mentions {
        if let Some((verb, below)) = line.subcommand() {
            // These verbs choose between a namespace's two forms themselves.
            return if ["register", "modify"].contains(&verb) {
                Mentions::default()
            } else {
                Mentions::of(below)
            };
        }
        let words = |argument| {
            line.try_get_raw(argument)
                .into_iter()
                .flatten()
                .flatten()
                .map(|word| word.to_string_lossy().into())
        };
        Mentions { namespaces: words("namespace").collect(), cluster: words(CLUSTER).next() }
    }
}

/// Flags that any command accepts, from the OS shell and at the prompt.
#[derive(Debug, Clone, Default, Args)]
pub struct Settings {
    /// Output format: table, yaml, json or jsonl (default: depends on the command)
    #[arg(short = 'o', long = "output", global = true, value_name = "FORMAT", hide_possible_values = true,
        help_heading = GLOBAL_OPTIONS_HEADING)]
    pub output: Option<Format>,
    /// Apply without asking (not enough for a plan that loses data)
    #[arg(short = 'y', long, global = true, help_heading = GLOBAL_OPTIONS_HEADING)]
    pub yes: bool,
    /// Confirmation word for a plan that loses data, such as c0@g42
    #[arg(long, global = true, value_name = "WORD", help_heading = GLOBAL_OPTIONS_HEADING)]
    pub confirm: Option<String>,
    /// Run all checks and show the plan; change nothing
    #[arg(long, global = true, help_heading = GLOBAL_OPTIONS_HEADING)]
    pub dry_run: bool,
    /// With --dry-run: exit 10 when changes are pending
    #[arg(long, global = true, help_heading = GLOBAL_OPTIONS_HEADING)]
    pub exit_code: bool,
    /// Show full details, such as every step of a plan and all facts about a node
    #[arg(long, global = true, help_heading = GLOBAL_OPTIONS_HEADING)]
    pub long: bool,
    /// Timeout per host reply, such as 5s or 500ms
    #[arg(long, global = true, value_name = "TIME", value_parser = parse_duration, help_heading = GLOBAL_OPTIONS_HEADING)]
    pub timeout: Option<Duration>,
    /// Refuse a change that lacks its target or is not in full form, like DKC_STRICT=1
    // It applies before the line is parsed, so ask `Ui::is_strict` instead of this field.
    #[arg(long, global = true, help_heading = GLOBAL_OPTIONS_HEADING)]
    pub strict: bool,
    /// Install nodes although the checks of their hosts and network fail
    // Any plan may install a node. The refusal names this option, so the help pages do not repeat it.
    #[arg(long, global = true, hide = true, help_heading = GLOBAL_OPTIONS_HEADING)]
    pub skip_checks: bool,
}

/// Parses a switch in its usual spellings, such as `on`, `true`, `1` and `no`.
pub(crate) fn parse_switch(word: &str) -> Result<bool, String> {
    match word.to_lowercase().as_str() {
        "on" | "true" | "yes" | "1" => Ok(true),
        "off" | "false" | "no" | "0" => Ok(false),
        _ => Err("expected on or off".into()),
    }
}

impl Settings {
    /// Returns these settings overridden by a line's own flags. `--yes` and `--confirm` apply to one line
    /// only, unless the program was started with them.
    pub(crate) fn overlaid(&self, line: &Settings) -> Settings {
        Settings {
            output: line.output.or(self.output),
            yes: line.yes || self.yes,
            confirm: line.confirm.clone().or_else(|| self.confirm.clone()),
            dry_run: line.dry_run || self.dry_run,
            exit_code: line.exit_code || self.exit_code,
            long: line.long || self.long,
            timeout: line.timeout.or(self.timeout),
            strict: line.strict || self.strict,
            skip_checks: line.skip_checks || self.skip_checks,
        }
    }
}

/// The nouns of commands about hosts and nodes. `css` and `memcache` are the ancestor's words.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Noun {
    /// Hosts
    Host,
    /// Clusters and their servers
    #[value(alias = "css")]
    Cluster,
    /// Slaves
    #[value(alias = "memcache")]
    Slave,
}

impl Noun {
    pub(crate) fn kind(self) -> Kind {
        match self {
            Noun::Host => Kind::Host,
            Noun::Cluster => Kind::Cluster,
            Noun::Slave => Kind::Slave,
        }
    }

    pub fn word(self) -> &'static str {
        match self {
            Noun::Host => "host",
            Noun::Cluster => "cluster",
            Noun::Slave => "slave",
        }
    }
}

// The next four structs define `-n`, which names the cluster of a command. A verb flattens one of them into
// its arguments, and can replace the help text with `#[command(mut_arg(CLUSTER, |arg| arg.help(...)))]`. They
// have no doc comments, because clap would use those as the description of the verb.

/// Name of the argument `-n`, for `mut_arg`.
pub(crate) const CLUSTER: &str = "name";

// An optional cluster name, which defaults to the cluster in use.
#[derive(Debug, Clone, Args)]
pub struct OptionalCluster {
    /// Cluster name (default: the one chosen with use, or the only one)
    #[arg(short = 'n', long = "name", value_name = "NAME", aliases = ["cluster", "css"],
        add = crate::words::complete::clusters())]
    pub name: Option<ClusterName>,
}

// A required cluster name, for commands where the wrong cluster would lose data.
#[derive(Debug, Clone, Args)]
pub struct NamedCluster {
    /// Cluster name; required, the cluster chosen with use does not apply
    #[arg(short = 'n', long = "name", value_name = "NAME", aliases = ["cluster", "css"],
        add = crate::words::complete::clusters())]
    pub name: ClusterName,
}

// An optional cluster name that filters the output.
#[derive(Debug, Clone, Args)]
pub struct ClusterNameFilter {
    /// Only this cluster
    #[arg(short = 'n', long = "name", value_name = "NAME", aliases = ["cluster", "css"],
        add = crate::words::complete::clusters())]
    pub name: Option<ClusterName>,
}

// The name of a new cluster. It has no tab completion.
#[derive(Debug, Clone, Args)]
pub struct NewCluster {
    /// Cluster name
    #[arg(short = 'n', long = "name", value_name = "NAME", aliases = ["cluster", "css"])]
    pub name: ClusterName,
}

// The replica count, tablet count and parameters of a new cluster.
#[derive(Debug, Clone, Args)]
pub struct NewClusterSettings {
    /// Number of replicas (default: 3; with fewer servers, every server holds all data)
    #[arg(long, value_name = "COUNT")]
    pub replicas: Option<u32>,
    /// Initial number of tablets (default: 3 for up to 3 servers, otherwise twice the number of servers, and
    /// more on hosts with many cores). grow splits tablets as needed, and ring split does it by hand
    #[arg(long, value_name = "COUNT")]
    pub tablets: Option<u16>,
    /// Attach a configuration group, or set a parameter for this cluster only, such as memory_bytes=2GiB;
    /// repeatable
    #[arg(long, value_name = "NAME|KEY=VALUE", add = crate::words::complete::configs_and_parameters())]
    pub config: Vec<String>,
}

/// Name of the argument `-n` of commands about configuration groups.
pub(crate) const CONFIG: &str = "config";

/// A configuration group.
#[derive(Debug, Clone, Args)]
pub struct NamedConfig {
    /// Name of the configuration group
    #[arg(id = CONFIG, short = 'n', long = "name", value_name = "NAME", add = crate::words::complete::configs())]
    pub name: ConfigName,
}

/// A configuration group, or one cluster.
#[derive(Debug, Clone, Args)]
pub struct ConfigOrCluster {
    /// Name of a configuration group
    #[arg(id = CONFIG, short = 'n', long = "name", value_name = "NAME", add = crate::words::complete::configs())]
    pub name: Option<ConfigName>,
    /// One cluster instead (default: the one chosen with use, or the only one)
    #[arg(short = 'c', long, value_name = "CLUSTER", alias = "css", conflicts_with = CONFIG,
        add = crate::words::complete::clusters())]
    pub cluster: Option<ClusterName>,
}

/// The target of a command that shows or changes parameters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ConfigTarget {
    /// A configuration group, and all clusters that are attached to it.
    Config(ConfigName),
    /// One cluster.
    Cluster(ClusterName),
}

/// A cluster, or some of its servers.
#[derive(Debug, Clone, Args)]
pub struct ClusterTarget {
    #[command(flatten)]
    pub of: OptionalCluster,
    /// Only this member; repeatable
    #[arg(short = 'N', long = "no", value_name = "NO", add = crate::words::complete::members())]
    pub no: Vec<MemberNo>,
}

/// Nodes to be asked, one or several.
#[derive(Debug, Clone, Args)]
pub struct NodeTarget {
    #[command(flatten)]
    pub of: OptionalCluster,
    /// Only this member
    #[arg(short = 'N', long = "no", value_name = "NO", add = crate::words::complete::members())]
    pub no: Vec<MemberNo>,
    /// Show slaves instead of servers
    #[arg(long, value_name = "ID", add = crate::words::complete::slaves())]
    pub id: Vec<SlaveId>,
}

/// Slaves by their ids.
#[derive(Debug, Clone, Args)]
pub struct SlaveTarget {
    /// The slave's id; repeatable (default: all slaves)
    #[arg(long, value_name = "ID", add = crate::words::complete::slaves())]
    pub id: Vec<SlaveId>,
}

/// Parses a size such as `64MiB` or `1.5GB`, or a plain number of bytes.
pub(crate) fn parse_size(word: &str) -> Result<u64, String> {
    units::parse_size(word).map_err(|error| error.to_string())
}

/// Parses a duration such as `5s`, `500ms`, `2m` or `1h 30m`, or a plain number of seconds.
pub(crate) fn parse_duration(word: &str) -> Result<Duration, String> {
    units::parse_unambiguous_time(word, Duration::from_secs(1)).map_err(|error| error.to_string())
}

/// Parses a key's time to live. Zero is refused: it means "never" in memcached, but here the key would expire
/// at once.
pub(crate) fn parse_time_to_live(word: &str) -> Result<Duration, String> {
    match parse_duration(word)? {
        time if time.as_millis() == 0 => Err("the key would expire at once; omit the time to keep it".into()),
        time => Ok(time),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ttl_that_would_expire_a_key_at_once_is_refused() {
        assert_eq!(parse_time_to_live("1ms"), Ok(Duration::from_millis(1)));
        for word in ["0", "0s", "999us", "-1"] {
            assert!(parse_time_to_live(word).is_err(), "{word}");
        }
    }

    #[test]
    fn a_capital_m_is_refused_with_the_spellings_of_minutes_and_months() {
        let refusal = parse_time_to_live("5M").unwrap_err();
        assert!(refusal.contains("5m)") && refusal.contains("5months"), "{refusal}");
    }

    #[test]
    fn every_time_that_humantime_accepts_keeps_its_meaning() {
        let units = "nanos nsec ns usec us µs millis msec ms seconds second secs sec s minutes minute min mins m \
                     hours hour hr hrs h days day d weeks week wk wks w months month M years year yr yrs y";
        let numbers = ["0", "7", "007", " 1 000 ", "1.5", "0.025", "2. 50", "18446744073709551615"];
        let terms = units.split(' ').flat_map(|unit| numbers.map(|number| format!("{number}{unit}")));
        let mut compared = 0;
        for word in terms.flat_map(|term| ["", " ", "30s", " 2M 1ns"].map(|rest| format!("{term}{rest}"))) {
            if let Ok(before) = humantime::parse_duration(&word) {
                assert_eq!(parse_duration(&word.replace('M', "months")), Ok(before), "{word}");
                assert_eq!(parse_duration(&word).is_err(), word.contains('M'), "{word}");
                compared += 1;
            }
        }
        assert!(compared > 1_000, "{compared}");
    }

    #[test]
    fn a_time_has_a_unit_or_is_in_seconds() {
        let table = [
            ("5", Some(5_000)),
            ("5s", Some(5_000)),
            ("500ms", Some(500)),
            ("2m", Some(120_000)),
            ("1h30m", Some(5_400_000)),
        ];
        for (word, want) in table {
            assert_eq!(parse_duration(word).ok().map(|d| d.as_millis()), want, "{word}");
        }
        for word in ["", "s", "5 parsecs", "-1", "99999999999999999999s"] {
            assert!(parse_duration(word).is_err(), "{word}");
        }
    }
}
