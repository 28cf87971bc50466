//! Expands a range of hosts, such as `h[1-3]`, `h[01:03].example.org` or `10.0.0.{11..13}`. These are the
//! forms of pdsh, Ansible and bash.

use std::ops::RangeInclusive;

use crate::errors::CommandError;

/// The most hosts in one range.
const HOSTS_MAX: u32 = 1024;

pub(crate) struct HostRange<'w> {
    word: &'w str,
    before: &'w str,
    numbers: RangeInclusive<u32>,
    /// The digits of the first number, so that leading zeros are kept.
    width: usize,
    after: &'w str,
}

impl<'w> HostRange<'w> {
    /// Returns `None` for any other word, such as an IPv6 address, a path or a setting.
    pub(crate) fn parse(word: &'w str) -> Option<HostRange<'w>> {
        let (before, rest) = word.split_once(['[', '{'])?;
        let (inside, after) = rest.split_once([']', '}'])?;
        let (first, last) = inside.split_once("..").or_else(|| inside.split_once(['-', ':']))?;
        let is_plain = |text: &str| text.chars().all(|c| c.is_ascii_alphanumeric() || "._-@:".contains(c));
        let numbers = first.parse().ok()?..=last.parse().ok()?;
        let width = Some(first.len()).filter(|width| *width <= 10)?;
        (!before.is_empty() && is_plain(before) && is_plain(after)).then_some(HostRange {
            word,
            before,
            numbers,
            width,
            after,
        })
    }

    pub(crate) fn hosts(self) -> Result<Vec<String>, CommandError> {
        let HostRange { word, before, numbers, width, after } = self;
        if numbers.is_empty() || numbers.end() - numbers.start() >= HOSTS_MAX {
            return Err(CommandError::usage(format!(
                "the range {word} must have 1 to {HOSTS_MAX} hosts, the lowest first"
            )));
        }
        Ok(numbers.map(|number| format!("{before}{number:0width$}{after}")).collect())
    }
}

/// Replaces each range among the words with its hosts.
pub(crate) fn expand(words: &[String]) -> Result<Vec<String>, CommandError> {
    let hosts = words
        .iter()
        .map(|word| HostRange::parse(word).map_or_else(|| Ok(vec![word.clone()]), HostRange::hosts));
    Ok(hosts.collect::<Result<Vec<_>, _>>()?.concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_is_expanded_up_to_its_limit() {
        let hosts = |word: &str| expand(&[word.to_owned()]);
        assert_eq!(hosts("h[9-10]").unwrap(), ["h9", "h10"]);
        assert_eq!(
            hosts("ann@h[09:10].example.org").unwrap(),
            ["ann@h09.example.org", "ann@h10.example.org"]
        );
        assert_eq!(hosts("10.0.0.{1..2}:8020").unwrap(), ["10.0.0.1:8020", "10.0.0.2:8020"]);
        for word in ["[1:3]", "[::1]:8020", "/tmp/a[1-2]", "k=v[1-2]", "{default}", "h[a-c]"] {
            assert_eq!(hosts(word).unwrap(), [word]);
        }
        assert_eq!(hosts("h[1-1024]").unwrap().len(), 1024);
        assert!(["h[1-1025]", "h[0-4294967295]", "h[3-1]"].iter().all(|word| hosts(word).is_err()));
    }
}
