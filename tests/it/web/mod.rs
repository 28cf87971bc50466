//! `dkc web`, and the history that it shows.

mod access;
mod browser;
mod history;
mod hosts;
mod silent_host;

use serde_json::Value;

use crate::support::terminal::Terminal;

/// Returns the next address that `web` prints.
fn address(shell: &mut Terminal) -> String {
    let text = shell.expect("http://").expect("\n").text();
    text[text.rfind("http://").unwrap()..].lines().next().unwrap().trim().into()
}

#[test]
#[ignore = "needs Node.js"]
fn the_web_page_passes_its_type_and_format_checks() {
    let output = std::process::Command::new("tests/page").output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn every_form_is_a_command_with_its_options_and_is_translated() {
    let forms: Vec<Value> = serde_json::from_str(include_str!("../../../src/web/page/forms.json")).unwrap();
    let translations = include_str!("../../../src/web/page/words.js").replace('"', "");
    let grammar = dkc::cli::line();
    for form in &forms {
        let verbs = form["command"].as_str().unwrap().split(' ');
        let command = verbs.fold(&grammar, |command, word| command.find_subcommand(word).unwrap_or(command));
        let fields = form["fields"].as_array().unwrap();
        for option in fields.iter().map(|field| field["option"].as_str().unwrap().strip_prefix("--")) {
            assert!(
                command.get_arguments().any(|argument| argument.get_long() == option),
                "{option:?} of {form}"
            );
        }
        for label in fields.iter().map(|field| &field["label"]).chain([&form["title"], &form["group"]]) {
            assert!(translations.contains(&format!("  {}:", label.as_str().unwrap())), "{label}");
        }
    }
}
