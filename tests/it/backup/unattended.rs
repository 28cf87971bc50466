//! Takes lab hosts to production, switches the admin host off, and breaks the cluster while nobody watches.

use std::path::Path;
use std::process::Child;
use std::time::Duration;

use dkc_platform::clock::now_ms;
use serde_json::Value;

use crate::support::lab::Lab;
use crate::support::s3::{ACCOUNT, S3Server};
use crate::support::{Ran, wait_for, wait_for_slowly};

const LIMIT: Duration = Duration::from_secs(240);
const HOSTS: [&str; 5] = ["h1", "h2", "h3", "h4", "h5"];
/// The address of h6, which stands for another site. It has the bucket and the webhook.
const OTHER_SITE: &str = "10.77.0.16";
/// Appends the body of each request to a file, as one line.
const RECEIVER: &str = "require('http').createServer((request, reply) => {
    let body = '';
    request.on('data', part => body += part).on('end', () => {
        require('fs').appendFileSync(process.argv[1], body + '\\n');
        reply.end('ok');
    });
}).listen(9093)";

pub struct Webhook(Child);

impl Webhook {
    /// Listens on port 9093 in the network of a host, and appends each body to a file.
    pub fn start(lab: &Lab, host: &str, file: &Path) -> Webhook {
        Webhook(
            lab.in_network_of(host, "node").args(["-e", RECEIVER]).arg(file).spawn().expect("Node.js runs"),
        )
    }
}

impl Drop for Webhook {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Runs dkc on the admin host, with the bucket's keys.
fn dkc(lab: &Lab, line: &str) -> Ran {
    let keys = format!("AWS_ACCESS_KEY_ID={ACCOUNT} AWS_SECRET_ACCESS_KEY={ACCOUNT}");
    let ran = lab.sh(
        "admin",
        &format!("cd /root; {keys} AWS_ENDPOINT_URL=http://{OTHER_SITE}:9000 {} {line}", lab.dkc_line()),
    );
    println!("$ dkc {line}\n{}{}", ran.stdout, ran.stderr);
    ran
}

/// Stores a key as an application on h4, and returns a time after the write.
fn set(lab: &Lab, key: &str, value: &str) -> u64 {
    let talk = format!(
        "exec 3<>/dev/tcp/127.0.0.1/6379; printf 'SET {key} {value}\\r\\n' >&3; timeout 30 head -1 <&3"
    );
    wait_for("a write", LIMIT, || lab.on("h4", &["bash", "-c", &talk]).stdout.starts_with("+OK").then(now_ms))
}

fn find<'a>(document: &'a Value, name: &str) -> Option<&'a Value> {
    match document {
        Value::Object(fields) => fields.get(name).or_else(|| fields.values().find_map(|it| find(it, name))),
        Value::Array(items) => items.iter().find_map(|item| find(item, name)),
        _ => None,
    }
}

/// Waits until this time can be restored, and returns the window.
fn window_until(lab: &Lab, time_ms: u64) -> Value {
    wait_for_slowly("the continuous backup", LIMIT, || {
        let status: Value = serde_json::from_str(&lab.dkc("status cluster -n c0 -o json").stdout).ok()?;
        find(&status, "window").filter(|window| window["to_ms"].as_u64() > Some(time_ms)).cloned()
    })
}

/// Waits for a post with all these texts among those after the first `skipped`.
fn wait_for_post(posts: &Path, skipped: usize, texts: &[&str]) {
    let post = wait_for(&format!("a post with {texts:?}"), LIMIT, || {
        let all = std::fs::read_to_string(posts).ok()?;
        all.lines().skip(skipped).find(|post| texts.iter().all(|text| post.contains(text))).map(str::to_owned)
    });
    println!("{post}");
}

#[test]
#[ignore = "needs root for a lab"]
fn backups_and_alerts_continue_without_the_admin_host() {
    let lab = Lab::up_with(6, &["--in-memory", "--disk", "3G", "--systemd", "1,2,3,4,5"]);
    let _bucket = S3Server::spawn(lab.in_network_of("h6", "node"), OTHER_SITE, 9000);
    let posts = tempfile::NamedTempFile::new().unwrap();
    let _webhook = Webhook::start(&lab, "h6", posts.path());
    let connect = format!(": </dev/tcp/{OTHER_SITE}/9000 && : </dev/tcp/{OTHER_SITE}/9093");
    wait_for("the other site", LIMIT, || {
        (lab.on("admin", &["bash", "-c", &connect]).status == 0).then_some(())
    });
    for host in HOSTS {
        lab.sh(host, "echo 'dkc ALL=(ALL) NOPASSWD:ALL' > /etc/sudoers.d/dkc").ok();
    }

    dkc(&lab, "launch c0 h1 h2 h3 --apps h4 --accept-new --yes").ok();
    let webhook = format!("--webhook http://{OTHER_SITE}:9093/hook");
    dkc(&lab, &format!("backup enable c0 --to s3://backups/c0 --on h4 {webhook} --unencrypted --yes"))
        .ok()
        .says("enabled");
    dkc(&lab, "register app shop --on h4 h5 --tls --accept-new --yes").ok().says("rediss://");
    let checked = dkc(&lab, "check --production -o jsonl").exits(1).stdout;
    let findings = checked.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let failures: Vec<Value> = findings.filter(|found| found["grade"] == "fail").collect();
    assert!(failures.len() == 1 && failures[0]["topic"] == "authority", "{failures:?}");
    let recipient = "age1lggyhqrw2nlhcxprm67z43rta597azn8gknawjehu9d9dl0jq3yqqvfafg";
    dkc(&lab, &format!("{} --encrypt-to {recipient}", failures[0]["advice"].as_str().unwrap())).ok();
    dkc(&lab, "check --production").ok();

    // The admin host keeps its home in memory, so it loses the inventory and the authority.
    lab.run(&["kill", "admin"]).ok();
    let cut_ms = set(&lab, "early", "kept");
    lab.run(&[&["powercut"], &HOSTS[..]].concat()).ok();
    for host in HOSTS {
        lab.run(&["boot", host]).ok();
    }
    set(&lab, "order", "first");
    lab.run(&["kill", "h3"]).ok();
    wait_for_post(posts.path(), 0, &["No.2"]);
    let chosen_ms = set(&lab, "order", "chosen");

    lab.run(&["boot", "admin"]).ok();
    let posted = std::fs::read_to_string(posts.path()).unwrap().lines().count();
    lab.run(&["boot", "h3"]).ok();
    wait_for_post(posts.path(), posted, &["[resolved]", "No.2"]);
    dkc(&lab, "fetch h1 h2 h3 h4 h5 --accept-new --yes").ok();
    let moment_ms = window_until(&lab, chosen_ms)["to_ms"].as_i64().unwrap();
    let window = window_until(&lab, set(&lab, "order", "mistake"));
    assert!(window["from_ms"].as_u64().unwrap() < cut_ms, "{window}");
    let backups = dkc(&lab, "backup list --from s3://backups/c0").ok().stdout;
    assert_eq!(
        backups.lines().filter(|line| line.contains("-base ")).count(),
        1,
        "a gap would have caused another base"
    );

    // Only the bucket is left.
    for host in HOSTS {
        lab.run(&["kill", host]).ok();
    }
    lab.reset_admin();
    let moment = jiff::Timestamp::from_millisecond(moment_ms).unwrap();
    dkc(&lab, "register host h6 --accept-new").ok();
    dkc(&lab, &format!("restore -n c1 --at {moment} --of c0 --from s3://backups/c0 h6 --yes")).ok();
    for (key, value) in [("early", "kept"), ("order", "chosen")] {
        dkc(&lab, &format!("data print -n c1 --namespace '{{default}}' {key}")).ok().says(value);
    }
}
