//! Checks that the manual explains the messages that appear on the screen.

const LOST: &str = include_str!("../../../docs/src/operations/lost.md");

/// Returns the screen messages in the manual's table of incidents. A `…` stands for a variable part.
fn shown_phrases() -> impl Iterator<Item = &'static str> {
    let rows = LOST.lines().filter_map(|line| line.strip_prefix("| `")?.split(" | ").next());
    rows.flat_map(|cell| cell.split('`')).filter(|text| text.len() > 2)
}

/// Checks that an operator who reads a message on the screen can find the same words in the manual.
#[track_caller]
pub fn is_in_the_manual(shown: &str) {
    let is_found = |text: &str| {
        let mut parts = text.split('…').map(str::trim);
        parts.try_fold(shown, |rest, part| rest.split_once(part).map(|(_, rest)| rest)).is_some()
    };
    assert!(shown_phrases().any(is_found), "the manual has no words for: {shown}");
}
