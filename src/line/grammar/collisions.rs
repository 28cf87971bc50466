//! Tests that names and values stay what they are, even if they equal a subcommand or an option.

use dkc_inventory::model::Host;

use super::tests::context;
use super::*;
use crate::words::syntax::commands_below;

fn meaning(line: &str, context: &Context) -> Result<String, CommandError> {
    let lines = read(&shlex::split(line).unwrap(), context)?;
    Ok(Vec::from_iter(lines.iter().map(|line| join_words(line))).join("; "))
}

#[test]
fn a_host_keeps_its_name_beside_a_subcommand_that_yields() {
    for (verb, word) in [("backup ", "forget"), ("unregister ", "app")] {
        let mut script = Context { is_script: true, ..context(false) };
        let control = "zulu";
        for host in [word, control] {
            script.inventory.hosts.insert(host.parse().unwrap(), Host::with_defaults());
        }
        for line in ["{}", "{} h5", "c0 {}", "c0 {}1"].map(|rest| format!("{verb}{rest}")) {
            let Ok(usual) = meaning(&line.replace("{}", control), &script) else { continue };
            assert_eq!(meaning(&line.replace("{}", word), &script).ok(), Some(usual.replace(control, word)));
        }
    }
}

#[test]
fn every_subcommand_and_option_stays_a_value_and_an_argument_of_a_program() {
    let script = Context { is_script: true, ..context(false) };
    let mut words = std::collections::BTreeSet::new();
    for (_, command) in commands_below(root()) {
        words.insert(command.get_name().to_owned());
        words.extend(command.get_arguments().filter_map(|arg| Some(format!("--{}", arg.get_long()?))));
    }
    for word in words {
        let mut lines = vec![format!("exec h1 -- echo {word}"), format!("data set -- k {word}")];
        if !word.starts_with('-') {
            lines.extend([format!("backup create -n c0 --name {word}"), format!("data print -n c0 {word}")]);
        }
        for line in lines {
            assert_eq!(meaning(&line, &script).ok().as_ref(), Some(&line));
        }
        assert_eq!(
            meaning(&format!("exec h1 echo {word}"), &script).ok(),
            Some(format!("exec h1 -- echo {word}"))
        );
    }
}

#[test]
fn names_and_flags_that_resemble_subcommands_are_read() {
    let script = Context { is_script: true, ..context(false) };
    for name in ["latest", "stable", "test1"] {
        assert_eq!(
            meaning(&format!("backup c0 {name}"), &script).unwrap(),
            format!("backup create -n c0 --name {name}")
        );
    }
    assert!(meaning(&format!("status -{}", "y".repeat(100_000)), &script).is_err());
}
