//! Knows the stored forms.

pub(crate) mod carrier;
pub(crate) mod format_12;
mod refusals;
#[cfg(test)]
mod tests;
