//! Lists and checks the operations of a data prompt, which are the subcommands of `data`.

use crate::line::grammar;

/// Returns the text that `help` shows in a data prompt, with one line per operation.
pub(crate) fn all() -> String {
    let Some(data) = grammar::root().find_subcommand("data") else { return String::new() };
    let mut text = String::new();
    for operation in data.get_subcommands().filter(|operation| !operation.is_hide_set()) {
        let nouns: Vec<&str> = operation.get_subcommands().map(clap::Command::get_name).collect();
        let name = if nouns.is_empty() {
            operation.get_name().to_owned()
        } else {
            format!("{} {}", operation.get_name(), nouns.join("|"))
        };
        let message = operation.get_about().map(ToString::to_string).unwrap_or_default();
        text += &format!("  {name:<38} {message}\n");
    }
    text + "\nAny Redis command works too.\n`help OPERATION` shows its options and examples, Tab completes keys, `quit` or Ctrl-D goes back.\n"
}

/// Returns whether a line of the data prompt may begin with this word: an operation, a Redis command or a
/// flag.
pub(crate) fn may_begin_line(word: &str) -> bool {
    word.starts_with('-') || grammar::has_command(&["data".into(), word.into()], &grammar::Context::default())
}

/// Returns a suggestion for a word that is not an operation.
pub(crate) fn advice(word: &str) -> String {
    let similar = grammar::root()
        .find_subcommand("data")
        .map(|data| crate::words::complete::similar_subcommands(data, word));
    let similar =
        similar.filter(|similar| !similar.is_empty()).map_or("help".to_owned(), |similar| similar.join(", "));
    format!("{similar}     (help lists all, quit leaves the data prompt)")
}

/// Removes a redundant prefix that the prompt already implies. `data print k` becomes `print k`, and `help
/// data print` becomes `help print`.
pub(crate) fn drop_prefix(words: &mut Vec<String>, before: &[String]) {
    let at = usize::from(words.first().is_some_and(|word| word == "help"));
    let is_alone = words.len() == before.len();
    if !before.is_empty() && !is_alone && words[at..].starts_with(before) {
        words.drain(at..at + before.len());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeating_the_prompts_command_prefix_is_allowed() {
        let check = |typed: &str, want: &str| {
            let mut words = typed.split_whitespace().map(str::to_owned).collect();
            drop_prefix(&mut words, &["data".to_owned()]);
            assert_eq!(words.join(" "), want, "{typed}");
        };
        check("data print k", "print k");
        check("help data print", "help print");
        check("help data", "help");
        check("print data", "print data");
        check("data", "data");
        check("", "");
    }
}
