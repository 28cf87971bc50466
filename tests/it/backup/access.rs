//! Tests what the certificate of a backup node allows, and the shell that acts with it.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use dkc_base::ids::{GroupId, NodeId, RingVersion};
use dkc_cluster::backup_node::NODE_DIR_VARIABLE;
use dkc_cluster::certificate::{BACKUP_URI, Validity};
use dkc_cluster::config::{NodeConfig, paths};
use dkc_cluster::control::ControlRequest;
use dkc_cluster::feed::{ConsumerKind, ConsumerReport, FeedRequest, Order};
use dkc_cluster::wire::{CertifyOutcome, Kind};
use dkc_net::certificates::NewKey;
use dkc_net::certificates::params::leaf_params;
use dkc_net::{Alpn, Client, Identity, NodeRole, Target, Tls, remote_control};
use serde_json::{Value, json};

use super::point_in_time::{Follower, rows, stored_moment_in};
use crate::applications::LIMIT;
use crate::loopback::Loopback;
use crate::support::shared::free_port;
use crate::support::{Ran, wait_for_slowly};

/// A copy of a slave's files, which no deploy updates.
struct Node<'a> {
    loopback: &'a Loopback,
    dir: PathBuf,
    identity: Identity,
    server: Target,
}

impl<'a> Node<'a> {
    /// Deploys a cluster of one server with a slave, and starts neither.
    fn deployed(loopback: &'a Loopback) -> Node<'a> {
        loopback.ok("register slave -n c0 --host 127.0.0.1");
        loopback.ok(&format!("register pair --id 0 --listen 127.0.0.1:{}", free_port()));
        loopback.deploy();
        let dir = loopback.stage.state().join("node");
        fs::create_dir_all(dir.join(paths::TLS_DIR)).unwrap();
        for file in [paths::CONFIG, paths::TLS_CA, paths::TLS_CERT] {
            fs::copy(loopback.dir("c0-slave0").join(file), dir.join(file)).unwrap();
        }
        let config = NodeConfig::parse(&read(&dir, paths::CONFIG), paths::CONFIG).unwrap();
        let identity = Identity { cluster: config.cluster_id, role: NodeRole::Slave, node: config.node_uuid };
        Node { loopback, dir, identity, server: Target::from(&config.servers[0]) }
    }

    fn granting_params(&self) -> rcgen::CertificateParams {
        let uris = [self.identity.to_string(), "dkc-namespace:".to_owned(), BACKUP_URI.to_owned()];
        leaf_params(&uris, &[], Validity::days(dkc_platform::clock::certificate_now_s() - 86_400, 90))
            .unwrap()
    }

    fn grant(&self) {
        let authority = self.loopback.stage.inventory().join("authority/c0");
        let key = rcgen::KeyPair::from_pem(&read(&authority, "ca.key")).unwrap();
        let issuer = rcgen::Issuer::from_ca_cert_pem(&read(&authority, "ca.pem"), key).unwrap();
        let key = rcgen::KeyPair::generate().unwrap();
        let leaf = self.granting_params().signed_by(&key, &issuer).unwrap();
        fs::write(self.dir.join(paths::TLS_CERT), key.serialize_pem() + &leaf.pem()).unwrap();
    }

    async fn connect(&self) -> Client {
        let tls = Tls::load(&self.dir, self.identity).unwrap();
        let hello = self.identity.hello(NodeId(0), RingVersion(0));
        Client::connect(&tls, Alpn::Slave, &self.server, &hello).await.unwrap()
    }

    async fn renew(&self) {
        let (client, key) = (self.connect().await, NewKey::generate().unwrap());
        let reply =
            client.request(Kind::Certify, GroupId::META, &key.request().unwrap(), LIMIT).await.unwrap();
        let Ok(CertifyOutcome::Chain(chain)) = CertifyOutcome::decode(&reply.body) else { panic!("refused") };
        fs::write(self.dir.join(paths::TLS_CERT), key.with_chain(&chain)).unwrap();
    }

    fn command(&self, line: &str) -> Command {
        let mut command = self.loopback.stage.program();
        command.env(NODE_DIR_VARIABLE, &self.dir).args(line.split(' '));
        command
    }

    fn dkc(&self, line: &str) -> Ran {
        Ran::of(format!("dkc {line}"), &self.command(line).output().unwrap())
    }

    fn json(&self, line: &str) -> Value {
        let output = self.command(&format!("{line} -o json")).output().unwrap();
        serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
    }

    /// Leaves out slow disks and links, which a busy machine has at random.
    fn troubles(&self) -> Vec<Value> {
        let all = self.json("status cluster -n c0")[0]["troubles"].as_array().cloned().unwrap_or_default();
        all.into_iter().filter(|trouble| trouble["severity"] != "slow").collect()
    }
}

fn read(dir: &Path, file: &str) -> String {
    fs::read_to_string(dir.join(file)).unwrap()
}

async fn ask(client: &Client, request: &ControlRequest) -> Option<String> {
    let reply = remote_control::request(client, request.to_json().unwrap().as_bytes(), LIMIT).await;
    reply.ok().map(|reply| String::from_utf8(reply).unwrap())
}

fn forbidden_requests() -> Vec<ControlRequest> {
    let control = [
        json!({"do": "import", "namespace": "default", "records": [], "keeps_existing": false}),
        json!({"do": "execute", "commands": []}),
        json!({"do": "word", "line": "MERGE"}),
        json!({"do": "revoke_slave", "uuid": uuid::Uuid::new_v4().to_string(), "id": 7, "by": "ann"}),
        json!({"do": "roll_call", "nodes": []}),
        json!({"do": "tokens"}),
        json!({"do": "found"}),
        json!({"do": "reload"}),
        json!({"do": "prepare_stop"}),
    ];
    let mark = |name: &str, kind| {
        FeedRequest::Mark(Some(ConsumerReport { name: name.into(), kind, stored_ms: None }))
    };
    let feed = [
        FeedRequest::Order(1, Order::Fence(9)),
        FeedRequest::PartnerCertificate(Default::default(), Vec::new()),
        FeedRequest::Forget("standby c1".into()),
        mark("standby c1", ConsumerKind::Backup),
        mark("backup to /b", ConsumerKind::Standby),
    ];
    let control = control.iter().map(|request| ControlRequest::from_json(&request.to_string()).unwrap());
    control.chain(feed.iter().map(FeedRequest::to_control)).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn only_a_backup_node_may_read_at_the_node_port_and_only_until_it_is_revoked() {
    let loopback = Loopback::registered(1);
    let node = Node::deployed(&loopback);
    loopback.ok("start cluster -n c0 --yes");
    assert_eq!(ask(&node.connect().await, &ControlRequest::STATUS).await, None);
    node.renew().await;
    assert_eq!(ask(&node.connect().await, &ControlRequest::STATUS).await, None);

    node.grant();
    node.renew().await;
    let client = node.connect().await;
    let status = ask(&client, &ControlRequest::STATUS).await.unwrap();
    assert!(status.contains("uptime_s") && !status.contains("config_in_use"), "{status}");
    for request in forbidden_requests() {
        let reply = ask(&client, &request).await.unwrap();
        assert!(reply.contains("a backup node may not make this request"), "{request:?}: {reply}");
    }
    node.dkc("data set -n c0 k v").says("a backup node may not make this request");
    node.dkc("logs -n c0 --follow").says("a backup node cannot log in");

    loopback.ok("tls revoke -n c0 --slave 0 --yes");
    wait_for_slowly("the connection to close", LIMIT, || client.closed());
    node.dkc("status cluster -n c0").says("was revoked by").never_says("recover");
}

#[test]
fn the_shell_of_a_backup_node_backs_up_and_follows_the_ring_without_a_deploy() {
    let loopback = Loopback::registered(1);
    loopback.ok("modify config -c c0 value_max_bytes=6000000");
    let node = Node::deployed(&loopback);
    node.grant();
    let place = loopback.stage.state().join("place").display().to_string();
    let down = node.troubles();
    assert_eq!(
        down[0]["what"], "is NOT serving, or its backup node is cut off: no server answers",
        "{down:?}"
    );
    assert_eq!(down[1]["what"], format!("does not answer at {}", node.server.address));
    let follower = Follower::of(&mut node.command(&format!("backup follow -n c0 --to {place}")));
    let catch_up = || stored_moment_in(|| node.json(&format!("backup list --from {place}")).to_string());
    fs::create_dir_all(&place).unwrap();
    loopback.ok("start cluster -n c0 --yes");
    loopback.ok("start slave --id 0 --yes");
    catch_up();
    assert_eq!(node.troubles(), Vec::<Value>::new());

    // The page with this value needs two frames.
    let record = json!({"key": {"text": "k"}, "type": "string", "value": {"text": "v".repeat(5_000_000)}});
    let file = loopback.stage.state().join("large.jsonl");
    fs::write(&file, format!("{record}\n")).unwrap();
    loopback.ok(&format!("data import -n c0 {}", file.display()));
    catch_up();
    loopback.ok(&format!("backup create -n c0 --name admin --to {place} --yes"));
    node.dkc(&format!("backup create -n c0 --name node --to {place} --yes"))
        .ok()
        .says("1 record")
        .never_says("warning");
    let [admin, own] = ["admin", "node"]
        .map(|name| rows(&loopback, &format!("backup show {name} --from {place}")).remove(0));
    for field in ["bootstrap", "parameters"] {
        assert!(own[field].is_object(), "{own}");
        assert_eq!(own[field], admin[field]);
    }
    node.dkc(&format!("backup test node --from {place} --restore")).ok().says("passed");
    node.dkc(&format!("backup prune -n c0 --from {place} --keep-last 1 --confirm prune")).ok();

    let second = format!("127.0.0.1:{}", free_port());
    loopback.ok(&format!("grow -n c0 {second} --yes"));
    wait_for_slowly("the follower to learn of the new server", LIMIT, || {
        read(&node.dir, "data/backup/inventory/inventory.yaml").contains(&second).then_some(())
    });
    loopback.ok("shrink -n c0 --no 0 --yes");
    catch_up();
    follower.stop();
    loopback.kill_node("c0-1");
    let down = node.troubles();
    assert_eq!((down.len(), &down[1]["what"]), (2, &json!(format!("does not answer at {second}"))));
}
