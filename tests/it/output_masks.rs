//! Normalises a line for comparison. The parts that differ between runs are replaced, and everything else
//! stays.

/// Units whose number differs from run to run.
const UNITS: [&str; 6] = ["ms", "s", "min", "h", "bytes", "%"];
/// Units of sizes. They share one shape, because a size near 1024 has another unit from run to run.
const SIZES: [&str; 5] = ["B", "KiB", "MiB", "GiB", "TiB"];
const TIME_BYTES: usize = 20;
const DIGEST_BYTES_MIN: usize = 8;
/// Words whose number differs from run to run.
const COUNTED: [&str; 1] = ["version"];

/// Replaces the times, durations, sizes, digests, ids and versions in a line with fixed shapes, and collapses
/// spaces.
pub fn masked(line: &str) -> String {
    let words: Vec<&str> = line.split_whitespace().flat_map(without_slash).collect();
    let mut shapes = Vec::new();
    let mut at = 0;
    while at < words.len() {
        let before = if at > 0 { words[at - 1].trim_end_matches(':') } else { "" };
        let (number, mark) = without_mark(words[at].trim_start_matches('('));
        let unit = words.get(at + 1).map(|word| without_mark(word)).unwrap_or_default();
        if is_number(number) && SIZES.contains(&unit.0) && mark.is_empty() {
            shapes.push(format!("SIZE{}", unit.1));
            at += 2;
        } else if is_number(number) && UNITS.contains(&unit.0) && mark.is_empty() {
            shapes.push(format!("N {}{}", unit.0, unit.1));
            at += 2;
        } else if is_number(number) && COUNTED.contains(&before) {
            shapes.push(format!("N{mark}"));
            at += 1;
        } else {
            shapes.push(shape_of(words[at]));
            at += 1;
        }
    }
    shapes.join(" ")
}

/// Splits a text such as `MiB/256` into three words. A path or a fingerprint that has such letters before a
/// slash stays one word.
fn without_slash(word: &str) -> Vec<&str> {
    match word.split_once('/') {
        Some((unit, rest)) if UNITS.contains(&unit) || SIZES.contains(&unit) => {
            [unit, "/", rest].into_iter().filter(|w| !w.is_empty()).collect()
        }
        _ => vec![word],
    }
}

/// Splits a word from its trailing punctuation.
fn without_mark(word: &str) -> (&str, &str) {
    let end = word.trim_end_matches([',', ';', '.', ':', ')']).len();
    word.split_at(end)
}

fn is_number(word: &str) -> bool {
    word.starts_with(|c: char| c.is_ascii_digit())
        && word.chars().all(|c| c.is_ascii_digit() || matches!(c, '.' | '/'))
}

/// Returns the shape of a word, which depends on the kind of value that it is.
fn shape_of(word: &str) -> String {
    let (bare, mark) = without_mark(word);
    if bare.starts_with("SHA256:") {
        return format!("SHA256:FINGERPRINT{mark}");
    }
    if bare.len() == TIME_BYTES && bare.ends_with('Z') {
        return format!("TIME{mark}");
    }
    let pieces = word.split_inclusive(['/', '"', ',', '(', ')', '@', ':', '=']);
    pieces.map(piece_shape).collect()
}

fn piece_shape(piece: &str) -> String {
    let end = piece.trim_end_matches(['/', '"', ',', '(', ')', '@', ':', '=', ';', '.']).len();
    let (word, mark) = piece.split_at(end);
    let is_hex = word.bytes().all(|b| b.is_ascii_hexdigit());
    let shape = match word {
        _ if word.len() == 10 && word.matches('-').count() == 2 && word.starts_with("20") => "DATE",
        _ if word.len() == 36 && word.matches('-').count() == 4 => "UUID",
        _ if word.starts_with("op-") => "op-ID",
        _ if word.starts_with("dkc-token-1") => "TOKEN",
        _ if is_hex && word.len() >= DIGEST_BYTES_MIN => "HEX",
        _ if word.starts_with("dkc-join.") => "dkc-join.ID",
        _ => word,
    };
    format!("{shape}{mark}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn masking_replaces_only_the_text_that_varies_between_runs() {
        for (one, other) in [
            ("plan op-b21ab04c: stop", "plan op-12345678: stop"),
            ("ring:      version 1", "ring: version 23"),
            ("57 MiB/256 MiB  27 s", "58 MiB/256 MiB 1.5 s"),
            ("copy: 980 B, about", "copy: 1.1 KiB, about"),
            ("of 2026-11-28T14:38:50Z", "of 2027-01-01T00:00:00Z"),
            ("key SHA256:zFeQpJl/Qi4i5V4z. Trust", "key SHA256:AAAA+/bbb. Trust"),
            ("key SHA256:zFeQpJB/Qi4i5V4z. Trust", "key SHA256:AAAA+/bbb. Trust"),
            ("/tmp/dkc-join.oWmdmB/token", "/tmp/dkc-join.kpvvmX/token"),
            ("to /var/lib/dkc/bin (45 MiB)", "to /var/lib/dkc/bin (4.2 MiB)"),
        ] {
            assert_eq!(masked(one), masked(other));
        }
        for (one, other) in [
            ("plan op-b21ab04c: stop", "plan op-b21ab04c: start"),
            ("3 servers", "4 servers"),
            ("3 MiB", "3 min"),
            ("tolerates 1 failure", "tolerates 0 failures"),
            ("127.0.0.1:18020", "127.0.0.1:18021"),
            ("ok 2 of 2 steps", "ok 3 of 3 steps"),
        ] {
            assert_ne!(masked(one), masked(other));
        }
    }
}
