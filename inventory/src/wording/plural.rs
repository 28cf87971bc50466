//! Chooses the form of a noun for messages.

/// Returns `noun` in the form that agrees with `count`, such as `server` or `servers`.
pub(crate) fn plural<N: PartialEq + From<u8>>(count: N, noun: &str) -> String {
    if count == N::from(1) { noun.to_owned() } else { format!("{noun}s") }
}
