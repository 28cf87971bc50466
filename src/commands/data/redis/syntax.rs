//! Describes the arguments of Redis commands, for hints, help and errors.

use crate::errors::CommandError;

const SYNTAX: &str = include_str!("syntax.txt");

/// Returns the number of words in the name of the command, and its arguments.
fn find(words: &[String]) -> Option<(usize, &'static str)> {
    let row = |count: usize| {
        let name = words.get(..count)?.join(" ").to_lowercase();
        let mut rows = SYNTAX.lines().map(|line| line.split_once('\t').unwrap_or((line, "")));
        rows.find(|(own, _)| *own == name).map(|(_, arguments)| (count, arguments))
    };
    row(2).or_else(|| row(1))
}

/// Returns the arguments of the command that the words begin with, such as `key field` for `HGET`.
pub(crate) fn syntax(words: &[String]) -> Option<&'static str> {
    find(words).map(|(_, arguments)| arguments)
}

/// Returns the arguments that may follow the words, or the subcommands of a command that needs one.
pub(crate) fn remaining_syntax(words: &[String]) -> Option<String> {
    let Some((named, arguments)) = find(words) else {
        let subcommands = dkc_resp::find(words.first()?)?.subcommands.iter();
        let names = subcommands.filter_map(|item| item.command.name.split_once('|')).map(|(_, name)| name);
        return (words.len() == 1).then(|| names.collect::<Vec<_>>().join("|").to_uppercase());
    };
    let mut parts = split_arguments(arguments);
    let mut typed = words[named..].iter();
    while let Some(word) = typed.next() {
        let word = word.to_uppercase();
        let optional = parts.iter().take_while(|part| part.starts_with('[')).count();
        let choice = |part: &&str| {
            let mut choices = part.trim_matches(['[', ']']).split('|');
            choices.find(|item| item.split(' ').next() == Some(&word)).map(|item| item.split(' ').count() - 1)
        };
        if let Some((at, values)) =
            parts[..optional].iter().enumerate().find_map(|(at, part)| Some((at, choice(part)?)))
        {
            // An option is used up with its values.
            parts.remove(at);
            typed.by_ref().take(values).for_each(drop);
        } else if optional < parts.len() && !parts[..optional].iter().any(|part| part.ends_with("...]")) {
            parts.drain(..=optional);
        }
    }
    Some(parts.join(" "))
}

/// Splits arguments at the spaces outside brackets.
fn split_arguments(arguments: &str) -> Vec<&str> {
    let mut depth = 0;
    let is_boundary = |c: char| {
        depth += i32::from(c == '[') - i32::from(c == ']');
        c == ' ' && depth == 0
    };
    arguments.split(is_boundary).filter(|part| !part.is_empty()).collect()
}

/// Returns the error for a command that Redis's parser refuses.
pub(crate) fn syntax_error(words: &[String], reason: &str) -> CommandError {
    let error = CommandError::usage(reason.trim_start_matches("ERR "));
    let name = words[0].to_uppercase();
    match find(words) {
        Some((count, arguments)) if reason != dkc_resp::NO_SWAP => {
            let usage = format!("its form is {} {arguments}", words[..count].join(" ").to_uppercase());
            error.cause(usage.trim_end()).next(format!("help {name}"))
        }
        _ if dkc_resp::find(&name).is_some() => error.next(format!("help {name}")),
        _ => error.next("help data"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn split_line(line: &str) -> Vec<String> {
        line.split([' ', '|']).map(str::to_owned).collect()
    }

    #[test]
    fn every_command_has_a_syntax_with_at_least_its_required_arguments() {
        for row in dkc_resp::rows().filter(|row| row.subcommands.is_empty()) {
            let (named, arguments) =
                find(&split_line(row.name)).unwrap_or_else(|| panic!("{} is missing", row.name));
            let count = named + arguments.split_whitespace().count();
            assert!(count >= row.arity.unsigned_abs() as usize, "{}: {arguments}", row.name);
        }
    }

    #[test]
    fn the_hint_shrinks_as_arguments_are_typed() {
        let check =
            |line: &str, want: &str| assert_eq!(remaining_syntax(&split_line(line)).unwrap(), want, "{line}");
        check("hset", "key field value [field value ...]");
        check("HSET user:1 name", "value [field value ...]");
        check("hset user:1 name Ann age", "[field value ...]");
        check("set k v ex 60 nx", "[GET]");
        check("zadd k nx 1", "member [score member ...]");
        check("object encoding", "key");
        check("ttl k", "");
        assert!(remaining_syntax(&split_line("object")).unwrap().contains("ENCODING|"));
    }
}
