//! Tests how remedies are applied, and that the shell's advice declares them.

use std::path::PathBuf;

use dkc_inventory::edit::{self, EditError, RegisterHosts};
use dkc_inventory::model::Inventory;
use dkc_inventory::planning::Refusal;

use super::*;

fn context() -> Context {
    let request = RegisterHosts { hosts: vec!["h1".parse().unwrap()], ..RegisterHosts::default() };
    let inventory = edit::register_hosts(&Inventory::empty(), &request).unwrap().inventory;
    Context { inventory, ..Context::default() }
}

fn completed(error: CommandError, line: &str) -> String {
    complete_advice_for_line(error, line, &context()).next.to_string()
}

#[track_caller]
fn check(line: &str, advice: crate::errors::Advice, want: &str) {
    assert_eq!(completed(CommandError::new(&codes::LOCK_HELD, "").next(advice), line), want);
}

#[test]
fn a_remedy_is_applied_whatever_its_advice_says() {
    check("deploy -n c0", remedy::repeat("x"), "x\ndeploy -n c0");
    check("deploy", remedy::add(&["--yes"], "x"), "x\ndeploy --yes");
    check("deploy --yes", remedy::add(&["--yes"], "x"), "x\ndeploy --yes");
    check("deploy --yes", remedy::omit("--yes", "x"), "x\ndeploy");
    check("deploy", remedy::run("resume", "x"), "x\nresume");
    check("deploy", remedy::on_spare_host("grow -n c0 HOST:PORT"), "grow -n c0 h1");
    check("deploy -n c9", remedy::replace("c9", ["c0", "c1"]), "deploy -n c0\ndeploy -n c1");
    check("deploy --name=c9", remedy::replace("c9", ["c0"]), "deploy --name=c0");
    check("destroy cluster -n c9", remedy::replace("c9", ["c0"]), "destroy cluster -n c0 --dry-run");
    check("modify host --zone a h5", remedy::replace("h5", ["h1"]), "modify host --zone a h1 --dry-run");
    check("show host h5", remedy::replace("h5", ["h1"]), "show host h1");
    for line in ["deploy", "deploy --confirm a", "deploy --confirm=a"] {
        check(line, remedy::set("--confirm", "b", "x"), "x\ndeploy --confirm b");
    }
}

#[test]
fn a_remedy_keeps_the_other_words_of_the_line() {
    check("recover -n c0 --lost 1", remedy::add(&["--lost", "2"], "x"), "x\nrecover -n c0 --lost 1 --lost 2");
    check("exec host h1 -- a --yes", remedy::add(&["--yes"], "x"), "x\nexec host h1 --yes -- a --yes");
    check("exec host h1 --yes -- a --yes", remedy::omit("--yes", "x"), "x\nexec host h1 -- a --yes");
}

#[test]
fn advice_without_a_remedy_is_not_interpreted() {
    for text in ["did you mean c0?", "or add --yes", "omit --long", "repeat the command", "then: resume"] {
        check("deploy -n c9 --long", text.into(), &format!("{text}\nexplain DKC-E0810"));
    }
}

#[test]
fn a_remedy_belongs_to_its_error_and_not_to_its_text() {
    let (repeat, add) = (remedy::repeat("x"), remedy::add(&["--yes"], "x"));
    check("deploy", "x".into(), "x\nexplain DKC-E0810");
    check("deploy", repeat, "x\ndeploy");
    std::thread::spawn(|| check("deploy", add, "x\ndeploy --yes")).join().unwrap();
    check("deploy", remedy::repeat("x\ny").and("z"), "x\ny\ndeploy\nz");
}

#[test]
fn a_redacted_line_is_not_offered() {
    check("data set k …", remedy::add(&["--yes"], "x"), "x\nexplain DKC-E0810");
}

#[test]
fn refusals_of_edits_and_plans_keep_their_remedies() {
    let unknown = EditError::UnknownCluster { name: "c9".parse().unwrap(), known: vec!["c0".into()] };
    assert_eq!(completed(unknown.into(), "deploy -n c9"), "deploy -n c0\nlist cluster");
    let full = Refusal::disk_space(&"h1".parse().unwrap(), "/", 0, 1);
    assert!(completed(CommandError::refused("deploy", &full.into()), "deploy").ends_with("\ndeploy"));
}

#[test]
fn only_words_in_capitals_are_placeholders() {
    for text in ["explain DKC-E0810", "help HSET", "data import /tmp/aBCd", "status     (then, HOST)"] {
        assert!(is_command(text, &context()), "{text}");
    }
    for text in ["grow -n c0 HOST:8020", "data print KEY", "exec host h1 -- COMMAND"] {
        assert!(!is_command(text, &context()), "{text}");
    }
}

/// Returns the lines of the string literals that the shell passes directly to `CommandError::next`.
fn undeclared_advice() -> Vec<(PathBuf, String)> {
    let (mut paths, mut found) = (vec![PathBuf::from("src")], Vec::new());
    while let Some(path) = paths.pop() {
        if let Ok(entries) = path.read_dir() {
            paths.extend(entries.map(|entry| entry.unwrap().path()));
        } else if path.extension().is_some_and(|kind| kind == "rs") && !path.ends_with("tests.rs") {
            let source = std::fs::read_to_string(&path).unwrap();
            for call in source.split("mod tests {").next().unwrap().split(".next(").skip(1) {
                let argument = call.trim_start().trim_start_matches("format!(").trim_start();
                let Some(literal) = argument.strip_prefix('"') else { continue };
                let text: String =
                    literal.split('"').next().unwrap().split("\\\n").map(str::trim_start).collect();
                found.extend(text.split("\\n").map(|line| (path.clone(), line.to_owned())));
            }
        }
    }
    found
}

#[test]
fn advice_declares_its_remedy_and_no_sentence_passes_for_a_command() {
    let (context, mut advice) = (context(), undeclared_advice());
    assert!(advice.len() > 50, "{advice:?}");
    advice.retain(|(_, line)| {
        let text = line.split("   ").next().unwrap();
        let needs_remedy = text.ends_with("command again")
            || ["did you mean", "add --yes", "add --confirm"].iter().any(|phrase| text.contains(phrase));
        let is_sentence =
            text.split(' ').any(|word| ["or", "then", "and", "the", "it", "with"].contains(&word));
        needs_remedy || is_sentence && is_command(text, &context)
    });
    assert!(advice.is_empty(), "declare these with error::remedy: {advice:#?}");
}
