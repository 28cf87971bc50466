//! Produces the short unified diffs that plans show. Values that look like secrets are masked as a
//! precaution, although planned files should not contain any.

use similar::ChangeTag;
use similar::algorithms::{Capture, Compact, Replace, myers};

use crate::edit::counted;
use crate::wording::secrets::mask_line;

/// The number of unchanged lines shown before and after a change.
const CONTEXT_LINES: usize = 2;
/// Files with more lines than this are not compared. Planned files have about sixty lines.
const LINES_MAX: usize = 2_000;

/// Returns the changed lines with context, or an empty string if nothing differs. For a new file, it returns
/// only the line count.
pub(crate) fn unified(before: Option<&str>, after: &str) -> String {
    let Some(before) = before else {
        return format!("(new, {})\n", counted(after.lines().count(), "line"));
    };
    let (old, new) = (before.lines().count(), after.lines().count());
    if old.max(new) > LINES_MAX {
        return format!("(replaced, {} before, {new} after)\n", counted(old, "line"));
    }
    let lines = compare(before, after);
    let is_near = |index: usize| {
        let from = index.saturating_sub(CONTEXT_LINES);
        lines[from..lines.len().min(index + CONTEXT_LINES + 1)].iter().any(|(mark, _)| *mark != ' ')
    };
    let mut out = String::new();
    let mut is_skipping = false;
    for (index, (mark, line)) in lines.iter().enumerate() {
        if is_near(index) {
            out.push_str(&format!("{mark}{}\n", mask_line(line)));
            is_skipping = false;
        } else if !is_skipping && index > 0 && !out.is_empty() {
            out.push_str(" …\n");
            is_skipping = true;
        }
    }
    out.strip_suffix(" …\n").map(String::from).unwrap_or(out)
}

/// Returns every line with its diff marker: `-`, `+` or a space.
fn compare(before: &str, after: &str) -> Vec<(char, String)> {
    let [old, new] = [before, after].map(|text| Vec::from_iter(text.split_inclusive('\n')));
    // `TextDiff` is easier to use, but it compiles every algorithm of the crate, which is 2 MB of code.
    let mut hook = Compact::new(Replace::new(Capture::new()), &old, &new);
    let Ok(()) = myers::diff_deadline_raw(&mut hook, &old, 0..old.len(), &new, 0..new.len(), None);
    let edits = hook.into_inner().into_inner().into_ops();
    let marked = |change: similar::Change<&str>| {
        let mark = match change.tag() {
            ChangeTag::Delete => '-',
            ChangeTag::Insert => '+',
            ChangeTag::Equal => ' ',
        };
        (mark, change.value().trim_end_matches('\n').to_owned())
    };
    edits.iter().flat_map(|edit| edit.iter_changes(&old, &new)).map(marked).collect()
}

#[cfg(test)]
mod tests {
    use super::unified;

    fn check(before: Option<&str>, after: &str, want: &str) {
        assert_eq!(unified(before, after), want);
    }

    #[test]
    fn changes_are_shown_with_context_lines() {
        check(None, "a\nb\n", "(new, 2 lines)\n");
        check(Some("a\nb\n"), "a\nb\n", "");
        check(Some("1\n2\n3\n4\n5\n6\n7\n8\n"), "1\n2\n3\n4\nx\n6\n7\n8\n", " 3\n 4\n-5\n+x\n 6\n 7\n");
        check(Some("a\nb\nc\nd\ne\nf\ng\n"), "A\nb\nc\nd\ne\nf\nG\n", "-a\n+A\n b\n c\n …\n e\n f\n-g\n+G\n");
    }

    #[test]
    fn secrets_are_masked() {
        check(Some("x: 1\n"), "x: 1\npassword: hunter2\n", " x: 1\n+password: ********\n");
    }
}
