//! Defines the advice of an error, which is printed after `try:`.

use std::fmt;

use dkc_inventory::remedy::Advice as Line;

/// Lines of advice, each with its remedy if it has one. A text becomes lines without remedies.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Advice {
    /// No text contains a line break.
    lines: Vec<Line>,
}

impl Advice {
    pub fn is_empty(&self) -> bool {
        self.lines.is_empty()
    }

    /// Returns this advice, followed by more.
    pub fn and(mut self, more: impl Into<Advice>) -> Advice {
        self.lines.extend(more.into().lines);
        self
    }

    /// Returns the printed text, or `None` if there is no advice.
    pub fn text(&self) -> Option<String> {
        (!self.is_empty()).then(|| self.to_string())
    }

    pub(crate) fn into_lines(self) -> Vec<Line> {
        self.lines
    }
}

impl fmt::Display for Advice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&dkc_base::text::join(self.lines.iter().map(|line| &line.text), "\n"))
    }
}

/// The remedy of a text with several lines belongs to its last line, below which its command is printed.
impl From<Line> for Advice {
    fn from(line: Line) -> Advice {
        let mut advice = Advice::from(line.text);
        if let Some(last) = advice.lines.last_mut() {
            last.remedy = line.remedy;
        }
        advice
    }
}

impl From<&str> for Advice {
    fn from(text: &str) -> Advice {
        Advice { lines: text.lines().map(Line::from).collect() }
    }
}

impl From<&String> for Advice {
    fn from(text: &String) -> Advice {
        text.as_str().into()
    }
}

impl From<String> for Advice {
    fn from(text: String) -> Advice {
        text.as_str().into()
    }
}

impl<T: Into<Advice>> FromIterator<T> for Advice {
    fn from_iter<I: IntoIterator<Item = T>>(parts: I) -> Advice {
        parts.into_iter().fold(Advice::default(), Advice::and)
    }
}
