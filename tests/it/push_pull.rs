//! Tests `push` and `pull` on real hosts over SSH. A file of several pieces arrives complete and with its
//! mode. A host that is down does not block the other hosts, and an existing file is never partly replaced.

use crate::support::lab::Lab;

#[test]
#[ignore = "needs root for a lab"]
fn a_file_is_pushed_to_a_host_group_and_pulled_into_one_directory_per_host() {
    let lab = Lab::up(3, &[]);
    lab.dkc("register host --accept-new --group rack1 10.77.0.11 10.77.0.12").ok();
    lab.dkc("register host --accept-new 10.77.0.13").ok();
    lab.sh("admin", "cd /root && head -c 20000000 /dev/urandom > big.bin && chmod 750 big.bin").ok();
    lab.dkc("push @rack1 /root/big.bin /var/tmp --dry-run").ok().says("would write /var/tmp/big.bin");
    lab.sh("h1", "test ! -e /var/tmp/big.bin").ok();
    lab.dkc("push @rack1 /root/big.bin /var/tmp")
        .ok()
        .says("10.77.0.11: /var/tmp/big.bin")
        .says("10.77.0.12: /var/tmp/big.bin")
        .says("transferred");
    lab.sh("h2", "stat -c '%a %U %s' /var/tmp/big.bin").ok().prints("750 dkc 20000000");
    lab.sh("h3", "test ! -e /var/tmp/big.bin").ok();

    lab.sh("h2", "echo h2 > /var/tmp/small; chown root /var/tmp/small; chmod 600 /var/tmp/small").ok();
    lab.sh("h1", "echo h1 > /var/tmp/small").ok();
    lab.run(&["kill", "h3"]).ok();
    lab.dkc("pull 10.77.0.11 10.77.0.12 10.77.0.13 /var/tmp/small /root/got --timeout 2s")
        .exits(7)
        .says("10.77.0.11: /root/got/10.77.0.11/small")
        .says("pull failed on 2 of 3 hosts")
        .says("dkc may not read /var/tmp/small");
    lab.sh("admin", "cat /root/got/10.77.0.11/small; ls -A /root/got").ok().prints("h1\n10.77.0.11");
    lab.dkc("pull @rack1 /var/tmp/big.bin /root/got").ok();
    lab.sh(
        "admin",
        "cd /root; for host in got/*; do cmp big.bin $host/big.bin; done; stat -c %a got/*/big.bin",
    )
    .ok()
    .prints("750\n750");

    // The copy fails if there is no space for the file, or no permission to write it.
    lab.dkc("push @rack1 /root/big.bin /etc/big.bin").exits(1).says("dkc may not write in /etc/");
    lab.sh("h1", "mkdir /mnt/small && mount -t tmpfs -o size=1m,mode=777 tmpfs /mnt/small").ok();
    lab.sh("h1", "echo old > /mnt/small/file && chown dkc /mnt/small/file").ok();
    lab.dkc("push 10.77.0.11 /root/big.bin /mnt/small/file").exits(1).says("push failed on 1 of 1 hosts");
    lab.sh("h1", "cat /mnt/small/file; ls -A /mnt/small").ok().prints("old\nfile");
    lab.sh("admin", "tail -n 1 /root/inventory/audit.jsonl").ok().says("push 10.77.0.11");
}
