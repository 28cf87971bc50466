//! Gives a problem of `status` an identity that stays the same while its measurements change.

use dkc_inventory::troubles::{HealthProblem, Severity};
use serde::{Deserialize, Serialize};

/// These words come and go with a count or with the length of a list.
const COUNT_WORDS: [&str; 9] = ["and", "is", "are", "has", "have", "does", "do", "was", "were"];

/// A severity as `status` prints it. The worst one sorts first.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, derive_more::Display,
)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    #[display("outage")]
    Outage,
    #[display("weak")]
    Weak,
    #[display("slow")]
    Slow,
    #[display("notice")]
    Notice,
}

/// A [`HealthProblem`] as it is read from the output of `status`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Problem {
    pub severity: Level,
    pub subject: String,
    pub what: String,
    pub advice: Option<String>,
}

impl From<HealthProblem> for Problem {
    fn from(HealthProblem { severity, subject, what, advice, .. }: HealthProblem) -> Problem {
        let severity = match severity {
            Severity::Outage => Level::Outage,
            Severity::Weak => Level::Weak,
            Severity::Slow => Level::Slow,
            Severity::Notice => Level::Notice,
        };
        Problem { severity, subject, what, advice }
    }
}

impl Problem {
    /// Returns a digest of the severity, the subject and the description. It leaves out the cause, numbers
    /// with their units, and plural endings. Names such as `cache2` count.
    pub fn identity(&self) -> String {
        let ends = [": ", "; ", ", because "].into_iter().filter_map(|mark| self.what.find(mark));
        let (mut text, mut follows_number) = (format!("{} {}:", self.severity, self.subject), false);
        for word in self.what[..ends.min().unwrap_or(self.what.len())].split_whitespace() {
            let word = word.trim_matches(|letter: char| !letter.is_alphanumeric());
            let is_number = word.starts_with(|letter: char| letter.is_ascii_digit());
            if !is_number && !follows_number && !COUNT_WORDS.contains(&word) {
                text += word.trim_end_matches('s');
            }
            follows_number = is_number;
        }
        hex::encode(&<sha2::Sha256 as sha2::Digest>::digest(text)[..6])
    }

    /// Returns a line such as `c0 No.2: refuses writes`.
    pub fn summary(&self, cluster: &str) -> String {
        format!("{}: {}", format!("{cluster} {}", self.subject).trim_end(), self.what)
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub fn problem(what: &str) -> Problem {
        Problem {
            severity: Level::Weak,
            subject: "No.2".into(),
            what: what.into(),
            advice: Some("fix".into()),
        }
    }

    #[test]
    fn a_problem_keeps_its_identity_while_its_numbers_or_its_cause_change() {
        let is_same = |one: &str, other: &str| problem(one).identity() == problem(other).identity();
        assert!(is_same("c1 is 61 s behind", "c1 is 2 h 5 min behind"));
        assert!(is_same("1 tablet has no leader (+0.5 ms)", "12 tablets have no leader (-3 s)"));
        assert!(is_same("tablet 1 is stuck", "tablets 1, 2 and 3 are stuck"));
        assert!(is_same("its last backup failed: op-ab", "its last backup failed: no space"));
        assert!(!is_same("its last backup failed: x", "its last backup test failed: x"));
        assert!(!is_same("cache1 is large", "cache2 is large"));
        assert_ne!(
            problem("down").identity(),
            Problem { subject: "No.3".into(), ..problem("down") }.identity()
        );
    }
}
