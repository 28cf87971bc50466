//! Tests servers in two regions. Nearby requests are answered as before, and `status` names the one parameter
//! that the distance requires.

use std::time::{Duration, Instant};

use crate::support::cluster::{exchange, registered, start_unchecked};
use crate::support::lab::Lab;
use crate::support::wait_for_slowly;

const LIMIT: Duration = Duration::from_secs(90);
const KEYS: usize = 30;

/// Sets and reads keys of all tablets through the slave.
#[track_caller]
fn is_served(lab: &Lab, round: &str) -> Duration {
    let since = Instant::now();
    let set: String = (0..KEYS).map(|key| format!("set {round}{key} 0 0 2\r\nok\r\n")).collect();
    assert_eq!(exchange(lab, "h4", 11211, &format!("{set}quit\r\n")), "STORED\r\n".repeat(KEYS));
    let get: String = (0..KEYS).map(|key| format!("get {round}{key}\r\n")).collect();
    let output = exchange(lab, "h4", 11211, &format!("{get}quit\r\n"));
    assert_eq!(output.matches("\r\nok\r\nEND").count(), KEYS, "{output}");
    since.elapsed()
}

#[test]
#[ignore = "needs packet queues in the kernel: tests/lab/lab can packet-queues"]
fn regions_80_or_200_ms_apart_are_served_and_status_advises_the_parameter_to_change() {
    let lab = Lab::up(4, &[]);
    registered(&lab);
    // Use the default timeouts of a release. The slower timeouts of other tests would tolerate a long round
    // trip.
    for name in ["heartbeat_ms", "election_timeout_min_ms", "election_timeout_max_ms"] {
        lab.dkc(&format!("modify cluster -n c0 --reset {name}")).ok();
    }
    lab.run(&["far", "80", "h1", "h2", "h3"]).ok();
    start_unchecked(&lab);
    println!("80 ms: {:?}", is_served(&lab, "near"));

    lab.run(&["far", "200", "h1", "h2", "h3"]).ok();
    println!("200 ms: {:?}", is_served(&lab, "far"));
    let output = wait_for_slowly("the parameter to be named", LIMIT, || {
        let output = lab.dkc("status cluster -n c0").stdout;
        // The median covers half a minute, so at first it includes samples from while the lab changed the
        // hosts one by one.
        let (before, _) = output.split_once(" ms apart: that is more than its timeouts allow")?;
        (before.rsplit(' ').next()?.parse::<u32>().ok()? >= 200).then_some(output)
    });
    let remedy = output.split('"').find(|text| text.starts_with("modify config")).expect(&output);
    println!("{remedy}");
    lab.dkc(remedy).ok().says("apply config -c c0");
    lab.dkc("apply config -c c0 --yes").ok();
    println!("200 ms, allowed for: {:?}", is_served(&lab, "allowed"));
    wait_for_slowly("nothing to be named any more", LIMIT, || {
        let output = lab.dkc("status cluster -n c0").stdout;
        let named = output.lines().find(|line| line.contains("ms apart"));
        named.inspect(|line| println!("{line}")).is_none().then_some(())
    });
}
