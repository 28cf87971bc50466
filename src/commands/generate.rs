//! Generates the completion scripts, the man pages and the book's reference from the command-line parser and
//! from tables in the code. The generated files are committed. A test fails if they are out of date, and
//! `UPDATE=1 cargo test` rewrites them.
//!
//! The completion scripts only register dynamic completion: at each Tab, the shell asks `dkc` itself. Static
//! scripts could not know the names in the inventory, and would duplicate the grammar.

mod limits;
mod reference;

use std::io::Write;
use std::path::{Path, PathBuf};

use crate::errors::{CommandError, codes};
use crate::execution::session::Session;
use crate::words::complete::{Shell, completion_script};

/// Write completion scripts, man pages and the book's reference into a directory
#[derive(Debug, clap::Args)]
pub struct Args {
    #[arg(value_name = "DIR")]
    pub dir: PathBuf,
}

pub(crate) async fn run(
    session: &mut Session,
    args: Args,
    program: &clap::Command,
) -> Result<(), CommandError> {
    let files = files(program).map_err(|e| CommandError::bug(format!("cannot generate files: {e}")))?;
    for (path, text) in &files {
        write(&args.dir.join(path), text).map_err(|e| {
            CommandError::new(&codes::INVENTORY_UNWRITABLE, format!("cannot write {path}"))
                .cause(e.to_string())
        })?;
    }
    session.ui.say(&format!("wrote {} files below {}", files.len(), args.dir.display()));
    Ok(())
}

fn write(path: &Path, text: &str) -> std::io::Result<()> {
    if let Some(dir) = path.parent() {
        std::fs::create_dir_all(dir)?;
    }
    dkc_platform::durable_file::create_new(path, 0o644)?.write_all(text.as_bytes())
}

/// Returns the path (relative to the repository) and the text of every generated file.
pub(crate) fn files(program: &clap::Command) -> std::io::Result<Vec<(String, String)>> {
    let mut files = Vec::new();
    for (shell, name) in [(Shell::Bash, "bash"), (Shell::Zsh, "zsh"), (Shell::Fish, "fish")] {
        files.push((format!("completions/dkc.{name}"), completion_script(shell)?));
    }
    // clap's `build` is not called, so that global options appear only on the page of `dkc` itself.
    files.push(("man/dkc.1".into(), program_page(program)?));
    for verb in program.get_subcommands().filter(|verb| !verb.is_hide_set()) {
        files.push((format!("man/dkc-{}.1", verb.get_name()), verb_page(verb)?));
    }
    files.extend(reference::pages(program));
    Ok(files)
}

/// Renders the start of a man page, up to and including its options.
fn first_sections(man: &clap_mangen::Man) -> std::io::Result<Vec<u8>> {
    let mut page = Vec::new();
    man.render_title(&mut page)?;
    man.render_name_section(&mut page)?;
    man.render_synopsis_section(&mut page)?;
    man.render_description_section(&mut page)?;
    man.render_options_section(&mut page)?;
    Ok(page)
}

/// Renders the page of `dkc` itself, with its options and commands.
fn program_page(program: &clap::Command) -> std::io::Result<String> {
    let page = first_sections(&man_page(program.clone(), "dkc"))?;
    let mut text = String::from_utf8(page).map_err(std::io::Error::other)?;
    text.push_str(&preformatted(".SH", "COMMANDS", &super::help::overview(program)));
    text.push_str(&closing_sections(".SH", after_help(program).split("\n\n")));
    text.push_str(".SH FILES\n.TP\n\\fIinventory.yaml\\fR\nthe inventory, in the inventory directory\n");
    text.push_str(
        ".TP\n\\fIgenerations/\\fR, \\fIaudit.jsonl\\fR\nnext to it: earlier generations and the audit log\n",
    );
    Ok(text)
}

/// Renders the page of a verb, with a section for each of its nouns.
fn verb_page(verb: &clap::Command) -> std::io::Result<String> {
    let full_name = format!("dkc {}", verb.get_name());
    let man = man_page(verb.clone().bin_name(full_name.clone()), &format!("dkc-{}", verb.get_name()));
    let mut page = first_sections(&man)?;
    let ending = after_help(verb);
    let (notes, sections) = ending.split_at(ending.find("EXAMPLES\n").unwrap_or(0));
    page.extend(closing_sections(".SH", notes.split("\n\n")).bytes());
    for noun in verb.get_subcommands().filter(|noun| !noun.is_hide_set()) {
        page.extend(noun_section(noun, &full_name, &ending)?);
    }
    let mut text = String::from_utf8(page).map_err(std::io::Error::other)?;
    text.push_str(&closing_sections(".SH", sections.split("\n\n")));
    text.push_str(".SH SEE ALSO\n\\fBdkc\\fR(1), for global options\n");
    Ok(text)
}

/// Renders a noun and the commands below it. It omits a section whose lines are all in `verb_ending`.
fn noun_section(noun: &clap::Command, verb_name: &str, verb_ending: &str) -> std::io::Result<Vec<u8>> {
    let full_name = format!("{verb_name} {}", noun.get_name());
    let text = noun.get_about().map(|text| text.to_string()).unwrap_or_default();
    let mut section =
        format!(".SH \"{}\"\n{}\n.PP\n", full_name.to_uppercase(), escape_roff(&text)).into_bytes();
    let man = man_page(noun.clone().bin_name(full_name.clone()), "");
    let mut parts = Vec::new();
    man.render_synopsis_section(&mut parts)?;
    man.render_options_section(&mut parts)?;
    let parts = String::from_utf8(parts).map_err(std::io::Error::other)?;
    let without_headings = parts.lines().filter(|line| !line.starts_with(".SH") && !is_preamble(line));
    without_headings.for_each(|line| section.extend(format!("{line}\n").bytes()));
    let is_new = |part: &&str| part.lines().any(|line| !verb_ending.contains(line));
    section.extend(closing_sections(".SS", after_help(noun).split("\n\n").filter(is_new)).bytes());
    for below in noun.get_subcommands().filter(|below| !below.is_hide_set()) {
        section.extend(noun_section(below, &full_name, verb_ending)?);
    }
    Ok(section)
}

/// Returns whether this is one of the two preamble lines that start every rendered part. A page needs them
/// only once.
fn is_preamble(line: &str) -> bool {
    line.starts_with(".ie ") || line.starts_with(".el ")
}

fn man_page(command: clap::Command, name: &str) -> clap_mangen::Man {
    let command = command.disable_help_flag(true).disable_help_subcommand(true);
    let command = if name.is_empty() { command } else { command.display_name(name.to_owned()) };
    clap_mangen::Man::new(command).title(name.to_uppercase()).source("dkc").date("").manual("dkc")
}

/// Returns the text after a command's options. Empty lines separate its paragraphs and sections.
fn after_help(command: &clap::Command) -> String {
    command.get_after_help().map(ToString::to_string).unwrap_or_default()
}

/// Renders the paragraphs and sections that end a help text. `level` is the roff macro for their headings.
fn closing_sections<'a>(level: &str, parts: impl Iterator<Item = &'a str>) -> String {
    let render = |part: &str| match part.split_once('\n') {
        Some((heading @ ("EXAMPLES" | "EXIT STATUS"), body)) => preformatted(level, heading, body),
        Some((heading, body)) if !heading.contains(char::is_lowercase) => {
            format!("{level} \"{heading}\"\n{}", paragraphs(body))
        }
        _ => paragraphs(part),
    };
    parts.map(render).collect()
}

fn paragraphs(text: &str) -> String {
    let lines = text.lines().map(|line| format!(".PP\n{}\n", escape_roff(line.trim_start())));
    lines.collect()
}

fn preformatted(level: &str, heading: &str, body: &str) -> String {
    let lines = body.lines().map(|line| format!("{}\n", escape_roff(line)));
    format!("{level} \"{heading}\"\n.nf\n{}.fi\n", lines.collect::<String>())
}

/// Escapes text for roff.
fn escape_roff(text: &str) -> String {
    let text = text.replace('\\', "\\e").replace('-', "\\-");
    if text.starts_with(['.', '\'']) { format!("\\&{text}") } else { text }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_man_page_has_the_notes_and_options_of_every_level_once() {
        let program = crate::line::cli::program();
        let page = verb_page(program.find_subcommand("data").expect("a verb")).expect("generated");
        for text in ["Without an operation", "A queue is a list", "DKC DATA QUEUE PUSH", "EXIT STATUS"] {
            assert_eq!(page.matches(text).count(), 1, "{text}");
        }
    }

    /// `UPDATE=1 cargo test` writes the files instead of comparing them.
    #[test]
    fn the_committed_completions_man_pages_and_reference_are_up_to_date() {
        let files = files(&crate::line::cli::program()).expect("generated");
        let is_update = std::env::var_os("UPDATE").is_some();
        for (path, text) in &files {
            if is_update {
                write(Path::new(path), text).expect("written");
            }
            let committed = std::fs::read_to_string(path).unwrap_or_default();
            assert!(committed == *text, "{path} is out of date: UPDATE=1 cargo test -p dkc generate");
        }
        let expected: std::collections::BTreeSet<&String> = files.iter().map(|(path, _)| path).collect();
        for dir in ["man", "docs/src/reference", "docs/ja/src/reference"] {
            for entry in std::fs::read_dir(dir).expect("generated files") {
                let path = format!("{dir}/{}", entry.expect("an entry").file_name().to_string_lossy());
                assert!(expected.contains(&path), "{path} is generated no more");
            }
        }
    }
}
