//! Tests the enrolment of machines that have a token but no certificate, over real connections. Any other
//! credential is refused and uses up nothing.

use std::collections::BTreeSet;
use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use dkc_base::ids::{Namespace, NodeAddress};
use dkc_cluster::config::paths;
use dkc_cluster::control::{ControlReply, ControlRequest, TokensView};
use dkc_cluster::meta::{ENROLLED_ID_FIRST, NewToken, PAGE_SLAVES, TokenEnd, TokenView};
use dkc_cluster::token::{JoinToken, Secret, SecretHash, TokenId};
use dkc_kv::{Command, Key, Read};
use dkc_net::enrol::{EnrolError, EnrolmentGrant, enrol};
use dkc_net::tls::certificates;
use dkc_net::{Identity, NodeRole, Tls};
use futures::StreamExt;
use rcgen::{CertificateParams, KeyPair};
use sha2::{Digest, Sha256};
use tokio::task::JoinSet;
use uuid::Uuid;

use super::lab::{Lab, wait_for};
use crate::disk_rollback::{put_back, save};
use crate::misbehaving_slaves::{ask, connect, request};

const RACERS: usize = 1000;
/// The number of concurrent enrolments. It is below the limit on handshakes from one source.
const AT_ONCE: usize = 24;
const HOUR_MS: u64 = 3_600_000;

fn namespace() -> Namespace {
    "sessions".parse().expect("a namespace")
}

/// Issues a token in the cluster, and returns it.
pub fn issue(lab: &Lab, change: impl Fn(&mut NewToken)) -> JoinToken {
    let pem = fs::read(lab.servers[0].directory.join(paths::TLS_CA)).expect("a CA");
    let anchors = certificates(&pem).expect("certificates");
    let mut token = JoinToken {
        cluster: lab.servers[0].meta().ring.cluster,
        id: TokenId(Uuid::new_v4()),
        secret: Secret([7; 32]),
        authorities: anchors.iter().map(|anchor| Sha256::digest(anchor).into()).collect(),
        servers: lab.servers.iter().map(|server| server.entry.address.clone()).collect(),
    };
    let mut new = NewToken {
        id: token.id,
        hash: SecretHash(Sha256::digest(token.secret.0).into()),
        namespaces: vec![namespace()],
        uses: 1,
        ttl_ms: HOUR_MS,
        label: "test".into(),
        by: "ann@admin1".into(),
    };
    change(&mut new);
    token.id = new.id;
    for server in &lab.servers {
        // The request is idempotent. Sending it to every server ensures that each one knows the token.
        assert_eq!(server.ask(&ControlRequest::IssueToken { token: new.clone() }), ControlReply::Ok);
    }
    token
}

fn signing_request(key: &KeyPair) -> Vec<u8> {
    CertificateParams::default().serialize_request(key).expect("a request").der().to_vec()
}

fn run<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Runtime::new().expect("a runtime").block_on(future)
}

fn try_enrol(token: &JoinToken, at: usize, key: &KeyPair) -> Result<EnrolmentGrant, EnrolError> {
    run(enrol(token, &token.servers[at], &signing_request(key)))
}

fn refusal(token: &JoinToken, at: usize) -> String {
    try_enrol(token, at, &KeyPair::generate().expect("a key")).expect_err("refused").to_string()
}

fn view(lab: &Lab) -> TokensView {
    match lab.servers[0].ask(&ControlRequest::Tokens { is_brief: false }) {
        ControlReply::Tokens(view) => *view,
        other => panic!("no list of tokens: {other:?}"),
    }
}

fn token_at(lab: &Lab, id: TokenId) -> TokenView {
    view(lab).tokens.into_iter().find(|token| token.id == id).expect("it is remembered")
}

/// Runs one of the competing enrolments. If its connection loses the handshake slot to another one, it
/// reconnects with the same key.
async fn race(token: Arc<JoinToken>, at: NodeAddress) -> bool {
    let request = signing_request(&KeyPair::generate().expect("a key"));
    let mut last = String::new();
    for _ in 0..20 {
        match enrol(&token, &at, &request).await {
            Ok(_) => return true,
            Err(EnrolError::Refused { why, .. }) if why.contains("is used up") => return false,
            Err(error) => last = error.to_string(),
        }
    }
    panic!("neither enrolled nor used up: {last}");
}

/// Enrols more slaves than the meta state can hold without pages, and returns their number.
pub fn enrol_a_fleet(lab: &Lab) -> usize {
    let uses = PAGE_SLAVES / 2 + 3;
    for _ in 0..2 {
        let token = Arc::new(issue(lab, |token| token.uses = uses as u32));
        let one = |number: usize| race(token.clone(), token.servers[number % token.servers.len()].clone());
        let all = futures::stream::iter(0..uses).map(one).buffer_unordered(4).all(std::future::ready);
        assert!(run(all));
    }
    2 * uses
}

#[test]
fn a_fleet_of_slaves_is_known_after_a_crash_and_to_a_new_server() {
    let mut lab = Lab::bootstrapped(2, 1, |parameters| parameters.persist_interval_ms = 100);
    lab.wait_for_leaders();
    let count = enrol_a_fleet(&lab);
    let known = view(&lab).enrolled;
    let ids = BTreeSet::from_iter(known.values().map(|slave| slave.id.0 - ENROLLED_ID_FIRST.0));
    assert!(ids.into_iter().eq(0..count as u32));
    lab.kill_all();
    lab.start_all();
    lab.wait_for_leaders();
    lab.join(0);
    for server in &lab.servers {
        let token_list = |is_brief| match server.ask(&ControlRequest::Tokens { is_brief }) {
            ControlReply::Tokens(view) => view.enrolled,
            other => panic!("no list of tokens: {other:?}"),
        };
        wait_for("it knows all", || token_list(false) == known);
        assert!(token_list(true).is_empty(), "none is connected");
        let disk = server.try_node_status().and_then(|status| status.program?.disk);
        assert_eq!(disk.map(|disk| disk.meta), Some(5));
    }
}

#[test]
fn a_single_use_token_gives_one_certificate_to_a_thousand_competing_slaves() {
    let lab = Lab::bootstrapped(3, 1, |_| {});
    lab.wait_for_leaders();
    let token = Arc::new(issue(&lab, |_| {}));
    let winners = AtomicUsize::new(0);
    run(async {
        let mut racers = JoinSet::new();
        for racer in 0..RACERS {
            if racers.len() == AT_ONCE {
                let has_won = racers.join_next().await.expect("racers run").expect("it ended");
                winners.fetch_add(usize::from(has_won), Ordering::Relaxed);
            }
            racers.spawn(race(token.clone(), token.servers[racer % token.servers.len()].clone()));
        }
        let rest = racers.join_all().await;
        winners.fetch_add(rest.into_iter().filter(|has_won| *has_won).count(), Ordering::Relaxed);
    });
    assert_eq!(winners.load(Ordering::Relaxed), 1);
    let view = token_at(&lab, token.id);
    assert_eq!((view.uses_left, view.end), (0, Some(TokenEnd::UsedUp)));
    assert_eq!(self::view(&lab).enrolled.len(), 1);
}

#[test]
fn an_enrolled_slave_gets_the_tokens_namespaces_and_a_retry_gets_the_same_identity() {
    let lab = Lab::bootstrapped(1, 1, |_| {});
    lab.wait_for_leaders();
    let token = issue(&lab, |_| {});
    let key = KeyPair::generate().expect("a key");
    let first = try_enrol(&token, 0, &key).expect("enrolled");
    let enrolment = first.enrolment;
    assert_eq!((enrolment.slave, &enrolment.namespaces), (ENROLLED_ID_FIRST, &vec![namespace()]));
    assert_eq!(enrolment.servers, lab.servers[0].meta().ring.nodes);
    let again = try_enrol(&token, 0, &key).expect("its reply may have been lost").enrolment;
    assert_eq!((again.node, again.slave), (enrolment.node, enrolment.slave));

    let directory = tempfile::TempDir::new().expect("a folder");
    fs::create_dir(directory.path().join(paths::TLS_DIR)).expect("a folder");
    let pair = key.serialize_pem() + &enrolment.chain;
    fs::write(directory.path().join(paths::TLS_CERT), pair).expect("written");
    fs::write(directory.path().join(paths::TLS_CA), first.anchors_pem).expect("written");
    let identity = Identity { cluster: token.cluster, role: NodeRole::Slave, node: enrolment.node };
    let tls = Tls::load(directory.path(), identity).expect("its certificate");
    let server = &lab.servers[0];
    let get = |namespace| Command::Read(Read::Get { key: Key { namespace, bytes: "k".into() } });
    run(async {
        let client = connect(server, &tls).await;
        let own = format!("{:?}", ask(&client, request(server, get(namespace()))).await);
        assert!(own.starts_with("Reply"), "{own}");
        let other = format!("{:?}", ask(&client, request(server, get(Namespace::default()))).await);
        assert!(other.starts_with("Refused"), "{other}");
    });
}

#[test]
fn a_bad_token_is_refused_and_the_secret_is_not_sent_to_a_foreign_cluster() {
    let lab = Lab::bootstrapped(1, 1, |_| {});
    lab.wait_for_leaders();
    let check = |token: &JoinToken, want: &str| {
        let output = refusal(token, 0);
        assert!(output.contains(want), "{output}");
    };
    let valid = issue(&lab, |_| {});
    check(&JoinToken { secret: Secret([8; 32]), ..valid.clone() }, "no such token");
    check(&JoinToken { id: TokenId(Uuid::new_v4()), ..valid.clone() }, "no such token");
    check(&JoinToken { authorities: vec![[1; 32]], ..valid.clone() }, "the token was not sent");
    let foreign = Lab::bootstrapped(1, 1, |_| {});
    foreign.wait_for_leaders();
    let other_token = issue(&foreign, |_| {});
    check(&JoinToken { servers: valid.servers.clone(), ..other_token.clone() }, "the token was not sent");
    check(&JoinToken { cluster: other_token.cluster, ..valid.clone() }, "the token was not sent");
    check(&issue(&lab, |token| token.ttl_ms = 1), "has expired");
    let revoked = issue(&lab, |_| {});
    let revoke = ControlRequest::RevokeToken { id: revoked.id, by: "ann@admin1".into() };
    assert_eq!(lab.servers[0].ask(&revoke), ControlReply::Ok);
    check(&revoked, "was revoked by ann@admin1");
    assert_eq!(token_at(&lab, valid.id).uses_left, 1, "nothing of this took a use");
}

#[test]
fn a_server_that_cannot_sign_does_not_consume_a_token_use() {
    let lab = Lab::bootstrapped(1, 1, |_| {});
    lab.wait_for_leaders();
    let token = issue(&lab, |_| {});
    let issuer = lab.servers[0].directory.join(paths::TLS_ISSUER);
    let away = issuer.with_extension("away");
    fs::rename(&issuer, &away).expect("moved");
    let output = refusal(&token, 0);
    assert!(output.contains("has no issuer"), "{output}");
    assert_eq!(token_at(&lab, token.id).uses_left, 1);
    fs::rename(&away, &issuer).expect("moved back");
    assert!(try_enrol(&token, 0, &KeyPair::generate().expect("a key")).is_ok());
}

/// A machine that joins. It has a directory for a slave, and the token in a file beside that directory.
struct Machine {
    folder: tempfile::TempDir,
    process: Option<std::process::Child>,
}

impl Drop for Machine {
    fn drop(&mut self) {
        if let Some(mut process) = self.process.take() {
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

impl Machine {
    fn with_token(token: &str) -> Machine {
        let folder = tempfile::TempDir::new().expect("a folder");
        fs::write(folder.path().join("token"), token).expect("written");
        Machine { folder, process: None }
    }

    fn directory(&self) -> std::path::PathBuf {
        self.folder.path().join("slave")
    }

    fn command(&self, args: &[&str]) -> std::process::Command {
        let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_dkcd"));
        command.arg("slave").arg("--dir").arg(self.directory()).args(args);
        command.envs(crate::shared::node_environment()).stdin(std::process::Stdio::null());
        command
    }

    /// Runs a join that exits afterwards, and returns its exit status and output.
    fn join(&self, args: &[&str]) -> (i32, String) {
        let token = self.folder.path().join("token");
        let mut command = self.command(&["--only-join", "--join"]);
        let output = command.arg(token).args(args).output().expect("dkcd starts");
        let text = [output.stdout, output.stderr].concat();
        (output.status.code().unwrap_or(-1), String::from_utf8_lossy(&text).into_owned())
    }

    fn run(&mut self) {
        self.process =
            Some(self.command(&[]).stderr(std::process::Stdio::null()).spawn().expect("dkcd starts"));
    }
}

#[test]
fn a_machine_joins_once_serves_without_the_token_and_a_lost_answer_costs_no_second_use() {
    let lab = Lab::bootstrapped(3, 1, |_| {});
    lab.wait_for_leaders();
    let token = issue(&lab, |_| {});
    let socket = tempfile::TempDir::new().expect("a folder");
    let listen = socket.path().join("memcache.sock").display().to_string();
    let args = ["--listen", listen.as_str()];
    let mut machine = Machine::with_token(&token.encode());
    // Simulate a join that was killed after the cluster had enrolled it, so that its key is already on the
    // disk.
    let staging = machine.folder.path().join("slave.joining");
    fs::create_dir(&staging).expect("a folder");
    let key = dkcd::join::StagedKey::at(&staging.join("join.key")).expect("a key");
    run(enrol(&token, &token.servers[1], &key.request().expect("a request"))).expect("enrolled");
    let (status, output) = machine.join(&args);
    assert_eq!((status, output.trim()), (0, "c0-slave1000000"), "{output}");
    assert_eq!(token_at(&lab, token.id).uses_left, 0);
    assert!(!staging.exists() && !machine.directory().join("join.key").exists());
    let mode = |name: &str| {
        let metadata = fs::metadata(machine.directory().join(name)).expect("a file");
        std::os::unix::fs::PermissionsExt::mode(&metadata.permissions()) & 0o777
    };
    assert_eq!((mode(paths::TLS_CERT), mode(paths::TLS_DIR), mode("")), (0o600, 0o700, 0o700));

    fs::remove_file(machine.folder.path().join("token")).expect("removed");
    assert_eq!(machine.join(&args).0, 0, "it is a slave already, whatever the token");
    machine.run();
    let mut answer = String::new();
    wait_for("the slave serves", || {
        let Ok(mut stream) = std::os::unix::net::UnixStream::connect(&listen) else { return false };
        use std::io::{Read, Write};
        stream.write_all(b"set k 0 0 1\r\nv\r\nget k\r\nquit\r\n").expect("written");
        answer.clear();
        stream.read_to_string(&mut answer).is_ok() && answer == "STORED\r\nVALUE k 0 1\r\nv\r\nEND\r\n"
    });
    let node = key_of_only(&lab);
    wait_for("servers see it", || view(&lab).connected.get(&node).is_some_and(|from| from == "127.0.0.1"));
    let now_s =
        std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).expect("later").as_secs() as i64;
    let until_s = view(&lab).certificates_until_s[&node];
    assert!(until_s > now_s + 80 * 86_400, "servers know when its certificate ends: {until_s}");
}

fn key_of_only(lab: &Lab) -> dkc_base::ids::NodeUuid {
    let enrolled = view(lab).enrolled;
    assert_eq!(enrolled.len(), 1);
    *enrolled.keys().next().expect("one")
}

#[test]
fn a_join_with_a_bad_token_reports_the_reason_and_leaves_no_slave() {
    let lab = Lab::bootstrapped(1, 1, |_| {});
    lab.wait_for_leaders();
    let valid = issue(&lab, |_| {});
    let check = |text: &str, args: &[&str], want: &str| {
        let machine = Machine::with_token(text);
        let (status, output) = machine.join(args);
        assert!(status == 78 && output.contains(want), "{status}: {output}");
        assert!(!machine.directory().exists() && !output.contains(text), "{output}");
    };
    let text = valid.encode();
    check(&text[..text.len() - 9], &[], "damaged or incomplete");
    check("hunter2", &[], "not a token");
    check(&issue(&lab, |token| token.ttl_ms = 1).encode(), &[], "has expired");
    let revoked = issue(&lab, |_| {});
    let revoke = ControlRequest::RevokeToken { id: revoked.id, by: "ann@admin1".into() };
    assert_eq!(lab.servers[0].ask(&revoke), ControlReply::Ok);
    check(&revoked.encode(), &[], "was revoked by ann@admin1");
    let foreign = JoinToken { authorities: vec![[1; 32]], ..valid.clone() };
    check(&foreign.encode(), &[], "the token was not sent");
    check(&text, &["--namespace", "other"], "the token is for namespace sessions, not other");
    check(&text, &[], "is used up");
}

#[test]
fn a_join_with_a_clock_that_is_years_off_reports_it_and_sends_no_token() {
    let lab = Lab::bootstrapped(1, 1, |_| {});
    lab.wait_for_leaders();
    let token = issue(&lab, |_| {});
    let folder = tempfile::TempDir::new().expect("a folder");
    let clock = folder.path().join("clock");
    fs::write(&clock, (1000 * 86_400_i64).to_string()).expect("written");
    let machine = Machine::with_token(&token.encode());
    let file = machine.folder.path().join("token");
    let mut command = machine.command(&["--only-join", "--join"]);
    command.arg(file).env(dkc_platform::clock::TEST_CLOCK_AHEAD, &clock).stderr(std::process::Stdio::piped());
    let mut process = command.spawn().expect("dkcd starts");
    // The machine keeps retrying, because its clock may still be corrected.
    fs::write(folder.path().join("new"), "0").expect("written");
    wait_for("the machine has its key", || machine.folder.path().join("slave.joining/join.key").exists());
    assert_eq!(token_at(&lab, token.id).uses_left, 1, "nothing was shown");
    fs::rename(folder.path().join("new"), &clock).expect("set");
    wait_for("it joins once the clock is right", || machine.directory().join(paths::CONFIG).exists());
    assert!(process.wait().expect("it ends").success());
}

#[test]
fn an_expired_token_is_marked_by_the_cluster_itself() {
    let lab = Lab::bootstrapped(3, 1, |_| {});
    lab.wait_for_leaders();
    let token = issue(&lab, |token| token.ttl_ms = 1);
    wait_for("the sweep", || token_at(&lab, token.id).end == Some(TokenEnd::Expired));
}

/// After the rollback, no server remembers the later state. A token that was revoked since then works again
/// until it expires.
#[test]
fn a_rolled_back_cluster_has_its_old_tokens_and_re_enrols_a_slave_with_its_identity() {
    let mut lab = Lab::bootstrapped(1, 1, |_| {});
    lab.wait_for_leaders();
    let (token, revoked) = (issue(&lab, |_| {}), issue(&lab, |_| {}));
    let starts = |lab: &mut Lab| {
        lab.start_all();
        wait_for("it has read its log", || view(lab).tokens.len() == 2);
        lab.wait_for_leaders();
    };
    lab.kill_all();
    let copy = save(&lab.servers[0]);
    starts(&mut lab);
    let key = KeyPair::generate().expect("a key");
    let before = try_enrol(&token, 0, &key).expect("enrolled").enrolment;
    let revoke = ControlRequest::RevokeToken { id: revoked.id, by: "ann@admin1".into() };
    assert_eq!(lab.servers[0].ask(&revoke), ControlReply::Ok);

    lab.kill_all();
    put_back(&lab.servers[0], &copy);
    starts(&mut lab);
    assert!(view(&lab).enrolled.is_empty());
    assert_eq!(token_at(&lab, revoked.id).end, None);
    let again = try_enrol(&token, 0, &key).expect("enrolled").enrolment;
    assert_eq!((again.node, again.slave), (before.node, before.slave));
    assert!(refusal(&token, 0).contains("is used up"));
}

/// Requests a path from a server with curl or openssl, as a machine without dkc does.
fn fetch(lab: &Lab, with_curl: bool, path: &str) -> Vec<u8> {
    let server = &lab.servers[0];
    let (ca, at) =
        (server.directory.join(paths::TLS_CA).display().to_string(), server.entry.address.to_string());
    let port = server.entry.address.port;
    let line = if with_curl {
        format!(
            "curl --silent --fail --http1.1 --tlsv1.3 --noproxy '*' --cacert {ca} --connect-to dkc:{port}:{at} https://dkc:{port}{path}"
        )
    } else {
        format!(
            r"printf 'GET %s HTTP/1.1\r\nHost: dkc\r\n\r\n' {path} | openssl s_client -quiet -tls1_3 -connect {at} -servername dkc \
        -alpn http/1.1 -CAfile {ca} -verify_return_error -verify_hostname dkc 2>/dev/null | LC_ALL=C sed '1,/^\r$/d'"
        )
    };
    std::process::Command::new("sh").args(["-c", &line]).output().expect("sh").stdout
}

#[test]
#[ignore = "needs curl"]
fn the_program_download_needs_a_valid_token_id_and_the_programs_digest() {
    let lab = Lab::bootstrapped(1, 1, |_| {});
    lab.wait_for_leaders();
    let token = issue(&lab, |_| {});
    let ControlReply::Program(program) = lab.servers[0].ask(&ControlRequest::Program) else {
        panic!("no program")
    };
    let own = fs::read(env!("CARGO_BIN_EXE_dkcd")).expect("the program");
    assert_eq!((program.bytes, &program.digest), (own.len() as u64, &hex::encode(Sha256::digest(&own))));
    let path = format!("/dkc/{}/{}", token.id, program.digest);
    for with_curl in [true, false] {
        let fetched = fetch(&lab, with_curl, &path);
        assert!(fetched == own, "curl {with_curl}: {} bytes of {}", fetched.len(), own.len());
    }
    let unknown = TokenId(Uuid::new_v4());
    for other in
        [format!("/dkc/{unknown}/{}", program.digest), format!("/dkc/{}/{}", token.id, "0".repeat(64))]
    {
        assert!(fetch(&lab, true, &other).is_empty(), "{other}");
    }
    assert!(fetch(&lab, true, "/").is_empty() && fetch(&lab, true, "/dkc/../etc/passwd").is_empty());

    // A script from before an upgrade names the earlier program, which the host still keeps.
    let digest = hex::encode(Sha256::digest(b"an earlier program"));
    let kept = lab.servers[0].directory.with_file_name("bin").join(&digest[..16]);
    fs::create_dir_all(&kept).expect("a directory");
    fs::write(kept.join("dkc"), "an earlier program").expect("written");
    let earlier = format!("/dkc/{}/{digest}", token.id);
    assert_eq!(fetch(&lab, true, &earlier), b"an earlier program");
    assert!(fetch(&lab, false, &format!("/dkc/{}/{}", token.id, &digest[..16])).is_empty());

    let revoke = ControlRequest::RevokeToken { id: token.id, by: "ann@admin1".into() };
    assert_eq!(lab.servers[0].ask(&revoke), ControlReply::Ok);
    assert!(fetch(&lab, true, &path).is_empty(), "a dead token opens nothing");
    assert!(fetch(&lab, true, &earlier).is_empty());
}

#[test]
#[ignore = "needs curl"]
fn one_wrong_clock_does_not_decide_whether_a_token_is_valid() {
    let mut lab = Lab::bootstrapped(3, 1, |_| {});
    lab.wait_for_leaders();
    let token = issue(&lab, |_| {});
    let ControlReply::Program(program) = lab.servers[0].ask(&ControlRequest::Program) else {
        panic!("no program")
    };
    let download = format!("/dkc/{}/{}", token.id, program.digest);
    assert_eq!(lab.servers[0].stop(), 0);
    lab.kill_all();
    let clock = lab.servers[0].directory.with_file_name("clock-error");
    let start_alone = |lab: &mut Lab, ahead_ms: u64| {
        fs::write(&clock, (ahead_ms / 1_000).to_string()).expect("written");
        // As after a reboot, the server cannot tell that its clock has jumped.
        let _ = fs::remove_file(lab.servers[0].directory.join("data/clock"));
        lab.servers[0].start_under(&["env", &format!("DKCD_TEST_CLOCK_OFF={}", clock.display())]);
        lab.servers[0].wait_until_responsive();
        wait_for("it has read its log", || view(lab).tokens.len() == 1);
    };

    // The token is valid by the server's own clock, but that clock could be behind.
    start_alone(&mut lab, 0);
    assert!(fetch(&lab, true, &download).is_empty());
    assert!(refusal(&token, 0).contains("has not compared clocks"));
    lab.kill_all();

    // By the server's own clock the token has expired. That answer would be final for the joining machine.
    start_alone(&mut lab, 2 * HOUR_MS);
    let key = KeyPair::generate().expect("a key");
    let alone = try_enrol(&token, 0, &key).expect_err("no other clock was heard");
    assert!(!alone.is_final() && alone.to_string().contains("has not compared clocks"), "{alone}");
    lab.servers[1..].iter_mut().for_each(|server| server.start());
    wait_for("the server with the wrong clock enrols the slave", || match try_enrol(&token, 0, &key) {
        Err(error) if error.is_final() => panic!("{error}"),
        enrolled => enrolled.is_ok(),
    });
}
