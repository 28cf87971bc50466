//! A backup node uses a directory and another host from inside systemd's sandbox. It runs as a system user on
//! h2, and then under the login user's systemd on h4.

use std::time::Duration;

use dkc_cluster::backup_node::{REPORT_FILE, Report};

use crate::support::cluster::preinstall_on;
use crate::support::lab::Lab;
use crate::support::wait_for_slowly;

const LIMIT: Duration = Duration::from_secs(240);

/// Waits until the node has restored a backup into its scratch store, and returns the backup's name.
fn tested_backup(lab: &Lab, host: &str) -> String {
    wait_for_slowly("a backup test", LIMIT, || {
        let text = lab.sh(host, &format!("cat /var/lib/dkc/c0-slave*/{REPORT_FILE}")).stdout;
        let test = serde_json::from_str::<Report>(&text).ok()?.test;
        assert_eq!(test.error, None);
        test.succeeded_at_ms.and(test.backup)
    })
}

#[test]
#[ignore = "needs root for a lab"]
fn a_backup_node_uses_a_directory_and_another_host_without_manual_steps() {
    let lab = Lab::up_with(4, &["--in-memory", "--disk", "3G", "--systemd", "2,4"]);
    let enable = |options: &str| lab.dkc(&format!("backup enable c0 {options} --yes"));
    let allow_sudo = "echo 'dkc ALL=(root) NOPASSWD: ALL' > /etc/sudoers.d/dkc";
    lab.sh("h2", allow_sudo).ok();
    lab.sh("h2", "mount -t tmpfs -o noexec none /var/tmp").ok();
    preinstall_on(&lab, &["h1", "h2", "h4"]);
    lab.dkc("launch c0 h1 --no-slaves --accept-new --yes").ok();
    lab.dkc("-c 'register host --accept-new h2 h3 h4; data set -n c0 kept yes'").ok();

    enable("--on h2 --to /var/lib/dkc/backups").exits(1).says("where destroy removes files");
    enable("--on h2 --to '/srv/my backups/c0' --dry-run").ok().says("/srv/my backups/c0 on ");
    lab.sh("h2", "test ! -e '/srv/my backups'").ok();
    enable("--on h2 --to '/srv/my backups/c0'").ok();
    let first = tested_backup(&lab, "h2");
    lab.sh("h2", "stat -c '%a %G %U' '/srv/my backups/c0'").says("770 dkc dkc-c0-");

    // The operator needs no sudo there, and the node can use the operator's backups too.
    let directory = "'ssh://dkc@h2/srv/my backups/c0'";
    lab.sh("h2", "rm /etc/sudoers.d/dkc").ok();
    lab.dkc(&format!("backup verify {first}")).ok().says("1 record");
    lab.dkc(&format!("backup create -n c0 --name mine --to {directory} --yes")).ok();
    let as_node = "cd '/srv/my backups/c0' && setpriv --reuid $(stat -c %u .) --regid 65534 --clear-groups";
    lab.sh("h2", &format!("{as_node} sh -c 'cat mine/* > /dev/null && rm -r mine'")).ok();
    lab.sh("h2", allow_sudo).ok();

    let keys = || lab.sh("h3", "cat /home/dkc/.ssh/authorized_keys").ok().stdout;
    let original = keys();
    let added_key = || {
        let added = keys().strip_prefix(&original).expect("the operator's key").to_owned();
        assert!(added.starts_with("restrict,command=") && added.lines().count() == 1, "{added}");
        added
    };
    enable("--to ssh://h3/home/dkc/backups").exits(4).says("unencrypted");
    enable("--to ssh://h1/home/dkc/backups --unencrypted").exits(1).says("runs a server");
    enable("--to ssh://h3/home/dkc/backups --unencrypted").ok().says("its own SSH key");
    let key = added_key();
    lab.dkc(&format!("backup verify {}", tested_backup(&lab, "h2"))).ok().says("ssh://h3/");

    enable("--on h4").ok();
    assert_ne!(added_key(), key);
    tested_backup(&lab, "h4");
    let id = lab.sh("h4", "ls /var/lib/dkc | sed -n 's/^c0-slave//p'").ok().stdout.trim().to_owned();
    lab.sh("h4", &format!("stat -c %U /var/lib/dkc/c0-slave{id} | grep -x -e dkc -e 'dkc-c0-.*-b'")).ok();
    lab.dkc(&format!("destroy slave --id {id} --yes")).ok();
    assert_eq!(keys(), original);
    enable("").ok();
    added_key();
    lab.dkc("backup disable c0 --yes").ok();
    assert_eq!(keys(), original);
    lab.sh("h3", "ls /home/dkc/.ssh").ok().never_says("dkc-backup");

    // The directory has outlived its node.
    let names = lab.sh("h2", "ls '/srv/my backups/c0'").says(&first).stdout;
    let base = names.lines().rfind(|name| name.ends_with("-base")).expect("a continuous backup");
    lab.dkc(&format!("backup delete {base} --from {directory} --confirm {base}")).ok();
    lab.sh("h2", "ls '/srv/my backups/c0'").ok().never_says(base);
}
