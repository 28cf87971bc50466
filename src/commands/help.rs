//! `help` lists the verbs by task, prints the page of a command, a parameter or a topic, or searches all of
//! them. This module also adds the EXAMPLES and EXIT STATUS sections to every help page.

mod search;

use dkc_base::ordering::Order;
use dkc_cluster::config::Parameter;

pub(crate) use self::search::{best_matches, is_declared, is_mentioned};
use crate::errors::{CommandError, Exit, codes, remedy};
use crate::execution::session::Session;
use crate::words::spellings::{self, has};
use crate::words::syntax::{Form, Mark, Syntax, commands_below};

/// List commands by task, show help for one, or search all help
#[derive(Debug, clap::Args)]
#[command(
    after_help = "EXAMPLES\n  help\n  help deploy\n  help register cluster\n  help ring servicein\n  help log_level\n  help password\n  help accidents\n  help targets"
)]
#[command(add = syntax())]
pub struct Args {
    /// A command, a parameter, a Redis command, accidents, targets, or words to search for
    #[arg(value_name = "TOPIC")]
    pub topic: Vec<String>,
}

fn syntax() -> Syntax {
    Syntax::new()
        .verbs("man")
        .mark(Mark::TakesText)
        .mark(Mark::TakesCommands)
        .search("doc manual apropos")
        .idiom("commands|api-resources", "")
        .idiom("explain cluster|clusters|server|servers|slave|slaves|host|hosts", "targets")
        .refuse("clear|cls", "press Ctrl-L to clear the screen", "help")
}

/// Maximum number of topics that an error message lists. With more, it refers to `help`.
const TOPICS_LISTED_MAX: usize = 20;

/// The pages that are about no single command, with the words that name them.
pub(crate) const TOPICS: [(&str, &str); 2] = [
    ("accidents accident disaster emergency troubleshooting", include_str!("help/accidents.txt")),
    ("targets target selector selectors", include_str!("help/targets.txt")),
];

/// The tasks in the order in which an operator meets them. Each lists its verbs with a typical example.
pub(crate) const TASKS: &[(&str, &[(&str, &str)])] = &[
    (
        "Run on this machine",
        &[
            ("playground", "playground"),
            ("serve", "serve --dir data"),
            ("sidecar", "sidecar --dir /data --token-file token"),
        ],
    ),
    (
        "Create and resize a cluster",
        &[
            ("launch", "launch c0 10.0.0.10 10.0.0.11 10.0.0.12"),
            ("apply", "apply cluster.yaml --dry-run"),
            ("grow", "grow c0 10.0.0.13"),
            ("shrink", "shrink c0 10.0.0.12"),
            ("replace", "replace 10.0.0.12 10.0.0.13"),
            ("autoscale", "autoscale c0 --min 3 --max 9 --spares @pool"),
            ("detach", "detach server 2"),
            ("attach", "attach server 2"),
            ("plan", "plan show c0"),
            ("destroy", "destroy slave 0"),
        ],
    ),
    (
        "Start, stop and upgrade",
        &[
            ("start", "start c0"),
            ("stop", "stop server 1"),
            ("restart", "restart c0 --rolling"),
            ("upgrade", "upgrade c0 --dry-run"),
            ("deploy", "deploy --dry-run"),
            ("ring", "ring tablets c0"),
        ],
    ),
    (
        "Watch",
        &[
            ("status", "status c0"),
            ("top", "top c0"),
            ("logs", "logs 10.0.0.11 --since 1h"),
            ("events", "events c0"),
            ("web", "web"),
            ("metrics", "metrics server 1"),
            ("prometheus", "prometheus c0 --to monitoring"),
            ("bench", "bench c0 --clients 64"),
        ],
    ),
    (
        "Keys and backups",
        &[
            ("data", "data hset user:1 name Ann"),
            ("backup", "backup c0 /mnt/backups"),
            ("restore", "restore -n c1 --backup before-upgrade"),
            ("standby", "standby create c0 --as c1 10.1.0.11:8020"),
        ],
    ),
    (
        "After an accident (help accidents)",
        &[
            ("resume", "resume"),
            ("rescue", "rescue server 2"),
            ("repair", "repair rebuild server 2 --tablet 3"),
            ("recover", "recover c0 --dry-run"),
            ("report", "report c0"),
            ("symbolize", "symbolize node.log"),
        ],
    ),
    (
        "Hosts",
        &[
            ("maintenance", "maintenance reboot c0"),
            ("check", "check"),
            ("trust", "trust show"),
            ("exec", "exec @rack1 -- uptime"),
            ("push", "push @rack1 sysctl.conf /etc/sysctl.d/60-dkc.conf"),
            ("pull", "pull c0 /var/log/syslog logs"),
        ],
    ),
    (
        "The inventory",
        &[
            ("register", "register host dkc@10.0.0.13"),
            ("modify", "modify c0 log_level=debug"),
            ("unregister", "unregister slave 0"),
            ("show", "show c0"),
            ("list", "list hosts"),
            ("diff", "diff c0"),
            ("history", "history"),
            ("undo", "undo"),
            ("fetch", "fetch --follow 10.0.0.10"),
        ],
    ),
    (
        "Access for slaves",
        &[
            ("tls", "tls show c0"),
            ("authority", "authority export c0 --to c0-authority.age"),
            ("token", "token issue c0 --namespace sessions"),
            ("userdata", "userdata c0 --token FILE"),
            ("join", "join --token FILE"),
            ("adopt", "adopt slave -n c0 --id 1000000 --host 10.0.0.20"),
        ],
    ),
    (
        "This shell",
        &[
            ("use", "use c0"),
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

pub(crate) async fn run(
    session: &mut Session,
    args: Args,
    mut page: clap::Command,
) -> Result<(), CommandError> {
    if args.topic.is_empty() {
        session.ui.data(
            &session.brief_screen().map_or_else(|| overview(&page), |screen| short_overview(screen.columns)),
        );
        return Ok(());
    }
    page.build();
    let root = page.clone();
    if let Some((_, command)) = command_of_phrase(&root, &args.topic) {
        session.ui.data(&command.clone().render_long_help().to_string());
        return Ok(());
    }
    let mut shown = None;
    for (at, word) in args.topic.iter().enumerate() {
        match page.find_subcommand(word).cloned() {
            Some(next) => page = next,
            None => {
                let inventory = session.context().inventory;
                let parameter =
                    Parameter::named(&word.to_lowercase()).filter(|_| at == 0).map(parameter_help);
                shown = parameter.or_else(|| value_help(&args.topic[..at], &page, word));
                shown = shown.or_else(|| topic_help(word).filter(|_| at == 0));
                let foreign = crate::words::foreign_settings::explanation(word, &inventory)
                    .filter(|_| at == 0 && shown.is_none());
                let is_below_data = at == 1 && page.get_name() == "data";
                let redis = redis_help(&args.topic[at..]).filter(|_| at == 0 || is_below_data);
                let found = search::results(&root, &args.topic).filter(|_| {
                    shown.is_none() && (!word.starts_with(char::is_uppercase) || redis.is_none())
                });
                shown = shown.or_else(|| {
                    crate::words::legacy_commands::advice_for(&args.topic, &inventory)
                        .map(|legacy_advice| format!("here: {legacy_advice}\n"))
                });
                let parts: Vec<String> = [shown, foreign, redis, found].into_iter().flatten().collect();
                shown = (!parts.is_empty()).then(|| parts.join("\n"));
                shown.is_some().then_some(()).ok_or_else(|| {
                    // A search finds only pages that have all its words.
                    if args.topic.len() == 1 || at > 0 || !is_mentioned(&root, word) {
                        return unknown_topic(word, &page);
                    }
                    CommandError::new(
                        &codes::UNKNOWN_COMMAND,
                        format!("no help has all of '{}'", args.topic.join(" ")),
                    )
                    .next(format!("help {word}"))
                })?;
                break;
            }
        }
    }
    let mut page = only_subcommand(&page).cloned().unwrap_or(page);
    session.ui.data(&shown.unwrap_or_else(|| page.render_long_help().to_string()));
    Ok(())
}

/// Returns the subcommand whose page stands for the verb's, because the verb has no other.
pub(crate) fn only_subcommand(verb: &clap::Command) -> Option<&clap::Command> {
    let default = verb.find_subcommand(Syntax::of(verb).default?)?;
    (verb.get_subcommands().count() == 1).then_some(default)
}

/// Gives the program's page the verbs by task, in the place of one long list.
pub(crate) fn with_tasks(program: clap::Command) -> clap::Command {
    let mut tasks = String::new();
    for (task, verbs) in TASKS {
        tasks += &format!("{task}:\n");
        for (verb, _) in *verbs {
            let about = program.find_subcommand(verb).and_then(clap::Command::get_about);
            tasks += &format!("  {verb:<12} {}\n", about.map(ToString::to_string).unwrap_or_default());
        }
        tasks.push('\n');
    }
    program.help_template(format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{tasks}Options:\n{{options}}{{after-help}}"
    ))
}

/// Puts the verb's typical line before its page.
fn with_short_form(page: clap::Command, verb: &str) -> clap::Command {
    let example =
        TASKS.iter().flat_map(|(_, verbs)| *verbs).find(|(name, line)| *name == verb && *line != verb);
    match example {
        Some((_, line)) => page.before_help(format!("For example: {line}")),
        None => page,
    }
}

/// Returns the command that a short form such as `add pair` stands for, with its full name.
fn command_of_phrase<'c>(root: &'c clap::Command, topic: &[String]) -> Option<(String, &'c clap::Command)> {
    let [verb, noun] = topic else { return None };
    // A predecessor's command of two words, such as `add parameter`, keeps its own advice.
    let is_legacy =
        crate::words::legacy_commands::advice(topic) != crate::words::legacy_commands::advice(&topic[..1]);
    if is_legacy || root.find_subcommand(verb).is_some() {
        return None;
    }
    let noun = spellings::noun(noun)?;
    let fits = |form: &Form| form.noun == Some(noun) && has(form.verbs, verb);
    commands_below(root).into_iter().find(|(_, command)| Syntax::of(command).forms.iter().any(fits))
}

/// Returns the help for a parameter, as in `help log_level`.
fn parameter_help(parameter: &'static Parameter) -> String {
    let Parameter { name, explanation, .. } = parameter;
    let default = parameter.spell(&parameter.default_value());
    let (range, change) = (parameter.allowed(), parameter.takes_effect());
    format!(
        "{name}: a parameter of clusters and configuration groups. {explanation}\n\n  \
         default   {default}\n  allowed   {range}\n  changes   {change}\n  \
         to set    modify config -c c0 {name}={default}\n"
    )
}

/// Returns the page of a topic that is no command.
fn topic_help(word: &str) -> Option<String> {
    TOPICS.iter().find(|(words, _)| has(words, &word.to_lowercase())).map(|(_, text)| (*text).to_owned())
}

/// Returns the form of a Redis command, or of all its subcommands.
fn redis_help(words: &[String]) -> Option<String> {
    let command = dkc_resp::find(&words[0])?;
    let form = |name: &str| {
        let words: Vec<String> = name.split('|').map(str::to_uppercase).collect();
        Some(format!("  {}\n", format!("{} {}", words.join(" "), super::data::syntax(&words)?).trim_end()))
    };
    let names = [command.name].into_iter().chain(command.subcommands.iter().map(|item| item.command.name));
    Some(format!(
        "A Redis command, which you can type at the prompt or after data:\n{}",
        names.filter_map(form).collect::<String>()
    ))
}

/// Returns the help for one possible value of a positional argument, as in `help ring servicein`.
fn value_help(topic: &[String], page: &clap::Command, word: &str) -> Option<String> {
    let values = page.get_positionals().flat_map(clap::Arg::get_possible_values);
    let value = values.into_iter().find(|value| value.matches(word, true))?;
    let topic = topic.join(" ");
    let help = value.get_help().map(ToString::to_string).unwrap_or_default();
    Some(format!("{topic} {}: {help}\n\n`help {topic}` shows the options and examples.\n", value.get_name()))
}

fn unknown_topic(word: &str, within: &clap::Command) -> CommandError {
    let topics: Vec<&str> =
        within.get_subcommands().filter(|s| !s.is_hide_set()).map(|s| s.get_name()).collect();
    let similar_words = crate::words::complete::similar_subcommands(within, word);
    CommandError::new(&codes::UNKNOWN_COMMAND, format!("no help for '{word}'")).next(
        match similar_words.is_empty() {
            false => remedy::replace(word, &similar_words),
            true if topics.is_empty() || topics.len() > TOPICS_LISTED_MAX => "help".into(),
            true => format!("one of {}", topics.join(", ")).into(),
        },
    )
}

/// Lists the verbs by task, compactly enough for one screen.
fn short_overview(columns: usize) -> String {
    let mut text = String::new();
    for (task, verbs) in TASKS {
        let mut line = String::new();
        text += &format!("{task}\n");
        for (verb, _) in *verbs {
            if !line.is_empty() && line.len() + verb.len() + 2 > columns {
                text += &(std::mem::take(&mut line) + "\n");
            }
            line += &format!("  {verb}");
        }
        text += &(line + "\n");
    }
    text + "help WORD shows a command or searches. help --long has examples.\n"
}

/// Lists the verbs by task, each with its summary and an example.
pub(crate) fn overview(page: &clap::Command) -> String {
    let message = |verb: &str| {
        let message = page.find_subcommand(verb).and_then(|sub| sub.get_about());
        message.map(|message| message.to_string()).unwrap_or_default()
    };
    let mut text = String::new();
    for (task, verbs) in TASKS {
        text.push_str(&format!("{task}\n"));
        for (verb, example) in *verbs {
            text.push_str(&format!("  {verb:<12} {}\n", message(verb)));
            if example != verb {
                text.push_str(&format!("  {:<12}   {example}\n", ""));
            }
        }
        text.push('\n');
    }
    text.push_str("`help COMMAND` shows its options, more examples and its exit statuses.\n");
    text.push_str("`help WORD` searches all help, and `help targets` shows how to name servers and hosts.\n");
    text
}

/// Adds the exit statuses after the examples, on this page and on every page below it. `exits_of` returns a
/// command's statuses other than 0, 1 and 2.
pub(crate) fn with_sections(command: clap::Command, exits_of: fn(&str) -> &'static [Exit]) -> clap::Command {
    let examples_of = |command: &clap::Command| command.get_after_help().map(|text| text.ansi().to_string());
    let exits_for = |verb: &str| exit_section(verb, exits_of(verb));
    let add_sections = |command: clap::Command, examples: Option<String>, exits: &str| {
        command.after_help(examples.map(|text| text + "\n\n").unwrap_or_default() + exits)
    };
    let (examples, exits) = (examples_of(&command), exits_for(command.get_name()));
    add_sections(command, examples, &exits).mut_subcommands(|sub| {
        let (verb, examples, exits) =
            (sub.get_name().to_owned(), examples_of(&sub), exits_for(sub.get_name()));
        let has_one_page = only_subcommand(&sub).is_some();
        with_short_form(add_sections(sub, examples.clone(), &exits), &verb).mut_subcommands(|noun| {
            let noun = if has_one_page { with_short_form(noun, &verb) } else { noun };
            let start = format!("{verb} {}", noun.get_name());
            let own = examples_of(&noun).or_else(|| {
                let lines = Vec::from_iter(
                    examples.as_ref()?.lines().filter(|line| line.trim_start().starts_with(&start)),
                );
                (!lines.is_empty()).then(|| format!("EXAMPLES\n{}", lines.join("\n")))
            });
            add_sections(noun, own, &exits_for(&start))
        })
    })
}

/// Returns the EXIT STATUS section of a verb's page.
fn exit_section(verb: &str, own: &[Exit]) -> String {
    let always = [Exit::Done, Exit::Failed, Exit::Usage];
    let mut exits: Vec<Exit> = always.iter().chain(own).copied().collect();
    exits.order();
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
        let shown: BTreeSet<String> =
            TASKS.iter().flat_map(|(_, verbs)| verbs.iter()).map(|(verb, _)| verb.to_string()).collect();
        let defined: BTreeSet<String> = crate::line::cli::line()
            .get_subcommands()
            .filter(|sub| !sub.is_hide_set())
            .map(|sub| sub.get_name().to_owned())
            .collect();
        assert_eq!(shown, defined);
        assert!(TASKS.iter().all(|(_, verbs)| verbs.len() <= 10));
    }

    #[test]
    fn a_short_form_gets_the_page_of_its_command() {
        let mut root = crate::line::cli::line();
        root.build();
        let name = |topic: &str| command_of_phrase(&root, &shlex::split(topic).unwrap()).map(|found| found.0);
        assert_eq!(name("add pair").as_deref(), Some("register pair"));
        assert_eq!(name("remove server").as_deref(), Some("shrink"));
        for topic in ["add", "add parameter", "register pair"] {
            assert_eq!(name(topic), None, "{topic}");
        }
    }

    /// Strips the output redirection from an example.
    fn command_of(line: &str) -> String {
        line.trim().split(" > ").next().unwrap_or_default().to_owned()
    }

    /// Each example on a command's help page must parse. The examples in `TASKS` use short forms, so the
    /// tests in `grammar` check them.
    #[test]
    fn every_example_parses() {
        let mut examples = Vec::new();
        let mut commands = vec![crate::line::cli::line()];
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
                crate::line::cli::parse_line(&words).is_ok(),
                "{example}: {:?}",
                crate::line::cli::parse_line(&words).err()
            );
        }
    }
}
