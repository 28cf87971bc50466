//! Matches lines against the wordings that a command declares, such as `rollout undo`.
//!
//! | part of a pattern | matches |
//! |---|---|
//! | `undo`, `--prefix` | that word, unless it is one of the operator's names |
//! | `#server`, `#show` | any spelling of that noun or common verb |
//! | `CLUSTER`, `NUMBER` | a registered cluster, or a whole number |
//! | `TARGET` | any registered name, with or without its noun |
//! | `APP` | the name of an application |
//! | `KEY` | a word that has no meaning for dkc |
//! | `GLOB`, `PATH` | a word with `*`, or one with `/` or `.` that is no target |
//! | other capitals | any word but an option |
//! | `...` | the rest of the line |
//!
//! `|` separates alternatives, and a final `?` makes a part optional. Without `...`, only targets and options
//! may follow. They are passed on to the command.

use super::flag::is_option;
use super::{Context, Words, is_parameter};
use crate::words::applications;
use crate::words::spellings::{self, FILLERS, has};
use crate::words::target::Kind;

#[derive(Debug, Clone, Copy)]
pub(crate) struct Idiom {
    pub pattern: &'static str,
    /// The command's arguments, or the advice of a refusal. It repeats the pattern's placeholders.
    pub template: &'static str,
    /// The error's message, if dkc has no exact equivalent.
    pub refusal: Option<&'static str>,
    /// Whether it applies only at the prompt, where it then precedes a Redis command in lower case.
    pub is_for_prompt: bool,
}

/// The words of a line that matches a pattern.
#[derive(Debug, Default)]
pub(crate) struct Match {
    /// The number of fixed words. The idiom with the most wins.
    pub fixed: usize,
    values: Vec<(&'static str, Words)>,
    pub rest: Words,
}

impl Idiom {
    pub(crate) fn find(&self, words: &[String], context: &Context) -> Option<Match> {
        find(self.pattern, words, context)
    }
}

impl Match {
    /// Returns the words of a template, with the typed values for its placeholders.
    pub(crate) fn fill(&self, template: &str) -> Words {
        let fill = |word: &str| match self.values.iter().find(|(name, _)| *name == word) {
            Some((_, words)) => words.clone(),
            None => vec![word.to_owned()],
        };
        template.split_whitespace().flat_map(fill).collect()
    }
}

pub(crate) fn is_placeholder(part: &str) -> bool {
    part.bytes().all(|byte| byte.is_ascii_uppercase())
}

fn find(pattern: &'static str, words: &[String], context: &Context) -> Option<Match> {
    if pattern.is_empty() || pattern == "..." {
        let mut bare = words.iter().take_while(|word| !is_option(word));
        let fits = !pattern.is_empty() || bare.all(|word| context.is_subject(word) || has(FILLERS, word));
        return fits.then(|| Match { rest: words.to_vec(), ..Match::default() });
    }
    let (written, later) = pattern.split_once(' ').unwrap_or((pattern, ""));
    let part = written.trim_end_matches('?');
    let take = |count: usize, rest: &[String]| {
        let mut found = find(later, rest, context)?;
        if is_placeholder(part) {
            found.values.push((part, words[..count].to_vec()));
        } else {
            found.fixed += count;
        }
        Some(found)
    };
    let joined = words.first().filter(|word| is_option(word)).and_then(|word| word.split_once('='));
    let found = match joined {
        Some((option, value)) if part.split('|').any(|known| known == option) => {
            take(1, &[&[value.to_owned()], &words[1..]].concat())
        }
        _ => length(part, words, context).and_then(|count| take(count, &words[count..])),
    };
    found.or_else(|| written.ends_with('?').then(|| take(0, words)).flatten())
}

/// Returns how many of the first words match one part of a pattern.
fn length(part: &str, words: &[String], context: &Context) -> Option<usize> {
    let (word, resolver) = (words.first()?, context.resolver());
    let is_target = |word: &String| !resolver.meanings(word).is_empty();
    let is_number = word.parse::<u32>().is_ok();
    let fits = match part {
        "CLUSTER" => resolver.is_cluster(word),
        "NUMBER" => is_number,
        "APP" => !resolver.is_name(word) && !applications::named(&context.inventory, None, word).is_empty(),
        "TARGET" if Kind::from_noun(word).is_some() && words.get(1).is_some_and(is_target) => return Some(2),
        "TARGET" => is_target(word),
        "GLOB" => word.contains('*') && !is_option(word),
        "PATH" => word.contains(['/', '.']) && !is_option(word) && !is_target(word),
        "KEY" => {
            let is_own = spellings::noun(word).is_some() || is_parameter(word) || has("all everything", word);
            !(is_own || is_number || is_option(word) || resolver.is_name(word) || context.is_config(word))
        }
        _ if is_placeholder(part) => !is_option(word),
        _ => {
            spellings::is_one_of(part.split('|'), word) && !resolver.is_name(word) && !context.is_config(word)
        }
    };
    fits.then_some(1)
}
