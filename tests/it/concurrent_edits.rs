//! Tests two operators on one inventory. While a command inspects hosts or asks for confirmation, another
//! shell saves a change. No command may lose that change.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt;

use crate::loopback::Loopback;
use crate::support::program::preinstall;
use crate::support::shared::free_port;

/// Runs a command while a second shell registers a configuration group each time the command runs anything on
/// a host. The second shell's changes must survive, and the command's own change must be applied completely
/// or not at all.
#[track_caller]
fn with_a_second_operator(loopback: &Loopback, line: &str) -> String {
    let bin = loopback.stage.state().join("bin");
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
    let args = shlex::split(line).unwrap();
    let output = loopback.stage.program().args(args).env("PATH", path).output().unwrap();
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    let status = output.status.code();
    assert!(matches!(status, Some(0 | 6)), "{line}: {status:?}\n{text}");
    let saved: BTreeSet<String> = fs::read_to_string(&saved).unwrap().lines().map(str::to_owned).collect();
    let groups = loopback.ok("list config");
    let lost: Vec<&String> = saved.iter().filter(|name| !groups.contains(*name)).collect();
    assert!(!saved.is_empty() && lost.is_empty(), "{line}: lost {lost:?}\n{text}");
    fs::remove_dir_all(&bin).unwrap();
    if status == Some(6) {
        assert!(text.contains("DKC-E0601") && text.contains("run the command again"), "{text}");
        loopback.ok(line);
    }
    text
}

#[test]
fn another_operators_save_during_host_observation_is_kept() {
    let loopback = Loopback::bare(1);
    let port = |_| free_port();
    let [second, third, fourth] = [0, 1, 2].map(port);
    let spare = loopback.stage.state().join("spare").display().to_string();
    with_a_second_operator(
        &loopback,
        &format!("launch cluster -n c0 --servers 1 --from 127.0.0.1 --port {} --yes", loopback.port(0)),
    );
    with_a_second_operator(&loopback, &format!("grow -n c0 127.0.0.1:{second} --yes"));
    with_a_second_operator(&loopback, &format!("replace -n c0 --no 1 --address 127.0.0.1:{third} --yes"));
    with_a_second_operator(&loopback, "shrink -n c0 --no 2 --dry-run");
    with_a_second_operator(&loopback, "deploy --yes");
    loopback.ok(&format!("register host --local --data-dir {spare} 127.0.0.2"));
    let scale = format!("autoscale -n c0 --min 2 --max 2 --spares 127.0.0.2 --port {fourth} --once --yes");
    with_a_second_operator(&loopback, &scale);
    loopback.ok("stop cluster -n c0 --yes --confirm c0");
}

#[test]
fn a_manual_edit_without_a_new_generation_still_makes_the_plan_stale() {
    let loopback = Loopback::registered(1);
    let file = loopback.stage.inventory().join("inventory.yaml");
    let mut terminal = loopback.prompt();
    terminal.line("deploy").expect("Apply? [y/N]");
    let text = fs::read_to_string(&file).unwrap();
    fs::write(&file, text.replacen("replicas: 1", "replicas: 2", 1)).unwrap();
    terminal.line("y").expect("DKC-E0601").expect("its content has changed");
    terminal.prompt().line("quit");
    terminal.ends();
    assert!(!std::path::Path::new(&format!("{}/c0-0", loopback.data())).exists(), "nothing was deployed");
    loopback.exits("deploy --dry-run --exit-code", 10);
}

#[test]
fn a_manual_edit_during_an_operation_is_kept_and_remains_undeployed() {
    let loopback = Loopback::registered(1);
    let (file, bin) = (loopback.stage.inventory().join("inventory.yaml"), loopback.stage.state().join("bin"));
    let edited = bin.join("edited.yaml");
    loopback.ok("modify config -n c0 log_level=warn");
    fs::create_dir_all(&bin).unwrap();
    fs::write(
        &edited,
        fs::read_to_string(&file).unwrap().replace("log_level: warn", "log_level: error  # ours"),
    )
    .unwrap();
    let (node, from, to) = (format!("{}/c0-0", loopback.data()), edited.display(), file.display());
    let script = format!(
        "#!/bin/sh\nPATH=${{PATH#*:}}\n[ ! -d {node} ] || mv {from} {to} 2>/dev/null\nexec /bin/sh \"$@\"\n"
    );
    fs::write(bin.join("sh"), script).unwrap();
    fs::set_permissions(bin.join("sh"), fs::Permissions::from_mode(0o755)).unwrap();
    let path = format!("{}:{}", bin.display(), std::env::var("PATH").unwrap());
    let output = loopback.stage.program().args(["deploy", "--yes"]).env("PATH", path).output().unwrap();
    assert!(output.status.success() && !edited.exists(), "{output:?}");
    let text = fs::read_to_string(&file).unwrap();
    assert!(text.contains("log_level: error  # ours") && text.contains("deployed:"), "{text}");
    assert!(loopback.exits("deploy --dry-run --exit-code", 10).contains("log_level: error"));
}

#[test]
fn undo_refuses_an_inconsistent_inventory_and_writes_through_a_symlink() {
    let loopback = Loopback::running(1);
    let address = format!("127.0.0.2:{}", free_port());
    preinstall(&loopback.register_second_host());
    loopback.ok(&format!("register cluster -n c1 {address}"));
    let file = loopback.stage.inventory().join("inventory.yaml");
    let text = fs::read_to_string(&file).unwrap();
    let generation = text.lines().find_map(|line| line.strip_prefix("generation: ")).unwrap();
    loopback.ok(&format!("-y -c 'unregister cluster -n c1; grow -n c0 {address}'"));
    assert!(loopback.exits(&format!("undo --to {generation}"), 4).contains("duplicate address"));
    assert!(loopback.ok("list host --group c0").contains("127.0.0.2"));

    let in_git = loopback.stage.state().join("in-git.yaml");
    fs::rename(&file, &in_git).unwrap();
    std::os::unix::fs::symlink(&in_git, &file).unwrap();
    loopback.ok("modify config -n c0 log_level=warn");
    fs::write(&in_git, "<<<<<<< HEAD\n").unwrap();
    loopback.ok("undo --broken");
    assert!(file.is_symlink() && fs::read_to_string(&in_git).unwrap().contains(&address));

    loopback.ok("backup create -n c0 --yes");
    for private in ["authority", "backups"] {
        assert_eq!(
            fs::read_to_string(loopback.stage.inventory().join(private).join(".gitignore")).unwrap(),
            "*\n"
        );
    }
    assert_eq!(loopback.ok("backup list -o jsonl").lines().count(), 1);
}

#[test]
fn jobs_deploy_from_fresh_copies_of_an_inventory_unless_they_undo_a_change() {
    let loopback = Loopback::registered(1);
    loopback.deploy();
    let job = |name: &str, settings: &str| {
        let copy = loopback.stage.state().join(name);
        let copied =
            std::process::Command::new("cp").arg("-a").arg(loopback.stage.inventory()).arg(&copy).status();
        assert!(copied.unwrap().success());
        loopback.ok(&format!("--inventory {} modify config -c c0 {settings}", copy.display()));
        loopback.dkc(&format!("--inventory {} deploy --yes", copy.display()))
    };
    job("first", "connections_max=100").ok();
    job("second", "connections_max=200 log_level=warn").ok();
    job("third", "connections_max=300").exits(4).says("set log_level=warn").never_says("connections_max");
}
