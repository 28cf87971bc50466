//! Extracts the source files from a page. A source file is a fenced block that begins with a comment with its
//! name, such as `# tasks.py`. A console block further down the page must run it.

use crate::console_blocks::prompt_of;

#[derive(Debug, PartialEq)]
pub struct Snippet {
    pub file: String,
    pub code: String,
}

/// Returns the source files of a page, or describes the first block that no test would run.
pub fn snippets(page: &str) -> Result<Vec<Snippet>, String> {
    let mut found: Vec<Snippet> = Vec::new();
    let mut not_run: Vec<String> = Vec::new();
    let mut lines = page.lines().zip(1..);
    while let Some((line, number)) = lines.next() {
        let Some(language) = line.strip_prefix("```") else {
            if line.contains("```") || line.contains("~~~") {
                return Err(format!("line {number}: a fence must be ``` at the start of a line"));
            }
            continue;
        };
        let block: Vec<&str> =
            lines.by_ref().map(|(line, _)| line).take_while(|line| *line != "```").collect();
        if language == "console" {
            for (_, command) in block.iter().filter_map(|line| prompt_of(line)) {
                not_run.retain(|file| !runs(command, file));
            }
            continue;
        }
        let file = file_name(&block).ok_or(format!("line {number}: the block does not name its file"))?;
        if found.iter().any(|earlier| earlier.file == file) {
            return Err(format!("line {number}: the page already has a file {file}"));
        }
        not_run.push(file.to_owned());
        found.push(Snippet { file: file.to_owned(), code: block.join("\n") + "\n" });
    }
    match not_run.first() {
        Some(file) => Err(format!("no command runs {file}")),
        None => Ok(found),
    }
}

fn file_name<'b>(block: &[&'b str]) -> Option<&'b str> {
    let first = block.iter().find(|line| **line != "<?php")?;
    let name = ["# ", "// ", "-- "].iter().find_map(|comment| first.strip_prefix(comment))?;
    (name.contains('.') && name.chars().all(is_part_of_name)).then_some(name)
}

fn is_part_of_name(c: char) -> bool {
    c.is_ascii_alphanumeric() || matches!(c, '_' | '.')
}

/// Whether a command names the file, or the Python module that the file defines.
fn runs(command: &str, file: &str) -> bool {
    command.split(|c| !is_part_of_name(c)).any(|word| word == file || Some(word) == file.strip_suffix(".py"))
}

#[test]
fn a_block_that_no_command_runs_is_reported() {
    let code = "```python\n# tasks.py\nprint(1)\n```\n";
    let console = |text: &str| format!("```console\n{text}\n```\n");
    let run = console("$ python3 tasks.py");
    let expected = Snippet { file: "tasks.py".into(), code: "# tasks.py\nprint(1)\n".into() };
    assert_eq!(snippets(&format!("{code}{run}")), Ok(vec![expected]));
    assert!(snippets(&format!("{code}{}", console("$ celery -A tasks worker &"))).is_ok());
    for (page, problem) in [
        (code.to_owned(), "no command runs"),
        (format!("{run}{code}"), "no command runs"),
        (format!("{code}{}", console("$ python3 other_tasks.py")), "no command runs"),
        (format!("{code}{}", console("$ ls\ntasks.py")), "no command runs"),
        (format!("{code}{code}{run}"), "already has"),
        ("```\ndeploy\n```\n".to_owned(), "does not name"),
        ("- item\n  ```\n  deploy\n  ```\n".to_owned(), "a fence must"),
    ] {
        assert!(snippets(&page).is_err_and(|said| said.contains(problem)), "{page}");
    }
}
