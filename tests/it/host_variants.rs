//! Tests hosts with unusual configurations. Other shells, BusyBox, login greetings and `MaxSessions 1` are
//! already part of every lab.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::time::SystemTime;

use crate::applications::LIMIT;
use crate::loopback::Loopback;
use crate::support::cluster::{exchange, preinstall_on};
use crate::support::lab::{Lab, PASSWORD};
use crate::support::shared::free_port;
use crate::support::wait_for;

fn fingerprint(lab: &Lab, kind: &str) -> String {
    let listed = lab.sh("h1", &format!("ssh-keygen -lf /etc/ssh/ssh_host_{kind}_key")).ok().stdout;
    listed.split(' ').nth(1).expect("a fingerprint").to_owned()
}

#[test]
#[ignore = "needs root for a lab"]
fn a_pinned_host_key_of_any_type_works_beside_a_host_certificate_unless_revoked() {
    let lab = Lab::up(2, &[]);
    let more_keys = "set -e; cd /etc/ssh; ssh-keygen -A; ssh-keygen -q -t ed25519 -N '' -f ca
        ssh-keygen -s ca -I h1 -h ssh_host_ed25519_key.pub
        echo HostCertificate $PWD/ssh_host_ed25519_key-cert.pub > sshd_config.d/certificate.conf
        kill -HUP $(cat /run/sshd.pid)";
    lab.sh("h1", more_keys).ok();
    wait_for("the certificate", LIMIT, || {
        lab.sh("admin", "ssh-keyscan -c h1").stdout.contains("-cert-").then_some(())
    });
    lab.sh("admin", "printf 'Host 10.77.0.12\\nProxyJump dkc@10.77.0.11\\n' > /root/.ssh/config").ok();
    lab.dkc("register host --accept-new 10.77.0.11 10.77.0.12").ok();
    let assert_both_print = |status, text: &str| {
        for host in ["10.77.0.11", "10.77.0.12"] {
            lab.dkc(&format!("exec {host} -- echo here")).exits(status).says(text);
        }
    };
    lab.dkc(&format!("modify host --host-key SHA256:{} 10.77.0.11", "A".repeat(43))).ok();
    assert_both_print(7, &format!("presented {}", fingerprint(&lab, "ed25519")));
    for kind in ["rsa", "ecdsa", "ed25519"] {
        lab.dkc(&format!("modify host --host-key {} 10.77.0.11", fingerprint(&lab, kind))).ok();
        assert_both_print(0, "here");
    }
    lab.sh("admin", "ssh-keyscan -t ed25519 h1 | sed 's/^h1/@revoked */' > /root/.ssh/known_hosts").ok();
    assert_both_print(7, "is revoked in known_hosts");
    a_new_host_is_trusted_if_a_known_authority_has_signed_its_key(&lab);
}

fn a_new_host_is_trusted_if_a_known_authority_has_signed_its_key(lab: &Lab) {
    let [authority, ecdsa] = ["ca", "ssh_host_ecdsa_key"]
        .map(|name| lab.sh("h1", &format!("cat /etc/ssh/{name}.pub")).ok().stdout);
    for (known, pinned) in [
        (format!("@cert-authority h* {authority}"), Ok("ed25519")),
        (format!("@cert-authority h* {ecdsa}"), Err("is not trusted yet")),
        (format!("@cert-authority h* {authority}\n@revoked * {authority}"), Err("is revoked in known_hosts")),
    ] {
        lab.reset_admin();
        lab.sh("admin", &format!("echo '{known}' > /root/.ssh/known_hosts")).ok();
        lab.dkc("register host h1").ok();
        let ran = lab.dkc("exec h1 -- true");
        match pinned {
            Ok(kind) => ran.ok().says(&fingerprint(lab, kind)),
            Err(reason) => ran.exits(7).says(reason),
        };
    }
}

#[test]
#[ignore = "needs root for a lab"]
fn many_hosts_are_reached_through_a_jump_host_with_default_limits() {
    let lab = Lab::up(2, &[]);
    lab.sh("admin", "printf 'Host far*\\nHostName h2\\nProxyJump dkc@h1\\n' > /root/.ssh/config").ok();
    let hosts: String = (0..32).map(|number| format!(" far{number}")).collect();
    lab.dkc(&format!("register host --accept-new{hosts}")).ok();
    assert_eq!(lab.dkc(&format!("exec{hosts} -- hostname")).ok().stdout.matches(": h2\n").count(), 32);
    lab.dkc("register cluster -n c0 --tablets 1 far0").ok();
    lab.dkc("check host far0").says("cannot reach far0:8020").says("make sure that far0 resolves far0");
}

#[test]
#[ignore = "needs root for a lab"]
fn obstacles_on_a_host_are_reported() {
    let lab = Lab::up(1, &[1]);
    lab.dkc("register host --accept-new 10.77.0.11").ok();
    let many_keys = "cd /root/.ssh; for n in $(seq 7); do
        ssh-keygen -q -t ed25519 -N '' -f $n; echo IdentityFile $PWD/$n >> config; done";
    let late_clock = "printf '#!/bin/sh\\nexec /bin/date -d +100sec \"$@\"\\n' > /usr/local/bin/date
        chmod +x /usr/local/bin/date";
    for (host, line, text) in [
        ("h1", late_clock, "synchronise the clock of 10.77.0.11"),
        ("h1", "rm /usr/bin/pkcheck", "sudo loginctl enable-linger dkc"),
        ("h1", "mount -t tmpfs -o nr_inodes=9,uid=2000,mode=755 few /var/lib/dkc", "8 inodes free"),
        ("h1", "mount -o remount,noexec /var/lib/dkc", "/var/lib/dkc is mounted with noexec"),
        ("h1", "chsh -s /usr/sbin/nologin dkc", "the login cannot run commands"),
        ("h1", "chage -d 0 dkc", "the password has expired"),
        ("admin", many_keys, "IdentitiesOnly yes"),
    ] {
        lab.sh(host, line).ok();
        lab.dkc("check host").says(text);
    }
}

#[test]
#[ignore = "needs root for a lab"]
fn the_sudo_password_is_asked_for_once_and_never_stored() {
    let lab = Lab::up(2, &[1, 2]);
    // Hosts from another `LAB_ROOT` may have sudo-rs, which needs its timestamp and prints different
    // messages.
    let (defaults, refusal) = if lab.sh("h1", "sudo -V 2>&1").stdout.starts_with("sudo-rs") {
        ("", "Authentication failed")
    } else {
        ("Defaults timestamp_timeout=0", "1 incorrect password attempt")
    };
    let rules = &format!("printf '{defaults}\\ndkc ALL=(root) ALL\\n' > /etc/sudoers.d/dkc");
    ["h1", "h2"].iter().for_each(|host| drop(lab.sh(host, rules).ok()));
    lab.dkc("register host --accept-new --sudo-password 10.77.0.11 10.77.0.12").ok();
    lab.dkc("register cluster -n c0 --replicas 1 --tablets 2 10.77.0.11 10.77.0.12").ok();
    lab.dkc("deploy --yes").exits(7).says("sudo needs its password");
    let mut shell = lab.terminal(&["check", "host", "10.77.0.11"]);
    shell.expect("sudo password for 'dkc':").line("wrong-horse").expect(refusal);
    assert_ne!(shell.ends(), 0);
    for line in ["deploy --yes", "start cluster -n c0 --yes"] {
        let mut shell = lab.terminal(&line.split(' ').collect::<Vec<_>>());
        shell.expect("sudo password for 'dkc':").line(PASSWORD);
        assert_eq!(shell.ends(), 0, "{}", shell.text());
        assert!(!shell.text().contains(PASSWORD));
    }
    lab.dkc("status cluster --short").ok().prints("c0: running");
    lab.sh("h2", "systemctl show -p User dkcd@c0-1; journalctl").says("User=dkc-").never_says(PASSWORD);
    lab.on("admin", &["grep", "-r", PASSWORD, "/root/inventory", "/root/state"]).prints("");
}

#[test]
#[ignore = "needs root for a lab"]
fn servers_find_each_other_where_a_hosts_own_name_means_loopback() {
    let lab = Lab::up(2, &[]);
    for host in ["h1", "h2"] {
        lab.run(&["like", host, "own-name"]).ok();
    }
    lab.dkc("register host --accept-new h1 h2").ok();
    lab.dkc("register cluster -n c0 --replicas 1 --tablets 2 h1 h2").ok();
    preinstall_on(&lab, &["h1", "h2"]);
    lab.dkc("deploy --yes").ok();
    lab.dkc("start cluster -n c0 --yes").ok();
    lab.dkc("data set -n c0 k v").ok();
    lab.dkc("check").says("0 fail");
}

#[test]
fn a_cluster_is_recreated_under_its_name_and_the_first_authority_key_is_kept() {
    let loopback = Loopback::bare(1);
    for _ in 0..2 {
        loopback.ok(&format!("register cluster -n c0 --tablets 1 127.0.0.1:{}", loopback.port(0)));
        loopback.deploy();
        loopback.ok("start cluster -n c0 --yes");
        assert!(loopback.ok("data count -n c0 -o json").contains("\"records\": 0"));
        loopback.ok("data set -n c0 k v");
        let plan = loopback.exits("destroy cluster -n c0 --yes", 5);
        let word = plan.lines().find_map(|line| line.trim().strip_prefix("to confirm: ")).expect(&plan);
        loopback.ok(&format!("destroy cluster -n c0 --confirm {word}"));
        loopback.ok("unregister cluster -n c0");
    }
    let kept = std::fs::read_dir(loopback.stage.inventory().join("authority")).unwrap().flatten();
    assert_eq!(kept.filter(|one| one.path().join("ca.key").exists()).count(), 2);
}

#[test]
#[ignore = "needs root for a lab"]
fn servers_and_a_slave_with_ipv6_addresses_serve_and_are_shown_as_they_are_typed() {
    let lab = Lab::up(2, &[]);
    for (host, address) in [("admin", 1), ("h1", 11), ("h2", 12)] {
        lab.sh(host, &format!("ip address add fd77::{address}/64 dev eth0 nodad")).ok();
    }
    for line in [
        "register host --accept-new fd77::11 fd77::12",
        "register cluster -n c0 --replicas 2 --tablets 1 [fd77::11]:8060 [fd77::12]:8060",
        "register slave --cluster c0 --host fd77::12",
        "register pair --id 0 --listen [::1]:11211",
        "deploy --yes",
        "start cluster -n c0 --yes",
        "start slave --id 0 --yes",
    ] {
        lab.dkc(line).ok();
    }
    let set = r"exec 3<>/dev/tcp/::1/11211; printf 'set k 0 0 1\r\nv\r\nquit\r\n' >&3; cat <&3";
    lab.on("h2", &["bash", "-c", set]).ok().says("STORED");
    lab.dkc("status cluster -n c0 -o table").ok().says("[fd77::11]:8060");
}

#[test]
#[ignore = "needs root for a lab"]
fn the_cluster_lifecycle_works_on_busybox_with_a_zone_file_style_host_name() {
    let lab = Lab::up(1, &[]);
    lab.run(&["like", "h1", "busybox"]).ok();
    let old = r#"printf '#!/busybox/sh\n[ "$1" != -k ] && exec /bin/busybox timeout "$@"\n'"#;
    lab.sh("h1", &format!("rm /busybox/timeout; {old} | install /dev/stdin /busybox/timeout")).ok();
    for host in ["admin", "h1"] {
        lab.sh(host, "echo 10.77.0.11 db_1.example >> /etc/hosts").ok();
    }
    lab.dkc("register host --accept-new DB_1.example.").ok();
    lab.dkc("exec db_1.example -- stat --help").says("BusyBox");
    lab.dkc("register cluster -n c0 --tablets 1 db_1.example.:8020").ok();
    lab.dkc("check").ok().says("0 fail").never_says("warn clock");
    for line in [
        "deploy --yes",
        "start cluster -n c0 --yes",
        "data set -n c0 k v",
        "restart cluster -n c0 --yes",
        "metrics -n c0",
        "push db_1.example /etc/hosts /tmp/copy --yes",
        "pull db_1.example /tmp/copy /root/pulled",
    ] {
        lab.dkc(line).ok();
    }
    lab.dkc("deploy --dry-run --exit-code").ok();
    lab.dkc("logs -n c0").ok().says("serving");
    lab.dkc("data print -n c0 k").ok().says("\"v\"");
    let plan = lab.dkc("destroy cluster -n c0 --dry-run").ok().stdout;
    lab.dkc(&format!("destroy cluster -n c0 --confirm {}", word_after(&plan, "to confirm: "))).ok();
    lab.sh("h1", "ls -A /var/lib/dkc").ok().never_says("c0");
    lab.dkc("unregister cluster -n c0").ok();
    lab.dkc("launch cluster -n c1 --tablets 1 --servers 1 --from db_1.example --yes").ok();
    lab.dkc("list host --group c1").prints("db_1.example");
    lab.dkc("register cluster -n c2 db_1.example:802").ok();
    lab.dkc("check").says("802: privileged");
}

pub fn word_after<'a>(text: &'a str, mark: &str) -> &'a str {
    text.split_once(mark).and_then(|(_, rest)| rest.split_whitespace().next()).expect(text)
}

/// SELinux is not available here, so the host only claims to have it. The rule is described at
/// `START_WITH_SELINUX`.
#[test]
#[ignore = "needs root for a lab"]
fn a_unit_for_selinux_starts_and_a_missing_directory_keeps_only_its_own_pair_down() {
    let lab = Lab::up(1, &[1]);
    let pretend = "set -e; echo 'dkc ALL=(root) NOPASSWD: ALL' > /etc/sudoers.d/dkc
        mkdir -p /run/fs/cgroup /run/fs/selinux; echo 1 > /run/fs/selinux/enforce
        mount --bind /sys/fs/cgroup /run/fs/cgroup; mount --rbind /run/fs /sys/fs";
    lab.sh("h1", pretend).ok();
    for line in [
        "register host --accept-new h1",
        "register cluster -n c0 --tablets 1 h1",
        "register slave --cluster c0 --host h1",
        "register pair --id 0 --listen 127.0.0.1:11211",
        "register pair --id 0 --listen /run/shop/cache.sock",
        "deploy --yes",
        "start cluster -n c0 --yes",
        "start slave --id 0 --yes",
        "modify config -c c0 log_level=warn",
        "apply config -c c0 --yes",
    ] {
        lab.dkc(line).ok();
    }
    lab.dkc("check host").says("with SELinux");
    lab.sh("h1", "systemctl cat dkcd@c0-0").says("ExecStart=/usr/bin/env /var/lib/dkc/c0-0/dkcd run");
    assert_eq!(exchange(&lab, "h1", 11211, "set k 0 0 1\r\nv\r\nquit\r\n"), "STORED\r\n");
    lab.dkc("check").says("create /run/shop on h1, then: restart slave --id 0");
    lab.sh("h1", "install -d -o dkc /run/shop").ok();
    lab.dkc("restart slave --id 0 --yes").ok();
    lab.sh("h1", "test -S /run/shop/cache.sock").ok();
}

#[test]
#[cfg(target_arch = "x86_64")]
#[ignore = "needs root for a lab"]
fn a_host_gets_the_build_of_its_architecture_which_is_tested_before_a_node_is_created() {
    let lab = Lab::up(1, &[]);
    lab.run(&["like", "h1", "arm"]).ok();
    lab.dkc("register host --accept-new h1").ok();
    lab.dkc("register cluster -n c0 h1").ok();
    lab.dkc("deploy --yes").exits(4).says("beside the program, as dkc-aarch64");
    // Make a copy of the program that only its header marks as an ARM build.
    let own = env!("CARGO_BIN_EXE_dkc");
    lab.sh("admin", &format!("cd /opt && cp {own} dkc && cp dkc dkc-aarch64 && printf '\\267' | dd of=dkc-aarch64 bs=1 seek=18 conv=notrunc")).ok();
    let line = lab.dkc_line().replace(own, "/opt/dkc");
    lab.sh("admin", &format!("{line} deploy --yes")).exits(8).says("the program does not run on this host");
    lab.sh("h1", "cd /var/lib/dkc; echo bin/* c0*").prints("bin/* c0*");
}

#[test]
fn a_detached_server_joins_another_cluster_and_its_old_data_is_deleted_on_confirmation() {
    let loopback = Loopback::registered(2);
    loopback.ok(&format!("register cluster -n c1 --replicas 1 --tablets 2 127.0.0.1:{}", free_port()));
    loopback.deploy();
    for line in ["start cluster -n c0 --yes", "start cluster -n c1 --yes", "data set -n c0 k v"] {
        loopback.ok(line);
    }
    // A check of one cluster leaves out the other cluster on its host.
    for (line, shows_c1) in [("check cluster -n c0", false), ("check c0", false), ("check cluster", true)] {
        let output = String::from_utf8(loopback.run(line).stdout).unwrap();
        assert!(output.contains("c0-0"), "{line}: {output}");
        assert_eq!(output.contains("c1-0") || output.contains("c1: "), shows_c1, "{line}: {output}");
    }
    let attach = format!("attach -n c1 127.0.0.1:{} --yes", loopback.port(1));
    assert!(!loopback.run(&attach).status.success(), "it has data of c0");
    loopback.ok("detach -n c0 --no 1 --yes");
    assert!(loopback.ok(&format!("{attach} --dry-run")).contains("joins c1 as a new server"));
    assert!(loopback.ok(&attach).contains("c1: running, 2 servers"));

    let root = PathBuf::from(loopback.data());
    let [old, recent] = ["a", "b"].map(|name| root.join(format!("bin/{name}/dkc.part-op-0000002a")));
    for (part, written) in [(&old, SystemTime::UNIX_EPOCH), (&recent, SystemTime::now())] {
        fs::create_dir(part.parent().unwrap()).unwrap();
        fs::File::create(part).unwrap().set_modified(written).unwrap();
    }
    assert!(
        loopback
            .ok("check host")
            .contains("bin/a/dkc.part-op-0000002a is left over from an interrupted step")
    );
    let output = loopback.ok("check host --fix --yes");
    assert!(!old.exists() && recent.exists() && root.join("c0-1/data").exists());
    loopback.ok(&format!("check host --fix --confirm {}", word_after(&output, "add --confirm ")));
    assert!(!root.join("c0-1").exists());
    assert!(loopback.ok("data print -n c0 k").contains("\"v\""));

    let authority = loopback.stage.inventory().join("authority/c0");
    for (path, mode) in [(authority.join("ca.key"), 0o644), (authority, 0o755)] {
        fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
    }
    assert!(loopback.exits("deploy --yes", 1).contains("chmod 600"));
}
