//! Answers the completion scripts of bash, zsh and fish with the candidates of the prompt. `clap_complete`
//! writes them in each shell's format.

use std::ffi::{OsStr, OsString};
use std::path::Path;

use clap_complete::engine::{self, ArgValueCompleter, CompletionCandidate};

use crate::line::cli;
use crate::line::grammar::{self, Context, Words};
use crate::words::complete::{COMPLETE_VARIABLE, Sources, Suggestion};

/// The variable in which bash and zsh give the place of the cursor. fish leaves out the words after it.
const INDEX_VARIABLE: &str = "_CLAP_COMPLETE_INDEX";
/// bash makes a word of each of these characters.
const BASH_BREAKS: [&str; 2] = ["=", ":"];

/// Returns false if this invocation is not a request for completions.
pub(crate) fn answer() -> bool {
    // `clap_complete` removes the variable before it asks for the command.
    let shell = std::env::var(COMPLETE_VARIABLE).unwrap_or_default();
    let completing =
        clap_complete::CompleteEnv::with_factory(|| command_with_candidates(&shell)).var(COMPLETE_VARIABLE);
    completing.try_complete(std::env::args_os(), None).unwrap_or(true)
}

/// Returns a command that takes any words, and offers the candidates of this request for each.
fn command_with_candidates(shell: &str) -> clap::Command {
    let arguments = std::env::args_os().map(|word| word.to_string_lossy().into_owned());
    let mut words: Words = arguments.skip_while(|word| word != "--").skip(2).collect();
    if let Some(index) = std::env::var(INDEX_VARIABLE).ok().and_then(|index| index.parse::<usize>().ok()) {
        words.resize(index.min(words.len() + 1), String::new());
    }
    // zsh passes all words with their quotes, and fish the last one. Both quote the candidates themselves.
    let quoted = match shell {
        "zsh" => words.len(),
        "fish" => 1,
        _ => 0,
    };
    words.iter_mut().rev().take(quoted).for_each(|word| *word = unquoted(word));
    let found = candidates(words);
    let completer = ArgValueCompleter::new(move |_: &OsStr| {
        let help = |text: &String| (!text.is_empty()).then(|| text.into());
        found
            .iter()
            .map(|item| CompletionCandidate::new(&item.word).help(help(&item.help)))
            .collect::<Vec<_>>()
    });
    let words = clap::Arg::new("words").num_args(0..).allow_hyphen_values(true).trailing_var_arg(true);
    clap::Command::new("dkc").disable_help_flag(true).arg(words.add(completer))
}

/// Removes the shell's quoting from a word, whose last quote may still be open.
fn unquoted(word: &str) -> String {
    let closed = ["", "'", "\""].iter().find_map(|quote| shlex::split(&format!("{word}{quote}"))?.pop());
    closed.unwrap_or_else(|| word.to_owned())
}

/// Returns the candidates for the last word.
fn candidates(typed: Words) -> Vec<Suggestion> {
    let mut words = rejoined(&typed);
    let Some(last) = words.pop() else { return Vec::new() };
    let directory = cli::asked_inventory(&words).map(|dir| {
        let in_home = dir.strip_prefix("~/").and_then(|rest| Some(std::env::home_dir()?.join(rest)));
        in_home.unwrap_or_else(|| dir.into())
    });
    let sources = Sources { directory, keys: None };
    let context = Context { inventory: sources.inventory(), ..Context::default() };
    let is_for_program = words.last().is_some_and(|word| word == "--inventory")
        || !words.is_empty()
            && grammar::has_no_verb(&[grammar::program_options(&words).1, vec!["…".into()]].concat());
    let (_, line) = grammar::program_options(&words);
    let mut found =
        if is_for_program { Vec::new() } else { grammar::assist::complete(&line, &last, &context, &sources) };
    // Only the program has options such as `--inventory`, and a directory for relative paths.
    let takes_all = found.is_empty() || last.starts_with('-');
    for item in candidates_of_program(&words, &last, &sources) {
        if (takes_all || Path::new(&item.word).exists()) && found.iter().all(|known| known.word != item.word)
        {
            found.push(item);
        }
    }
    let kept = &last[..last.len() - typed.last().map_or(0, String::len)];
    found
        .into_iter()
        .filter_map(|item| Some(Suggestion::new(item.word.strip_prefix(kept)?, &item.help)))
        .collect()
}

/// Joins the parts of words such as `log_level=debug`.
fn rejoined(typed: &[String]) -> Words {
    let mut words: Words = Vec::new();
    for (at, word) in typed.iter().enumerate() {
        let is_part =
            typed[at.saturating_sub(1)..=at].iter().any(|word| BASH_BREAKS.contains(&word.as_str()));
        match words.last_mut().filter(|_| is_part) {
            Some(last) => last.push_str(word),
            None => words.push(word.clone()),
        }
    }
    words
}

fn candidates_of_program(words: &[String], last: &str, sources: &Sources) -> Vec<Suggestion> {
    let all = ["dkc"].into_iter().chain(words.iter().map(String::as_str)).chain([last]);
    let (all, dir) = (all.map(OsString::from).collect(), std::env::current_dir().ok());
    let found =
        engine::complete(&mut sources.attach_to(cli::program()), all, words.len() + 1, dir.as_deref())
            .unwrap_or_default();
    let help = |item: &CompletionCandidate| item.get_help().map(ToString::to_string).unwrap_or_default();
    found.iter().map(|item| Suggestion::new(item.get_value().to_string_lossy(), &help(item))).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_word_loses_its_quotes_even_if_they_are_open() {
        for (typed, word) in [("my\\ f", "my f"), ("'my f", "my f"), ("\"c0\"", "c0"), ("\"h", "h"), ("", "")]
        {
            assert_eq!(super::unquoted(typed), word);
        }
    }
}
