//! Searches the help of all commands, options and parameters for words.

use clap::Command;
use dkc_base::ordering::Order;
use dkc_cluster::config::PARAMETERS;

use crate::words::spellings::{self, FILLERS, has};
use crate::words::syntax::{self, Syntax};

/// The most results, which then still fit on a screen.
const RESULTS_MAX: usize = 20;
/// The most pages that an error recommends, and the most words of its line that are searched for.
const MATCHES_MAX: usize = 3;
const WORDS_MAX: usize = 4;
const RANK_OF_MISSING_WORD: usize = 8;
const REMARK_COLUMNS: usize = 48;
const NAME_COLUMNS: usize = 32;
const LINE_COLUMNS: usize = 79;

/// A command, an option or a parameter.
struct Entry {
    name: String,
    summary: String,
    /// The rest of its help.
    details: String,
}

fn collect_entries(command: &Command, above: &str, all: &mut Vec<Entry>) {
    for page in command.get_subcommands().filter(|page| !page.is_hide_set()) {
        let name = format!("{above}{}", page.get_name());
        let text =
            |text: Option<&clap::builder::StyledStr>| text.map(ToString::to_string).unwrap_or_default();
        let after_help = text(page.get_after_help());
        let after_help =
            after_help.split("EXAMPLES").next().and_then(|item| item.split("EXIT STATUS").next());
        let details = text(page.get_long_about()) + after_help.unwrap_or_default();
        all.push(Entry { name: name.clone(), summary: text(page.get_about()), details });
        for arg in page.get_arguments().filter(|arg| !arg.is_global_set() && !arg.is_hide_set()) {
            let entry = |word: &str, summary| Entry {
                name: format!("{name} {word}"),
                summary,
                details: String::new(),
            };
            match arg.get_long() {
                Some("help") => {}
                Some(long) => all.push(entry(&format!("--{long}"), text(arg.get_help()))),
                None => all.extend(
                    arg.get_possible_values()
                        .iter()
                        .map(|item| entry(item.get_name(), text(item.get_help()))),
                ),
            }
        }
        collect_entries(page, &format!("{name} "), all);
    }
}

/// Returns the commands that declare the word, as a synonym or for searches.
fn commands_for_spelling(root: &Command, word: &str) -> Vec<String> {
    let mut found = Vec::new();
    for (name, command) in syntax::commands_below(root) {
        let syntax = Syntax::of(command);
        let forms = syntax.forms.iter().filter(|form| has(form.verbs, word));
        found.extend(forms.map(|form| format!("{name} {}", form.adds).trim_end().to_owned()));
        let mut known = syntax.topics.iter().map(|topic| topic.subjects).chain([syntax.search]);
        let is_search_word = known.any(|known| has(known, word) || has(known, word.trim_end_matches('s')));
        if is_search_word || spellings::noun(word).is_some_and(|noun| has(syntax.nouns, noun)) {
            found.push(name);
        }
    }
    found
}

/// Returns every entry with its rank for each word, which is `None` if it lacks the word. A lower rank is
/// better: declared by the command, in the name, in the summary, and in the details.
fn ranked(root: &Command, words: &[String]) -> Vec<(Vec<Option<usize>>, Entry)> {
    let mut all = Vec::new();
    collect_entries(root, "", &mut all);
    all.extend(PARAMETERS.iter().map(|parameter| Entry {
        name: parameter.name.into(),
        summary: format!("parameter: {}", parameter.explanation),
        details: String::new(),
    }));
    let words: Vec<(String, Vec<String>)> = words
        .iter()
        .map(|word| word.to_lowercase())
        .map(|word| {
            let stem = word.strip_suffix('s').filter(|stem| stem.len() > 2).unwrap_or(&word).to_owned();
            (stem, commands_for_spelling(root, &word))
        })
        .collect();
    let rank = |entry: &Entry| {
        let texts = [&entry.name, &entry.summary, &entry.details].map(|text| text.to_lowercase());
        let is_option = usize::from(entry.name.contains(" --"));
        let of_word = |(stem, commands): &(String, Vec<String>)| {
            let starts_word = |text: &String| {
                text.match_indices(stem).any(|(at, _)| !text[..at].ends_with(char::is_alphanumeric))
            };
            let place = texts.iter().position(starts_word).map(|place| 1 + 2 * place + is_option);
            commands.contains(&entry.name).then_some(0).or(place)
        };
        words.iter().map(of_word).collect()
    };
    all.into_iter().map(|entry| (rank(&entry), entry)).collect()
}

/// Returns the entries that have all the words, best first.
fn find(root: &Command, words: &[String]) -> Vec<Entry> {
    let total = |(ranks, entry): (Vec<Option<usize>>, Entry)| {
        Some((ranks.into_iter().sum::<Option<usize>>()?, entry))
    };
    let mut found: Vec<(usize, Entry)> = ranked(root, words).into_iter().filter_map(total).collect();
    found.order_by_key(|(rank, _)| *rank);
    found.into_iter().map(|(_, entry)| entry).collect()
}

/// Returns whether some command declares the word, as a synonym or for searches.
pub(crate) fn is_declared(root: &Command, word: &str) -> bool {
    !commands_for_spelling(root, &word.to_lowercase()).is_empty()
}

/// Returns lines of advice for the pages that best match the words of a line that missed. A page must have
/// one of the `wanted` words, and the `others` only improve its rank.
pub(crate) fn best_matches(root: &Command, wanted: &[String], others: &[String]) -> Vec<String> {
    let is_searched = |word: &&String| word.len() > 2 && !has(FILLERS, word) || is_declared(root, word);
    let wanted: Vec<String> = wanted.iter().take(WORDS_MAX).filter(is_searched).cloned().collect();
    let words: Vec<String> =
        wanted.iter().chain(others.iter().take(WORDS_MAX).filter(is_searched)).cloned().collect();
    let mut found = if wanted.is_empty() { Vec::new() } else { ranked(root, &words) };
    let rank_of = |ranks: &[Option<usize>]| ranks[..wanted.len()].iter().flatten().copied().min();
    // Beside a command that declares the word, only a page that has all the words is worth reading.
    let is_declared = found.iter().any(|(ranks, _)| rank_of(ranks) == Some(0));
    found.retain(|(ranks, _)| {
        rank_of(ranks).is_some_and(|rank| {
            rank == 0 || !is_declared || ranks.len() > 1 && ranks.iter().all(Option::is_some)
        })
    });
    found.order_by_key(|(ranks, _)| {
        let weighted = |(at, rank): (usize, &Option<usize>)| {
            rank.unwrap_or(RANK_OF_MISSING_WORD) * if at < wanted.len() { 3 } else { 1 }
        };
        ranks.iter().enumerate().map(weighted).sum::<usize>()
    });
    let mut pages = std::collections::BTreeSet::new();
    let advice = found.iter().filter_map(|(_, Entry { name, summary, .. })| {
        let (page, remark) = match name.split_once(" --") {
            Some((page, option)) => (page, format!("--{option}: {summary}")),
            None => (name.as_str(), summary.clone()),
        };
        pages.insert(page).then(|| format!("help {page}     ({})", shortened(&remark, REMARK_COLUMNS)))
    });
    advice.take(MATCHES_MAX).collect()
}

/// Returns the first line of a text, cut after a word if it is too wide.
fn shortened(text: &str, columns: usize) -> String {
    let mut line = text.lines().next().unwrap_or_default().to_owned();
    if line.len() > columns {
        let end = line[..line.floor_char_boundary(columns - 1)].rfind(' ').unwrap_or(0);
        line.replace_range(end.., " …");
    }
    line
}

/// Returns whether a search for the word finds anything.
pub(crate) fn is_mentioned(root: &Command, word: &str) -> bool {
    word.len() > 2 && !find(root, &[word.to_owned()]).is_empty()
}

/// Returns the results as text, or `None` if there are none.
pub(crate) fn results(root: &Command, words: &[String]) -> Option<String> {
    let found = Some(find(root, words)).filter(|found| !found.is_empty())?;
    let mut text = format!("Help that mentions {}:\n", words.join(" "));
    for Entry { name, summary, .. } in found.iter().take(RESULTS_MAX) {
        text += &(shortened(&format!("  {name:<NAME_COLUMNS$} {summary}"), LINE_COLUMNS) + "\n");
    }
    if found.len() > RESULTS_MAX {
        text += &format!("  and {} more; add a word to narrow the search\n", found.len() - RESULTS_MAX);
    }
    Some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_search_finds_options_parameters_and_synonyms() {
        let table = [
            ("password", "register pair --password"),
            ("quota", "quotas"),
            ("zones", "register host --zone"),
            ("drain", "maintenance enter"),
            ("add server", "grow"),
            ("leaders", "ring tablets"),
        ];
        for (words, want) in table {
            let words: Vec<String> = words.split(' ').map(str::to_owned).collect();
            let text = results(&crate::line::cli::line(), &words).unwrap();
            assert!(text.contains(&format!("\n  {want} ")), "{text}");
        }
        assert!(!is_mentioned(&crate::line::cli::line(), "frobnicate"));
    }
}
