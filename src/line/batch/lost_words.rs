//! Keeps the shell's comments, remarks and quotes from changing a command's values without notice. In
//! redis-cli, `#` begins no comment, and the quotes of `{"a":1}` are an error.

use bytes::Bytes;

use super::{FullForm, is_quote_open, pipe_offset, split_at_semicolons, word_spans};
use crate::errors::{CommandError, codes};
use crate::line::runner::redact;

/// The number of spaces between a command on data and its remark in the advice of an error.
const ADVICE_GAP: usize = 5;

/// The role that additional words would have in a `data` command.
#[derive(PartialEq)]
enum Use {
    /// It would store them, as values or as the rules of a user.
    Values,
    Keys,
}

/// Returns `None` unless the words and `more` together are a valid command on data.
fn use_of(words: &[String], more: &[&str], full_form: FullForm<'_>) -> Option<Use> {
    words.first()?;
    let line: Vec<String> = words.iter().cloned().chain(more.iter().map(|word| word.to_string())).collect();
    let full = full_form(&line)?;
    let matches = crate::line::cli::with_line_parser(|parser| parser.try_get_matches_from_mut(&full)).ok()?;
    if let Some(run) = matches.subcommand_matches("data")?.subcommand_matches("run") {
        let call: Vec<Bytes> = run.get_many::<String>("words")?.cloned().map(Bytes::from).collect();
        let row = dkc_resp::find_whole(dkc_resp::whole_name(&call))?;
        dkc_resp::request(&call, 0).ok()?;
        // The keys of a command such as `DEL` extend to the end of the line.
        if matches!(row.keys, (_, -1, 1)) {
            return Some(Use::Keys);
        }
    }
    // Stored values are the words that the audit log leaves out.
    Some(if redact::line(&full).contains(more.first()?) { Use::Keys } else { Use::Values })
}

/// Removes the remark of a line that was pasted from advice: several words in parentheses, after a gap of at
/// least three spaces. They stay if they belong to a program after `--`, or if a command on data takes them.
pub(crate) fn without_remark<'l>(line: &'l str, has_semicolons: bool, full_form: FullForm<'_>) -> &'l str {
    let Some(at) = line.find("   (") else { return line };
    let (command, remark) = (&line[..at], line[at..].trim());
    if !remark.ends_with(')') || !remark.contains(' ') || is_quote_open(command) || command.contains(" -- ") {
        return line;
    }
    let last = split_at_semicolons(command).pop().filter(|_| has_semicolons);
    let words = shlex::split(last.as_deref().unwrap_or(command)).unwrap_or_default();
    let gap = line[command.trim_end().len()..].find('(');
    match use_of(&words, &remark.split_whitespace().collect::<Vec<_>>(), full_form) {
        Some(Use::Values) => line,
        // The words of a real remark must never become keys to delete.
        Some(Use::Keys) if gap != Some(ADVICE_GAP) => line,
        _ => command,
    }
}

/// Refuses a command whose comment may be a value, and a Redis command that would lose quotes. `text` was
/// split into `words`.
pub(crate) fn check(
    text: &str,
    words: Vec<String>,
    full_form: FullForm<'_>,
) -> Result<Vec<String>, CommandError> {
    if !text.contains(['#', '"']) {
        return Ok(words);
    }
    let is_redis = crate::line::grammar::begins_with_redis_command(&words);
    let text = text[..pipe_offset(text).unwrap_or(text.len())].trim_end();
    let spans = word_spans(text);
    let comment = &text[spans.last().map_or(0, |span| span.end)..];
    let mut rest: Vec<&str> = comment.split_whitespace().collect();
    let is_stored = |more: &[&str]| use_of(&words, more, full_form) == Some(Use::Values);
    let may_be_value = comment.starts_with(char::is_whitespace)
        && rest.first().is_some_and(|word| {
            is_redis && word.len() > 1
                || word.contains(|c| c != '#') && (is_stored(&rest[..1]) || is_stored(&rest))
        });
    if !may_be_value {
        rest.clear();
    }
    let typed: Vec<&str> = spans.into_iter().map(|span| &text[span]).chain(rest).collect();
    let is_changed = |word: &str| {
        let has_inner_quote = word.contains('"') && !word.starts_with(['"', '\'']) && !word.ends_with('"');
        word.starts_with('#') || is_redis && has_inner_quote && !word.contains('\\')
    };
    let Some(word) = typed.iter().find(|word| is_changed(word)) else { return Ok(words) };
    let quoted = |word: &&str| {
        if is_changed(word) { format!("'{}'", word.replace('\'', r"'\''")) } else { (*word).to_owned() }
    };
    let error = if word.starts_with('#') {
        CommandError::new(&codes::BAD_LINE, format!("{word} would begin a comment"))
            .cause("it could also be a value; for a comment, put a space after the #")
    } else {
        CommandError::new(&codes::BAD_LINE, format!("{word} would lose its quotes"))
    };
    Err(error.now("the line was not executed").next(typed.iter().map(quoted).collect::<Vec<_>>().join(" ")))
}

#[cfg(test)]
mod tests {
    use crate::line::batch::tests::read;

    #[test]
    fn input_that_would_silently_change_a_value_is_refused_with_quoting_advice() {
        let advice = |line: &str| {
            read(line.as_bytes(), false).remove(0).words.err().and_then(|error| error.next.text())
        };
        let refused = [
            ("rpush q a #b c", "rpush q a '#b' c"),
            (r#"set j {"a":1}"#, r#"set j '{"a":1}'"#),
            ("data user set shop on #HASH ~shop:*", "data user set shop on '#HASH' ~shop:*"),
            ("data queue push q red #00ff00", "data queue push q red '#00ff00'"),
            ("data run hset h a 1 #b 2", "data run hset h a 1 '#b' 2"),
        ];
        for (line, want) in refused {
            assert_eq!(advice(line).as_deref(), Some(want));
        }
        let accepted = [
            r#"set j '{"a":1}'"#,
            r#"set k "a b" # a remark"#,
            r#"get k | grep -o a"b"c"#,
            "set output json #remark",
            "data set k v #remark",
            "data rm k #remark",
            "register host h1 #remark",
            "exec h1 -- ls #remark",
            "data user set shop on # remark",
            "data queue push q a ## remark",
            r"data queue push q a\ #b c;#d",
        ];
        for line in accepted {
            assert_eq!(advice(line), None, "{line}");
        }
    }

    #[test]
    fn words_in_parentheses_stay_if_a_command_on_data_takes_them() {
        let table = [
            ("data queue push q first   (second third)", "third)"),
            ("list host; rpush q first     (second third)", "third)"),
            ("data user set shop on   (+get ~other:*)", "~other:*)"),
            ("DEL a   (b c)", "c)"),
            ("DEL c0     (if you mean the key)", "c0"),
            ("SET c0 1     (if you mean the key)", "1"),
            ("data run set c0 1     (if you mean the key)", "1"),
            ("start cluster -n c0   (members change only while it runs)", "c0"),
        ];
        for (line, last) in table {
            let words = read(line.as_bytes(), true).pop().unwrap().words.unwrap();
            assert_eq!(words.last().unwrap(), last, "{line}");
        }
    }
}
