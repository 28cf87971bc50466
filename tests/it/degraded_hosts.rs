//! Tests slowness as a fault. `status` reports a disk, a link, a clock or a process that works badly, and
//! stops reporting it soon after the fault ends. Expiry stays correct throughout.

use std::time::Duration;

use serde_json::Value;

use crate::support::cluster::{bootstrapped, exchange, registered, start_unchecked};
use crate::support::lab::Lab;
use crate::support::manual::is_in_the_manual;
use crate::support::{wait_for, wait_for_slowly};

/// Measurements stay relevant for half a minute, and a busy machine adds more time.
const LIMIT: Duration = Duration::from_secs(120);
/// Starts a cluster of three servers and a slave for the Redis protocol. Each node has its own clock.
fn bootstrapped_with_clocks() -> Lab {
    let lab = Lab::up(4, &[]);
    for host in ["h1", "h2", "h3", "h4"] {
        set_clock(&lab, host, 0);
    }
    registered(&lab);
    lab.dkc("register pair --id 0 --protocol redis --spread --listen 127.0.0.1:6379").ok();
    start_unchecked(&lab);
    lab
}

fn set_clock(lab: &Lab, host: &str, ahead_s: i64) {
    lab.run(&["like", host, &format!("clock={ahead_s}")]).ok();
}

/// Returns the reported problems, such as `No.2: clock 300 s behind`.
fn problems(lab: &Lab) -> Vec<String> {
    // The exit status of `status` indicates a problem, so it is not checked.
    let output: Value = serde_json::from_str(&lab.dkc("status cluster -n c0 -o json").stdout).expect("JSON");
    let problems = output[0]["troubles"].as_array().cloned().unwrap_or_default();
    let text = |value: &Value| value.as_str().expect("text").to_owned();
    problems
        .iter()
        .map(|problem| format!("{}: {}", text(&problem["subject"]), text(&problem["what"])))
        .collect()
}

/// Waits until this is the only problem. A `#` in the text stands for a number.
#[track_caller]
fn wait_for_problem(lab: &Lab, want: &str) {
    wait_for_problems(lab, &[want]);
}

#[track_caller]
fn wait_for_problems(lab: &Lab, want: &[&str]) {
    want.iter().for_each(|want| is_in_the_manual(want));
    let mut last = Vec::new();
    let shape = |problem: &String| {
        let words = problem.split(' ').map(|word| match word.trim_end_matches(')').parse::<u64>() {
            Ok(_) => "#",
            Err(_) => word,
        });
        words.collect::<Vec<_>>().join(" ")
    };
    wait_for_slowly(&want.join("; "), LIMIT, || {
        let found = problems(lab);
        if found != last {
            println!("{found:?}");
            last.clone_from(&found);
        }
        (found.iter().map(shape).collect::<Vec<_>>() == want).then_some(())
    });
}

fn wait_until_well(lab: &Lab) {
    wait_for_slowly("no trouble", LIMIT, || problems(lab).is_empty().then_some(()));
}

/// Returns the measurements of the server with this number.
fn health(lab: &Lab, number: usize) -> Value {
    let output: Value =
        serde_json::from_str(&lab.dkc("status cluster -n c0 --long -o json").ok().stdout).expect("JSON");
    output[0]["server"][number]["long"]["role"]["health"].clone()
}

#[test]
#[ignore = "needs root for a lab"]
fn a_slow_disk_a_bad_link_and_a_hung_server_are_reported_until_they_recover() {
    let lab = bootstrapped(4, &[]);
    wait_until_well(&lab);
    for number in 0..3 {
        let health = health(&lab, number);
        assert!(health["disk_sync_us"].as_u64().is_some_and(|took_us| took_us > 0), "{health}");
        let peers = health["peers"].as_array().expect("peers");
        assert!(peers.len() == 2 && peers.iter().all(|peer| peer["round_trip_us"].is_u64()), "{health}");
    }
    // No client writes, because an idle disk must be measured too.
    lab.run(&["slowsync", "h3", "2"]).ok();
    wait_for_problem(&lab, "No.2: a disk sync takes # ms (others # ms)");
    lab.run(&["slowsync", "h3", "0"]).ok();
    wait_until_well(&lab);

    lab.run(&["loss", "h1", "h3", "40"]).ok();
    wait_for_problem(&lab, "No.0 and No.2: # % of packets from No.0 to No.2 are lost");
    lab.run(&["heal"]).ok();
    wait_until_well(&lab);

    lab.run(&["oneway", "h1", "h3"]).ok();
    wait_for_problem(&lab, "No.0 and No.2: no packet from No.0 gets to No.2");
    lab.run(&["heal"]).ok();
    wait_until_well(&lab);

    lab.run(&["freeze", "h2"]).ok();
    wait_for_problem(&lab, "No.1: 10.77.0.12 hangs: its ssh port opens, but sshd is silent");
    lab.run(&["thaw", "h2"]).ok();
    wait_until_well(&lab);
}

/// Enough keys to reach all tablets.
const KEYS: usize = 60;

/// Checks that keys that are set now live for their TTL, measured by the correct clock of the slave's host.
#[track_caller]
fn keys_expire_after_their_ttl(lab: &Lab, round: &str) {
    let each = |line: &dyn Fn(usize) -> String| -> Vec<String> {
        let question: String = (0..KEYS).map(|key| line(key) + "\r\n").collect();
        let output = exchange(lab, "h4", 6379, &(question + "QUIT\r\n"));
        output.lines().take(KEYS).map(str::to_owned).collect()
    };
    let set = |ttl_s: u32| each(&move |key| format!("SET {round}:{ttl_s}:{key} v EX {ttl_s}"));
    assert_eq!(set(1000), vec!["+OK"; KEYS]);
    for left in each(&|key| format!("TTL {round}:1000:{key}")) {
        let left_s: i64 = left.trim_start_matches(':').parse().expect("a number");
        // A busy machine may need a while for the query. A wrong clock would show a difference of 300 s.
        assert!((850..=1001).contains(&left_s), "{round}: {left_s} s are left of 1000");
    }
    assert_eq!(set(3), vec!["+OK"; KEYS]);
    wait_for(&format!("{round}: keys with 3 s to live are gone"), Duration::from_secs(60), || {
        each(&|key| format!("EXISTS {round}:3:{key}")).iter().all(|there| there == ":0").then_some(())
    });
}

#[test]
#[ignore = "needs root for a lab"]
fn keys_expire_in_time_while_the_clock_of_one_server_is_off_and_after_it() {
    let lab = bootstrapped_with_clocks();
    keys_expire_after_their_ttl(&lab, "right");
    for (ahead_s, direction, way) in [(-300, "behind", "back"), (300, "ahead", "ahead")] {
        set_clock(&lab, "h1", ahead_s);
        keys_expire_after_their_ttl(&lab, direction);
        let jump = format!("No.0: its clock has jumped # s {way}, which dkc ignores for another # s");
        wait_for_problems(&lab, &[&format!("No.0: clock # s {direction}"), &jump]);
        let shown_ms = health(&lab, 0)["clock_ahead_ms"].as_i64().expect("a number");
        assert!((shown_ms - ahead_s * 1000).abs() < 5_000, "{shown_ms}");
        keys_expire_after_their_ttl(&lab, &format!("still-{direction}"));
        set_clock(&lab, "h1", 0);
        keys_expire_after_their_ttl(&lab, &format!("after-{direction}"));
        wait_until_well(&lab);
    }
    // The slave's clock jumps too, and a restart of every process does not end the hold.
    let hosts = ["h1", "h2", "h3"];
    hosts.iter().for_each(|host| set_clock(&lab, host, 8 * 3600));
    keys_expire_after_their_ttl(&lab, "all");
    lab.dkc("restart cluster -n c0 --rolling --yes").ok();
    keys_expire_after_their_ttl(&lab, "restarted");
    hosts.iter().for_each(|host| set_clock(&lab, host, 0));
    keys_expire_after_their_ttl(&lab, "corrected");
    wait_until_well(&lab);
}

#[test]
#[ignore = "needs root for a lab"]
fn a_server_behind_a_slow_link_is_named_and_catches_up() {
    let lab = bootstrapped(4, &[]);
    lab.dkc("stop cluster -n c0 --no 2 --yes").ok();
    // These values cannot be compressed, and take half a minute on the link.
    let fill = r#"exec 3<>/dev/tcp/127.0.0.1/11211
        for n in $(seq 200); do
            printf 'set page%s 0 0 40000\r\n%s\r\n' "$n" "$(head -c 30000 /dev/urandom | base64 -w0)" >&3
            read -r answer <&3 && echo "$answer"
        done"#;
    assert_eq!(lab.on("h4", &["bash", "-c", fill]).ok().stdout.matches("STORED").count(), 200);
    lab.run(&["slowlink", "h3", "2mbit"]).ok();
    lab.dkc("start cluster -n c0 --no 2 --yes");
    let is_named = |problem: &String| problem.contains("to No.2 carries only");
    wait_for_slowly("the slow link", LIMIT, || problems(&lab).iter().any(is_named).then_some(()));
    wait_until_well(&lab);
}
