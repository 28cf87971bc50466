//! `help` lists the verbs by task, or prints the page of one verb or parameter. This module also adds the
//! EXAMPLES and EXIT STATUS sections to every help page.

use dkc_cluster::config::Parameter;

use crate::error::{CommandError, Exit, codes};
use crate::session::Session;

/// List commands by task, or show help for one
#[derive(Debug, clap::Args)]
#[command(
    after_help = "EXAMPLES\n  help\n  help deploy\n  help register cluster\n  help ring servicein\n  help log_level"
)]
pub struct Args {
    /// A command, optionally with its noun or word, or a parameter
    #[arg(value_name = "TOPIC")]
    pub topic: Vec<String>,
}

/// Maximum number of topics that an error message lists. With more, it refers to `help`.
const TOPICS_TOLD_MAX: usize = 20;
const VERB_COLUMNS: usize = 11;

/// The tasks in the order in which an operator meets them. Each lists its verbs with a typical example.
pub(super) const TASKS: &[(&str, &[(&str, &str)])] = &[
    ("Try it", &[("playground", "playground")]),
    (
        "Run in a container",
        &[("serve", "serve --dir data"), ("sidecar", "sidecar --dir /data --token-file token")],
    ),
    (
        "Describe what you want (changes nothing on hosts)",
        &[
            ("register", "register host --user dkc 10.0.0.10 10.0.0.11 10.0.0.12"),
            ("modify", "modify host --user admin 10.0.0.10"),
            ("unregister", "unregister slave --id 0"),
            ("show", "show cluster c0"),
            ("list", "list host"),
            ("history", "history"),
            ("undo", "undo"),
        ],
    ),
    (
        "Install it on the hosts",
        &[
            ("check", "check"),
            ("trust", "trust show"),
            ("deploy", "deploy --dry-run"),
            ("diff", "diff config -n prod"),
            ("apply", "apply cluster.yaml --dry-run"),
            ("resume", "resume"),
        ],
    ),
    (
        "Run it",
        &[
            ("launch", "launch cluster --name c1 --servers 3 --from @rack1"),
            ("start", "start cluster --name c0"),
            ("stop", "stop slave --id 0"),
            ("restart", "restart cluster --name c0 --rolling"),
            ("upgrade", "upgrade -n c0 --dry-run"),
            ("status", "status cluster --short"),
            ("top", "top -n c0"),
            ("web", "web"),
            ("metrics", "metrics -n c0 --no 1"),
            ("prometheus", "prometheus -n c0 --to monitoring"),
            ("ring", "ring allstatus --name c0"),
            ("grow", "grow -n c0 10.0.0.13:8020"),
            ("shrink", "shrink -n c0 --no 3"),
            ("replace", "replace -n c0 --no 2 --address 10.0.0.14:8020"),
            ("rescue", "rescue -n c0 --no 2"),
            ("repair", "repair rebuild -n c0 --tablet 3 --no 2"),
            ("detach", "detach -n c0 --no 3"),
            ("attach", "attach -n c0 --no 3"),
            ("autoscale", "autoscale -n c0 --min 3 --max 9 --spares @pool"),
            ("plan", "plan show -n c0"),
            ("tls", "tls show -n c0"),
            ("authority", "authority export -n c0 --to c0-authority.age"),
            ("token", "token issue -n c0 --namespace sessions"),
            ("userdata", "userdata -n c0 --token FILE"),
            ("join", "join --token FILE"),
            ("fetch", "fetch --follow 10.0.0.10"),
            ("adopt", "adopt slave -n c0 --id 1000000 --host 10.0.0.20"),
            ("logs", "logs --name c0"),
            ("report", "report -n c0"),
            ("symbolize", "symbolize node.log"),
            ("exec", "exec @rack1 -- uptime"),
            ("push", "push @rack1 sysctl.conf /etc/sysctl.d/60-dkc.conf"),
            ("pull", "pull c0 /var/log/syslog logs"),
            ("destroy", "destroy slave --id 0"),
        ],
    ),
    (
        "Use the data",
        &[
            ("data", "data set -n c0 test-key test-value"),
            ("backup", "backup create -n c0 --name before-upgrade"),
            ("restore", "restore -n c1 --backup before-upgrade"),
            ("standby", "standby create -n c0 --as c1 10.1.0.11:8020"),
            ("recover", "recover -n c0 --dry-run"),
            ("bench", "bench -n c0 --clients 64"),
        ],
    ),
    (
        "This shell",
        &[
            ("use", "use cluster c0"),
            ("set", "set output json"),
            ("audit", "audit list"),
            ("lock", "lock show"),
            ("explain", "explain DKC-E0810"),
            ("completion", "completion bash"),
            ("help", "help register cluster"),
            ("quit", "quit"),
        ],
    ),
];

pub async fn run(session: &mut Session, args: Args, mut page: clap::Command) -> Result<(), CommandError> {
    if args.topic.is_empty() {
        session
            .ui
            .data(&session.brief_screen().map_or_else(|| overview(&page), |screen| brief(screen.columns)));
        return Ok(());
    }
    page.build();
    let mut told = None;
    for (at, word) in args.topic.iter().enumerate() {
        match page.find_subcommand(word).cloned() {
            Some(next) => page = next,
            None => {
                let parameter =
                    Parameter::named(&word.to_lowercase()).filter(|_| at == 0).map(about_parameter);
                told = parameter.or_else(|| about_value(&args.topic[..at], &page, word));
                told = told.or_else(|| {
                    crate::legacy_words::advice_for(&args.topic, crate::complete::inventory())
                        .map(|here| format!("here: {here}\n"))
                });
                told.is_some().then_some(()).ok_or_else(|| unknown_topic(word, &page))?;
                break;
            }
        }
    }
    session.ui.data(&told.unwrap_or_else(|| page.render_long_help().to_string()));
    Ok(())
}

/// Returns the help for a parameter, as in `help log_level`.
fn about_parameter(parameter: &'static Parameter) -> String {
    let Parameter { name, explanation, .. } = parameter;
    let default = parameter.spell(&parameter.default_value());
    let (range, change) = (parameter.allowed(), parameter.takes_effect());
    format!(
        "{name}: a parameter of clusters and configuration groups. {explanation}\n\n  \
         default   {default}\n  allowed   {range}\n  changes   {change}\n  \
         to set    modify config -c c0 {name}={default}\n"
    )
}

/// Returns the help for one possible value of a positional argument, as in `help ring servicein`.
fn about_value(topic: &[String], page: &clap::Command, word: &str) -> Option<String> {
    let values = page.get_positionals().flat_map(clap::Arg::get_possible_values);
    let value = values.into_iter().find(|value| value.matches(word, true))?;
    let topic = topic.join(" ");
    let help = value.get_help().map(ToString::to_string).unwrap_or_default();
    Some(format!("{topic} {}: {help}\n\n`help {topic}` shows the options and examples.\n", value.get_name()))
}

fn unknown_topic(word: &str, within: &clap::Command) -> CommandError {
    let topics: Vec<&str> =
        within.get_subcommands().filter(|s| !s.is_hide_set()).map(|s| s.get_name()).collect();
    let near = crate::complete::nearest_after(within, word);
    CommandError::new(&codes::UNKNOWN_COMMAND, format!("no help for '{word}'")).next(match near.is_empty() {
        false => format!("did you mean {}?", near.join(", ")),
        true if topics.is_empty() || topics.len() > TOPICS_TOLD_MAX => "help".into(),
        true => format!("one of {}", topics.join(", ")),
    })
}

/// Lists the verbs by task, compactly enough for one screen.
fn brief(columns: usize) -> String {
    let mut text = String::new();
    for (task, verbs) in TASKS {
        text += &format!("{task}\n");
        for row in verbs.chunks((columns.saturating_sub(2) / VERB_COLUMNS).max(1)) {
            let row: String = row.iter().map(|(verb, _)| format!("{verb:<VERB_COLUMNS$}")).collect();
            text += &format!("  {}\n", row.trim_end());
        }
    }
    text + "\nhelp COMMAND, help PARAMETER: details. help --long: all commands, with examples.\n"
}

/// Lists the verbs by task, each with its summary and an example.
pub fn overview(page: &clap::Command) -> String {
    let about = |verb: &str| {
        let about = page.find_subcommand(verb).and_then(|sub| sub.get_about());
        about.map(|about| about.to_string()).unwrap_or_default()
    };
    let mut text = String::new();
    for (task, verbs) in TASKS {
        text.push_str(&format!("{task}\n"));
        for (verb, example) in *verbs {
            text.push_str(&format!("  {verb:<12} {}\n", about(verb)));
            if example != verb {
                text.push_str(&format!("  {:<12}   {example}\n", ""));
            }
        }
        text.push('\n');
    }
    text.push_str("`help COMMAND` shows its options, more examples and its exit statuses.\n");
    text
}

/// Returns a verb's exit statuses other than 0, 1 and 2.
fn exits_of(verb: &str) -> &'static [Exit] {
    use Exit::*;
    match verb {
        "register" | "unregister" | "modify" | "undo" => &[Unknown, Refused, Busy],
        "show" | "list" => &[Unknown, Unreachable, Interrupted],
        "history" | "use" | "explain" => &[Unknown],
        "exec" | "push" | "pull" | "logs" | "trust" => &[Unknown, NotConfirmed, Unreachable, Interrupted],
        "check" | "deploy" | "apply" | "launch" | "start" | "stop" | "restart" | "destroy" | "resume"
        | "playground" | "grow" | "shrink" | "replace" | "rescue" | "upgrade" | "detach" | "attach"
        | "autoscale" | "plan" | "ring" | "tls" | "token" | "join" | "backup" | "restore" | "standby"
        | "recover" | "repair" => &[
            Unknown,
            Refused,
            NotConfirmed,
            Busy,
            Unreachable,
            PartlyApplied,
            OutcomeUnknown,
            Pending,
            Interrupted,
        ],
        "diff" => &[Unknown, Unreachable, Pending, Interrupted],
        "status" => &[Unknown, Unreachable, Pending, Degraded, NotServing, StatusUnknown, Interrupted],
        "data" => &[Unknown, Refused, NotConfirmed, Unreachable, OutcomeUnknown, Interrupted],
        "bench" => &[Unknown, Unreachable, Interrupted],
        "userdata" => &[Unknown, Refused, Unreachable, Interrupted],
        "adopt" => &[Unknown, Refused, Busy, Unreachable],
        "authority" => &[Unknown, Refused, NotConfirmed, Busy, Unreachable],
        "fetch" | "prometheus" => &[Unknown, Refused, Busy, Unreachable, Pending, Interrupted],
        "report" => &[Unknown, Interrupted],
        "lock" => &[NotConfirmed],
        "dkc" => &Exit::ALL,
        _ => &[],
    }
}

/// Adds the exit statuses after the examples, on this page and on every page below it.
pub fn with_sections(command: clap::Command) -> clap::Command {
    let verb = command.get_name().to_owned();
    let sectioned = add_sections(command, &verb);
    sectioned.mut_subcommands(|sub| {
        let verb = sub.get_name().to_owned();
        let examples = sub.get_after_help().map(|text| text.to_string()).unwrap_or_default();
        add_sections(sub, &verb).mut_subcommands(|noun| {
            let own: Vec<&str> = examples
                .lines()
                .filter(|line| line.trim_start().starts_with(&format!("{verb} {}", noun.get_name())))
                .collect();
            let noun = if own.is_empty() || noun.get_after_help().is_some() {
                noun
            } else {
                noun.after_help(format!("EXAMPLES\n{}", own.join("\n")))
            };
            add_sections(noun, &verb)
        })
    })
}

fn add_sections(command: clap::Command, verb: &str) -> clap::Command {
    let examples = command.get_after_help().map(|text| format!("{text}\n\n")).unwrap_or_default();
    command.after_help(format!("{examples}{}", exit_section(verb)))
}

/// Returns the EXIT STATUS section of a verb's page.
pub fn exit_section(verb: &str) -> String {
    let always = [Exit::Done, Exit::Failed, Exit::Usage];
    let mut exits: Vec<Exit> = always.iter().chain(exits_of(verb)).copied().collect();
    exits.sort();
    exits.dedup();
    let lines = exits.iter().map(|exit| format!("  {:>3}  {}\n", exit.number(), exit.meaning()));
    // These two run a node, and so they also have the daemon's exit statuses.
    let of_node = match verb {
        "serve" | "sidecar" => {
            "   74  a file cannot be read or written\n   78  invalid configuration or token\n"
        }
        _ => "",
    };
    format!("EXIT STATUS\n{}{of_node}", lines.collect::<String>())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn the_overview_has_every_verb_and_no_other() {
        let told: BTreeSet<String> =
            TASKS.iter().flat_map(|(_, verbs)| verbs.iter()).map(|(verb, _)| verb.to_string()).collect();
        let there: BTreeSet<String> = crate::cli::line()
            .get_subcommands()
            .filter(|sub| !sub.is_hide_set())
            .map(|sub| sub.get_name().to_owned())
            .collect();
        assert_eq!(told, there);
    }

    /// Strips the output redirection from an example.
    fn command_of(line: &str) -> String {
        line.trim().split(" > ").next().unwrap_or_default().to_owned()
    }

    /// Commands shown in help must parse.
    #[test]
    fn every_example_is_understood() {
        let overview =
            TASKS.iter().flat_map(|(_, verbs)| verbs.iter()).map(|(_, example)| example.to_string());
        let mut examples: Vec<String> = overview.collect();
        let mut commands = vec![crate::cli::line()];
        while let Some(sub) = commands.pop() {
            commands.extend(sub.get_subcommands().cloned());
            let page = sub.get_after_help().map(|text| text.to_string()).unwrap_or_default();
            let lines =
                page.lines().skip_while(|l| *l != "EXAMPLES").skip(1).take_while(|l| l.starts_with("  "));
            examples.extend(lines.map(command_of));
        }
        for example in examples {
            let words = shlex::split(&example).unwrap();
            assert!(
                crate::cli::parse_line(&words).is_ok(),
                "{example}: {:?}",
                crate::cli::parse_line(&words).err()
            );
        }
    }
}
