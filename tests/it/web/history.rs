//! Tests the history that a node keeps, as the prompt shows it.

use dkc_cluster::ring::slot_of;
use serde_json::Value;

use crate::loopback::Loopback;

#[test]
fn load_and_events_outlive_a_restart() {
    let loopback = Loopback::running(1);
    loopback.ok("-y -c 'data set hot-key 1; data set hot-key 2; restart cluster -n c0'");
    let past = serde_json::from_str::<Value>(&loopback.ok("status --since 1d -o jsonl")).unwrap();
    let slot = slot_of(&Default::default(), b"hot-key").0;
    let sum = |steps: &Value, of: &dyn Fn(&Value) -> Option<u64>| {
        steps.as_array().unwrap().iter().filter_map(of).sum::<u64>()
    };
    assert!(sum(&past["heat"], &|step| step[usize::from(slot / 256)].as_u64()) >= 2);
    for metric in ["operations", "p99_9_us", "bytes", "memory_bytes", "leaders_moved"] {
        assert!(sum(&past["nodes"][0]["samples"], &|sample| sample[metric].as_u64()) >= 2, "{metric}");
    }
    let text = loopback.ok("status --since 3h");
    assert!(text.contains("latency, 50 %") && text.contains("latency, 99.9 %"), "{text}");
    let times = |message| text.matches(message).count();
    assert_eq!(["c0-0: started", "c0-0: stopped", "deploy --yes: done", "hot-key"].map(times), [2, 1, 1, 0]);
    assert!(text.lines().filter(|line| line.contains('|')).all(|line| line.chars().count() <= 80));
    let mut shell = loopback.prompt();
    shell.line("top").expect_screen("d day").type_text("d").expect_screen("c0-0: stopped");
    shell.type_text("d").expect_screen("d day").type_text("q").prompt();
    loopback.ok("stop cluster -n c0 --yes");
    assert!(loopback.ok("status --since 3h").contains("missing: c0-0: "));
}
