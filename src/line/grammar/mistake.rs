//! Builds the errors of lines whose command is known, but whose other words do not fit it. Each names the
//! word at fault, and offers the line that was probably meant.

use clap::Arg;
use clap::error::{ContextKind, ContextValue, ErrorKind};

use super::guess::{self, is_harmless};
use super::misspelling::{is_english, related_help, resembles_target, similar};
use super::tree::{self, message};
use super::{Context, Words, join_words, path, read_suggested_line, split};
use crate::errors::{CommandError, codes, remedy};
use crate::words::legacy_commands;
use crate::words::spellings::{OTHER_NOUNS, REGISTER_VERB, VERBS_WITH_NEW_HOSTS, has};
use crate::words::syntax::{Mark, Outline, Positional, slots};
use crate::words::target::{Kind, LIST_NODES, Mention};

/// The most examples that an error shows.
const EXAMPLES_MAX: usize = 2;

pub(crate) fn unknown_option(
    outline: &Outline,
    (option, value): &(String, Option<String>),
    line: &[String],
    context: &Context,
) -> CommandError {
    let error = CommandError::usage(format!("{} has no option '{option}'", outline.name()));
    if let Some((_, advice)) = outline.syntax().redirects.iter().find(|(options, _)| has(options, option)) {
        return error.next(*advice);
    }
    let known = outline.command().get_arguments().filter(|arg| !arg.is_hide_set());
    let known = known.flat_map(|arg| arg.get_long_and_visible_aliases().unwrap_or_default());
    let known: Words = known.map(|name| format!("--{name}")).collect();
    let mut similar_words = similar(option, known.clone());
    let typed = option.trim_start_matches('-');
    if similar_words.is_empty() && option.len() > 4 && !typed.is_empty() {
        similar_words.extend(known.into_iter().filter(|name| is_harmless(name) && name.contains(typed)));
    }
    let Some(at) = line.iter().position(|word| word.split('=').next() == Some(option)) else { return error };
    let help = format!("help {}     (lists its options)", outline.name());
    let valid = |line: Words| read_suggested_line(&line, context).is_some().then_some(line);
    let respelt = similar_words.iter().filter_map(|name| {
        let mut line = line.to_vec();
        line[at] = line[at].replacen(option, name, 1);
        valid(line).map(|line| join_words(&line))
    });
    let mut lines: Words = respelt.take(EXAMPLES_MAX).collect();
    if lines.is_empty() {
        let without = |count: usize| valid([&line[..at], &line[(at + count).min(line.len())..]].concat());
        let has_value = value.is_some() && !line[at].contains('=');
        let is_target = value.as_ref().is_some_and(|value| {
            !context.resolver().meanings(value).is_empty() && value.parse::<u32>().is_err()
        });
        let shorter = without(1 + usize::from(has_value && !is_target)).or_else(|| without(1));
        lines.extend(shorter.and_then(|line| guess::as_dry_run(line, context)));
        lines.push(help);
    }
    error.next(lines.join("\n"))
}

/// Returns the error for a word that resembles one of the fixed values of an argument.
pub(crate) fn misspelt_keyword(arg: &Arg, words: &[String], context: &Context) -> Option<CommandError> {
    let word = words.first().filter(|word| context.resolver().meanings(word).is_empty())?;
    let similar_words =
        similar(word, arg.get_possible_values().iter().map(|value| value.get_name().to_owned()));
    let error = CommandError::usage(format!("unknown word '{word}'"));
    (!similar_words.is_empty()).then(|| error.next(remedy::replace(word, &similar_words)))
}

/// Returns the error for a noun without a name, as in `stop server`.
pub(crate) fn missing_name(outline: &Outline, kind: Kind, context: &Context) -> CommandError {
    let first = context
        .resolver()
        .all_of_kind(kind)
        .into_iter()
        .find(|entity| !entity.nodes(&context.inventory).is_empty());
    let guess =
        first.and_then(|entity| guess::as_dry_run(vec![outline.verb().into(), entity.to_string()], context));
    let lines: Words = guess.into_iter().chain([LIST_NODES.into()]).collect();
    let message = format!("{}: say which {}", outline.verb(), kind.noun());
    CommandError::usage(message).next(lines.join("\n"))
}

pub(crate) fn unexpected_word(outline: &Outline, mention: &Mention, context: &Context) -> CommandError {
    let slots = outline.slots();
    let word = &mention.word;
    let open =
        |slot: Option<&Arg>| slot.is_some_and(|arg| slots::is_repeatable(arg) || !outline.has_option(arg));
    let takes_name = [slots.cluster, slots.server, slots.slave].into_iter().any(open)
        || slots.positional == Positional::Selectors;
    if takes_name
        && mention.kind.is_none()
        && is_english(word)
        && !outline.is(Mark::TakesText)
        && !resembles_target(word, context)
        && let Some(error) = unknown_english_word(outline, word, context)
    {
        return error;
    }
    if takes_name && !outline.is(Mark::TakesText) && !word.contains('=') {
        return context.resolver().unknown(mention);
    }
    let error = CommandError::usage(format!("{} does not take '{word}'", outline.name()));
    let is_data = outline.is(Mark::TakesText) && !outline.bare.is_empty();
    let error = if is_data { error.cause("put a value that contains spaces in quotes") } else { error };
    error.next(other_subcommand_advice(outline, context).unwrap_or_else(|| examples_advice(outline, context)))
}

/// Offers the subcommand that has an option which the default one lacks, as for `backup --name first`.
fn other_subcommand_advice(outline: &Outline, context: &Context) -> Option<String> {
    let (&[verb, implied], 1) = (&outline.commands[..], outline.named) else { return None };
    let mut options = outline.rest.iter().filter_map(|word| word.strip_prefix("--")?.split('=').next());
    let option = options.find(|name| slots::option(implied, name).is_none())?;
    let other = verb.get_subcommands().find(|&command| slots::option(command, option).is_some())?;
    let name = format!("{} {}", verb.get_name(), other.get_name());
    let line = guess::as_dry_run([split(&name), outline.rest.clone()].concat(), context)?;
    Some(format!("{line}\nhelp {name}"))
}

/// Returns the error for a word that was probably meant as a command, as in `upgrade status`. It is `None` if
/// no help page has the word and the command has no choices to list.
fn unknown_english_word(outline: &Outline, word: &str, context: &Context) -> Option<CommandError> {
    let named = outline.path()[..outline.named].join(" ");
    let subcommands =
        crate::words::complete::subcommand_names(outline.commands[outline.named - 1]).map(str::to_owned);
    let keywords = outline.slots().keyword.into_iter().flat_map(Arg::get_possible_values);
    let choices: Words = subcommands.chain(keywords.map(|value| value.get_name().to_owned())).collect();
    let mut lines = related_help(&[word.to_owned()], &split(&named), context);
    if lines.is_empty() && outline.syntax().default.is_none() {
        return None;
    }
    let page = format!("help {named}");
    if !lines.iter().any(|line| line.starts_with(&format!("{page}  "))) {
        lines.push(page);
    }
    let message = format!("'{word}' is neither a word of {named} nor a registered name");
    let cause = (!choices.is_empty()).then(|| format!("{named} has {}", choices.join(", ")));
    Some(CommandError::unchanged(&codes::UNKNOWN_NAME, message).causes(cause).next(lines.join("\n")))
}

/// Returns the error for a target that the command cannot act on.
pub(crate) fn wrong_target(outline: &Outline, mention: &Mention, context: &Context) -> CommandError {
    let (name, word) = (outline.name(), &mention.word);
    let Some(entity) = mention.meanings.first() else { return unexpected_word(outline, mention, context) };
    let slots = outline.slots();
    let is_place = entity.is_place();
    let message = match (slots.server, slots.slave, slots.cluster) {
        (Some(arg), ..) if outline.has_option(arg) => {
            format!("{name} takes one server, so {word} is one too many")
        }
        (Some(_), ..) if is_place => format!("{name} needs a server, and {word} has none"),
        (Some(_), ..) => format!("{name} needs a server, and {word} is a {}", entity.kind().noun()),
        (_, Some(_), _) if is_place => format!("{name} needs a slave, and {word} has none"),
        (_, Some(_), _) => format!("{name} needs a slave, and {word} is a {}", entity.kind().noun()),
        (.., Some(_)) => format!("{name} works on a whole cluster, and {word} is a {}", entity.kind().noun()),
        _ => format!("{name} takes no {}", entity.kind().noun()),
    };
    let mut declared = outline.syntaxes().flat_map(|syntax| &syntax.instead);
    let alternative = match declared.find(|(kinds, _)| kinds.contains(&entity.kind())) {
        Some((_, line)) => Some(line.replace("{}", &entity.to_string())),
        None => is_place.then(|| format!("{LIST_NODES} {entity}")),
    };
    let alternative = alternative
        .and_then(|line| guess::as_dry_run(read_suggested_line(&split(&line), context)?.remove(0), context));
    let lines: Words = alternative.into_iter().chain([format!("help {name}")]).collect();
    CommandError::unchanged(&codes::UNKNOWN_NAME, message).next(lines.join("\n"))
}

/// Returns the error for a line such as `add admin bob`, in which a noun would become a host. A script may
/// mean hosts with any other English names, so only the prompt asks about those.
pub(crate) fn stray_noun(outline: &Outline, typed: &[String], context: &Context) -> Option<CommandError> {
    let resolver = context.resolver();
    let adds = |word: &str| has(VERBS_WITH_NEW_HOSTS, &word.to_lowercase());
    let is_after_verb = |at: &usize| *at > 0 && adds(&typed[0]);
    let at = typed.iter().position(|word| !adds(word) && !resolver.is_cluster(word));
    let word = &typed[at.filter(is_after_verb)?];
    let takes_hosts = outline.is(Mark::NewHosts) || outline.slots().positional == Positional::Addresses;
    let mut others = outline.bare.iter().skip_while(|other| *other != word).skip(1).peekable();
    if !takes_hosts || others.peek().is_none() || !is_english(word) || context.is_subject(word) {
        return None;
    }
    let is_known = has(OTHER_NOUNS, word.strip_suffix('s').unwrap_or(word));
    let is_odd = !context.is_script && (outline.bare.len() == 2 || !others.any(|other| is_english(other)));
    (is_known || is_odd).then(|| {
        let mut lines = related_help(std::slice::from_ref(word), &[], context);
        let hosts = outline.bare.iter().filter(|word| !resolver.is_cluster(word)).cloned();
        let line = join_words(&[split(&format!("{REGISTER_VERB} host")), hosts.collect()].concat());
        lines.push(format!("{line}     (if {word} is a host)"));
        CommandError::unchanged(
            &codes::AMBIGUOUS,
            format!("is '{word}' a host, or the kind of thing to add?"),
        )
        .next(lines.join("\n"))
    })
}

/// Returns the error for a count of nodes, as in `stop 2 servers`.
pub(crate) fn count_for_name(outline: &Outline, count: &str) -> CommandError {
    let name = outline.name();
    CommandError::usage(format!("{count} is a count here, and {name} does not choose nodes; name each one"))
        .next(format!("{LIST_NODES}\nhelp {name}"))
}

/// Returns the error for a noun that names a part of the cluster, as in `destroy c0 slaves`.
pub(crate) fn whole_cluster_only(outline: &Outline, kind: Kind) -> CommandError {
    let message =
        format!("{} works on a whole cluster, and not only on its {}s", outline.name(), kind.noun());
    CommandError::usage(message).next(format!("help {}", outline.verb()))
}

pub(crate) fn no_slave(target: &str) -> CommandError {
    CommandError::unchanged(&codes::UNKNOWN_NAME, format!("{target} has no slave")).next(LIST_NODES)
}

pub(crate) fn no_server(target: &str) -> CommandError {
    CommandError::unchanged(&codes::UNKNOWN_NAME, format!("{target} has no server; name the old one first"))
        .next(LIST_NODES)
}

pub(crate) fn no_free_host(group: &str) -> CommandError {
    CommandError::unchanged(&codes::UNKNOWN_NAME, format!("{group} has no free host"))
        .next(format!("{LIST_NODES} {group}"))
}

/// Converts the parser's error about a line whose words all have their places.
pub(crate) fn parser_error(error: &clap::Error, outline: &Outline, context: &Context) -> CommandError {
    let name = outline.name();
    match error.kind() {
        ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand | ErrorKind::MissingSubcommand => {
            let names: Vec<&str> = crate::words::complete::subcommand_names(outline.command()).collect();
            let text = match &names[..] {
                [] => format!("{name}: an argument is missing"),
                names => format!("{name} needs one of: {}", names.join(", ")),
            };
            CommandError::usage(text).next(examples_advice(outline, context))
        }
        ErrorKind::MissingRequiredArgument => missing_arguments(error, outline, context),
        _ => {
            let answer = CommandError::usage(message(error));
            match (error.get(ContextKind::InvalidValue), error.get(ContextKind::SuggestedValue)) {
                (Some(ContextValue::String(word)), Some(ContextValue::String(value))) => {
                    answer.next(remedy::replace(word, [value]))
                }
                _ => answer.next(examples_advice(outline, context)),
            }
        }
    }
}

/// Returns the error for missing arguments, with a line in which they have plausible values.
fn missing_arguments(error: &clap::Error, outline: &Outline, context: &Context) -> CommandError {
    let Some(ContextValue::Strings(names)) = error.get(ContextKind::InvalidArg) else {
        return CommandError::usage(message(error));
    };
    // The parser writes an argument that only this line requires in other brackets.
    let bare = |name: &str| name.replace(['<', '>', '[', ']'], "");
    let is_missing = |arg: &&Arg| names.iter().any(|name| bare(name) == bare(&arg.to_string()));
    let args = outline.command().get_arguments().filter(is_missing);
    let (mut guess, slots) = (outline.clone(), outline.slots());
    let mut concerns_names = false;
    for arg in args {
        concerns_names |= Some(arg) == slots.cluster && outline.is(Mark::OnlyClusterByDefault);
        let Some(value) = plausible_value(arg, &guess, context) else { continue };
        if arg.is_last_set() {
            guess.program = split(&value);
        } else if arg.is_positional() {
            guess.bare.push(value);
        } else {
            guess.options.push((arg, vec![value]));
        }
    }
    let mut lines = Vec::from_iter(guess::as_dry_run(guess.to_words(), context));
    // Only a listing can tell these values.
    for (placeholder, listing) in outline.syntaxes().filter_map(|syntax| syntax.listing) {
        if names.iter().any(|name| name.contains(&format!("<{placeholder}>"))) {
            lines = vec![listing.into()];
        }
    }
    lines.push(if lines.is_empty() {
        examples_advice(outline, context)
    } else {
        format!("help {}", outline.name())
    });
    let code = if concerns_names { &codes::NO_CLUSTER_NAMED } else { &codes::USAGE };
    let names = names.join(" and ").replace("--no <NO>", "a server");
    CommandError::new(code, format!("{} needs {names}", outline.name())).next(lines.join("\n"))
}

/// Returns a value for a required argument, from the inventory or else from the command's examples.
fn plausible_value(arg: &Arg, outline: &Outline, context: &Context) -> Option<String> {
    let (inventory, slots) = (&context.inventory, outline.slots());
    let named = slots.cluster.and_then(|arg| outline.value(arg)?.parse().ok());
    let cluster = named.or_else(|| context.likely_cluster().cloned());
    let own = match slots::value_name(arg) {
        _ if arg.is_last_set() => Some("uptime".into()),
        "NAME" | "CLUSTER" if outline.is(Mark::NewCluster) || arg.get_long() == Some("as") => {
            (0..).map(|number| format!("c{number}")).find(|name| !context.resolver().is_name(name))
        }
        _ if Some(arg) == slots.cluster => cluster.map(|name| name.to_string()),
        "NO" => {
            cluster.and_then(|name| Some(inventory.clusters.get(&name)?.servers.last()?.number.to_string()))
        }
        _ if Some(arg) == slots.slave => inventory.slaves.keys().next().map(ToString::to_string),
        "HOST:PORT" => guess::spare_host(context),
        "SELECTOR" | "HOST" if outline.is(Mark::FreeHosts) => guess::spare_host(context),
        "SELECTOR" | "HOST" if !outline.is(Mark::Registers) => {
            inventory.hosts.keys().next().map(ToString::to_string)
        }
        _ => None,
    };
    own.or_else(|| {
        let option = format!("--{}", arg.get_long()?);
        let mut examples = example_lines(outline).into_iter().filter_map(|line| shlex::split(&line));
        let value = examples.find_map(|words| words.into_iter().skip_while(|word| *word != option).nth(1));
        // An address of the manual may be somebody's real host.
        value.filter(|_| !slots::value_name(arg).starts_with("HOST"))
    })
}

/// Returns the examples of the command, from its own page or from a page above it.
fn example_lines(outline: &Outline) -> Words {
    let pages = outline.commands.iter().rev().filter_map(|command| command.get_after_help());
    let lines =
        pages.flat_map(|page| Vec::from_iter(page.to_string().lines().map(|item| item.trim().to_owned())));
    let mut found: Words = Vec::new();
    for line in lines.filter(|line| format!("{line} ").starts_with(&format!("{} ", outline.name()))) {
        found.extend(Some(line).filter(|line| !found.contains(line)));
    }
    found
}

/// Returns advice that consists of the command's first examples, with the operator's cluster, and its help.
fn examples_advice(outline: &Outline, context: &Context) -> String {
    let lines = example_lines(outline).into_iter().filter_map(|line| shlex::split(&line));
    let lines =
        lines.filter_map(|line| guess::as_dry_run(guess::with_operator_cluster(line, context)?, context));
    let mut found: Words = Vec::new();
    for line in lines {
        found.extend(Some(line).filter(|line| !found.contains(line) && found.len() < EXAMPLES_MAX));
    }
    found.push(format!("help {}", outline.name()));
    found.join("\n")
}

/// Returns the error for `|` or `>` in a batch. The prompt removes them before a line is read.
pub(crate) fn pipe_error(line: &[String]) -> CommandError {
    let command: Words = line.iter().take_while(|word| !has("| >", word)).cloned().collect();
    CommandError::usage("| and > work only at the prompt")
        .cause("in a script, use those of your own shell after dkc")
        .next(join_words(&command))
}

/// Returns the error for the label of a button in a predecessor's dashboard, such as `Apply Changes`.
pub(crate) fn menu_label_error(line: &[String], context: &Context) -> Option<CommandError> {
    let is_label = line.len() > 1 && line.iter().all(|word| word.starts_with(char::is_uppercase));
    if !is_label || super::redis::Call::parse(line).is_some() {
        return None;
    }
    let advice = legacy_commands::advice_for(line, &context.inventory)?;
    Some(CommandError::new(&codes::UNKNOWN_COMMAND, format!("'{}' is not a command", line[0])).next(advice))
}

/// Replaces the advice for a line that is a command of one of dkc's predecessors.
pub(crate) fn with_legacy_advice(error: CommandError, line: &[String], context: &Context) -> CommandError {
    let is_own = path::find(line, context).is_ok_and(|outline| {
        // The legacy advice would replace a wrong name with the name of an existing cluster.
        let has_wrong_name = error.code == &codes::UNKNOWN_NAME && outline.is(Mark::Dangerous);
        has_wrong_name
            || line.len() < 2
            || outline.bare.is_empty()
            || line.iter().any(|word| context.resolver().is_name(word))
    });
    let is_one_word = legacy_commands::advice(&line[..line.len().min(1)]) == legacy_commands::advice(line);
    let is_known = line.first().is_some_and(|word| tree::is_any_verb(word)) && is_one_word;
    match legacy_commands::advice_for(line, &context.inventory) {
        Some(advice) if !is_own && !is_known => {
            let word = line.iter().find(|word| !tree::is_any_verb(word)).unwrap_or(&line[0]);
            CommandError::new(&codes::UNKNOWN_COMMAND, format!("'{word}' is not a command")).next(advice)
        }
        _ => error,
    }
}
