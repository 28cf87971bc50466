//! Two operators on one inventory: while a command looks at hosts and while it asks, another shell saves
//! something. Nothing of it is lost, whatever the command is.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt;

use crate::here::Here;

/// Runs a command while a second shell registers a configuration group each time that the first one runs
/// anything on a host. What the second one has saved must be there afterwards; what the first one did must be
/// its whole change or none.
#[track_caller]
fn with_a_second_operator(here: &Here, line: &str) -> String {
    let bin = here.stage.state().join("bin");
    let (shell, saved) = (bin.join("sh"), bin.join("saved"));
    fs::create_dir_all(&bin).unwrap();
    let program = env!("CARGO_BIN_EXE_dkc");
    let script = format!(
        "#!/bin/sh\nPATH=${{PATH#*:}}\nname=g$$\n{program} register config -n $name log_level=info </dev/null >/dev/null 2>&1 &&\n\
         echo $name >>{}\nexec /bin/sh \"$@\"\n",
        saved.display()
    );
    fs::write(&shell, script).unwrap();
    fs::set_permissions(&shell, fs::Permissions::from_mode(0o755)).unwrap();
    let path = format!("{}:{}", bin.display(), std::env::var("PATH").unwrap());
    let words = shlex::split(line).unwrap();
    let output = here.stage.program().args(words).env("PATH", path).output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    let status = output.status.code();
    assert!(matches!(status, Some(0 | 6)), "{line}: {status:?}\n{said}");
    let saved: BTreeSet<String> = fs::read_to_string(&saved).unwrap().lines().map(str::to_owned).collect();
    let groups = here.ok("list config");
    let lost: Vec<&String> = saved.iter().filter(|name| !groups.contains(*name)).collect();
    assert!(!saved.is_empty() && lost.is_empty(), "{line}: lost {lost:?}\n{said}");
    fs::remove_dir_all(&bin).unwrap();
    if status == Some(6) {
        assert!(said.contains("DKC-E0601") && said.contains("run the command again"), "{said}");
        here.ok(line);
    }
    said
}

#[test]
fn what_another_operator_saves_while_a_command_looks_at_hosts_stays() {
    let here = Here::bare(1);
    let port = |_| here.free_port();
    let [second, third, fourth] = [0, 1, 2].map(port);
    let spare = here.stage.state().join("spare").display().to_string();
    with_a_second_operator(
        &here,
        &format!("launch cluster -n c0 --servers 1 --from 127.0.0.1 --port {} --yes", here.port(0)),
    );
    with_a_second_operator(&here, &format!("grow -n c0 127.0.0.1:{second} --yes"));
    with_a_second_operator(&here, &format!("replace -n c0 --no 1 --address 127.0.0.1:{third} --yes"));
    with_a_second_operator(&here, "shrink -n c0 --no 2 --dry-run");
    with_a_second_operator(&here, "deploy --yes");
    here.ok(&format!("register host --local --data-dir {spare} 127.0.0.2"));
    let scale = format!("autoscale -n c0 --min 2 --max 2 --spares 127.0.0.2 --port {fourth} --once --yes");
    with_a_second_operator(&here, &scale);
    here.ok("stop cluster -n c0 --yes --confirm c0");
}

#[test]
fn an_inventory_that_was_edited_by_hand_under_its_old_number_is_another_one() {
    let here = Here::registered(1);
    let file = here.stage.inventory().join("inventory.yaml");
    let mut terminal = here.prompt();
    terminal.line("deploy").expect("Apply? [y/N]");
    let text = fs::read_to_string(&file).unwrap();
    fs::write(&file, text.replacen("replicas: 1", "replicas: 2", 1)).unwrap();
    terminal.line("y").expect("DKC-E0601").expect("says something else");
    terminal.prompt().line("quit");
    terminal.ends();
    assert!(!std::path::Path::new(&format!("{}/c0-0", here.data())).exists(), "nothing was deployed");
    here.exits("deploy --dry-run --exit-code", 10);
}
