//! Cuts a host off without closing its connections, and watches `status`, `top`, the page and the webhook.
//!
//! The test prints how long each view took to name the host. It asserts only what the views say.

use std::time::{Duration, Instant};

use serde_json::Value;

use super::address;
use crate::backup::unattended::Webhook;
use crate::support::cluster::bootstrapped;
use crate::support::wait_for;

const LIMIT: Duration = Duration::from_secs(120);

#[test]
#[ignore = "needs root for a lab"]
fn every_view_names_a_silent_host_and_claims_no_tolerance_beside_it() {
    let lab = bootstrapped(4, &[]);
    let posts = lab.path_on("h1", "/tmp/posts");
    let _webhook = Webhook::start(&lab, "h1", &posts);
    let options = "--no-continuous --test-every off --webhook http://10.77.0.11:9093/hook";
    lab.dkc(&format!("backup enable c0 --to /home/dkc/backups --on 10.77.0.11 {options} --yes")).ok();
    let mut web = lab.terminal_wide(200, &["web", "--no-open", "--port", "8040"]);
    let address = address(&mut web);
    let (root, secret) = address.split_once('#').unwrap();
    let curl = "curl -sSf --noproxy '*' -b /root/cookies -c /root/cookies -H 'Origin: http://127.0.0.1:8040'";
    lab.sh("admin", &format!("{curl} -d '\"{secret}\"' {root}enter")).ok();
    let page = || -> Value {
        serde_json::from_str(&lab.sh("admin", &format!("{curl} {root}cluster/c0")).ok().stdout).unwrap()
    };
    wait_for("a healthy cluster", LIMIT, || (page()["tolerates"] == 1).then_some(()));
    let mut top = lab.terminal_wide(200, &["top", "-n", "c0"]);
    top.expect_screen("tolerates 1");

    for other in ["admin", "h1", "h2", "h4"] {
        lab.run(&["cut", "h3", other]).ok();
    }
    let cut = Instant::now();
    let report = |view: &str| println!("{view} named the host after {:.1?}", cut.elapsed());
    std::thread::scope(|scope| {
        scope.spawn(|| {
            lab.dkc("status").says("10.77.0.13 does not answer").says("tolerates 0");
            report("status");
        });
        scope.spawn(|| {
            let is_named = |page: &Value| page["troubles"].to_string().contains("10.77.0.13");
            let first = wait_for("the page", LIMIT, || Some(page()).filter(is_named));
            report("the page");
            assert_eq!(first["tolerates"], 0, "{first}");
        });
        scope.spawn(|| {
            wait_for("the alert", LIMIT, || {
                std::fs::read_to_string(&posts).ok()?.contains("10.77.0.13").then_some(())
            });
            report("the webhook");
        });
        let screen = top.expect_screen("10.77.0.13 does not answer").screen();
        report("top");
        assert!(!screen.contains("tolerates 1") && screen.contains("c0: degraded"), "{screen}");
    });
    top.type_text("q");
    assert_eq!(web.type_text("\x03").ends(), 0);
}
