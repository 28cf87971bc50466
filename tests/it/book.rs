//! Tests the links, includes and pages of the book in `docs/`. *Invariant:* every page is in the summary of
//! its book, and everything that a page refers to exists.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use crate::console_blocks::prompt_of;
use crate::procedures::PLAYED;

/// The sources of each language.
const BOOKS: [&str; 2] = ["docs/src", "docs/ja/src"];

/// Every page of a book, the summary included.
fn pages(dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir).expect("a directory of pages") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            found.extend(pages(&path))
        } else if path.extension().is_none_or(|kind| kind != "png" && kind != "svg") {
            found.push(path)
        }
    }
    found.sort();
    found
}

/// Returns the lines of a page that are outside code blocks.
fn prose(text: &str) -> Vec<&str> {
    let mut is_code = false;
    let mut kept = Vec::new();
    for line in text.lines() {
        match line.starts_with("```") {
            true => is_code = !is_code,
            false if !is_code => kept.push(line),
            false => {}
        }
    }
    kept
}

/// Returns the link targets of a page, as they are written.
fn links(text: &str) -> Vec<String> {
    let ends = |rest: &str| rest.split_once(')').map(|(target, _)| target.to_owned());
    prose(text)
        .iter()
        .flat_map(|line| line.split("](").skip(1).filter_map(ends).collect::<Vec<_>>())
        .collect()
}

fn includes(text: &str) -> Vec<String> {
    text.split("{{#include ").skip(1).filter_map(|rest| Some(rest.split_once("}}")?.0.to_owned())).collect()
}

/// Returns the anchor that mdBook gives a heading.
fn anchor_of(heading: &str) -> String {
    let title = heading.trim_start_matches('#').trim().to_lowercase();
    let kept = title.chars().filter(|c| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_'));
    kept.map(|c| if c == ' ' { '-' } else { c }).collect()
}

fn anchors(text: &str) -> BTreeSet<String> {
    prose(text).iter().filter(|line| line.starts_with('#')).map(|line| anchor_of(line)).collect()
}

/// Returns the problem with a link, or `None` if its target exists.
fn link_problem(page: &Path, target: &str) -> Option<String> {
    if target.starts_with("https://") {
        return None;
    }
    let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
    let place = if file.is_empty() { page.to_owned() } else { page.parent()?.join(file) };
    let Ok(bytes) = std::fs::read(&place) else {
        return Some(format!("{}: {target} is not there", page.display()));
    };
    let is_there = anchor.is_empty() || anchors(&String::from_utf8_lossy(&bytes)).contains(anchor);
    (!is_there).then(|| format!("{}: {target} has no such heading", page.display()))
}

#[test]
fn every_link_and_include_in_the_book_and_the_readme_resolves() {
    let mut problems = Vec::new();
    let mut followed = 0;
    let readme = PathBuf::from("README.md");
    for page in BOOKS.iter().flat_map(|dir| pages(Path::new(dir))).chain([readme]) {
        let text = std::fs::read_to_string(&page).expect("text");
        for target in links(&text).into_iter().chain(includes(&text)) {
            followed += 1;
            problems.extend(link_problem(&page, &target));
        }
    }
    assert!(problems.is_empty(), "{problems:#?}");
    assert!(followed > 10, "only {followed}");
}

#[test]
fn the_summary_of_each_book_has_every_page_once() {
    for dir in BOOKS.map(Path::new) {
        let summary = dir.join("SUMMARY.md");
        let listed = links(&std::fs::read_to_string(&summary).expect("a summary"));
        let mut listed: Vec<PathBuf> = listed.iter().map(|target| dir.join(target)).collect();
        listed.sort();
        let existing: Vec<PathBuf> = pages(dir).into_iter().filter(|page| *page != summary).collect();
        assert_eq!(listed, existing, "{}", summary.display());
    }
}

/// Every command that appears to have been run really is run. Commands must be in console blocks, and console
/// blocks must be on pages that a test executes.
#[test]
fn only_pages_that_a_test_runs_have_console_blocks() {
    for page in BOOKS.iter().flat_map(|dir| pages(Path::new(dir))) {
        let text = std::fs::read_to_string(&page).expect("text");
        let is_played = page.ends_with("tutorial.md")
            || crate::tour::PAGES.map(Path::new).contains(&page.as_path())
            || PLAYED.map(Path::new).contains(&page.as_path());
        let has_blocks = text.lines().any(|line| line == "```console");
        assert_eq!(has_blocks, is_played, "{}", page.display());
        let console =
            text.split("```console").skip(1).map(|rest| rest.split("\n```").next().unwrap_or_default());
        let typed: usize =
            console.map(|block| block.lines().filter(|line| prompt_of(line).is_some()).count()).sum();
        let all = text.lines().filter(|line| prompt_of(line).is_some()).count();
        assert_eq!(typed, all, "{}: a prompt outside of a console block", page.display());
    }
}

#[test]
fn the_link_check_distinguishes_dead_links_missing_headings_and_code_blocks() {
    let page = Path::new("docs/src/introduction.md");
    assert_eq!(links("a [b](c.md#d) and [e](f)\n```text\n[g](h)\n```\n"), ["c.md#d", "f"]);
    assert!(link_problem(page, "none.md").is_some());
    assert!(link_problem(page, "reference/limits.md#none").is_some());
    assert_eq!(link_problem(page, "reference/limits.md#limits"), None);
    assert_eq!(anchor_of("## Keep `it` running, always"), "keep-it-running-always");
}
