//! Finds hosts that would keep their nodes in the same directory, such as a home directory on NFS. Their
//! replicas would be lost together, and each host would start every node after a reboot.

use std::collections::BTreeMap;

use dkc_base::ids::HostAddress;

use super::survey::concurrently;
use crate::hosts::fleet::{Fleet, STEP_LIMIT, Script};

const SCRIPT: &str = include_str!("scripts/shared_root.sh");

/// Returns two hosts that share their root. Each host leaves a temporary file, and looks for the others'.
pub(crate) async fn find<'h>(
    fleet: &Fleet,
    roots: &'h BTreeMap<HostAddress, String>,
) -> Option<(&'h HostAddress, &'h HostAddress)> {
    let test = &uuid::Uuid::new_v4().simple().to_string();
    let on_all = |stage: &'static str| {
        concurrently(roots.iter().enumerate().map(move |(number, (address, root))| async move {
            let arguments = [stage, root, test, &number.to_string()];
            let script = Script::new("look for a shared directory", SCRIPT, &arguments, STEP_LIMIT);
            Some((address, fleet.connected(address).await?.run(script).await.ok()?.text()))
        }))
    };
    on_all("mark").await;
    let seen = on_all("look").await;
    on_all("clean").await;
    let other = |text: &str| roots.keys().nth(text.lines().next()?.parse().ok()?);
    seen.into_iter().flatten().find_map(|(address, text)| Some((address, other(&text)?)))
}

#[cfg(test)]
mod tests {
    use super::SCRIPT;

    #[test]
    fn only_another_machine_with_the_same_root_shares_it() {
        let dir = tempfile::tempdir().unwrap();
        let run = |stage: &str, root: &str, number: &str| {
            let mut shell = std::process::Command::new("sh");
            shell.args(["-c", SCRIPT, "sh", stage]).arg(dir.path().join(root)).args(["test", number]);
            String::from_utf8(shell.output().unwrap().stdout).unwrap()
        };
        for (root, number) in [("dkc", "0"), ("dkc", "1"), ("other", "2")] {
            run("mark", root, number);
        }
        assert_eq!(run("look", "dkc", "0"), "");
        for (root, number) in [("/dkc", 1), ("/other", 2)] {
            let mark = dir.path().join(format!(".dkc-probe-test-{number}"));
            std::fs::write(mark, format!("{root}\nanother machine\n")).unwrap();
        }
        assert_eq!(run("look", "dkc", "0"), "1\n");
        for number in ["0", "1", "2"] {
            run("clean", "dkc", number);
        }
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    }
}
