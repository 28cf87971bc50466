//! Tests that bad input and external faults produce a clear error with the right exit status, and lose no
//! data.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use crate::loopback;
use crate::loopback::Loopback;
use crate::support::cluster::{PACE, bootstrapped_for_both_protocols, exchange, registered};
use crate::support::lab::Lab;
use crate::support::wait_for;
use crate::two_slots::Sources;

#[test]
fn input_over_the_limits_and_garbage_do_not_affect_other_clients() {
    let (loopback, port) = Loopback::bootstrapped();
    keys_and_values_over_the_limits_are_refused_and_the_connection_stays_open(port);
    garbage_on_every_port_does_not_affect_clients(&loopback, port);
}

fn keys_and_values_over_the_limits_are_refused_and_the_connection_stays_open(port: u16) {
    let long_key = "k".repeat(251);
    let output = loopback::exchange(
        port,
        &format!("set {long_key} 0 0 1\r\nx\r\nset k 0 0 1\r\ny\r\nget k\r\nquit\r\n"),
    );
    assert!(output.starts_with("CLIENT_ERROR"), "{output}");
    assert!(output.ends_with("STORED\r\nVALUE k 0 1\r\ny\r\nEND\r\n"), "{output}");
    let too_large = "\0".repeat(1_048_577);
    let output = loopback::exchange(port, &format!("set k 0 0 1048577\r\n{too_large}\r\nget k\r\nquit\r\n"));
    assert!(output.contains("SERVER_ERROR object too large for cache"), "{output}");
    // As in memcached, the value that the failed command would have replaced is no longer readable.
    assert!(!output.contains("VALUE k") && output.contains("END"), "{output}");
}

fn noise(length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    std::fs::File::open("/dev/urandom").unwrap().read_exact(&mut bytes).unwrap();
    bytes
}

fn garbage_on_every_port_does_not_affect_clients(loopback: &Loopback, pair_port: u16) {
    let limit = Some(Duration::from_secs(5));
    loopback.ok("data set -n c0 k before");
    // A node may close the connection at any point, so errors of reads and writes do not count.
    for port in [loopback.port(0), loopback.port(1), pair_port] {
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
        let socket = format!("{}/c0-0/run/control.sock", loopback.data());
        let mut stream = UnixStream::connect(socket).expect("the server listens");
        stream.set_read_timeout(limit).unwrap();
        let _ = stream.write_all(&[noise(5000), b"\n".to_vec()].concat());
        let _ = stream.read_exact(&mut [0]);
    }
    assert_eq!(loopback.ok("status cluster --short").trim(), "c0: running");
    assert_eq!(loopback.ok("data print -n c0 k").trim(), "\"k\" => \"before\"");
    assert_eq!(loopback::exchange(pair_port, "get k\r\nquit\r\n"), "VALUE k 0 6\r\nbefore\r\nEND\r\n");
}

#[test]
fn errors_before_the_first_start_are_explained() {
    let loopback = Loopback::bare(4);
    let second = loopback.register_second_host();
    let [zero, one, two, pair] = [0, 1, 2, 3].map(|number| loopback.port(number));
    loopback.ok(&format!("register cluster -n c0 {PACE} 127.0.0.1:{zero} 127.0.0.2:{one} 127.0.0.2:{two}"));
    loopback.ok("register slave --cluster c0 --host 127.0.0.1");
    loopback.ok(&format!("register pair --id 0 --listen 127.0.0.1:{pair}"));
    a_start_without_a_deploy_gives_advice(&loopback);
    a_second_deploy_and_a_dry_run_change_nothing(&loopback, &second.join("c0-2"));
    a_taken_port_is_found_by_check_and_refused_by_start(&loopback, one);
}

fn a_start_without_a_deploy_gives_advice(loopback: &Loopback) {
    loopback.dkc("start cluster -n c0 --yes").exits(4).says("deploy");
    loopback.dkc("status cluster --short").says("c0: stopped");
    loopback.dkc("start cluster -n nosuch --yes").exits(3).says("nosuch");
}

/// `node` is the directory of a server on the second host.
fn a_second_deploy_and_a_dry_run_change_nothing(loopback: &Loopback, node: &Path) {
    loopback.dkc("deploy --dry-run").ok().says("127.0.0.2");
    assert!(!node.exists(), "a dry run installs nothing");
    loopback.exits("deploy --dry-run --exit-code", 10);
    loopback.exits("deploy", 5);
    loopback.ok("deploy --yes");
    assert!(node.exists());
    loopback.dkc("deploy --yes").ok().says("nothing to do");
    loopback.ok("deploy --dry-run --exit-code");
}

/// `port` belongs to a server on the second host.
fn a_taken_port_is_found_by_check_and_refused_by_start(loopback: &Loopback, port: u16) {
    let _listener = TcpListener::bind(("0.0.0.0", port)).expect("a free port");
    let checked = loopback.dkc("check cluster");
    assert_ne!(checked.status, 0, "{}{}", checked.stdout, checked.stderr);
    checked.says(&port.to_string());
    let started = loopback.dkc("start cluster -n c0 --yes");
    assert_ne!(started.status, 0);
    started.says("127.0.0.2").says(&port.to_string());
}

#[test]
#[ignore = "needs root for a lab"]
fn full_disks_refuse_writes_and_lose_nothing() {
    let lab = bootstrapped_for_both_protocols(4, &[]);
    a_full_disk_refuses_additions_and_accepts_deletions(&lab);
    lab.sh("h3", "rm /var/lib/dkc/filler").ok();
    a_full_disk_stops_acknowledging_and_free_space_is_enough_to_recover(&lab);
}

fn a_full_disk_refuses_additions_and_accepts_deletions(lab: &Lab) {
    let send = |lines: &str| exchange(lab, "h4", 11211, &format!("{lines}\r\nquit\r\n"));
    assert_eq!(send("set a 0 0 1\r\na\r\nset b 0 0 1\r\nb"), "STORED\r\nSTORED\r\n");
    let redis = |sent: &str| exchange(lab, "h4", 6379, sent);
    let sources = Sources::create(&Default::default(), &redis);
    let fill = "cd /var/lib/dkc; fallocate -l $(($(df -m --output=avail . | tail -1) - 220))M filler";
    ["h1", "h2", "h3"].iter().for_each(|host| drop(lab.sh(host, fill).ok()));
    let set = "set c 0 0 1\r\nc";
    wait_for("the refusal", Duration::from_secs(90), || send(set).contains("disks are full").then_some(()));
    assert!(send("set b 0 0 1\r\nx").contains("disks are full"));
    wait_for("the refusal in the targets' tablet", Duration::from_secs(90), || {
        send("set {q} 0 0 1\r\nq").contains("disks are full").then_some(())
    });
    sources.check(&redis, ["$1", "+OK", "-OOM", "-OOM"]);
    assert_eq!(send("delete a\r\nget a b"), "DELETED\r\nVALUE b 0 1\r\nb\r\nEND\r\n");
    assert_eq!(send("flush_all\r\nget b"), "OK\r\nEND\r\n");
    ["h1", "h2"].iter().for_each(|host| drop(lab.sh(host, "rm /var/lib/dkc/filler").ok()));
    wait_for("a majority with space", Duration::from_secs(90), || (send(set) == "STORED\r\n").then_some(()));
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
    let read_file = |path: &str| std::fs::read_to_string(lab.path_on("h4", path)).unwrap_or_default();
    wait_for("acknowledged writes", Duration::from_secs(60), || {
        (read_file("/tmp/acked").lines().count() >= 50).then_some(())
    });
    // Most of the space is only allocated, which is much cheaper than writing it.
    let fill = "cd /var/lib/dkc; fallocate -l $(($(df -m --output=avail . | tail -1) - 20))M filler
        head -c 1000M /dev/zero >> filler";
    for host in ["h1", "h2", "h3"] {
        lab.run(&["as", "dkc", host, "sh", "-c", fill]).says("No space left on device");
    }
    let refused = wait_for("a write to be refused", Duration::from_secs(120), || {
        Some(read_file("/tmp/refused")).filter(|text| !text.is_empty())
    });
    assert!(refused.contains("SERVER_ERROR"), "{refused}");
    let refused = wait_for("a delete to be refused", Duration::from_secs(60), || {
        Some(exchange(lab, "h4", 11211, "delete f:0\r\nquit\r\n"))
            .filter(|reply| reply.contains("disks are full"))
    });
    assert!(refused.contains("free space") && !refused.contains("delete keys"), "{refused}");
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
        (exchange(lab, "h4", 11211, "set k 0 0 5\r\nafter\r\nquit\r\n") == "STORED\r\n").then_some(())
    });
    let counted = lab.on("h4", &["bash", "-c", COUNT_KEPT]).ok();
    counted.prints("lost: 0");
}

#[test]
#[ignore = "needs root for a lab"]
fn a_disk_with_too_little_space_is_refused_before_any_change() {
    let lab = Lab::up_with_disk(4, "24M");
    registered(&lab);
    lab.dkc("deploy --yes").exits(4).says("10.77.0.11").says("free");
    lab.sh("h1", "ls -A /var/lib/dkc").never_says("c0-0");
}
