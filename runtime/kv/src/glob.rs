//! Matches glob patterns like Redis's `stringmatchlen`, for example for `KEYS`, `SCAN` and `PSUBSCRIBE`.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::KEY_MAX_BYTES;
use crate::channels::{Message, Topic, TopicKind};

/// The maximum number of matching steps, which bounds the time for any pattern. A match that needs more steps
/// fails.
const STEPS_MAX: usize = 1_000_000;

/// Returns whether `text` matches a pattern with `*`, `?`, `[a-c]`, `[^a]` and `\`. It compares bytes, not
/// characters.
pub fn matches(pattern: &[u8], text: &[u8]) -> bool {
    // On a mismatch, the last star consumes one more byte. Earlier stars never need to backtrack.
    let (mut p, mut t, mut star) = (0, 0, None);
    for _ in 0..STEPS_MAX {
        if p == pattern.len() && t == text.len() {
            return true;
        }
        if pattern.get(p) == Some(&b'*') {
            star = Some((p, t));
            p += 1;
            continue;
        }
        let next = text.get(t).and_then(|byte| match_element(&pattern[p..], *byte));
        match (next, star) {
            (Some(length), _) => {
                p += length;
                t += 1;
            }
            (None, Some((at, from))) if from < text.len() => {
                star = Some((at, from + 1));
                (p, t) = (at + 1, from + 1);
            }
            _ => return false,
        }
    }
    false
}

/// Returns the bytes with which every name begins that matches the pattern.
pub fn fixed_prefix(pattern: &[u8]) -> &[u8] {
    let fixed = pattern.split(|byte| b"*?[\\".contains(byte)).next().unwrap_or_default();
    &fixed[..fixed.len().min(KEY_MAX_BYTES)]
}

/// Returns the topics that receive a message: first its channel, then the matching patterns.
pub fn topics_of<'t, T>(
    topics: &'t BTreeMap<Topic, T>,
    message: &Message,
) -> impl Iterator<Item = (&'t Topic, &'t T)> {
    let kind = if message.is_sharded { TopicKind::Shard } else { TopicKind::Channel };
    let named = topics.get_key_value(&Topic { kind, name: message.channel.clone() });
    let patterns = topics.range(Topic { kind: TopicKind::Pattern, name: Bytes::new() }..);
    named.into_iter().chain(
        patterns.filter(|(pattern, _)| !message.is_sharded && matches(&pattern.name, &message.channel)),
    )
}

/// Matches the first element of the pattern against one byte. Returns the element's length if it matches.
fn match_element(pattern: &[u8], byte: u8) -> Option<usize> {
    match pattern {
        [] => None,
        [b'?', ..] => Some(1),
        [b'\\', escaped, ..] => (*escaped == byte).then_some(2),
        [b'[', rest @ ..] => match_class(rest, byte).map(|length| length + 1),
        [plain, ..] => (*plain == byte).then_some(1),
    }
}

/// Matches a byte against a character class, and returns the length of the class if it matches. `pattern`
/// starts after the opening bracket. An unclosed class extends to the end of the pattern.
fn match_class(pattern: &[u8], byte: u8) -> Option<usize> {
    let is_not = pattern.first() == Some(&b'^');
    let (mut at, mut is_in) = (usize::from(is_not), false);
    loop {
        match &pattern[at.min(pattern.len())..] {
            [] => break,
            [b']', ..] => {
                at += 1;
                break;
            }
            [b'\\', escaped, ..] => {
                is_in |= *escaped == byte;
                at += 2;
            }
            [from, b'-', to, ..] => {
                is_in |= (*from.min(to)..=*from.max(to)).contains(&byte);
                at += 3;
            }
            [plain, ..] => {
                is_in |= *plain == byte;
                at += 1;
            }
        }
    }
    (is_in != is_not).then_some(at)
}
