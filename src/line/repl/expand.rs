//! Expands abbreviations. The prompt accepts a unique prefix of a verb or noun, and shows the full line
//! before it runs. Batches do not accept abbreviations.

use crate::errors::{CommandError, codes, remedy};
use crate::line::grammar::{self, Context};

/// A line whose abbreviated verbs and nouns have been written out.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ExpandedLine {
    pub words: Vec<String>,
    pub is_changed: bool,
}

/// Expands the verb and the nouns after it. Unknown words are left to the parser, which reports them. A word
/// with a meaning of its own, such as `user`, is expanded only if that gives a line in full form.
pub(crate) fn expand(words: Vec<String>, context: &Context) -> Result<ExpandedLine, CommandError> {
    match expand_prefixes(words.clone()) {
        Ok(line) if !line.is_changed || grammar::is_full_form(&line.words) => Ok(line),
        _ if grammar::has_command(&words, context) => Ok(ExpandedLine { words, is_changed: false }),
        expanded => expanded,
    }
}

fn expand_prefixes(mut words: Vec<String>) -> Result<ExpandedLine, CommandError> {
    let mut command = grammar::root();
    let mut is_changed = false;
    for word in &mut words {
        let Some(full) = full_word(command, word)? else { break };
        if *word != full {
            word.clone_from(&full);
            is_changed = true;
        }
        match command.find_subcommand(&full) {
            Some(next) => command = next,
            None => break,
        }
    }
    Ok(ExpandedLine { words, is_changed })
}

/// Returns the subcommand that the word names or uniquely abbreviates. An ambiguous prefix is an error.
fn full_word(command: &clap::Command, word: &str) -> Result<Option<String>, CommandError> {
    if word.starts_with('-') || word.is_empty() {
        return Ok(None);
    }
    if command.find_subcommand(word).is_some() {
        return Ok(Some(word.to_owned()));
    }
    let fitting: Vec<&str> =
        crate::words::complete::subcommand_names(command).filter(|name| name.starts_with(word)).collect();
    match fitting.as_slice() {
        [] => Ok(None),
        [one] => Ok(Some((*one).to_owned())),
        several => Err(CommandError::new(
            &codes::AMBIGUOUS,
            format!("'{word}' is ambiguous: {}", several.join(", ")),
        )
        .next(remedy::replace(word, several))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(line: &str, want: &str) {
        let words = line.split(' ').map(str::to_owned).collect();
        let actual = match expand(words, &Context::default()) {
            Ok(expanded) => {
                format!("{}{}", if expanded.is_changed { "= " } else { "" }, expanded.words.join(" "))
            }
            Err(error) => error.what,
        };
        assert_eq!(actual, want, "{line}");
    }

    #[test]
    fn a_unique_prefix_expands_to_the_word() {
        check("reg h 10.0.0.1", "= register host 10.0.0.1");
        check("show host", "show host");
        check("sho c c0", "'c' is ambiguous: cluster, config");
        check("data se -n c0 k v", "= data set -n c0 k v");
        check("data s -n c0 k v", "'s' is ambiguous: set, sub");
        check("show css", "show css");
        check("st", "'st' is ambiguous: start, stop, status, standby");
        check("xyz host", "xyz host");
        check("user add ann", "user add ann");
        check("app show shop", "app show shop");
        check("app config", "= apply config");
        check("user --token f", "= userdata --token f");
        check("exi", "= exit");
    }
}
