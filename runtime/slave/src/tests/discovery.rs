//! Checks what a pair that emulates Sentinel reports to its clients.

use dkc_cluster::config::Emulation;

use super::pairs::reload;
use super::*;

async fn sentinel() -> TestSlave {
    let store = Store::default();
    let script = move |_: NodeId, request: &Request, tablet: TabletId| store.carry_out(request, tablet);
    let change = |pairs: &mut Vec<Pair>| {
        pairs[2].emulate = Some(Emulation::Sentinel("m".into()));
        pairs[2].announce = vec!["127.0.0.1:7".parse().unwrap()];
    };
    TestSlave::start_pairs(Cluster::start(1, 1, script).await, Parameters::default(), change).await
}

/// Sends inline commands on a new connection, and returns the replies without their lengths.
async fn replies(slave: &TestSlave, commands: &str) -> String {
    replies_at(&slave.redis, commands).await
}

async fn replies_at(address: &str, commands: &str) -> String {
    let (mut stream, mut all) = (TcpStream::connect(address).await.unwrap(), String::new());
    stream.write_all(format!("{commands}\r\nquit\r\n").as_bytes()).await.unwrap();
    stream.read_to_string(&mut all).await.unwrap();
    Vec::from_iter(all.lines().filter(|line| !line.starts_with(['$', '*']))).join(" ")
}

#[tokio::test]
async fn a_single_slave_acts_as_sentinel_master_and_replica() {
    let slave = sentinel().await;
    for (commands, wanted) in [
        ("sentinel replicas m", "ip 127.0.0.1 port 7 "),
        ("sentinel sentinels m", "ip 127.0.0.1 port 7 "),
        ("sentinel master m", "num-slaves 1 num-other-sentinels 1 "),
        ("info server", "redis_mode:standalone"),
        // These are the handshakes of StackExchange.Redis with a Sentinel and with a master.
        ("sentinel masters\r\ninfo server", "redis_mode:sentinel"),
        ("config get databases\r\nsentinel masters\r\ninfo server", "redis_mode:standalone"),
        ("client setname app\r\nsentinel masters\r\ninfo server", "redis_mode:standalone"),
    ] {
        let replies = replies(&slave, commands).await;
        assert!(replies.contains(wanted), "{commands}: {replies}");
    }
}

#[tokio::test]
async fn info_omits_the_role_only_for_the_ready_check_of_ioredis() {
    let slave = sentinel().await;
    for (library, commands, roles) in [
        ("ioredis", "info", 0),
        ("ioredis(bullmq)", "info\r\ninfo", 1),
        ("ioredis", "info replication", 1),
        ("redis-py", "info", 1),
    ] {
        let replies = replies(&slave, &format!("client setinfo lib-name {library}\r\n{commands}")).await;
        assert!(replies.contains("connected_slaves:"), "{replies}");
        assert_eq!(replies.matches("role:").count(), roles, "{library}: {commands}");
    }
}

#[tokio::test]
async fn a_sentinel_on_loopback_has_a_second_address_until_the_emulation_ends() {
    let slave = sentinel().await;
    let port = slave.redis.rsplit(':').next().unwrap();
    let second = format!("127.255.255.254:{port}");
    assert!(!replies(&slave, "sentinel sentinels m").await.contains(&second), "the port is mapped");
    // The first reload keeps the pair open, and the second replaces it.
    for name in ["m", "renamed"] {
        reload(&slave, |pairs| {
            pairs[2].announce.clear();
            pairs[2].emulate = Some(Emulation::Sentinel(name.into()));
        })
        .await;
        let listed = replies(&slave, &format!("sentinel sentinels {name}")).await;
        assert!(listed.contains(&format!("ip 127.255.255.254 port {port} ")), "{listed}");
        assert_eq!(replies_at(&second, "ping").await, "+PONG +OK");
    }
    reload(&slave, |pairs| pairs[2].emulate = None).await;
    assert!(TcpStream::connect(&second).await.is_err());
}

#[tokio::test]
async fn only_one_of_two_sentinels_with_the_same_port_gets_the_second_address() {
    let slave = sentinel().await;
    let port = slave.redis.rsplit(':').next().unwrap();
    let (other, second) = (format!("127.0.0.2:{port}"), format!("127.255.255.254:{port}"));
    // The reload closes the pair that has the second socket, and opens two pairs that could take it over.
    reload(&slave, |pairs| {
        pairs[2].announce.clear();
        pairs[2].emulate = Some(Emulation::Sentinel("first".into()));
        let emulate = Some(Emulation::Sentinel("other".into()));
        pairs.push(Pair { listen: other.clone(), emulate, ..pairs[2].clone() });
    })
    .await;
    let listed = replies_at(&second, "sentinel sentinels first").await;
    assert!(listed.contains(&second), "{listed}");
    let listed = replies_at(&other, "sentinel sentinels other").await;
    assert!(listed.contains(&other) && !listed.contains(&second), "{listed}");
}

#[tokio::test]
async fn config_reports_the_real_settings_and_refuses_others() {
    let slave = sentinel().await;
    let port = slave.redis.rsplit(':').next().unwrap();
    assert_eq!(replies(&slave, "config get port").await, format!("port {port} +OK"));
    assert_eq!(replies(&slave, "config get timeout").await, "timeout 86400 +OK");
    for setting in ["timeout 0", "port 1", "maxmemory 1mb", "maxmemory mb", "replica-read-only no"] {
        let reply = replies(&slave, &format!("config set {setting}")).await;
        assert!(reply.contains("parameters are set with dkc"), "{setting}: {reply}");
    }
}
