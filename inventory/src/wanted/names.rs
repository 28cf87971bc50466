//! Suggests corrections for mistyped names. Only names within a small edit distance are suggested. Swapping
//! two adjacent letters counts as one edit.

use dkc_base::ordering::Order;

use crate::wording::remedy::Advice;

/// The maximum number of suggestions shown.
const SUGGESTIONS_MAX: usize = 3;

/// Largest edit distance of a suggestion.
const DISTANCE_MAX: usize = 2;

/// Returns up to three of the `known` names that have the smallest edit distance to `word`, sorted.
pub fn nearest(word: &str, known: impl IntoIterator<Item = String>) -> Vec<String> {
    let length = word.chars().count();
    let reach = (length / 3).clamp(1, DISTANCE_MAX);
    let mut ranked: Vec<(usize, String)> = known
        .into_iter()
        // The distance is at least the difference in length, which is much faster to compute.
        .filter(|name| name.chars().count().abs_diff(length) <= reach)
        .map(|name| (strsim::osa_distance(word, &name), name))
        .filter(|(d, _)| *d <= reach)
        .collect();
    ranked.order();
    let best = ranked.first().map_or(0, |(distance, _)| *distance);
    ranked.into_iter().filter(|(d, _)| *d == best).take(SUGGESTIONS_MAX).map(|(_, name)| name).collect()
}

/// Returns whether the words differ by at most one edit.
pub fn is_one_edit(word: &str, name: &str) -> bool {
    strsim::osa_distance(word, name) <= 1
}

/// Returns advice for an unknown name: the closest known names, if any, and the command that lists them all.
pub fn unknown_name_advice(word: &str, known: impl IntoIterator<Item = String>, noun: &str) -> Vec<Advice> {
    let similar = nearest(word, known);
    let correction = (!similar.is_empty()).then(|| Advice::did_you_mean(word, similar));
    correction.into_iter().chain([format!("list {noun}").into()]).collect()
}

/// Returns the text of [`unknown_name_advice`].
pub fn suggestion(word: &str, known: impl IntoIterator<Item = String>, noun: &str) -> Vec<String> {
    unknown_name_advice(word, known, noun).into_iter().map(|line| line.text).collect()
}

#[cfg(test)]
mod tests {
    use super::nearest;

    fn check(word: &str, want: &[&str]) {
        let known = ["c0", "c1", "orders", "10.0.0.11"].map(String::from);
        assert_eq!(nearest(word, known), want, "{word}");
    }

    #[test]
    fn a_mistyped_name_suggests_similar_names() {
        check("c2", &["c0", "c1"]);
        check("order", &["orders"]);
        check("ordres", &["orders"]);
        check("10.0.0.12", &["10.0.0.11"]);
        check("something-else", &[]);
    }
}
