//! Wraps an error between words for a terminal, so that its advice can still be pasted.

use crate::errors::CommandError;

/// Aligns a wrapped line with the text after `try:`.
const INDENT: &str = "         ";
/// A narrower terminal wraps the lines itself.
const COLUMNS_MIN: usize = 40;

/// Returns the error's text in lines of at most `columns`, except for longer words and advice with quotes.
pub fn error(error: &CommandError, columns: usize) -> String {
    let text = error.to_string();
    let advice = error.next.to_string().trim_end().lines().count();
    let first_advice = text.lines().count() - advice;
    let wrap = |(at, line): (usize, &str)| {
        if line.chars().count() <= columns || columns < COLUMNS_MIN {
            return line.to_owned();
        }
        if at < first_advice {
            return wrap_line(line, columns, "");
        }
        // A break inside quotes would change the quoted word.
        if line.contains(" '") || line.contains(" \"") {
            return line.to_owned();
        }
        // A remark gets a line of its own, and a command continues after a backslash.
        let (start, rest) = line.split_at(line.floor_char_boundary(INDENT.len()));
        let (command, comment) = rest.split_once("   ").unwrap_or((rest, ""));
        let is_prose = !command.contains(" -") || command.contains([',', ';', '\'', '"']);
        let command = wrap_line(&format!("{start}{command}"), columns, if is_prose { "" } else { " \\" });
        if comment.is_empty() {
            command
        } else {
            format!("{command}\n{}", wrap_line(&format!("{INDENT}{}", comment.trim()), columns, ""))
        }
    };
    text.lines().enumerate().map(wrap).collect::<Vec<_>>().join("\n")
}

/// Breaks a line at spaces, and adds `mark` to each part but the last.
fn wrap_line(mut rest: &str, columns: usize, mark: &str) -> String {
    let (mut text, mut available) = (String::new(), columns);
    while rest.chars().nth(available).is_some() {
        let limit = rest.char_indices().nth(available - mark.len()).map_or(rest.len(), |(at, _)| at);
        let first_word = rest.len() - rest.trim_start().len();
        let spaces = || rest.match_indices(' ').map(|(at, _)| at).filter(|at| *at > first_word);
        let Some(at) = spaces().take_while(|at| *at <= limit).last().or_else(|| spaces().next()) else {
            break;
        };
        text += &format!("{}{mark}\n{INDENT}", &rest[..at]);
        (rest, available) = (rest[at..].trim_start(), columns - INDENT.len());
    }
    text + rest
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::errors::codes;

    #[test]
    fn prose_breaks_between_words_and_a_command_after_a_backslash() {
        let failure = CommandError::new(&codes::USAGE, "one two three four five six seven eight nine")
            .next("replace -n c0 --no 1 --address 10.0.0.14:8020     (a remark)");
        let want = "error[DKC-E0101]: one two three four\n         five six seven eight nine\n  \
                    try:   replace -n c0 --no 1 \\\n         --address 10.0.0.14:8020\n         (a remark)";
        assert_eq!(error(&failure, 40), want);
        assert_eq!(error(&failure, 100), failure.to_string());
        let quoted = CommandError::usage("no").next("data attr 'a key with   several spaces in its name'");
        assert_eq!(error(&quoted, 40), quoted.to_string());
    }
}
