//! Defines the languages of `explain`, and picks one from the operator's locale.

/// A language.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Language {
    /// English
    #[value(name = "en")]
    English,
    /// Japanese
    #[value(name = "ja")]
    Japanese,
}

/// The locale variables in POSIX order of precedence. The first one that is set and not empty applies.
const VARIABLES: [&str; 3] = ["LC_ALL", "LC_MESSAGES", "LANG"];

impl Language {
    /// Returns Japanese if the locale for messages is Japanese, and English otherwise.
    pub fn of_environment(variable: impl Fn(&str) -> Option<String>) -> Language {
        let locale = VARIABLES.iter().filter_map(|name| variable(name)).find(|value| !value.is_empty());
        if locale.is_some_and(|locale| is_japanese(&locale)) { Language::Japanese } else { Language::English }
    }
}

/// Accepts `ja`, `ja_JP`, `ja_JP.UTF-8`, `ja.utf8` and `ja@…`, but not `jam`, which is another language. A
/// locale with an encoding other than UTF-8 is rejected, because it could not display the text.
fn is_japanese(locale: &str) -> bool {
    let language = locale.split(['_', '.', '@']).next().unwrap_or_default();
    let encoding = locale.split_once('.').map(|(_, rest)| rest.split('@').next().unwrap_or_default());
    let is_shown = encoding.is_none_or(|name| name.to_ascii_lowercase().replace('-', "") == "utf8");
    language == "ja" && is_shown
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_non_empty_locale_variable_decides() {
        let table: [(&[(&str, &str)], Language); 8] = [
            (&[], Language::English),
            (&[("LANG", "ja_JP.UTF-8")], Language::Japanese),
            (&[("LANG", "ja")], Language::Japanese),
            (&[("LANG", "jam_JM.UTF-8")], Language::English),
            (&[("LANG", "ja_JP.eucJP")], Language::English),
            (&[("LANG", "en_US.UTF-8"), ("LC_MESSAGES", "ja_JP.utf8")], Language::Japanese),
            (&[("LANG", "ja_JP.UTF-8"), ("LC_ALL", "C")], Language::English),
            (&[("LANG", "ja_JP.UTF-8"), ("LC_ALL", "")], Language::Japanese),
        ];
        for (environment, want) in table {
            let variable = |name: &str| {
                environment.iter().find(|(is, _)| *is == name).map(|(_, value)| (*value).to_owned())
            };
            assert_eq!(Language::of_environment(variable), want, "{environment:?}");
        }
    }
}
