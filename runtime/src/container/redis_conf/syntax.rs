//! Splits a `redis.conf` and the options of `redis-server` into directives.

use dkc_resp::inline;

/// Parts of the names of the directives whose values may be secret.
const SECRET_MARKS: [&str; 7] = ["auth", "command", "module", "pass", "secret", "sentinel", "user"];

/// One line of a file, or one option.
pub(crate) struct Directive {
    /// Locates the directive in a message, such as `redis.conf:7` or `--port`.
    pub place: String,
    /// The name, in lower case.
    pub name: String,
    pub values: Vec<Vec<u8>>,
}

impl Directive {
    /// Whether a message may repeat the name although it is unknown. The first word of a line can be a
    /// password if it stands alone, has lost the space before it, or continues the previous line.
    pub(crate) fn has_printable_name(&self, previous: Option<&Directive>) -> bool {
        let may_be_secret = |item: &Directive| SECRET_MARKS.iter().any(|mark| item.name.contains(mark));
        self.name.bytes().all(|byte| byte.is_ascii_lowercase() || b"-_".contains(&byte))
            && self.values.first().is_some_and(|value| !value.starts_with(b"#"))
            && !may_be_secret(self)
            && !previous.is_some_and(may_be_secret)
    }
}

/// Parses the text of a file. As in Redis, `#` begins a comment only at the start of a line.
pub(crate) fn parse_file(path: &str, text: &[u8]) -> Result<Vec<Directive>, String> {
    if text.contains(&0) {
        return Err(format!("{path} is not a text file in UTF-8"));
    }
    let lines = dkc_base::saved_text::without_mark(text).split(|byte| *byte == b'\n');
    let mut directives = Vec::new();
    for (index, line) in lines.map(<[u8]>::trim_ascii).enumerate() {
        let place = format!("{path}:{}", index + 1);
        // Otherwise, one comment would hide all directives of a file whose lines end with CR alone.
        if line.contains(&b'\r') {
            return Err(format!("{place}: a line must end with LF or CRLF"));
        }
        if !line.starts_with(b"#")
            && let Some((name, values)) = split(&place, line)?.split_first()
        {
            let name = String::from_utf8_lossy(name).to_ascii_lowercase();
            directives.push(Directive { place, name, values: values.to_vec() });
        }
    }
    Ok(directives)
}

/// Parses options of the forms `--name value...`, `--name=value` and `"--name value..."`.
pub(crate) fn parse_options(words: &[String]) -> Result<Vec<Directive>, String> {
    let (mut directives, mut words) = (Vec::new(), words.iter().peekable());
    while let Some(word) = words.next() {
        let option = word.strip_prefix("--").ok_or("expected at most one file, and then --NAME VALUE")?;
        let end = option.find(|letter: char| letter == '=' || letter.is_whitespace());
        let (name, rest) = option.split_at(end.unwrap_or(option.len()));
        let (place, name) = (format!("--{name}"), name.to_ascii_lowercase());
        let mut values = match rest.strip_prefix('=') {
            Some(value) => vec![value.as_bytes().to_vec()],
            None => split(&place, rest.as_bytes())?,
        };
        while let Some(value) = words.next_if(|next| !next.starts_with("--")) {
            values.push(value.as_bytes().to_vec());
        }
        directives.push(Directive { place, name, values });
    }
    Ok(directives)
}

/// Parses a variable that holds options. They are located by the variable's name, because any word may be a
/// part of a password.
pub(crate) fn parse_variable(name: &str, options: &str) -> Result<Vec<Directive>, String> {
    let words = split(name, options.as_bytes())?;
    let words = Vec::from_iter(words.iter().map(|word| String::from_utf8_lossy(word).into_owned()));
    let directives = parse_options(&words).map_err(|_| format!("{name}: expected --NAME VALUE"))?;
    Ok(directives.into_iter().map(|directive| Directive { place: name.into(), ..directive }).collect())
}

fn split(place: &str, line: &[u8]) -> Result<Vec<Vec<u8>>, String> {
    let words = inline::words(line).ok_or_else(|| format!("{place}: unbalanced quotes"))?;
    Ok(words.iter().map(|word| word.to_vec()).collect())
}
