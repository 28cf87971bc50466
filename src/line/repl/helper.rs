//! Provides the line editor with completions, grey hints, highlighting, and the check for an unfinished line.

use std::borrow::Cow;

use dkc_base::text::for_terminal;
use rustyline::completion::{Completer, Pair};
use rustyline::highlight::{CmdKind, Highlighter};
use rustyline::hint::{Hint, Hinter};
use rustyline::history::SearchDirection;
use rustyline::validate::{ValidationContext, ValidationResult, Validator};
use rustyline::{Context, Helper};

use super::expand::expand;
use crate::line::batch::{is_continued, last_word_begin, unquote, word_spans};
use crate::line::grammar::assist::{self, Role};
use crate::line::grammar::{self, Words};
use crate::ui::is_printable;
use crate::words::complete::Sources;

/// Width of a candidate's name before its description, in columns.
const CANDIDATE_WIDTH: usize = 24;
/// Width to assume if the terminal does not report its size.
const COLUMNS_ASSUMED: u16 = 80;
/// A longer line gets no hints and no colours, because they are computed again after every key.
const ASSISTED_MAX_BYTES: usize = 1000;

#[derive(Default)]
pub(crate) struct LineHelper {
    pub has_color: bool,
    /// Implicit words that precede the typed line, such as `data` in a data prompt.
    pub before: Words,
    /// The names as they were when the prompt was drawn.
    pub context: grammar::Context,
    pub sources: Sources,
    /// The width of the prompt.
    pub indent: usize,
}

impl Helper for LineHelper {}

impl LineHelper {
    /// Returns the complete words of the last command, the word being typed, and that word's byte offset.
    /// Returns `None` after `|`, where another program's words follow.
    fn typed_words(&self, line: &str) -> Option<(Words, String, usize)> {
        let begin = last_word_begin(line);
        let commands = crate::line::batch::split_at_semicolons(&line[..begin]);
        let last = commands.last().filter(|last| crate::line::batch::pipe_offset(last).is_none())?;
        Some((self.expand_words(shlex::split(last).unwrap_or_default()), unquote(&line[begin..]), begin))
    }

    /// Adds the implicit words, and writes out abbreviations.
    fn expand_words(&self, typed: Words) -> Words {
        let is_repeated = typed.starts_with(&self.before);
        let words: Words = self.before.iter().filter(|_| !is_repeated).cloned().chain(typed).collect();
        expand(words.clone(), &self.context).map_or(words, |expanded| expanded.words)
    }

    /// Returns the arguments that may follow a line that ends in a space.
    fn usage_after(&self, line: &str) -> Option<String> {
        let (words, last, _) = self.typed_words(line)?;
        let usage = assist::hint(&words, &self.context)
            .filter(|_| last.is_empty() && words.len() > self.before.len())?;
        // A hint that wraps would make the screen jump with every key.
        let columns = usize::from(crate::ui::terminal_columns().unwrap_or(COLUMNS_ASSUMED));
        let available = columns.saturating_sub((self.indent + line.chars().count()) % columns.max(1) + 1);
        if usage.len() <= available {
            return Some(usage);
        }
        let fitting = &usage[..usage.floor_char_boundary(available.checked_sub(2)?)];
        let end = fitting.rfind(" [").or_else(|| fitting.rfind([' ', '|']))?;
        Some(format!("{} …", &usage[..end]))
    }

    fn colorize(&self, command: &str, is_typing: bool) -> String {
        let (head, program) =
            command.split_at(crate::line::batch::pipe_offset(command).unwrap_or(command.len()));
        let spans = word_spans(head);
        let typed: Words = spans.iter().map(|span| unquote(&head[span.clone()])).collect();
        let words = self.expand_words(typed);
        let roles = assist::roles(&words, &self.context);
        let (mut text, mut end) = (String::new(), 0);
        for (span, role) in spans.iter().zip(&roles[roles.len() - spans.len()..]) {
            let word = &head[span.clone()];
            let code = match role {
                // The word at the cursor may still become right.
                Role::Unknown if is_typing && span.end == command.len() => "",
                Role::Unknown => "31",
                Role::Command => "1;34",
                Role::Option => "36",
                Role::Name => "32",
                Role::Other if word.starts_with(['"', '\'']) => "33",
                Role::Other => "",
            };
            text += &head[end..span.start];
            text += &if code.is_empty() { word.to_owned() } else { format!("\x1b[{code}m{word}\x1b[0m") };
            end = span.end;
        }
        text + &head[end..] + program
    }
}

impl Completer for LineHelper {
    type Candidate = Pair;

    fn complete(
        &self,
        line: &str,
        position: usize,
        _: &Context<'_>,
    ) -> rustyline::Result<(usize, Vec<Pair>)> {
        let Some((words, last, begin)) = self.typed_words(&line[..position]) else {
            return Ok((0, Vec::new()));
        };
        let mut found = assist::complete(&words, &last, &self.context, &self.sources);
        // The editor prints its line without escaping.
        found.retain(|suggestion| is_printable(&suggestion.word));
        let is_single = found.len() == 1;
        let pairs = found.into_iter().map(|suggestion| {
            // The value of `KEY=` and the rest of a path follow without a space.
            let space = if is_single && !suggestion.word.ends_with(['=', '/']) { " " } else { "" };
            let word = grammar::join_words(std::slice::from_ref(&suggestion.word));
            Pair { display: display(&suggestion), replacement: format!("{word}{space}") }
        });
        Ok((begin, pairs.collect()))
    }
}

fn display(suggestion: &crate::words::complete::Suggestion) -> String {
    let columns = usize::from(crate::ui::terminal_columns().unwrap_or(COLUMNS_ASSUMED));
    let available = columns.saturating_sub(CANDIDATE_WIDTH.max(suggestion.word.len()) + 3);
    let help = for_terminal(suggestion.help.lines().next().unwrap_or_default());
    let text: String = help.chars().take(available).collect();
    if text.is_empty() {
        return suggestion.word.clone();
    }
    format!("{:<CANDIDATE_WIDTH$} {text}", suggestion.word)
}

/// The grey text after the cursor.
pub(crate) enum Continuation {
    /// The rest of an earlier line, which the right arrow accepts.
    Earlier(String),
    Usage(String),
}

impl Hint for Continuation {
    fn display(&self) -> &str {
        let (Continuation::Earlier(text) | Continuation::Usage(text)) = self;
        text
    }

    fn completion(&self) -> Option<&str> {
        match self {
            Continuation::Earlier(text) => Some(text),
            Continuation::Usage(_) => None,
        }
    }
}

impl Hinter for LineHelper {
    type Hint = Continuation;

    /// After a space the usage is shown, and within a word the latest line that began in the same way.
    fn hint(&self, line: &str, position: usize, context: &Context<'_>) -> Option<Continuation> {
        if position < line.len() || line.is_empty() || line.len() > ASSISTED_MAX_BYTES {
            return None;
        }
        let earlier = || {
            let history = context.history();
            let found =
                history.starts_with(line, history.len().checked_sub(1)?, SearchDirection::Reverse).ok()??;
            let rest = &found.entry[line.len()..];
            // Without colour, the suggestion would look like typed text. A redacted line cannot run again.
            let is_usable = self.has_color && !rest.is_empty() && !rest.contains('…') && is_printable(rest);
            is_usable.then(|| Continuation::Earlier(rest.to_owned()))
        };
        self.usage_after(line).map(Continuation::Usage).or_else(earlier)
    }
}

impl Highlighter for LineHelper {
    fn highlight<'l>(&self, line: &'l str, position: usize) -> Cow<'l, str> {
        if !self.has_color || line.len() > ASSISTED_MAX_BYTES || line.contains('\n') {
            return Cow::Borrowed(line);
        }
        let commands = crate::line::batch::split_at_semicolons(line);
        let is_typing = |at: usize| position == line.len() && at + 1 == commands.len();
        let colored = commands.iter().enumerate().map(|(at, command)| self.colorize(command, is_typing(at)));
        Cow::Owned(colored.collect::<Vec<_>>().join(";"))
    }

    fn highlight_char(&self, line: &str, _: usize, kind: CmdKind) -> bool {
        self.has_color && line.len() <= ASSISTED_MAX_BYTES && kind == CmdKind::Other
    }

    fn highlight_hint<'h>(&self, hint: &'h str) -> Cow<'h, str> {
        if self.has_color { Cow::Owned(format!("\x1b[90m{hint}\x1b[0m")) } else { Cow::Borrowed(hint) }
    }
}

impl Validator for LineHelper {
    fn validate(&self, context: &mut ValidationContext<'_>) -> rustyline::Result<ValidationResult> {
        let is_open = is_continued(context.input());
        Ok(if is_open { ValidationResult::Incomplete } else { ValidationResult::Valid(None) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hint_shows_the_possible_next_words() {
        let check = |line: &str, want: Option<&str>| {
            let hint = LineHelper::default().usage_after(line);
            assert_eq!(
                hint.as_ref().map(|hint| &hint[..want.map_or(0, str::len)]),
                want,
                "{line:?}: {hint:?}"
            );
        };
        check("register ", Some("host|cluster|slave|pair|config|app"));
        check("register host ", Some("HOST... [--user USER]"));
        check("reg cl ", Some("CLUSTER HOST:PORT..."));
        check("regis", None);
        check("nonsense ", None);
        check("status | grep ", None);
        check(" ", None);
    }

    #[test]
    fn completion_knows_verbs_nouns_and_flags() {
        let complete = |line: &str| {
            let helper = LineHelper::default();
            let (words, last, _) = helper.typed_words(line).unwrap();
            let found = assist::complete(&words, &last, &helper.context, &helper.sources);
            found.into_iter().map(|s| s.word).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(complete("unreg"), "unregister");
        assert_eq!(complete("register "), "host cluster slave pair config app");
        assert_eq!(complete("reg cl"), "cluster");
        assert_eq!(complete("restart cluster --ro"), "--rolling");
        assert_eq!(complete("-o j"), "json jsonl");
    }

    #[test]
    fn completion_quotes_keys_and_offers_none_with_control_characters() {
        let keys = ["k\x1b]0;title\x07", "k\nflushall", "k\u{202e}", "k\u{9b}", "k; flushall"];
        let mut helper = LineHelper::default();
        helper.sources.keys = Some(std::sync::Arc::new(move |_| keys.map(str::to_owned).to_vec()));
        let history = rustyline::history::MemHistory::new();
        for line in ["GET k", "data print k"] {
            let (_, pairs) = helper.complete(line, line.len(), &Context::new(&history)).unwrap();
            let offered: Vec<&str> = pairs.iter().map(|pair| pair.replacement.as_str()).collect();
            assert_eq!(offered, ["'k; flushall' "], "{line}");
        }
        assert!(is_printable(&display(&crate::words::complete::Suggestion::new("h1", "rack\x1b[2J"))));
    }

    #[test]
    fn a_word_in_quotes_is_completed_as_a_whole() {
        let last = |line: &str| {
            let (words, last, begin) = LineHelper::default().typed_words(line).unwrap();
            (words.len(), last, begin)
        };
        assert_eq!(last("data print my"), (2, "my".into(), 11));
        assert_eq!(last("data print 'my k"), (2, "my k".into(), 11));
        assert_eq!(last("data print \"my k"), (2, "my k".into(), 11));
        assert_eq!(last("data print my\\ k"), (2, "my k".into(), 11));
        assert_eq!(last("data print 'my key' "), (3, String::new(), 20));
        assert_eq!(last("data print it\\"), (2, "it\\".into(), 11));
    }

    #[test]
    fn commands_options_and_errors_have_their_colours() {
        let helper = LineHelper { has_color: true, ..LineHelper::default() };
        let check =
            |line: &str, want: &str| assert_eq!(helper.highlight(line, line.len()).replace('\x1b', ""), want);
        check("show  host -o 'x y' | wc -l", "[1;34mshow[0m  [1;34mhost[0m [36m-o[0m [33m'x y'[0m | wc -l");
        check("shw x; top --nope x", "[31mshw[0m x; [1;34mtop[0m [31m--nope[0m x");
        check("shw", "shw");
    }

    proptest::proptest! {
        #[test]
        fn highlighting_changes_no_character(line in "(data|set|stop|help|-|n|é|[ ;|'\"\\\\#>=@,]){0,12}") {
            let helper = LineHelper { has_color: true, before: vec!["data".into()], ..LineHelper::default() };
            let mut shown = helper.highlight(&line, 0).into_owned();
            for code in ["0", "31", "1;34", "36", "32", "33"] {
                shown = shown.replace(&format!("\x1b[{code}m"), "");
            }
            proptest::prop_assert_eq!(shown, line.clone());
            helper.usage_after(&line);
        }
    }
}
