//! The backup node's webhook and heartbeat, with a receiver on loopback that can refuse posts.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use crate::loopback::Loopback;
use crate::support::wait_for;

const LIMIT: Duration = Duration::from_secs(120);

#[derive(Default)]
struct Receiver {
    is_dead: AtomicBool,
    /// The first line and the body of each request that was accepted.
    accepted: Mutex<Vec<String>>,
}

impl Receiver {
    /// Returns the URL. The receiver always refuses the description of a failed backup.
    fn serve(self: Arc<Self>) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let url = format!("http://{}", listener.local_addr().expect("bound"));
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten().map(BufReader::new) {
                let lines = (&mut stream).lines().map_while(Result::ok).take_while(|line| !line.is_empty());
                let head = Vec::from_iter(lines.map(|line| line.to_lowercase()));
                let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
                let mut request = head.first().cloned().unwrap_or_default();
                let _ = (&mut stream).take(length.unwrap_or(0)).read_to_string(&mut request);
                let is_dead = request.starts_with("post") && self.is_dead.load(Ordering::Relaxed);
                let status = if is_dead || request.contains("backup failed") { 400 } else { 200 };
                self.accepted.lock().extend((status == 200).then_some(request));
                let answer = format!("HTTP/1.1 {status} X\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
                let _ = stream.get_mut().write_all(answer.as_bytes());
            }
        });
        url
    }

    fn has_accepted(&self, text: &str) -> bool {
        self.accepted.lock().iter().any(|request| request.contains(text))
    }
}

#[test]
fn the_heartbeat_waits_for_the_webhook_and_a_refused_post_arrives_without_its_text() {
    let (loopback, receiver) = (Loopback::running(1), Arc::<Receiver>::default());
    let (url, place) = (receiver.clone().serve(), loopback.stage.state().join("place"));
    receiver.is_dead.store(true, Ordering::Relaxed);
    let beat = format!("/ping/{}", uuid::Uuid::nil());
    let options =
        format!("--every 3s --no-continuous --test-every off --webhook {url}/hook --heartbeat {url}{beat}");
    let failed = loopback.exits(&format!("backup enable c0 --to {} {options} --yes", place.display()), 1);
    assert!(failed.contains("the webhook has failed"), "{failed}");
    wait_for("a backup", LIMIT, || loopback.ok("status").contains(" ago").then_some(()));
    wait_for("the failure signal", LIMIT, || {
        receiver.has_accepted(&format!("get {beat}/fail ")).then_some(())
    });
    assert!(!receiver.has_accepted(&format!("get {beat} ")));

    receiver.is_dead.store(false, Ordering::Relaxed);
    wait_for("a heartbeat", LIMIT, || receiver.has_accepted(&format!("get {beat} ")).then_some(()));
    std::fs::rename(&place, place.with_extension("unmounted")).expect("renamed");
    wait_for("the alert", LIMIT, || receiver.has_accepted("has refused the description").then_some(()));
}

#[test]
fn backups_and_alerts_follow_a_promotion() {
    let (loopback, receiver) = (Loopback::bare(2), Arc::<Receiver>::default());
    let (url, place) = (receiver.clone().serve(), loopback.stage.state().join("place").display().to_string());
    loopback.ok(&format!("launch c0 127.0.0.1 --port {} --no-slaves --yes", loopback.port(0)));
    loopback.ok("data set kept yes");
    loopback.ok(&format!("standby create -n c0 --as c1 127.0.0.1:{} --yes", loopback.port(1)));
    loopback.ok(&format!("backup enable c0 --to {place} --test-every off --webhook {url}/hook --yes"));
    for (old, new) in [("c0", "c1"), ("c1", "c0")] {
        receiver.accepted.lock().clear();
        let promoted = loopback.dkc(&format!("standby promote -n {new} --yes")).ok();
        promoted
            .says(&format!("backups of {new} are enabled"))
            .says(&format!("backup node of {old} is removed"));
        assert!(receiver.has_accepted(&format!("watches the cluster {new}")));
        loopback.ok(&format!("standby create -n {new} --as {old} --yes"));
    }
    // A repeated promotion finishes a move, but only with its own confirmation.
    loopback.ok("backup disable c0 --yes");
    loopback.ok(&format!("backup enable c1 --to {place} --no-continuous --test-every off --yes"));
    loopback.dkc("standby promote -n c0").says("confirmation required").never_says("are enabled");
    loopback.dkc("standby promote -n c0 --yes").ok().says("backups of c0 are enabled");
    loopback.dkc(&format!("backup list --from {place}")).ok().says("c1-").says("c1.changes");
}
