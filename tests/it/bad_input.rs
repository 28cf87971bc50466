//! Tests that bad input and external faults produce a clear error with the right exit status, and lose no
//! data.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use crate::loopback;
use crate::loopback::Here;
use crate::support::cluster::{PACE, founded, registered, talk};
use crate::support::lab::Lab;
use crate::support::wait_for;

#[test]
fn input_over_the_limits_and_garbage_do_not_affect_other_clients() {
    let (here, port) = Here::founded();
    keys_and_values_over_the_limits_are_refused_and_the_connection_goes_on(port);
    garbage_on_every_port_disturbs_nobody(&here, port);
}

fn keys_and_values_over_the_limits_are_refused_and_the_connection_goes_on(port: u16) {
    let long_key = "k".repeat(251);
    let said =
        loopback::talk(port, &format!("set {long_key} 0 0 1\r\nx\r\nset k 0 0 1\r\ny\r\nget k\r\nquit\r\n"));
    assert!(said.starts_with("CLIENT_ERROR"), "{said}");
    assert!(said.ends_with("STORED\r\nVALUE k 0 1\r\ny\r\nEND\r\n"), "{said}");
    let too_large = "\0".repeat(1_048_577);
    let said = loopback::talk(port, &format!("set k 0 0 1048577\r\n{too_large}\r\nget k\r\nquit\r\n"));
    assert!(said.contains("SERVER_ERROR object too large for cache"), "{said}");
    // As in memcached, the value that the failed command would have replaced is no longer readable.
    assert!(!said.contains("VALUE k") && said.contains("END"), "{said}");
}

fn noise(length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    std::fs::File::open("/dev/urandom").unwrap().read_exact(&mut bytes).unwrap();
    bytes
}

fn garbage_on_every_port_disturbs_nobody(here: &Here, pair_port: u16) {
    let limit = Some(Duration::from_secs(5));
    here.ok("data set -n c0 k before");
    // A node may close the connection at any point, so errors of reads and writes do not count.
    for port in [here.port(0), here.port(1), pair_port] {
        for round in 0..3 {
            let mut stream = TcpStream::connect(("127.0.0.1", port)).expect("the node listens");
            stream.set_read_timeout(limit).unwrap();
            stream.set_write_timeout(limit).unwrap();
            let _ = stream.write_all(&noise(200_000));
            // In the first round, the client keeps the connection open.
            if round > 0 {
                let _ = stream.shutdown(Shutdown::Write);
            }
            let _ = stream.read_to_end(&mut Vec::new());
        }
    }
    for _ in 0..20 {
        let socket = format!("{}/c0-0/run/control.sock", here.data());
        let mut stream = UnixStream::connect(socket).expect("the server listens");
        stream.set_read_timeout(limit).unwrap();
        let _ = stream.write_all(&[noise(5000), b"\n".to_vec()].concat());
        let _ = stream.read_exact(&mut [0]);
    }
    assert_eq!(here.ok("status cluster --short").trim(), "c0: running");
    assert_eq!(here.ok("data print -n c0 k").trim(), "\"k\" => \"before\"");
    assert_eq!(loopback::talk(pair_port, "get k\r\nquit\r\n"), "VALUE k 0 6\r\nbefore\r\nEND\r\n");
}

#[test]
fn errors_before_the_first_start_are_explained() {
    let here = Here::bare(4);
    let second = here.register_second_host();
    let [zero, one, two, pair] = [0, 1, 2, 3].map(|number| here.port(number));
    here.ok(&format!("register cluster -n c0 {PACE} 127.0.0.1:{zero} 127.0.0.2:{one} 127.0.0.2:{two}"));
    here.ok("register slave --cluster c0 --host 127.0.0.1");
    here.ok(&format!("register pair --id 0 --listen 127.0.0.1:{pair}"));
    a_start_without_a_deploy_says_what_to_do(&here);
    deploy_twice_changes_nothing_and_a_dry_run_neither(&here, &second.join("c0-2"));
    a_taken_port_is_found_by_check_and_refused_by_start(&here, one);
}

fn a_start_without_a_deploy_says_what_to_do(here: &Here) {
    here.dkc("start cluster -n c0 --yes").exits(4).says("deploy");
    here.dkc("status cluster --short").says("c0: stopped");
    here.dkc("start cluster -n nosuch --yes").exits(3).says("nosuch");
}

/// `node` is the directory of a server on the second host.
fn deploy_twice_changes_nothing_and_a_dry_run_neither(here: &Here, node: &Path) {
    here.dkc("deploy --dry-run").ok().says("127.0.0.2");
    assert!(!node.exists(), "a dry run installs nothing");
    here.exits("deploy --dry-run --exit-code", 10);
    here.exits("deploy", 5);
    here.ok("deploy --yes");
    assert!(node.exists());
    here.dkc("deploy --yes").ok().says("nothing to do");
    here.ok("deploy --dry-run --exit-code");
}

/// `port` belongs to a server on the second host.
fn a_taken_port_is_found_by_check_and_refused_by_start(here: &Here, port: u16) {
    let _listener = TcpListener::bind(("0.0.0.0", port)).expect("a free port");
    let checked = here.dkc("check cluster");
    assert_ne!(checked.status, 0, "{}{}", checked.stdout, checked.stderr);
    checked.says(&port.to_string());
    let started = here.dkc("start cluster -n c0 --yes");
    assert_ne!(started.status, 0);
    started.says("127.0.0.2").says(&port.to_string());
}

#[test]
fn full_disks_refuse_writes_and_lose_nothing() {
    let lab = founded(4, &[]);
    a_full_disk_refuses_what_adds_and_takes_what_frees(&lab);
    lab.sh("h3", "rm /var/lib/dkc/filler").ok();
    a_full_disk_stops_acknowledging_and_free_space_is_enough_to_recover(&lab);
}

fn a_full_disk_refuses_what_adds_and_takes_what_frees(lab: &Lab) {
    let say = |lines: &str| talk(lab, "h4", 11211, &format!("{lines}\r\nquit\r\n"));
    assert_eq!(say("set a 0 0 1\r\na\r\nset b 0 0 1\r\nb"), "STORED\r\nSTORED\r\n");
    let fill = "cd /var/lib/dkc; fallocate -l $(($(df -m --output=avail . | tail -1) - 220))M filler";
    ["h1", "h2", "h3"].iter().for_each(|host| drop(lab.sh(host, fill).ok()));
    let set = "set c 0 0 1\r\nc";
    wait_for("the refusal", Duration::from_secs(90), || say(set).contains("disks are full").then_some(()));
    assert!(say("set b 0 0 1\r\nx").contains("disks are full"));
    assert_eq!(say("delete a\r\nget a b"), "DELETED\r\nVALUE b 0 1\r\nb\r\nEND\r\n");
    assert_eq!(say("flush_all\r\nget b"), "OK\r\nEND\r\n");
    ["h1", "h2"].iter().for_each(|host| drop(lab.sh(host, "rm /var/lib/dkc/filler").ok()));
    wait_for("a majority with space", Duration::from_secs(90), || (say(set) == "STORED\r\n").then_some(()));
}

/// Reads every acknowledged write of the flood on one connection, and counts the missing ones.
const COUNT_KEPT: &str = r#"
exec 3<>/dev/tcp/127.0.0.1/11211
lost=0
while read -r n; do
  printf 'get f:%s\r\n' "$n" >&3
  read -r -t 40 answer <&3 || answer=none
  case $answer in "VALUE f:$n 0 50000"*) read -r value <&3; read -r end <&3 ;; *) lost=$((lost + 1)) ;; esac
done < /tmp/acked
echo "lost: $lost"
"#;

fn a_full_disk_stops_acknowledging_and_free_space_is_enough_to_recover(lab: &Lab) {
    lab.dkc("data set -n c0 k before").ok();
    // Writes continue while the disks fill up. They must then be refused, and never acknowledged and lost.
    let flood = r#"
exec 3<>/dev/tcp/127.0.0.1/11211
v=$(head -c 50000 /dev/zero | tr '\0' x)
for n in $(seq 1 100000); do
  printf 'set f:%s 0 0 50000\r\n%s\r\n' "$n" "$v" >&3
  read -r -t 40 answer <&3 || { echo "none $n" > /tmp/refused; break; }
  case $answer in STORED*) echo "$n" >> /tmp/acked ;; *) echo "$n $answer" > /tmp/refused; break ;; esac
done
"#;
    lab.sh(
        "h4",
        &format!(
            "cat > /tmp/flood <<'END'\n{flood}\nEND\nsetsid bash /tmp/flood </dev/null >/tmp/flood.log 2>&1 &"
        ),
    )
    .ok();
    let noted = |path: &str| std::fs::read_to_string(lab.path_on("h4", path)).unwrap_or_default();
    wait_for("acknowledged writes", Duration::from_secs(60), || {
        (noted("/tmp/acked").lines().count() >= 50).then_some(())
    });
    // Most of the space is only allocated, which is much cheaper than writing it.
    let fill = "cd /var/lib/dkc; fallocate -l $(($(df -m --output=avail . | tail -1) - 20))M filler
        head -c 1000M /dev/zero >> filler";
    for host in ["h1", "h2", "h3"] {
        lab.run(&["as", "dkc", host, "sh", "-c", fill]).says("No space left on device");
    }
    let refused = wait_for("a write to be refused", Duration::from_secs(120), || {
        Some(noted("/tmp/refused")).filter(|text| !text.is_empty())
    });
    assert!(refused.contains("SERVER_ERROR"), "{refused}");
    lab.dkc("data print -n c0 k").ok().prints("\"k\" => \"before\"");
    // If a node dies now, its supervisor restarts it on a completely full disk.
    lab.sh("h1", "pkill -9 -f '[d]kcd'; head -c 1000M /dev/zero >> /var/lib/dkc/filler")
        .says("No space left on device");
    lab.dkc("start cluster -n c0 --yes").exits(8).says("short of disk space").says("log/dkcd.log");
    lab.dkc("status cluster -n c0").says("[SERVICE IN] [UP] [n/a] [Nothing] [Suspend]").never_says("DOWN");
    lab.dkc("data print -n c0 k").ok().prints("\"k\" => \"before\"");
    for host in ["h1", "h2", "h3"] {
        lab.sh(host, "rm -f /var/lib/dkc/filler").ok();
    }
    wait_for("writes to be taken again", Duration::from_secs(90), || {
        (talk(lab, "h4", 11211, "set k 0 0 5\r\nafter\r\nquit\r\n") == "STORED\r\n").then_some(())
    });
    let counted = lab.on("h4", &["bash", "-c", COUNT_KEPT]).ok();
    counted.prints("lost: 0");
}

#[test]
fn a_disk_with_too_little_space_is_refused_before_any_change() {
    let lab = Lab::up_with_disk(4, "24M");
    registered(&lab);
    lab.dkc("deploy --yes").exits(4).says("10.77.0.11").says("free");
    lab.sh("h1", "ls -A /var/lib/dkc").never_says("c0-0");
}
