//! Preserves hand-written comments in the inventory file. Every change regenerates the file, so this module
//! copies each comment from the old text to the matching line of the new text. A comment is dropped when its
//! line no longer exists.

use std::collections::BTreeMap;

/// The comments attached to one YAML line.
#[derive(Debug, Default)]
struct LineComments {
    above: Vec<String>,
    inline: Option<String>,
}

/// The path of a line in the YAML tree: the indentation and name of each enclosing field or list item.
#[derive(Debug, Default)]
struct YamlPath(Vec<(usize, String)>);

impl YamlPath {
    /// Advances to `line`, whose comment must already be stripped, and returns its path as a map key.
    fn enter(&mut self, line: &str) -> String {
        let indent = line.len() - line.trim_start().len();
        let text = line.trim();
        // The fields of a list item are indented further than its dash.
        while self.0.last().is_some_and(|(before, _)| *before >= indent) {
            self.0.pop();
        }
        // Split at ": " only, because a key may be an IPv6 address.
        let field = || text.split(": ").next().unwrap_or(text).trim_end_matches(':');
        let name = if text.starts_with('-') { text } else { field() };
        self.0.push((indent, name.trim_matches(['"', '\'']).to_owned()));
        self.0.iter().map(|(_, name)| name.as_str()).collect::<Vec<_>>().join("\n")
    }
}

/// Returns `new` with the comments of `old` inserted. `head` is the generated first line of every file, which
/// is not copied.
pub(crate) fn copy_comments(old: &str, new: &str, head: &str) -> String {
    let mut comments: BTreeMap<String, LineComments> = BTreeMap::new();
    let (mut place, mut pending) = (YamlPath::default(), Vec::new());
    for line in old.lines().filter(|line| !line.trim().is_empty() && line.trim() != head.trim()) {
        let (text, comment) = split_off_comment(line);
        if text.trim().is_empty() {
            pending.extend(comment.map(str::to_owned));
            continue;
        }
        // A YAML merge key (`<<:`) is expanded in the new text, so its comments move above the parent line.
        if text.trim_start().starts_with("<<:") {
            let around = place.enter(text).rsplit_once('\n').map(|(around, _)| around.to_owned());
            let above = &mut comments.entry(around.unwrap_or_default()).or_default().above;
            above.extend(pending.drain(..).chain(comment.map(str::to_owned)));
            continue;
        }
        let found = comments.entry(place.enter(text)).or_default();
        found.above.append(&mut pending);
        found.inline = comment.map(str::to_owned);
    }
    let (mut place, mut out) = (YamlPath::default(), String::with_capacity(new.len()));
    for line in new.lines() {
        let found = if split_off_comment(line).0.trim().is_empty() {
            None
        } else {
            comments.remove(&place.enter(line))
        };
        let indent = &line[..line.len() - line.trim_start().len()];
        let LineComments { above, inline } = found.unwrap_or_default();
        above.iter().for_each(|comment| out.push_str(&format!("{indent}{comment}\n")));
        out.push_str(line);
        out.push_str(&inline.map(|comment| format!("  {comment}")).unwrap_or_default());
        out.push('\n');
    }
    pending.iter().for_each(|comment| out.push_str(&format!("{comment}\n")));
    out
}

/// Splits a line into its content and its comment, if any.
fn split_off_comment(line: &str) -> (&str, Option<&str>) {
    let (mut quote, mut before) = (None, ' ');
    for (at, c) in line.char_indices() {
        match (quote, c) {
            (None, '#') if before.is_whitespace() => {
                return (line[..at].trim_end(), Some(line[at..].trim_end()));
            }
            // An apostrophe inside a word does not open a quoted string.
            (None, '"' | '\'') if !before.is_alphanumeric() => quote = Some(c),
            (Some(open), c) if open == c => quote = None,
            _ => {}
        }
        before = c;
    }
    (line, None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_stay_with_their_lines() {
        let old = "# head\nversion: 1\n# our lab; ask before changing\nhosts:\n  a:            # blue cable\n    user: dkc\n    \
                   group: [rack1]  # \"left\"\n  gone:  # red\n    user: 'a # b'\n  # the last one\n  z:\n    user: x\n# end\n";
        let new = "# head\nversion: 1\nhosts:\n  a:\n    user: dkc\n    group:\n      - rack1\n  new:\n    user: y\n  z:\n    user: x\n";
        let want = "# head\nversion: 1\n# our lab; ask before changing\nhosts:\n  a:  # blue cable\n    user: dkc\n    \
                    group:  # \"left\"\n      - rack1\n  new:\n    user: y\n  # the last one\n  z:\n    user: x\n# end\n";
        assert_eq!(copy_comments(old, new, "# head\n"), want);
        assert_eq!(copy_comments(want, new, "# head\n"), want, "again");
    }

    #[test]
    fn empty_comments_and_comments_on_ipv6_hosts_and_merge_keys_are_kept() {
        let old =
            "# head\n#\nhosts:\n  fd00::1:  # one\n    user: a\n  fd00::2:  # two\n    <<: *lab  # as all\n";
        let new = "# head\nhosts:\n  fd00::1:\n    user: a\n  fd00::2:\n    user: a\n";
        let want =
            "# head\n#\nhosts:\n  fd00::1:  # one\n    user: a\n  # as all\n  fd00::2:  # two\n    user: a\n";
        assert_eq!(copy_comments(old, new, "# head\n"), want);
    }

    #[test]
    fn a_hash_sign_in_a_value_does_not_start_a_comment() {
        for line in ["key: 'a # b'", "key: \"a # b\"", "key: a#b", "it's: 'x'"] {
            assert_eq!(split_off_comment(line), (line, None));
        }
        assert_eq!(split_off_comment("key: a # b"), ("key: a", Some("# b")));
        assert_eq!(split_off_comment("  # b"), ("", Some("# b")));
    }
}
