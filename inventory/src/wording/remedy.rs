//! Defines what a line of advice asks the operator to type.
//!
//! The code that makes an error does not know the operator's line. It declares a remedy beside its advice,
//! and the shell applies the remedy to the line.

/// A way to turn a failed command line into the next one to type.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Remedy {
    /// Repeat the line, after the cause has been removed.
    Repeat,
    /// Add flags, or options that may be repeated. Never declare this for a flag that overrides a safety
    /// rule, because the operator must type that deliberately.
    Add(Vec<String>),
    /// Give an option a value, which replaces any value that the line has.
    Set(&'static str, String),
    /// Leave out a flag.
    Omit(&'static str),
    /// Replace a word with one of the candidates.
    Replace(String, Vec<String>),
    /// Run another command.
    Run(String),
    /// Run the advice itself, with a spare host for its placeholder `HOST:PORT`.
    OnSpareHost,
    /// Run the command that ends the advice, with `--from` if the failed command named a backup location.
    InBackupLocation,
}

/// One line of advice.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Advice {
    /// The line as it is printed.
    pub text: String,
    /// The meaning of the line. A complete command needs none, and neither does a task outside dkc.
    pub remedy: Option<Remedy>,
}

impl Remedy {
    /// Returns the advice that describes this remedy with `text`.
    pub fn described(self, text: impl Into<String>) -> Advice {
        Advice { text: text.into(), remedy: Some(self) }
    }
}

impl Advice {
    /// Returns the advice that offers candidates for a wrong word.
    pub fn did_you_mean(word: &str, candidates: Vec<String>) -> Advice {
        let text = format!("did you mean {}?", candidates.join(", "));
        Remedy::Replace(word.to_owned(), candidates).described(text)
    }
}

impl<T: Into<String>> From<T> for Advice {
    fn from(text: T) -> Advice {
        Advice { text: text.into(), remedy: None }
    }
}
