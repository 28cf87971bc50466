//! Translates between the addresses that the pages show and the loopback addresses that the test uses.

use std::ops::RangeInclusive;

use crate::support::shared::free_port;

/// The ports that examples may use. The standard ports are left out, because a playground or a real server
/// may listen there.
const SHOWN_PORTS: [RangeInclusive<u16>; 2] = [6380..=6399, 11212..=11219];
/// The host that examples use for a pair that is reachable over the network, and its stand-in.
const HOST: (&str, &str) = ("10.0.0.5", "127.0.0.5");

pub struct Addresses {
    /// Each port of the pages, and the port that replaces it.
    ports: Vec<(String, String)>,
}

impl Addresses {
    pub fn choose() -> Addresses {
        let with_actual = |shown: u16| (shown.to_string(), free_port().to_string());
        Addresses { ports: SHOWN_PORTS.into_iter().flatten().map(with_actual).collect() }
    }

    pub fn to_actual(&self, text: &str) -> String {
        let actual = |number: &str| self.ports.iter().find(|it| it.0 == number).map(|it| it.1.clone());
        replace_numbers(text, actual).replace(HOST.0, HOST.1)
    }

    pub fn to_shown(&self, text: &str) -> String {
        let shown = |number: &str| self.ports.iter().find(|it| it.1 == number).map(|it| it.0.clone());
        replace_numbers(text, shown).replace(HOST.1, HOST.0)
    }
}

/// Replaces whole numbers only, so that a port is not found inside a longer number.
fn replace_numbers(text: &str, replacement: impl Fn(&str) -> Option<String>) -> String {
    let is_separator = |c: char| !c.is_ascii_digit();
    let replace = |piece: &str| {
        let (number, separator) = piece.split_at(piece.trim_end_matches(is_separator).len());
        replacement(number).map_or_else(|| piece.to_owned(), |number| number + separator)
    };
    text.split_inclusive(is_separator).map(replace).collect()
}

#[test]
fn ports_and_the_host_are_translated_in_both_directions() {
    let addresses = Addresses { ports: vec![("6380".into(), "21000".into())] };
    let (shown, actual) = ("10.0.0.5:6380/0 163800 -p 6380", "127.0.0.5:21000/0 163800 -p 21000");
    assert_eq!(addresses.to_actual(shown), actual);
    assert_eq!(addresses.to_shown(actual), shown);
}
