//! Runs a batch of commands from a file, standard input or `-c`. The syntax of the whole batch is checked
//! first. Then the commands run in order until one fails. Commands from a pipe are checked and run as they
//! arrive. A batch asks no questions and accepts no abbreviated verbs.
//!
//! *Invariant:* a batch exits with the status of its first failed command, and prints that command's position
//! (`FILE:LINE`).

mod lost_words;
mod pipe;

use std::io::Read;
use std::ops::{ControlFlow, Range};
use std::path::PathBuf;

use dkc_base::saved_text::{self, NotText};

use crate::errors::{CommandError, Exit, codes};
use crate::execution::session::Session;
use crate::line::grammar::{self, Context};
use crate::words::arguments::LINE_MAX_BYTES;

/// Maximum size of a batch, enough for several hundred thousand commands.
const BATCH_MAX_BYTES: u64 = 64 * 1024 * 1024;

/// Where the commands of a batch come from.
pub(crate) enum Source {
    File(PathBuf),
    Standard,
    Text(String),
}

impl Source {
    fn name(&self) -> String {
        match self {
            Source::File(path) => path.display().to_string(),
            Source::Standard => "(standard input)".into(),
            Source::Text(_) => "-c".into(),
        }
    }

    fn read(&self) -> Result<Part, CommandError> {
        let mut bytes = Vec::new();
        let read = match self {
            Source::Text(words) => return Ok(Ok(words.clone())),
            Source::Standard => std::io::stdin().lock().take(BATCH_MAX_BYTES + 1).read_to_end(&mut bytes),
            Source::File(path) => std::fs::File::open(path)
                .and_then(|file| file.take(BATCH_MAX_BYTES + 1).read_to_end(&mut bytes)),
        };
        read.map_err(|e| self.unreadable(e.to_string()))?;
        if bytes.len() as u64 > BATCH_MAX_BYTES {
            Err(self.unreadable(format!("more than {BATCH_MAX_BYTES} bytes")))
        } else {
            Ok(saved_text::decode(&bytes))
        }
    }

    fn unreadable(&self, cause: String) -> CommandError {
        CommandError::new(&codes::CANNOT_READ_BATCH, format!("cannot read commands from {}", self.name()))
            .cause(cause)
    }
}

/// The text of a batch, or of the commands that have arrived through a pipe.
type Part = Result<String, NotText>;

/// Runs a batch to its end or to the first command that fails.
pub(crate) async fn run(session: &mut Session, source: Source) -> Exit {
    let pipe = if matches!(source, Source::Standard) { pipe::Pipe::of_standard_input() } else { None };
    let result = match pipe {
        Some(pipe) => run_piped(session, &source, pipe).await,
        None => match source.read() {
            Ok(part) => Ok(run_part(session, &source, &part, 0).await.break_value().unwrap_or(Exit::Done)),
            Err(error) => Err(error),
        },
    };
    result.unwrap_or_else(|error| {
        session.report(&error);
        error.exit
    })
}

async fn run_piped(
    session: &mut Session,
    source: &Source,
    mut pipe: pipe::Pipe,
) -> Result<Exit, CommandError> {
    let (mut lines, interrupt) = (0, session.interrupt.clone());
    loop {
        let part = tokio::select! {
            part = pipe.next(BATCH_MAX_BYTES as usize) => part.map_err(|cause| source.unreadable(cause))?,
            () = interrupt.pressed(1) => return Ok(Exit::Interrupted),
        };
        let Some(part) = part else { return Ok(Exit::Done) };
        if let ControlFlow::Break(exit) = run_part(session, source, &part, lines).await {
            return Ok(exit);
        }
        lines += part.map_or(0, |text| text.matches('\n').count());
    }
}

/// Checks and runs the commands that follow `lines` earlier lines. Breaks at a failure and at `quit`.
async fn run_part(session: &mut Session, source: &Source, part: &Part, lines: usize) -> ControlFlow<Exit> {
    let context = session.context();
    let found = statements_of_part(part, matches!(source, Source::Text(_)), &|words| {
        grammar::read(words, &context).ok()?.pop()
    });
    let place = |statement: &Statement| format!("{}:{}: stopped here", source.name(), lines + statement.line);
    if let Some((statement, error)) = first_syntax_error(&found, &context) {
        let output = statement.words.as_ref().ok().and_then(|words| crate::line::cli::asked_output(words));
        session.ui.print_error(&error, output.or(session.settings.output));
        let after = if lines == 0 { String::new() } else { format!(" after line {lines}") };
        session.ui.say(&format!(
            "{} (exit {}); no command was run{after}",
            place(statement),
            error.exit.number()
        ));
        return ControlFlow::Break(error.exit);
    }
    for statement in found {
        let place = place(&statement);
        match crate::line::runner::run_words(session, statement.words.unwrap_or_default()).await {
            None => return ControlFlow::Break(Exit::Done),
            Some(Exit::Done) => {}
            Some(exit) => {
                session.ui.say(&format!("{place} (exit {})", exit.number()));
                return ControlFlow::Break(exit);
            }
        }
    }
    ControlFlow::Continue(())
}

/// Returns the first statement that has a syntax error, and that error.
fn first_syntax_error<'s>(all: &'s [Statement], context: &Context) -> Option<(&'s Statement, CommandError)> {
    // An unreadable line is checked as an empty line, which the parser also rejects.
    let lines = all.iter().map(|one| one.words.as_deref().unwrap_or_default());
    let (index, error) = crate::line::runner::first_invalid(lines, context)?;
    Some((&all[index], all[index].words.clone().err().unwrap_or(error)))
}

/// One command of a batch.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Statement {
    /// The number of the line on which the command begins, counting from 1.
    pub line: usize,
    pub words: Result<Vec<String>, CommandError>,
    /// The command as it was typed, in which the prompt finds redirections and pipes.
    pub text: String,
}

/// Returns the full form of a line's words, or `None` if they are no valid command.
pub(crate) type FullForm<'f> = &'f dyn Fn(&[String]) -> Option<Vec<String>>;

fn statements_of_part(part: &Part, has_semicolons: bool, full_form: FullForm<'_>) -> Vec<Statement> {
    match part {
        Ok(text) => statements(text, has_semicolons, full_form),
        Err(NotText { line, byte }) => {
            vec![bad_line(*line, format!("the line is not valid UTF-8 at byte {byte}"))]
        }
    }
}

fn bad_line(line: usize, reason: String) -> Statement {
    let error = CommandError::new(&codes::BAD_LINE, reason).now("the line was not executed");
    Statement { line, words: Err(error), text: String::new() }
}

/// Splits a text into commands. A trailing `\` or an open quote continues a command on the next line, and `#`
/// begins a comment. With `has_semicolons`, `;` also separates commands.
pub(crate) fn statements(all: &str, has_semicolons: bool, full_form: FullForm<'_>) -> Vec<Statement> {
    let mut found = Vec::new();
    let (mut pending, mut scan, mut first_line) = (String::new(), Scan::default(), 1);
    for (index, line) in all.split('\n').enumerate() {
        if line.len() + pending.len() > LINE_MAX_BYTES {
            found.push(bad_line(index + 1, format!("the line is longer than {LINE_MAX_BYTES} bytes")));
            return found;
        }
        let mut text = line.strip_suffix('\r').unwrap_or(line);
        if pending.is_empty() {
            (scan, first_line) = (Scan::default(), index + 1);
            text = lost_words::without_remark(text, has_semicolons, full_form);
        }
        pending.push_str(text);
        text.chars().for_each(|c| scan.step(c));
        let separator = if scan.ends_in_backslash {
            pending.pop();
            scan.is_escaped = false;
            ' '
        } else if scan.quote.is_some() {
            '\n'
        } else {
            found.extend(statements_of(first_line, &std::mem::take(&mut pending), has_semicolons, full_form));
            continue;
        };
        pending.push(separator);
        scan.step(separator);
    }
    found.extend(statements_of(first_line, &pending, has_semicolons, full_form));
    found
}

fn statements_of(line: usize, text: &str, has_semicolons: bool, full_form: FullForm<'_>) -> Vec<Statement> {
    let parts = if has_semicolons { split_at_semicolons(text) } else { vec![text.to_owned()] };
    let statement = |text: String| match split(&text, full_form) {
        Ok(words) if words.is_empty() => None,
        words => Some(Statement { line, words, text }),
    };
    parts.into_iter().filter_map(statement).collect()
}

/// Splits a line into words as a POSIX shell does, dropping comments. Outside quotes, Unicode spaces such as
/// the no-break space also separate words.
pub(crate) fn split(line: &str, full_form: FullForm<'_>) -> Result<Vec<String>, CommandError> {
    let mut scan = Scan::default();
    let spaced = |c: char| {
        let is_between = scan.quote.is_none() && !scan.is_escaped && saved_text::is_like_space(c);
        let c = if is_between { ' ' } else { c };
        scan.step(c);
        c
    };
    let line: String = line.chars().map(spaced).collect();
    let words = shlex::split(&line).ok_or_else(|| {
        CommandError::new(&codes::BAD_LINE, "the line ends inside a quote or after a backslash")
            .now("the line was not executed")
    })?;
    lost_words::check(&line, words, full_form)
}

/// Returns whether the last command continues on the next line.
pub(crate) fn is_continued(text: &str) -> bool {
    let scan = Scan::from_text(text);
    scan.ends_in_backslash || scan.quote.is_some()
}

fn is_quote_open(text: &str) -> bool {
    Scan::from_text(text).quote.is_some()
}

/// Returns whether a word begins with an unquoted `>`.
pub(crate) fn has_arrow(text: &str) -> bool {
    Scan::from_text(text).has_arrow
}

/// Returns the byte offset of the first unquoted `|` that begins a word. Inside a word it may be part of a
/// value or a pattern.
pub(crate) fn pipe_offset(text: &str) -> Option<usize> {
    let mut scan = Scan::default();
    text.char_indices().find_map(|(at, c)| {
        let is_pipe = c == '|' && scan.is_word_begin && !scan.is_comment;
        scan.step(c);
        is_pipe.then_some(at)
    })
}

/// Returns the byte ranges of the words, with their quotes.
pub(crate) fn word_spans(text: &str) -> Vec<Range<usize>> {
    let (mut scan, mut spans) = (Scan::default(), Vec::<Range<usize>>::new());
    for (at, c) in text.char_indices() {
        let is_between = scan.quote.is_none() && !scan.is_escaped && c.is_whitespace();
        scan.step(c);
        match spans.last_mut() {
            _ if is_between || scan.is_comment => {}
            Some(span) if span.end == at => span.end += c.len_utf8(),
            _ => spans.push(at..at + c.len_utf8()),
        }
    }
    spans
}

/// Returns the byte offset of the last word, which extends to the end of the text.
pub(crate) fn last_word_begin(text: &str) -> usize {
    let (mut scan, mut begin) = (Scan::default(), 0);
    for (at, c) in text.char_indices() {
        let is_between = scan.quote.is_none() && !scan.is_escaped && c.is_whitespace();
        scan.step(c);
        if is_between {
            begin = at + c.len_utf8();
        }
    }
    begin
}

/// Removes the quotes from a word that is still being typed and may lack its closing quote.
pub(crate) fn unquote(word: &str) -> String {
    let closing = Scan::from_text(word).quote.map(String::from).unwrap_or_default();
    let completed = shlex::split(&format!("{word}{closing}")).and_then(|words| words.into_iter().next());
    completed.unwrap_or_else(|| word.to_owned())
}

pub(crate) fn split_at_semicolons(text: &str) -> Vec<String> {
    let mut parts = vec![String::new()];
    let mut scan = Scan::default();
    for c in text.chars() {
        let was_outside = scan.quote.is_none() && !scan.is_escaped && !scan.is_comment;
        scan.step(c);
        if c == ';' && was_outside {
            parts.push(String::new());
        } else if let Some(part) = parts.last_mut() {
            part.push(c);
        }
    }
    parts
}

/// The state of a scan over shell-like text: inside a quote, after a backslash, or in a comment.
struct Scan {
    quote: Option<char>,
    is_escaped: bool,
    /// Whether the last character is a backslash that no other one escapes.
    ends_in_backslash: bool,
    is_comment: bool,
    is_word_begin: bool,
    has_arrow: bool,
}

impl Default for Scan {
    fn default() -> Self {
        Scan {
            quote: None,
            is_escaped: false,
            ends_in_backslash: false,
            is_comment: false,
            is_word_begin: true,
            has_arrow: false,
        }
    }
}

impl Scan {
    fn from_text(text: &str) -> Scan {
        let mut scan = Scan::default();
        text.chars().for_each(|c| scan.step(c));
        scan
    }

    fn step(&mut self, c: char) {
        let was_word_begin = std::mem::replace(&mut self.is_word_begin, false);
        self.ends_in_backslash = c == '\\' && !self.is_escaped;
        if self.is_comment {
            self.is_comment = c != '\n';
        } else if self.is_escaped {
            self.is_escaped = false;
            // An escaped space is part of its word.
            self.is_word_begin = c == '\n' && self.quote.is_none();
            return;
        } else {
            match (self.quote, c) {
                (None | Some('"'), '\\') => self.is_escaped = true,
                (None, '>') if was_word_begin => self.has_arrow = true,
                (None, '#') if was_word_begin => self.is_comment = true,
                (None, '"' | '\'') => self.quote = Some(c),
                (Some(open), c) if open == c => self.quote = None,
                _ => {}
            }
        }
        if self.quote.is_none() && !self.is_escaped {
            self.is_word_begin = c.is_whitespace() || c == ';';
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(crate) fn read(bytes: &[u8], has_semicolons: bool) -> Vec<Statement> {
        statements_of_part(&saved_text::decode(bytes), has_semicolons, &|words| {
            grammar::read(words, &Context::default()).ok()?.pop()
        })
    }

    fn check(text: &str, has_semicolons: bool, want: &[(usize, &[&str])]) {
        let found: Vec<(usize, Vec<String>)> = read(text.as_bytes(), has_semicolons)
            .into_iter()
            .map(|s| (s.line, s.words.expect("readable")))
            .collect();
        let want: Vec<(usize, Vec<String>)> =
            want.iter().map(|(line, words)| (*line, words.iter().map(|w| w.to_string()).collect())).collect();
        assert_eq!(found, want, "{text:?}");
    }

    #[test]
    fn only_the_trailing_comment_of_pasted_advice_is_dropped() {
        check("help logs     (lists the command's options; all)", true, &[(1, &["help", "logs"])]);
        check("restart c0 (server 2)", true, &[(1, &["restart", "c0", "(server", "2)"])]);
        check("data set k '   (a b)'", true, &[(1, &["data", "set", "k", "   (a b)"])]);
    }

    #[test]
    fn lines_become_commands() {
        check(
            "show host\n\n# a comment\nlist host # the end\n",
            false,
            &[(1, &["show", "host"]), (4, &["list", "host"])],
        );
        check("show \\\n  host\nquit", false, &[(1, &["show", "host"]), (3, &["quit"])]);
        check(
            "data set k 'two\nlines'\r\nquit\r\n",
            false,
            &[(1, &["data", "set", "k", "two\nlines"]), (3, &["quit"])],
        );
        check("list\u{a0}host 'a\u{a0}b'", false, &[(1, &["list", "host", "a\u{a0}b"])]);
        check("don#t stop", false, &[(1, &["don#t", "stop"])]);
    }

    #[test]
    fn an_escaped_backslash_or_space_is_part_of_its_word() {
        check("rpush q a\\\\\nquit", false, &[(1, &["rpush", "q", "a\\"]), (2, &["quit"])]);
        check("get a\\ #b; quit", true, &[(1, &["get", "a #b"]), (1, &["quit"])]);
        assert_eq!(pipe_offset("get a\\ |b"), None);
    }

    #[test]
    fn quoted_words_are_read_back_unchanged() {
        let pieces = ["a", " ", "   (", ")", "#", ";", "|", ">", "'", "\"", "\\", "$", "!", "\u{a0}"];
        for seed in 0..1000 {
            let random = &mut fastrand::Rng::with_seed(seed);
            let mut word = || (0..random.u8(..5)).filter_map(|_| random.choice(pieces)).collect::<String>();
            let words = ["rpush".into(), word(), word()];
            let line = grammar::join_words(&words);
            check(&line, true, &[(1, &words.each_ref().map(String::as_str))]);
            assert!(pipe_offset(&line).is_none() && !has_arrow(&line), "{line}");
        }
    }

    #[test]
    fn semicolons_separate_commands_only_with_the_c_option() {
        check("show host; list host;", true, &[(1, &["show", "host"]), (1, &["list", "host"])]);
        check("data set k 'a;b'", true, &[(1, &["data", "set", "k", "a;b"])]);
        check("data set k a;b", false, &[(1, &["data", "set", "k", "a;b"])]);
        check("# it's; fine", true, &[]);
    }

    #[test]
    fn a_malformed_line_is_refused_with_its_number() {
        let refused = |bytes: &[u8]| {
            let last = read(bytes, false).pop().expect("a statement");
            (last.line, last.words.expect_err("refused").what)
        };
        assert_eq!(refused(b"show\n\xff\xfe\n"), (2, "the line is not valid UTF-8 at byte 1".into()));
        assert_eq!(refused(&[b'a'; LINE_MAX_BYTES + 1]), (1, "the line is longer than 1048576 bytes".into()));
        assert_eq!(
            refused(b"show 'host\nmore"),
            (1, "the line ends inside a quote or after a backslash".into())
        );
    }
}
