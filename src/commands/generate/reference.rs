//! Generates the book's reference pages. Commands come from the parser. Redis commands, parameters, exit
//! statuses, states, limits, metrics and error ids come from the tables that the programs themselves use.
//!
//! *Invariant:* every entry on these pages is read from those sources.

use std::collections::BTreeSet;
use std::fmt::Write;

use clap::{Arg, Command};
use dkc_base::ordering::{Gather, Order};
use dkc_cluster::config::PARAMETERS;
use dkc_cluster::config::Range;
use dkc_cluster::metrics;
use dkc_inventory::status::State;
use dkc_platform::fatal;

use super::limits::LIMITS;
use crate::commands::{data, help};
use crate::errors::{Exit, Language, codes};
use crate::words::arguments::GLOBAL_OPTIONS_HEADING;

/// The first line of every page. It warns editors that the file is generated.
const GENERATED_NOTICE: &str = "<!-- Generated: UPDATE=1 cargo test -p dkc generate -->\n\n";

/// Returns the path (relative to the repository) and the text of every page.
pub(crate) fn pages(program: &Command) -> Vec<(String, String)> {
    let english = [
        ("commands", commands_page(program)),
        ("redis-commands", redis_commands()),
        ("parameters", parameters_page()),
        ("exit-statuses", exit_statuses()),
        ("states", states_page()),
        ("limits", limits_page()),
        ("metrics", metrics_page()),
        ("errors", errors_page("Error ids", "Exit status", Language::English)),
    ];
    let japanese = errors_page("エラー ID", "終了ステータス", Language::Japanese);
    let paths = english.into_iter().map(|(name, text)| (format!("docs/src/reference/{name}.md"), text));
    let pages = paths.chain([("docs/ja/src/reference/errors.md".to_owned(), japanese)]);
    pages.map(|(path, text)| (path, format!("{GENERATED_NOTICE}{text}"))).collect()
}

fn commands_page(program: &Command) -> String {
    let mut page = String::from(
        "# Commands\n\nThe same words work as arguments of `dkc`, at its prompt, in files and on standard input. \
         At the prompt you can abbreviate a word to any unambiguous prefix. A TIME is written \
         like `500ms`, `5s` or `1m30s`, or as a number of seconds. A size is written like `64MiB` or `1.5GB`, \
         or as a number of bytes.\n\n## Global options\n\n",
    );
    let mut program = without_own_help(program.clone());
    program.build();
    let of_all = program.get_arguments().filter(|arg| arg.get_help_heading() == Some(GLOBAL_OPTIONS_HEADING));
    of_all.for_each(|arg| append_option(&mut page, arg));
    for (task, verbs) in help::TASKS {
        let _ = write!(page, "\n## {task}\n");
        for (verb, _) in *verbs {
            let verb = program.find_subcommand(verb).expect("the overview has verbs only");
            append_command(&mut page, verb, "###", "");
        }
    }
    page
}

/// Removes clap's automatic help flag and help subcommand, recursively.
fn without_own_help(command: Command) -> Command {
    command.disable_help_flag(true).disable_help_subcommand(true).mut_subcommands(without_own_help)
}

/// Appends the section of one command, followed by the sections of its subcommands. `mark` is the Markdown
/// heading prefix, and `before` holds the names of the parent commands.
fn append_command(page: &mut String, clap_command: &Command, mark: &str, before: &str) {
    let name = format!("{before}{}", clap_command.get_name());
    let text = clap_command.get_about().map(|text| text.to_string()).unwrap_or_default();
    let _ = write!(page, "\n{mark} {name}\n\n{}.\n", escape_markdown(&text));
    let nouns: Vec<&Command> = clap_command.get_subcommands().filter(|noun| !noun.is_hide_set()).collect();
    let own: Vec<&Arg> =
        clap_command.get_arguments().filter(|arg| !arg.is_hide_set() && !arg.is_global_set()).collect();
    if nouns.is_empty() || !own.is_empty() {
        let usage = clap_command.clone().render_usage().to_string();
        let _ = write!(page, "\n```text\n{}\n```\n", usage.trim_start_matches("Usage: "));
        page.push_str(if own.is_empty() { "" } else { "\n" });
        own.into_iter().for_each(|arg| append_option(page, arg));
    }
    if nouns.is_empty() {
        append_examples(page, clap_command);
    }
    nouns.into_iter().for_each(|noun| append_command(page, noun, "####", &format!("{name} ")));
}

fn append_examples(page: &mut String, clap_command: &Command) {
    let ending = clap_command.get_after_help().map(|text| text.to_string()).unwrap_or_default();
    if let Some(lines) = ending.split("\n\n").find_map(|section| section.strip_prefix("EXAMPLES\n")) {
        let _ = write!(page, "\n```text\n{}\n```\n", unindent(lines));
    }
}

/// Removes the two spaces by which a help page indents lines.
fn unindent(text: &str) -> String {
    text.lines().map(|line| line.strip_prefix("  ").unwrap_or(line)).collect::<Vec<_>>().join("\n")
}

/// Appends one argument as a list item.
fn append_option(page: &mut String, arg: &Arg) {
    let short = arg.get_short().map(|short| format!("`-{short}`, ")).unwrap_or_default();
    let help = arg.get_help().map(|help| help.to_string()).unwrap_or_default();
    let _ = write!(page, "- {short}`{arg}`: {}", escape_markdown(&help));
    let values: Vec<String> = arg
        .get_possible_values()
        .iter()
        .filter(|value| !value.is_hide_set() && !arg.is_hide_possible_values_set())
        .map(|value| format!("`{}`", value.get_name()))
        .collect();
    let takes_value = arg.get_action().takes_values();
    if takes_value && !values.is_empty() {
        let _ = write!(page, " ({})", values.join(", "));
    }
    let default: Vec<String> =
        arg.get_default_values().iter().map(|value| value.to_string_lossy().into_owned()).collect();
    if takes_value && !default.is_empty() && !arg.is_hide_default_value_set() {
        let _ = write!(page, " (default: `{}`)", default.join(" "));
    }
    page.push('\n');
}

/// Escapes the characters that Markdown would interpret.
fn escape_markdown(text: &str) -> String {
    let text = text.replace('|', "\\|").replace('<', "&lt;");
    text.replace('*', "\\*")
}

fn redis_commands() -> String {
    let mut page = String::from(
        "# Redis commands\n\nA slave knows these commands, listed in the groups of Redis's own reference. \
         [Redis](../applications/redis.md) describes where dkc behaves differently, and the few \
         commands that it always refuses.\n",
    );
    for group in dkc_resp::COMMANDS.iter().map(|command| command.group).gather::<BTreeSet<_>>() {
        let _ = write!(page, "\n## {group}\n\n");
        let is_in_group = |name: &str| dkc_resp::find(name).is_some_and(|command| command.group == group);
        for row in dkc_resp::rows() {
            let name: Vec<String> = row.name.split('|').map(str::to_owned).collect();
            // A command that needs a subcommand has no syntax of its own.
            if let Some(arguments) = data::syntax(&name).filter(|_| is_in_group(&name[0])) {
                let form = format!("{} {arguments}", name.join(" ").to_uppercase());
                let _ = writeln!(page, "- `{}`", form.trim_end());
            }
        }
    }
    page
}

fn parameters_page() -> String {
    let mut page = String::from(
        "# Parameters\n\nSet them for a configuration group (`modify config -n prod KEY=VALUE`) or for one cluster \
         (`modify cluster -n c0 --config KEY=VALUE`); `show config` lists the values in use and where each was set. Then run \
         `apply config` to bring the change to the nodes. The column \"takes effect\" says what happens then:\n\n\
         - **at once**: running nodes use the new value without a restart. `deploy --config-only` does this too.\n\
         - **next start**: nothing is restarted, and a node uses the new value the next time it starts.\n\
         - **restart needed**: `apply config` restarts the nodes one at a time.\n\n\
         Write sizes and times with their unit, on the command line and in YAML files: `memory_bytes=2GiB`, \
         `request_deadline_ms=5s`. `KiB`, `MiB`, `GiB` and `TiB` are powers of 1024. `kB`, `MB`, `GB` and `TB` are \
         powers of 1000, and so are `k`, `M`, `G` and `T`. Times take `ms`, `s`, `m`, `h` and `d`, and can be \
         combined, as in `1m30s`. A plain number is in the unit of the column \"unit\". dkc stores plain numbers, \
         and prints them in JSON and YAML.\n\n\
         | parameter | default | unit | allowed | takes effect | meaning |\n|---|---|---|---|---|---|\n",
    );
    for parameter in PARAMETERS.iter() {
        let default = parameter.spell(&parameter.default_value());
        let (name, unit, change) = (parameter.name, parameter.unit, parameter.takes_effect());
        let range = match parameter.range {
            Range::Words(values) => {
                values.iter().map(|word| format!("`{word}`")).collect::<Vec<_>>().join(" or ")
            }
            _ => parameter.allowed(),
        };
        let explanation = escape_markdown(parameter.explanation);
        let _ = writeln!(page, "| `{name}` | `{default}` | {unit} | {range} | {change} | {explanation} |");
    }
    page
}

const DAEMON_EXITS: [(i32, &str); 6] = [
    (0, "stopped cleanly"),
    (1, "failed; the log shows the cause"),
    (2, "invalid command line"),
    (fatal::EXIT_BUG, "a bug in dkc"),
    (fatal::EXIT_DISK, "a disk error"),
    (
        fatal::EXIT_CONFIG,
        "refused to run, for example because the configuration is invalid, the data is missing or an older copy, or the \
         server was removed; the node is not restarted automatically",
    ),
];

fn exit_statuses() -> String {
    let mut page = String::from(
        "# Exit statuses\n\nScripts can rely on these: a status never changes its meaning. Each command's help \
         (`man dkc-start`, `help start`) lists the statuses that it can return.\n\n| status | meaning |\n|---|---|\n",
    );
    for exit in Exit::ALL {
        let _ = writeln!(page, "| {} | {} |", exit.number(), escape_markdown(exit.meaning()));
    }
    page.push_str(
        "\n## The daemon\n\nThe daemon of a node, `dkcd`, has its own statuses. You see them in `status`, in `logs` and \
         in `systemctl status`.\n\n| status | meaning |\n|---|---|\n",
    );
    for (status, explanation) in DAEMON_EXITS {
        let _ = writeln!(page, "| {status} | {explanation} |");
    }
    page
}

fn states_page() -> String {
    let mut page = String::from(
        "# States\n\n`status` shows these states for clusters, servers and slaves. They are listed from best to \
         worst, and a summary shows the worst. dkc never guesses a state: a host that does not answer is `unknown`, never `stopped`.\n\n\
         | state | meaning |\n|---|---|\n",
    );
    for state in State::ALL {
        let _ = writeln!(page, "| `{state}` | {} |", state.meaning());
    }
    page += "\n## Kinds of problems\n\nEach problem in the field `troubles` has one of these kinds. Its `id` begins with the \
             kind and stays the same while the problem lasts. Later releases may add kinds.\n\n| kind | meaning |\n|---|---|\n";
    for kind in dkc_inventory::troubles::Kind::ALL {
        let _ = writeln!(page, "| `{}` | {} |", kind.name(), kind.meaning());
    }
    page
}

fn limits_page() -> String {
    let mut page = String::from(
        "# Limits\n\nThese are the limits that operators and applications can reach. Unless the table says otherwise, \
         a request that exceeds a limit fails with an error and changes nothing.\n\n\
         There is one exception: as in memcached, a memcached `set` or `ms` whose value is too large also deletes \
         the key's old value, so that no client reads outdated data.\n\n| what | limit |\n|---|---|\n",
    );
    for limit in LIMITS {
        let _ = writeln!(page, "| {} | {} |", limit.subject, limit.size);
    }
    page
}

fn metrics_page() -> String {
    let mut page = String::from(
        "# Metrics\n\nThe `metrics` command reads these from a node's control socket, in Prometheus' text format. With `metrics_port` \
         (servers) or `slave_metrics_port` (slaves) the node also serves them at `http://127.0.0.1:PORT/metrics`. \
         `packaging/monitoring`, which the package installs in `/usr/share/doc/dkc/examples`, has a Grafana dashboard and alert \
         rules for Prometheus.\n",
    );
    for (heading, table) in [
        ("Servers", metrics::SERVER),
        ("Raft groups of a server, with the label `group`", metrics::GROUP),
        ("Slaves, which also export each counter of `stats` as `dkc_slave_NAME_total`", metrics::SLAVE),
    ] {
        let _ = write!(page, "\n## {heading}\n\n| metric | type | meaning |\n|---|---|---|\n");
        for metric in table {
            let _ = writeln!(page, "| `{}` | {} | {} |", metric.name, metric.kind, metric.help);
        }
    }
    page
}

/// Renders the page of error ids in one language, with the texts that `explain` prints.
fn errors_page(heading: &str, exit_word: &str, language: Language) -> String {
    let mut all = codes::ALL.to_vec();
    all.order_by_key(|code| code.number);
    let mut page = format!("# {heading}\n");
    for code in all {
        let exit = code.exit;
        let _ = write!(
            page,
            "\n## {code}\n\n{exit_word} {}: {}\n\n{}\n",
            exit.number(),
            exit.meaning_in(language),
            escape_markdown(code.words(language))
        );
    }
    page
}
