//! Refuses a Redis command whose words the shell's quoting rules would change without notice. In redis-cli,
//! `#` begins no comment, and the quotes of `{"a":1}` are an error.

use super::{pipe_offset, word_spans};
use crate::error::{CommandError, codes};

/// Checks the text of a command that was split into `words`.
pub fn check(text: &str, words: Vec<String>) -> Result<Vec<String>, CommandError> {
    if !crate::grammar::begins_with_redis_command(&words) {
        return Ok(words);
    }
    let text = text[..pipe_offset(text).unwrap_or(text.len())].trim_end();
    let spans = word_spans(text);
    let comment = text[spans.last().map_or(0, |span| span.end)..].trim_start();
    let is_value = |word: &str| word.len() > 1 && word.starts_with('#');
    let rest = comment.split_whitespace().filter(|_| comment.split_whitespace().next().is_some_and(is_value));
    let typed: Vec<&str> = spans.into_iter().map(|span| &text[span]).chain(rest).collect();
    let is_changed = |word: &str| {
        let has_inner_quote = word.contains('"') && !word.starts_with(['"', '\'']) && !word.ends_with('"');
        word.starts_with('#') || has_inner_quote && !word.contains('\\')
    };
    let Some(word) = typed.iter().find(|word| is_changed(word)) else { return Ok(words) };
    let quoted = |word: &&str| {
        if is_changed(word) { format!("'{}'", word.replace('\'', r"'\''")) } else { (*word).to_owned() }
    };
    let effect = if word.starts_with('#') { "begin a comment" } else { "lose its quotes" };
    Err(CommandError::new(&codes::BAD_LINE, format!("{word} would {effect}"))
        .now("the line was not executed")
        .next(typed.iter().map(quoted).collect::<Vec<_>>().join(" ")))
}

#[cfg(test)]
mod tests {
    use crate::batch::split;

    #[test]
    fn input_that_would_silently_change_a_value_is_refused_with_quoting_advice() {
        let advice = |line: &str| split(line).err().and_then(|error| error.next);
        assert_eq!(advice("rpush q a #b c").as_deref(), Some("rpush q a '#b' c"));
        assert_eq!(advice(r#"set j {"a":1}"#).as_deref(), Some(r#"set j '{"a":1}'"#));
        let accepted = [
            r#"set j '{"a":1}'"#,
            r#"set k "a b" # a remark"#,
            r#"get k | grep -o a"b"c"#,
            "set output json #remark",
            "data set k v #remark",
        ];
        for line in accepted {
            assert_eq!(advice(line), None, "{line}");
        }
    }
}
