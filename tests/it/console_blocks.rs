//! Plays the console blocks of the manual. A test types the text after each prompt (`(dkc) `, `$ ` or
//! `10.77.0.15$ `) into a terminal of 100 columns, and compares the output line by line.
//!
//! Times, sizes, ids and digests are masked. A line with only `…` matches any number of lines. An answer
//! after a question, such as `[y/N] y`, is typed too. A comment such as `<!-- meanwhile: lose h3 -->` makes
//! the test do something to the hosts between two blocks. `UPDATE=1` writes the actual output to the page.
//!
//! `tutorial` plays the tutorial in a playground, and `procedures` plays the operations pages in one lab.
//! `tour` plays the README's session, `prompt.md` and `maintenance.md`. `examples` plays the applications
//! pages, where a block of source code names its file in its first comment.

use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::output_masks::masked;
use crate::support::wait_for;

const FENCE: &str = "```";
const CONSOLE: &str = "```console";
/// In a page, this matches any number of lines.
const ELLIPSIS: &str = "…";
/// The start of an instruction from a page to its test. It describes something that happens to the machines
/// between two commands.
const DIRECTIVE: &str = "<!-- meanwhile: ";

/// A command and its output.
#[derive(Debug, Clone, Default)]
pub struct Step {
    /// The prompt at which the command is typed: `(dkc) `, `$ ` or `10.77.0.15$ `.
    pub prompt: String,
    pub line: String,
    /// The lines of output, including questions and their answers.
    pub seen: Vec<String>,
    /// The line number in the page.
    pub at: usize,
}

impl Step {
    /// Returns the answers in order. An answer is the text that follows a question on the same line.
    pub fn answers(&self) -> Vec<String> {
        const QUESTIONS: [&str; 3] = ["[y/N]", "[Y/n]", "to continue:"];
        let answer = |line: &String| {
            let question = QUESTIONS.iter().find(|question| line.contains(*question))?;
            Some(line.split(question).nth(1)?.trim().to_owned())
        };
        self.seen.iter().filter_map(answer).collect()
    }
}

#[derive(Debug, Clone)]
enum Part {
    Prose(String),
    Step(Step),
    Directive(String),
}

impl Part {
    fn step(&self) -> Option<&Step> {
        if let Part::Step(step) = self { Some(step) } else { None }
    }
}

/// A page of the book.
#[derive(Debug, Clone)]
pub struct Page {
    path: PathBuf,
    parts: Vec<Part>,
}

/// The environment in which the commands of a page run.
pub trait Place {
    /// Types a command and returns its output.
    fn run(&mut self, step: &Step) -> String;
    /// Returns the current prompt of dkc.
    fn prompt(&mut self) -> String;
    /// Triggers an event or waits for it.
    fn run_directive(&mut self, directive: &str);
}

/// The instruction that makes a page wait until `status --short` reports no problem for any node. A slave may
/// need a moment to connect to a server that has just started.
pub const ALL_RUN: &str = "all nodes run";

/// Waits until all nodes run, with a timeout.
#[track_caller]
pub fn wait_until_all_run(status: impl Fn() -> String) {
    wait_for("all nodes to run", Duration::from_secs(60), || {
        let output = status();
        (!output.is_empty() && output.lines().all(|line| line.ends_with(": running"))).then_some(())
    });
}

impl Page {
    #[track_caller]
    pub fn read(path: &str) -> Page {
        let text = std::fs::read_to_string(path).unwrap_or_else(|e| panic!("{path}: {e}"));
        Page { path: path.into(), parts: parts(&text) }
    }

    pub fn steps(&self) -> Vec<&Step> {
        self.parts.iter().filter_map(Part::step).collect()
    }

    /// Returns whether this page has the commands of `full`, and differs only by omitting more output.
    pub fn abridges(&self, full: &Page) -> bool {
        let (steps, full_steps) = (self.steps(), full.steps());
        steps.len() == full_steps.len()
            && steps.iter().zip(full_steps).all(|(short, long)| {
                short.prompt == long.prompt && short.line == long.line && is_like(&long.seen, &short.seen)
            })
    }

    /// Runs every command of the page's blocks, and compares the output.
    #[track_caller]
    pub fn play(mut self, place: &mut impl Place) {
        let is_update = std::env::var_os("UPDATE").is_some();
        for at in 0..self.parts.len() {
            let changed = match &self.parts[at] {
                Part::Prose(_) => None,
                Part::Directive(line) => {
                    place.run_directive(line[DIRECTIVE.len()..].trim_end_matches("-->").trim());
                    None
                }
                Part::Step(step) => {
                    let is_dkc = step.prompt.starts_with("(dkc");
                    let prompt = if is_dkc { place.prompt() } else { step.prompt.clone() };
                    let seen = tidy(&place.run(step));
                    let is_same = prompt == step.prompt && is_like(&seen, &tidy(&step.seen.join("\n")));
                    assert!(is_same || is_update, "{}", difference(&self.path, step, &prompt, &seen));
                    (!is_same).then(|| Step { prompt, seen, ..step.clone() })
                }
            };
            if let Some(step) = changed {
                self.parts[at] = Part::Step(step);
                std::fs::write(&self.path, self.text()).expect("written");
            }
        }
    }

    fn text(&self) -> String {
        let lines = self.parts.iter().flat_map(|part| match part {
            Part::Prose(line) | Part::Directive(line) => vec![line.clone()],
            Part::Step(step) => [vec![format!("{}{}", step.prompt, step.line)], step.seen.clone()].concat(),
        });
        lines.map(|line| format!("{line}\n")).collect()
    }
}

fn difference(path: &Path, step: &Step, prompt: &str, seen: &[String]) -> String {
    format!(
        "{}:{}: what was seen of `{}{}` differs:\n{prompt}\n{}\n--- the page says\n{}",
        path.display(),
        step.at,
        step.prompt,
        step.line,
        seen.join("\n"),
        step.seen.join("\n")
    )
}

fn parts(text: &str) -> Vec<Part> {
    let mut parts = Vec::new();
    let mut is_console = false;
    for (number, line) in text.lines().enumerate() {
        if line.starts_with(FENCE) {
            is_console = line == CONSOLE;
            parts.push(Part::Prose(line.to_owned()));
        } else if !is_console && line.starts_with(DIRECTIVE) {
            parts.push(Part::Directive(line.to_owned()));
        } else if !is_console {
            parts.push(Part::Prose(line.to_owned()));
        } else if let Some((prompt, typed)) = prompt_of(line) {
            let (prompt, line) = (prompt.to_owned(), typed.to_owned());
            parts.push(Part::Step(Step { prompt, line, seen: Vec::new(), at: number + 1 }));
        } else {
            let Some(Part::Step(step)) = parts.last_mut() else {
                panic!("line {}: no command before it", number + 1)
            };
            step.seen.push(line.to_owned());
        }
    }
    parts
}

/// Splits a line into the prompt, including its trailing space, and the command.
pub fn prompt_of(line: &str) -> Option<(&str, &str)> {
    let end = match line {
        _ if line.starts_with("(dkc") => line.find(") ")? + 2,
        _ => {
            let end = line.find("$ ")?;
            let is_host = line[..end].chars().all(|c| c.is_ascii_digit() || c == '.');
            is_host.then_some(end + 2)?
        }
    };
    Some(line.split_at(end))
}

/// Returns the lines without trailing spaces, and without leading and trailing empty lines.
fn tidy(text: &str) -> Vec<String> {
    let lines: Vec<String> = text.lines().map(|line| line.trim_end().to_owned()).collect();
    let is_text = |line: &String| !line.is_empty();
    let first = lines.iter().position(is_text).unwrap_or(lines.len());
    let end = lines.iter().rposition(is_text).map_or(first, |last| last + 1);
    lines[first..end].to_vec()
}

/// Returns whether the lines match those of a page by shape. An ellipsis matches any number of lines.
fn is_like(seen: &[String], wanted: &[String]) -> bool {
    let seen: Vec<String> = seen.iter().map(|line| masked(line)).collect();
    let wanted: Vec<String> = wanted.iter().map(|line| masked(line)).collect();
    let pieces: Vec<&[String]> = wanted.split(|line| line.trim() == ELLIPSIS).collect();
    let [first, between @ .., last] = pieces.as_slice() else { return seen == wanted };
    let Some(mut rest) = seen.strip_prefix(*first) else { return false };
    for piece in between {
        let Some(at) = (0..=rest.len()).find(|at| rest[*at..].starts_with(piece)) else { return false };
        rest = &rest[at + piece.len()..];
    }
    rest.ends_with(last)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(text: &str) -> Vec<String> {
        text.lines().map(str::to_owned).collect()
    }

    #[test]
    fn a_page_parses_into_steps_and_renders_back_unchanged() {
        let text =
            "# T\n\n```console\n$ dkc\n(dkc:c0*) show x\nApply? [y/N] y\n```\n<!-- meanwhile: kill h1 -->\n";
        let page = Page { path: PathBuf::new(), parts: parts(text) };
        assert_eq!(page.text(), text);
        let steps = page.steps();
        assert_eq!((steps[0].prompt.as_str(), steps[0].line.as_str()), ("$ ", "dkc"));
        assert_eq!((steps[1].prompt.as_str(), steps[1].line.as_str()), ("(dkc:c0*) ", "show x"));
        assert_eq!(steps[1].answers(), ["y"]);
        assert_eq!(prompt_of("10.77.0.15$ ls"), Some(("10.77.0.15$ ", "ls")));
        assert_eq!(prompt_of("costs 5$ "), None);
    }

    #[test]
    fn a_changed_line_is_detected_and_an_ellipsis_skips_lines() {
        assert!(is_like(&lines("a\nb\nc"), &lines("a\nb\nc")));
        assert!(!is_like(&lines("a\nb\nc"), &lines("a\nb")));
        assert!(!is_like(&lines("a\nb\nc"), &lines("a\nx\nc")));
        assert!(is_like(&lines("a\nb\nc\nd"), &lines("a\n…\nd")));
        assert!(!is_like(&lines("a\nb\nc\nd"), &lines("a\n…\nc")));
        assert!(!is_like(&lines("a"), &lines("a\n…\na")));
        assert!(!is_like(&lines("a\nb\nc\nd\ne"), &lines("a\n…\nd\n…\nc\n…\ne")));
        assert!(is_like(&lines("a\nb\nc\nd\ne"), &lines("a\n…\nc\n…\ne")));
    }
}
