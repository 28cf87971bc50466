//! Wraps messages between words for a terminal, so that their advice can still be pasted.

use crate::errors::CommandError;

/// Aligns a wrapped line with the text after `try:`.
const INDENT: &str = "         ";
/// A narrower terminal wraps the lines itself.
const COLUMNS_MIN: usize = 40;

/// Returns the error's text in lines of at most `columns`, except for longer words and advice with quotes.
pub(crate) fn error(error: &CommandError, columns: usize) -> String {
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

/// Makes the terminal wrap each line between words, by filling the rows with spaces. A copied line then has
/// no line break, so a command in it still works. Quoted text counts as one word.
pub(crate) fn prose(text: &str, columns: usize) -> String {
    let mut out = String::with_capacity(text.len());
    for line in text.split_inclusive('\n') {
        let indent = (line.len() - line.trim_start_matches(' ').len() + 2).min(columns / 2);
        let (mut used, mut quote) = (0, None);
        for word in line.split_inclusive(' ') {
            let width = word.trim_end().chars().count();
            let overflows = used + width > columns || used > 0 && used % columns == 0;
            if overflows
                && width > 0
                && quote.is_none()
                && indent + width <= columns
                && columns >= COLUMNS_MIN
            {
                out.extend(std::iter::repeat_n(' ', used.next_multiple_of(columns) - used + indent));
                used = indent;
            }
            out.push_str(word);
            used += word.chars().count();
            used -= if used > columns { (used - 1) / columns * columns } else { 0 };
            let opening = word.chars().next().filter(|c| quote.is_none() && "'\"".contains(*c));
            quote = quote.or(opening).filter(|c| !word[usize::from(opening.is_some())..].contains(*c));
        }
    }
    out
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

    #[test]
    fn prose_is_padded_so_that_no_word_crosses_the_edge() {
        let text = "  impact: the cluster keeps serving while you run deploy --dry-run with 'a quoted name' in it\nnext\n";
        for columns in COLUMNS_MIN..100 {
            let padded = prose(text, columns);
            assert!(
                padded.split_whitespace().eq(text.split_whitespace()) && padded.contains("'a quoted name'")
            );
            assert_eq!(padded.lines().count(), 2);
            let line = Vec::from_iter(padded.chars().take_while(|c| *c != '\''));
            assert!(
                (columns..line.len()).step_by(columns).all(|at| line[at - 1] == ' ' || line[at] == ' '),
                "{padded}"
            );
        }
    }
}
