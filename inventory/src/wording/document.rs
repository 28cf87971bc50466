//! Formats documents with ordered fields, either as YAML in the layout of the PAXOS shell (the predecessor of
//! dkc's shell) or as JSON.
//!
//! Scalars are quoted wherever a YAML 1.1 or 1.2 parser could read them as another type. The output has no
//! anchors, tags or multi-line scalars.

use std::fmt::Write as _;

use dkc_cluster::config::Setting;
use serde::{Serialize, Serializer};

/// A YAML or JSON value that remembers the order of its fields.
#[derive(Debug, Clone, PartialEq, derive_more::From)]
pub enum Document {
    /// No value: a bare `name:` in YAML, and `null` in JSON.
    Nothing,
    /// `true` or `false`.
    #[from]
    Bool(bool),
    /// A number, written without quotes.
    #[from(u16, u32, u64)]
    Number(serde_json::Number),
    /// A string that is quoted only if necessary.
    #[from(&str, String)]
    Text(String),
    /// A string that is always quoted, as the PAXOS shell does for host names and users.
    Quoted(String),
    /// A list written on one line, as in `[a, b]`.
    Flow(Vec<Document>),
    /// A list written with one `- ` item per line.
    List(Vec<Document>),
    /// A map with string keys, written in the order given.
    Map(Vec<(String, Document)>),
    /// A map with numeric keys, which are written without quotes.
    ById(Vec<(u64, Document)>),
}

impl From<Setting> for Document {
    fn from(setting: Setting) -> Self {
        match setting {
            Setting::Number(number) => Document::Number(number.into()),
            Setting::Text(text) => Document::Text(text),
        }
    }
}
impl From<serde_yaml::Value> for Document {
    fn from(value: serde_yaml::Value) -> Self {
        use serde_yaml::Value;
        match value {
            Value::Null => Document::Nothing,
            Value::Bool(b) => Document::Bool(b),
            Value::Number(n) => from_yaml_number(&n),
            Value::String(s) => Document::Text(s),
            Value::Sequence(items) => Document::List(items.into_iter().map(Document::from).collect()),
            Value::Mapping(fields) => from_yaml_mapping(fields),
            Value::Tagged(tagged) => Document::from(tagged.value),
        }
    }
}

fn from_yaml_number(n: &serde_yaml::Number) -> Document {
    let exact = n.as_u64().map(serde_json::Number::from).or_else(|| n.as_i64().map(serde_json::Number::from));
    match exact.or_else(|| n.as_f64().and_then(serde_json::Number::from_f64)) {
        Some(number) => Document::Number(number),
        None => Document::Text(n.to_string()),
    }
}

fn from_yaml_mapping(fields: serde_yaml::Mapping) -> Document {
    if !fields.is_empty() && fields.keys().all(serde_yaml::Value::is_u64) {
        let by_id = fields.into_iter().filter_map(|(k, v)| Some((k.as_u64()?, Document::from(v))));
        return Document::ById(by_id.collect());
    }
    Document::Map(fields.into_iter().map(|(k, v)| (key_text(k), Document::from(v))).collect())
}

fn key_text(key: serde_yaml::Value) -> String {
    match key {
        serde_yaml::Value::String(text) => text,
        other => serde_yaml::to_string(&other).unwrap_or_default().trim().to_owned(),
    }
}

impl Serialize for Document {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Document::Nothing => serializer.serialize_none(),
            Document::Bool(value) => serializer.serialize_bool(*value),
            Document::Number(number) => number.serialize(serializer),
            Document::Text(text) | Document::Quoted(text) => serializer.serialize_str(text),
            Document::Flow(items) | Document::List(items) => serializer.collect_seq(items),
            Document::Map(fields) => serializer.collect_map(fields.iter().map(|(name, value)| (name, value))),
            Document::ById(fields) => serializer.collect_map(fields.iter().map(|(id, value)| (id, value))),
        }
    }
}

impl Document {
    /// Returns YAML in the layout of the PAXOS shell's `show` command, starting with `---`.
    pub fn shown(&self) -> String {
        let mut out = String::from("---\n");
        write_block(&mut out, self, 0, Dash::OwnLine);
        out
    }

    /// Returns YAML for a file. Unlike [`Document::shown`], it omits `---` and puts the first field of a list
    /// item on the same line as the dash.
    pub fn file_text(&self) -> String {
        let mut out = String::new();
        write_block(&mut out, self, 0, Dash::BeforeFirstField);
        out
    }

    fn is_inline(&self) -> bool {
        match self {
            Document::Map(fields) => fields.is_empty(),
            Document::List(items) => items.is_empty(),
            Document::ById(fields) => fields.is_empty(),
            _ => true,
        }
    }

    fn inline(&self) -> String {
        match self {
            Document::Nothing => String::new(),
            Document::Bool(value) => value.to_string(),
            Document::Number(number) => number.to_string(),
            Document::Text(text) => scalar(text),
            Document::Quoted(text) => quoted(text),
            Document::Flow(items) => {
                format!("[{}]", items.iter().map(Document::inline).collect::<Vec<_>>().join(", "))
            }
            Document::List(_) => "[]".into(),
            Document::Map(_) | Document::ById(_) => "{}".into(),
        }
    }
}

/// Whether the dash of a list item that is a map has its own line, or shares it with the first field.
#[derive(Clone, Copy, PartialEq)]
enum Dash {
    OwnLine,
    BeforeFirstField,
}

fn write_block(out: &mut String, document: &Document, depth: usize, dash: Dash) {
    match document {
        Document::Map(fields) => {
            for (name, value) in fields {
                out.push_str(&" ".repeat(depth));
                write_field(out, &format_field_name(name), value, depth, dash);
            }
        }
        Document::ById(fields) => {
            for (id, value) in fields {
                out.push_str(&" ".repeat(depth));
                write_field(out, &id.to_string(), value, depth, dash);
            }
        }
        Document::List(items) => items.iter().for_each(|item| write_item(out, item, depth, dash)),
        other => {
            let _ = writeln!(out, "{}{}", " ".repeat(depth), other.inline());
        }
    }
}

/// Writes `name: value`. The caller has already written the indentation.
fn write_field(out: &mut String, name: &str, value: &Document, depth: usize, dash: Dash) {
    match value {
        Document::Nothing => {
            let _ = writeln!(out, "{name}:");
        }
        value if value.is_inline() => {
            let _ = writeln!(out, "{name}: {}", value.inline());
        }
        value => {
            let _ = writeln!(out, "{name}:");
            write_block(out, value, depth + 2, dash);
        }
    }
}

fn write_item(out: &mut String, item: &Document, depth: usize, dash: Dash) {
    let indent = " ".repeat(depth);
    match item {
        Document::Map(fields) if !fields.is_empty() => {
            let inside = depth + 2;
            for (index, (name, value)) in fields.iter().enumerate() {
                let lead = match (index, dash) {
                    (0, Dash::OwnLine) => format!("{indent}-\n{}", " ".repeat(inside)),
                    (0, Dash::BeforeFirstField) => format!("{indent}- "),
                    _ => " ".repeat(inside),
                };
                out.push_str(&lead);
                write_field(out, &format_field_name(name), value, inside, dash);
            }
        }
        item => {
            let _ = writeln!(out, "{indent}- {}", item.inline());
        }
    }
}

/// Formats a field name. A name with a space, such as `name space`, needs no quotes if none of its words
/// does.
fn format_field_name(name: &str) -> String {
    if name.split(' ').all(|word| scalar(word) == word) { name.to_owned() } else { quoted(name) }
}

/// Formats a string as a YAML scalar. It stays unquoted only if YAML 1.1 and 1.2 both read it as a string.
pub(crate) fn scalar(text: &str) -> String {
    if is_plain(text) { text.to_owned() } else { quoted(text) }
}

/// Formats a string in double quotes, with escapes that are valid in both JSON and YAML.
pub fn quoted(text: &str) -> String {
    let mut out = String::with_capacity(text.len() + 2);
    out.push('"');
    for c in text.chars() {
        match c {
            '"' => out.push_str("\\\""),
            '\\' => out.push_str("\\\\"),
            '\n' => out.push_str("\\n"),
            '\t' => out.push_str("\\t"),
            '\r' => out.push_str("\\r"),
            // YAML treats these as line breaks or non-printable characters. A parser would fold or reject
            // them if they were not escaped.
            c if c.is_control()
                || matches!(c, '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}') =>
            {
                let _ = write!(out, "\\u{:04X}", c as u32);
            }
            c => out.push(c),
        }
    }
    out.push('"');
    out
}

fn is_plain(text: &str) -> bool {
    let begins_well = text.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '/' || c == '_');
    let is_well_formed = text.chars().all(|c| c.is_ascii_alphanumeric() || "_./:@+-".contains(c));
    begins_well && is_well_formed && !text.ends_with(':') && !reads_as_non_string(text)
}

/// Returns whether some YAML parser would read `text` as a boolean, null, number, base-60 number or date.
fn reads_as_non_string(text: &str) -> bool {
    const KEYWORDS: [&str; 13] =
        ["y", "n", "yes", "no", "on", "off", "true", "false", "null", "nan", "inf", "infinity", "none"];
    let lower = text.to_ascii_lowercase();
    KEYWORDS.contains(&lower.as_str()) || is_number(&lower) || is_sexagesimal(&lower) || is_date(&lower)
}

fn is_number(lower: &str) -> bool {
    let digits = lower.replace('_', "");
    let has_base = |prefix: &str, radix: u32| {
        digits.strip_prefix(prefix).is_some_and(|rest| rest.chars().all(|c| c.is_digit(radix)))
    };
    digits.parse::<f64>().is_ok() || has_base("0x", 16) || has_base("0o", 8) || has_base("0b", 2)
}

fn is_sexagesimal(lower: &str) -> bool {
    lower.contains(':') && lower.split(':').all(|part| part.replace('_', "").parse::<f64>().is_ok())
}

fn is_date(lower: &str) -> bool {
    let year: Vec<char> = lower.chars().take(5).collect();
    year.len() == 5 && year[..4].iter().all(char::is_ascii_digit) && year[4] == '-'
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(text: &str, want: &str) {
        assert_eq!(scalar(text), want);
        let parsed: serde_yaml::Value = serde_yaml::from_str(&scalar(text)).unwrap();
        assert_eq!(parsed, serde_yaml::Value::String(text.into()), "{text} does not read back");
    }

    #[test]
    fn names_that_yaml_readers_would_retype_are_quoted() {
        for word in [
            "no",
            "NO",
            "on",
            "yes",
            "y",
            "off",
            "true",
            "null",
            "~",
            "12:30",
            "1:2:3",
            "1e3",
            "0x1f",
            "0o17",
            "017",
            "0b101",
            "1_000",
            "12",
            "1.5",
            ".inf",
            "2024-01-31",
            "",
            "-",
            "=",
            "<<",
            "a: b",
            "a #b",
            "::1",
            "*a",
            "&a",
        ] {
            check(word, &format!("\"{word}\""));
        }
    }

    #[test]
    fn ordinary_names_stay_plain() {
        for word in [
            "c0",
            "dkc",
            "10.0.0.1",
            "10.0.0.1:8020",
            "/var/lib/dkc",
            "0b1e7c1c-6f0f-4f0e",
            "none-such",
            "e3",
        ] {
            check(word, word);
        }
    }

    #[test]
    fn characters_that_need_escaping_round_trip() {
        for word in
            ["a\"b", "tab\there", "line\nend", "\u{85}", "\u{2028}", "日本", "back\\slash", "\u{7f}\u{1}"]
        {
            let parsed: String = serde_yaml::from_str(&scalar(word)).unwrap();
            assert_eq!(parsed, word);
        }
    }
}
