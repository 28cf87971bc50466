//! Tests a server that the system's own systemd manages, deployed as root and as a user who may run `sudo
//! -n`.

use std::time::Duration;

use crate::support::lab::Lab;
use crate::support::{wait_for, wait_for_state};

const UNIT: &str = "dkcd@c0-0.service";

fn shown(lab: &Lab, what: &str) -> String {
    lab.on("h1", &["systemctl", "show", "--value", "-p", what, UNIT]).ok().stdout.trim().to_owned()
}

fn allow_sudo(lab: &Lab) {
    let line = "echo 'dkc ALL=(root) NOPASSWD: ALL' > /etc/sudoers.d/dkc && chmod 440 /etc/sudoers.d/dkc";
    lab.sh("h1", line).ok();
}

/// Checks that the unit of the node in this directory hides nothing that the node reads from its host.
#[track_caller]
fn check_host_is_readable(lab: &Lab, node: &str) {
    let call = dkc_cluster::control::ControlRequest::Figures.to_json().unwrap();
    let find = format!("find /var/lib/dkc /home/dkc -maxdepth 5 -type d -name {node} 2>/dev/null | head -1");
    let dir = lab.sh("h1", &find).stdout.trim().to_owned();
    let reply = lab.on("h1", &[&format!("{dir}/dkcd"), "ctl", "--dir", &dir, &call]).stdout;
    let figures =
        dkc_cluster::control::ControlReply::from_json(&reply).ok().and_then(|reply| reply.into_figures());
    let figures = figures.unwrap_or_else(|| panic!("no figures: {reply}"));
    assert_eq!(figures.unreadable_host_facts, [""; 0]);
    if !node.contains("slave") {
        assert_eq!(figures.host_memory_bytes, dkc_platform::host::memory_bytes());
        let has_record = || (lab.sh("h1", &format!("test -s {dir}/data/clock")).status == 0).then_some(());
        wait_for("the clock's record", Duration::from_secs(60), has_record);
    }
}

/// Runs the whole life cycle of a cluster with one server on h1, where the shell logs in as `user`.
#[track_caller]
fn check_lifecycle_as_system_service(lab: &Lab, user: &str) {
    lab.dkc(&format!("register host --user {user} --accept-new 10.77.0.11")).ok();
    lab.dkc("register cluster -n c0 10.77.0.11:8020").ok();
    lab.dkc("check").says("systemd").never_says("user systemd");
    lab.dkc("deploy --yes").ok();
    lab.dkc("start cluster -n c0 --yes").ok();
    assert_eq!(shown(lab, "ActiveState"), "active");
    assert_eq!(shown(lab, "UnitFileState"), "enabled");
    assert!(shown(lab, "User").starts_with("dkc-c0-"), "{}", shown(lab, "User"));
    // The threshold is in tenths of the exposure score.
    lab.on("h1", &["systemd-analyze", "security", "--no-pager", "--threshold=20", UNIT]).ok();
    lab.dkc("data set -n c0 kept yes").ok();
    lab.dkc("data print -n c0 kept").ok().prints("\"kept\" => \"yes\"");

    check_host_is_readable(lab, "c0-0");

    let killed = shown(lab, "MainPID");
    lab.on("h1", &["kill", "-9", &killed]).ok();
    wait_for("systemd to start the daemon again", Duration::from_secs(60), || {
        (shown(lab, "ActiveState") == "active" && !["0", &killed].contains(&shown(lab, "MainPID").as_str()))
            .then_some(())
    });
    wait_for_state("running", Duration::from_secs(30), |line| lab.dkc(line));
    lab.dkc("data print -n c0 kept").ok().prints("\"kept\" => \"yes\"");
    lab.dkc("logs -n c0").ok().says("journalctl -u dkcd@c0-0.service").says("serving");

    let stopped = shown(lab, "MainPID");
    lab.dkc("stop cluster -n c0 --yes").ok();
    assert_eq!(shown(lab, "ActiveState"), "inactive");
    assert_eq!(shown(lab, "UnitFileState"), "disabled");
    lab.sh("h1", &format!("test ! -d /proc/{stopped}")).ok();
    lab.dkc("status cluster --short").says("c0: stopped");
    lab.dkc("start cluster -n c0 --yes").ok();
    lab.dkc("data print -n c0 kept").ok().prints("\"kept\" => \"yes\"");
    lab.dkc("stop cluster -n c0 --yes").ok();
    let word = lab.dkc("destroy cluster -n c0 --dry-run").ok().stdout;
    let word = word.lines().find_map(|line| line.trim().strip_prefix("to confirm: ")).expect("the word");
    lab.dkc(&format!("destroy cluster -n c0 --confirm {word} --with-programs")).ok();
    lab.sh("h1", "ls -A /var/lib/dkc /etc/systemd/system").never_says("c0-").never_says("dkcd@");
}

#[test]
#[ignore = "needs root for a lab"]
fn as_root_a_server_runs_as_a_systemd_system_service() {
    let lab = Lab::up(1, &[1]);
    lab.sh("h1", "install -d -m 700 /root/.ssh && install -m 600 /home/dkc/.ssh/authorized_keys /root/.ssh/")
        .ok();
    lab.sh("h1", "chown root:root /var/lib/dkc").ok();
    check_lifecycle_as_system_service(&lab, "root");
    backup_services_are_enabled_only_after_a_backup_in_their_environment(&lab);
}

/// The shell runs on h1, because the admin host has no systemd.
fn backup_services_are_enabled_only_after_a_backup_in_their_environment(lab: &Lab) {
    std::fs::copy(env!("CARGO_BIN_EXE_dkc"), lab.path_on("h1", "/tmp/dkc")).unwrap();
    let dkc = |line: &str| lab.sh("h1", &format!("HOME=/root DKC_INVENTORY=/root/inventory /tmp/dkc {line}"));
    dkc("register host --local 127.0.0.1").ok();
    dkc("--yes -c 'register cluster -n c1 --tablets 1 127.0.0.1:8030; deploy'").ok();
    dkc("backup schedule --every yearly -n c1 --yes --to /mnt/backups").exits(1).says("is not installed");
    dkc("start cluster -n c1 --yes").ok();
    for (command, unit, success) in [
        ("schedule --every yearly", "dkc-backup-c1", "timer is enabled"),
        ("follow --install", "dkc-follow-c1", "service is running"),
    ] {
        let install = |place: &str| dkc(&format!("backup {command} -n c1 --yes --to {place}"));
        install("/etc/hostname/below --units /tmp/units").ok().says("Not a directory").never_says(success);
        install("s3://backups/c1 --unencrypted").exits(1).never_says(success).says("/etc/dkc/backup-c1.env");
        // The shell can write to /mnt, but the service cannot.
        let dir = format!("/etc/systemd/system/{unit}.service.d");
        lab.sh("h1", &format!("mkdir {dir} && printf '[Service]\nReadOnlyPaths=/mnt' > {dir}/own.conf")).ok();
        let refused = || install("/mnt/backups").exits(1).says("Read-only file system").never_says(success);
        refused().says("is not installed").says("must be able to write to /mnt/backups");
        lab.sh("h1", &format!("ls /etc/systemd/system/{unit}.*[er]")).exits(2);
        install(&format!("/root/{unit}")).ok().says(success).never_says("waiting for another backup");
        lab.sh("h1", &format!("ls /root/{unit}/c1-*Z && systemctl start {unit}")).ok();
        refused().says("keeps its earlier settings");
        lab.sh("h1", &format!("systemctl cat {unit}")).says(&format!("--to /root/{unit}"));
    }
    lab.sh("h1", "systemctl is-active dkc-backup-c1.timer && systemctl is-active dkc-follow-c1").ok();
    lab.sh("h1", "systemctl list-units --all; ls -A /etc/systemd/system /root/inventory").never_says("trial");
}

#[test]
#[ignore = "needs root for a lab"]
fn with_sudo_a_server_runs_as_a_systemd_system_service() {
    let lab = Lab::up(1, &[1]);
    allow_sudo(&lab);
    check_lifecycle_as_system_service(&lab, "dkc");
}

/// The first check deploys a cluster, and the other two begin with that cluster stopped.
#[test]
#[ignore = "needs root for a lab"]
fn without_sudo_a_server_runs_as_a_systemd_user_service() {
    let lab = Lab::up(1, &[1]);
    refused_sudo_is_tried_once_for_a_deploy_and_never_for_status(&lab);
    a_user_service_is_still_stopped_as_one_after_sudo_is_granted(&lab);
    lab.sh("h1", "rm /etc/sudoers.d/dkc").ok();
    a_user_service_is_sandboxed_where_the_system_allows_it(&lab);
}

fn refused_sudo_is_tried_once_for_a_deploy_and_never_for_status(lab: &Lab) {
    note_sudo(lab);
    lab.dkc("register host --accept-new 10.77.0.11").ok();
    lab.dkc("register cluster -n c0 10.77.0.11:8020").ok();
    lab.dkc("status host").ok();
    assert_eq!(sudo_attempts(lab), Vec::<String>::new());
    let mut shell = lab.terminal(&[]);
    shell.prompt();
    for _ in 0..3 {
        shell.line("deploy --dry-run").expect("plan op-").prompt();
    }
    assert_eq!(shell.line("quit").ends(), 0);
    assert_eq!(sudo_attempts(lab), ["-n true"]);
    lab.dkc("deploy --yes").ok();
    assert_eq!(sudo_attempts(lab), ["-n true"]);
    for line in [
        "start cluster -n c0 --yes",
        "status",
        "data set -n c0 k v",
        "stop cluster -n c0 --yes",
        "tls show -n c0",
    ] {
        lab.dkc(line).ok();
    }
    assert_eq!(sudo_attempts(lab), Vec::<String>::new());
}

fn a_user_service_is_still_stopped_as_one_after_sudo_is_granted(lab: &Lab) {
    lab.dkc("start cluster -n c0 --yes").ok();
    let daemon = lab.sh("h1", "pgrep -u dkc -x dkcd").ok().stdout.trim().to_owned();
    allow_sudo(lab);
    lab.dkc("deploy --yes").ok().says("nothing to do");
    lab.dkc("stop cluster -n c0 --yes").ok();
    lab.sh("h1", &format!("test ! -d /proc/{daemon}")).ok();
    lab.dkc("status cluster --short").says("c0: stopped");
}

/// Runs a line as the login user, with that user's own systemd.
fn as_user(lab: &Lab, line: &str) -> crate::support::Ran {
    let all = format!("export XDG_RUNTIME_DIR=/run/user/$(id -u); {line}");
    lab.on("h1", &["runuser", "-u", "dkc", "--", "env", "HOME=/home/dkc", "sh", "-c", &all])
}

fn a_user_service_is_sandboxed_where_the_system_allows_it(lab: &Lab) {
    lab.dkc("start cluster -n c0 --yes").ok();
    lab.dkc("data set -n c0 kept yes").ok();
    as_user(lab, &format!("systemd-analyze --user security --no-pager --threshold=20 {UNIT}")).ok();
    check_host_is_readable(lab, "c0-0");
    lab.dkc("deploy --yes").ok().says("nothing to do");
    lab.dkc("status --drift --exit-code").ok();

    // Deny user namespaces to users, so that a unit that requests one would not start.
    let closed = "mkdir -p /etc/systemd/system/user@.service.d && \
                  printf '[Service]\nRestrictNamespaces=~user\n' > /etc/systemd/system/user@.service.d/closed.conf && \
                  systemctl daemon-reload && systemctl restart user@$(id -u dkc)";
    lab.sh("h1", closed).ok();
    lab.dkc("deploy --yes").ok().says("install");
    lab.dkc("start cluster -n c0 --yes").ok();
    lab.dkc("data print -n c0 kept").ok().prints("\"kept\" => \"yes\"");
    as_user(lab, &format!("systemctl --user show --value -p PrivateUsers {UNIT}")).ok().prints("no");
}

/// Installs a `sudo` wrapper that records each attempt before it runs the command.
fn note_sudo(lab: &Lab) {
    let script = "#!/bin/sh\necho \"$*\" >> /tmp/sudo.log\nexec /usr/bin/sudo \"$@\"\n";
    let line = format!("printf '%s' '{script}' > /usr/local/bin/sudo && chmod 755 /usr/local/bin/sudo");
    lab.sh("h1", &line).ok();
}

/// Returns the attempts to use `sudo` since the last call.
fn sudo_attempts(lab: &Lab) -> Vec<String> {
    let output = lab.sh("h1", "cat /tmp/sudo.log 2>/dev/null; rm -f /tmp/sudo.log").stdout;
    output.lines().filter(|line| line.starts_with("-n ")).map(str::to_owned).collect()
}

fn user_of(lab: &Lab, node: &str) -> String {
    lab.on("h1", &["stat", "-c", "%U", &format!("/var/lib/dkc/{node}")]).ok().stdout.trim().to_owned()
}

/// The unit's sandbox must allow the new program, and systemd must notice no exit.
fn a_slave_restarts_in_place_and_keeps_a_connection(lab: &Lab) {
    let show = ["systemctl", "show", "--property", "MainPID,ActiveState", "dkcd@c1-slave0.service"];
    let before = lab.on("h1", &show).ok().says("ActiveState=active").stdout;
    let client = "exec 3<>/dev/tcp/127.0.0.1/11211; ask() { printf 'mn\\r\\n' >&3; head -n 1 <&3; }; \
                  ask; for _ in $(seq 1200); do [ -e /run/restarted ] || sleep 0.1; done; ask";
    let quoted = shlex::try_quote(client).expect("no null byte");
    lab.sh("h1", &format!("setsid -f bash -c {quoted} </dev/null >/run/replies 2>&1")).ok();
    let wait_for_replies = |count: usize| {
        let replies = || lab.sh("h1", "cat /run/replies").stdout.matches("MN").count();
        wait_for("the slave's reply", Duration::from_secs(60), || (replies() == count).then_some(()));
    };
    wait_for_replies(1);
    check_host_is_readable(lab, "c1-slave0");
    lab.dkc("restart slave --id 0 --yes").ok();
    lab.sh("h1", "touch /run/restarted").ok();
    wait_for_replies(2);
    assert_eq!(lab.on("h1", &show).stdout, before);
    lab.dkc("logs --id 0").ok().says("handing over to the new program");
}

#[test]
#[ignore = "needs root for a lab"]
fn clusters_of_one_host_run_as_users_who_cannot_read_each_others_keys() {
    let lab = Lab::up(1, &[1]);
    allow_sudo(&lab);
    note_sudo(&lab);
    lab.dkc("register host --accept-new 10.77.0.11").ok();
    lab.dkc("register cluster -n c0 10.77.0.11:8020").ok();
    lab.dkc("register cluster -n c1 10.77.0.11:8030").ok();
    lab.dkc("register slave --cluster c1 --host 10.77.0.11").ok();
    lab.dkc("register pair --id 0 --listen 127.0.0.1:11211").ok();
    lab.dkc("check").never_says("isolation");
    lab.dkc("deploy --dry-run")
        .ok()
        .says("create the system user dkc-c0-")
        .says("create the system user dkc-c1-");
    lab.dkc("deploy --yes").ok();
    lab.dkc("start cluster -n c0 --yes").ok();
    lab.dkc("start cluster -n c1 --yes").ok();
    lab.dkc("start slave --id 0 --yes").ok();
    let (one, other) = (user_of(&lab, "c0-0"), user_of(&lab, "c1-0"));
    assert!(one.starts_with("dkc-c0-") && other.starts_with("dkc-c1-"), "{one} {other}");
    assert_eq!(user_of(&lab, "c1-slave0"), other);
    assert_eq!(lab.on("h1", &["pgrep", "-c", "-u", &one, "-x", "dkcd"]).stdout.trim(), "1");

    let as_one = |args: &[&str]| lab.on("h1", &[&["runuser", "-u", one.as_str(), "--"], args].concat());
    as_one(&["cat", "/var/lib/dkc/c0-0/tls/node.pem"]).ok().says("PRIVATE KEY");
    for file in ["tls/node.pem", "tls/issuer.pem", "node.yaml", "run/control.sock"] {
        let refused = as_one(&["cat", &format!("/var/lib/dkc/c1-0/{file}")]).exits(1);
        assert!(refused.stderr.contains("Permission denied"), "{file}: {}", refused.stderr);
    }
    as_one(&["/var/lib/dkc/c1-0/dkcd", "ctl", "--dir", "/var/lib/dkc/c1-0", "VERSION"]).never_says("dkcd 0");
    // Not even the login user can read the keys, although that user can read everything else without becoming
    // root.
    lab.on("h1", &["runuser", "-u", "dkc", "--", "cat", "/var/lib/dkc/c0-0/tls/node.pem"]).exits(1);

    sudo_attempts(&lab);
    lab.dkc("status cluster -n c0 --short").ok().prints("c0: running");
    lab.dkc("status slave").ok().says("running");
    lab.dkc("status host").ok();
    lab.dkc("data set -n c1 kept yes").ok();
    lab.dkc("data print -n c1 kept").ok().prints("\"kept\" => \"yes\"");
    lab.dkc("tls show -n c0").ok().says("c0-0");
    lab.dkc("exec 10.77.0.11 -- id -un").ok().says("dkc");
    lab.dkc("restart cluster -n c0 --dry-run").ok();
    lab.dkc("start cluster -n c0 --yes").ok().says("nothing to do");
    assert_eq!(sudo_attempts(&lab), Vec::<String>::new());

    lab.dkc("deploy --yes").ok().says("nothing to do");
    assert_eq!(sudo_attempts(&lab), Vec::<String>::new(), "who keeps the nodes is known");
    lab.dkc("logs -n c0").ok().says("journalctl -u dkcd@c0-0.service").says("serving");
    a_slave_restarts_in_place_and_keeps_a_connection(&lab);
    lab.dkc("tls rotate -n c1 --overlap --yes").ok();
    lab.dkc("modify cluster -n c1 --config log_level=debug").ok();
    lab.dkc("deploy --yes").ok();
    lab.sh("h1", "ls /var/lib/dkc/receipts").ok().says("op-");
    lab.dkc("restart cluster -n c1 --yes").ok();
    lab.dkc("data print -n c1 kept").ok().prints("\"kept\" => \"yes\"");

    let word = lab.dkc("destroy cluster -n c0 --dry-run").ok().stdout;
    let word =
        word.lines().find_map(|line| line.trim().strip_prefix("to confirm: ")).expect("the word").to_owned();
    lab.dkc(&format!("destroy cluster -n c0 --confirm {word}")).ok();
    lab.sh("h1", "ls -A /var/lib/dkc /etc/systemd/system").never_says("c0-0");
    lab.dkc("status cluster -n c1 --short").ok().prints("c1: running");
}

/// Like CHMPX's service helper, a node can wait for another service, pause and run a command before it
/// starts.
#[test]
#[ignore = "needs root for a lab"]
fn a_node_waits_for_its_before_start_conditions_and_reports_them() {
    let lab = Lab::up(1, &[1]);
    allow_sudo(&lab);
    let app = "until [ -e /run/app-may-begin ]; do sleep 0.1; done; touch /run/app-began";
    let unit = format!("[Service]\nType=oneshot\nRemainAfterExit=yes\nExecStart=/bin/sh -c \"{app}\"\n");
    lab.sh("h1", &format!("printf '{unit}' > /etc/systemd/system/app.service && systemctl daemon-reload"))
        .ok();
    lab.dkc("register host --accept-new 10.77.0.11").ok();
    lab.dkc("register cluster -n c0 10.77.0.11:8020").ok();
    lab.dkc("modify cluster -n c0 --config before_start_units=app").exits(2).says("names of units");
    lab.dkc("modify cluster -n c0 --config before_start_pid_file=app.pid").exits(2).says("begins with /");
    let command = "id -un > \"$DKC_DIR/run/who\"; ! test -e /run/refuse";
    lab.dkc(&format!(
        "modify cluster -n c0 --config before_start_units=app.service --config before_start_pid_file=/run/app.pid \
         --config before_start_pause_s=3 --config before_start_pid_file_pause_s=1 --config 'before_start_command={command}' --config restart_pause_s=3 \
         --config stop_max_s=90"
    ))
    .ok();
    lab.dkc("deploy --yes").ok();
    let mut starting = lab.terminal(&["start", "cluster", "-n", "c0", "--yes"]);
    starting.expect("waiting for c0-0: units that systemd starts first");
    lab.sh("h1", "touch /run/app-may-begin").ok();
    starting.expect("waiting for c0-0: the pause before its start (3 s)");
    starting.expect("waiting for c0-0: a process of /run/app.pid");
    lab.dkc("status cluster -n c0 -o yaml").says("why: \"waiting for a process of /run/app.pid\"");
    lab.sh("h1", "test -e /run/app-began").ok();
    assert_eq!(shown(&lab, "SubState"), "start");
    lab.sh("h1", "echo 1 > /run/app.pid").ok();
    starting.expect("3 of 3 steps");
    assert_eq!(starting.ends(), 0);
    assert_eq!(
        (shown(&lab, "RestartUSec"), shown(&lab, "TimeoutStopUSec")),
        ("3s".into(), "1min 30s".into())
    );
    let who = lab.sh("h1", "cat /var/lib/dkc/c0-0/run/who; ls /var/lib/dkc/c0-0/run").ok().stdout;
    assert!(who.starts_with("dkc-c0-") && !who.contains("waiting"), "{who}");

    // The operator's additions to the unit are kept, because dkc writes only the unit file itself.
    let dir = format!("/etc/systemd/system/{UNIT}.d");
    lab.sh(
        "h1",
        &format!("mkdir {dir} && printf '[Service]\nNice=3\n' > {dir}/own.conf && systemctl daemon-reload"),
    )
    .ok();
    lab.dkc("modify cluster -n c0 --config stop_max_s=120 --config before_start_pause_s=0").ok();
    lab.dkc("apply config -c c0 --yes").ok().says("install dkcd@c0-0.service");
    lab.dkc("deploy --yes").ok().says("nothing to do");
    assert_eq!((shown(&lab, "Nice"), shown(&lab, "TimeoutStopUSec")), ("3".into(), "2min".into()));

    lab.sh("h1", "touch /run/refuse").ok();
    lab.dkc("stop cluster -n c0 --yes").ok();
    lab.dkc("start cluster -n c0 --yes").exits(8).says("before_start_command ended with exit status: 1");
    lab.sh("h1", "rm /run/refuse").ok();
    lab.dkc("start cluster -n c0 --yes").ok();
    lab.dkc("status cluster --short").ok().prints("c0: running");
}
