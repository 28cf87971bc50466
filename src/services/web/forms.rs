//! Converts a submitted form to a command line. The forms are defined in `page/forms.json`, which the page
//! also reads.
//!
//! *Invariant:* the text of a field always becomes a value, never an option or another command.

use std::collections::BTreeMap;

use serde::Deserialize;

pub const FORMS: &str = include_str!("page/forms.json");

#[derive(Deserialize)]
pub struct Form {
    command: String,
    fields: Vec<Field>,
    /// Set if the command prints a secret. The browser saves the output under this file name.
    pub file: Option<String>,
}

#[derive(Deserialize)]
struct Field {
    /// The command-line option that the field sets. Empty for positional arguments.
    option: String,
    #[serde(default)]
    kind: Kind,
}

#[derive(Deserialize, Default, Clone, Copy, PartialEq, Eq)]
#[serde(rename_all = "lowercase")]
enum Kind {
    #[default]
    Text,
    /// Several values, separated by spaces, commas or semicolons.
    List,
    /// One value per line, for values that may contain commas.
    Lines,
    Flag,
}

impl Form {
    fn all() -> Vec<Form> {
        serde_json::from_str(FORMS).expect("a test reads them")
    }

    pub fn for_command(command: &str) -> Option<Form> {
        Form::all().into_iter().find(|form| form.command == command)
    }

    /// Returns the words of the command. `typed` maps each field's option to the text that was entered.
    pub fn to_words(&self, typed: &BTreeMap<String, String>) -> Vec<String> {
        let (mut words, mut rest): (Vec<String>, Vec<&str>) =
            (self.command.split(' ').map(Into::into).collect(), Vec::new());
        for Field { option, kind } in &self.fields {
            let is_between = |letter: char| match kind {
                Kind::List => letter.is_whitespace() || ",;、".contains(letter),
                Kind::Lines => letter == '\n',
                Kind::Text | Kind::Flag => false,
            };
            let values = typed.get(option).into_iter().flat_map(|text| text.split(is_between));
            for value in values
                .map(|value| value.trim_start_matches('\u{feff}').trim())
                .filter(|value| !value.is_empty())
            {
                match kind {
                    Kind::Flag => words.push(option.clone()),
                    _ if option.is_empty() => rest.push(value),
                    _ if value.starts_with('-') => words.push(format!("{option}={value}")),
                    _ => words.extend([option.clone(), value.into()]),
                }
            }
        }
        words.extend(rest.iter().any(|value| value.starts_with('-')).then(|| "--".into()));
        words.extend(rest.into_iter().map(Into::into));
        words
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn form_input_never_becomes_an_option() {
        let line = |command, name: &str, rest: &str| {
            let typed = [("--name", name), ("", rest), ("--yes", "on")]
                .map(|(option, text)| (option.into(), text.into()));
            Form::for_command(command).unwrap().to_words(&typed.into()).join("|")
        };
        assert_eq!(line("grow", "\u{feff}c0 ", "h1, h2;\r\nh3\u{3000}"), "grow|--name|c0|h1|h2|h3");
        assert_eq!(line("grow", "--yes", "h1 --yes"), "grow|--name=--yes|--|h1|--yes");
        assert_eq!(line("modify config", "g", "a=1,2\r\n\r\nb=3"), "modify|config|--name|g|a=1,2|b=3");
        assert!(Form::for_command("exec").is_none());
    }
}
