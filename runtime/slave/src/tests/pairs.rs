//! Tests the replacement of pairs while the slave runs.

use dkc_cluster::control::{ControlRequest, SlaveStatus};

use super::differential::line;
use super::passwords::rest;
use super::*;

const FOUND: &str = "VALUE a 0 1\r\nx\r\nEND\r\n";

async fn start() -> TestSlave {
    let store = Store::default();
    let script = move |_: NodeId, request: &Request, tablet: TabletId| store.carry_out(request, tablet);
    TestSlave::start_pairs(Cluster::start(1, 1, script).await, Parameters::default(), |_| {}).await
}

pub(super) async fn ask(slave: &TestSlave, request: &ControlRequest) -> ControlReply {
    let (socket, line) =
        (slave.directory.join(paths::CONTROL_SOCKET), serde_json::to_string(request).unwrap());
    let ask = move || control::ask(&socket, &line, LIMIT).unwrap();
    serde_json::from_str(&tokio::task::spawn_blocking(ask).await.unwrap()).unwrap()
}

async fn status(slave: &TestSlave) -> (SlaveStatus, NodeConfig) {
    let reply = ask(slave, &ControlRequest::STATUS).await;
    let ControlReply::Status(status) = reply else { panic!("{reply:?}") };
    let RoleStatus::Slave(slave) = status.role else { panic!("not a slave") };
    (slave, serde_yaml::from_str(&status.config_in_use.unwrap()).unwrap())
}

/// Changes the pairs in the configuration file, and returns the slave's reply to a reload.
pub(super) async fn reload(slave: &TestSlave, change: impl FnOnce(&mut Vec<Pair>)) -> ControlReply {
    let (_, mut config) = status(slave).await;
    // Tests run with a lower `connections_max` than a configuration file may contain.
    config.parameters.connections_max = config.parameters.connections_max.max(16);
    let Role::Slave(role) = &mut config.role else { panic!("{:?}", config.role) };
    change(&mut role.pairs);
    std::fs::write(slave.directory.join(paths::CONFIG), config.to_yaml()).unwrap();
    ask(slave, &ControlRequest::Reload).await
}

async fn listeners(slave: &TestSlave) -> Vec<String> {
    status(slave).await.0.listeners
}

/// Returns the counts of `get` commands for all pairs.
async fn get_count(slave: &TestSlave) -> String {
    let reply = ask(slave, &ControlRequest::Metrics).await;
    let ControlReply::Text(text) = reply else { panic!("{reply:?}") };
    let of_gets = |line: &&str| line.starts_with("dkc_slave_cmd_get_total ");
    text.lines().find(of_gets).unwrap().to_owned()
}

#[tokio::test]
async fn pairs_are_opened_closed_and_replaced_and_one_that_stays_keeps_its_connections() {
    let slave = start().await;
    let mut kept = slave.connect().await;
    exchange(&mut kept, b"set a 0 0 1\r\nx\r\n", "STORED\r\n").await;
    let mut replaced = TcpStream::connect(&slave.redis).await.unwrap();
    assert_eq!(line(&mut replaced, "PING\r\n").await, "+PONG\r\n");
    let mut removed = UnixStream::connect(&slave.socket).await.unwrap();
    exchange(&mut removed, b"get a\r\n", "END\r\n").await;
    let new = free_address().to_string();
    let answer = reload(&slave, |pairs| {
        pairs.remove(1);
        (pairs[1].protocol, pairs[1].namespace) = (Protocol::Memcache, "fresh".parse().unwrap());
        pairs.push(Pair::new(&new, Protocol::Memcache, Default::default()));
    });
    let ControlReply::Reloaded { changed } = answer.await else { panic!("refused") };
    assert_eq!(changed, ["pairs"]);

    assert!(rest(replaced).await.is_empty() && rest(removed).await.is_empty());
    assert!(!Path::new(&slave.socket).exists());
    let all = [&slave.listen, &slave.redis, &new].map(|listen| format!("{listen} (memcache)"));
    assert_eq!(listeners(&slave).await, all);
    assert_eq!(get_count(&slave).await, "dkc_slave_cmd_get_total 1", "by a pair that is closed");

    exchange(&mut kept, b"get a\r\n", FOUND).await;
    exchange(&mut TcpStream::connect(&slave.redis).await.unwrap(), b"get a\r\n", "END\r\n").await;
    exchange(&mut TcpStream::connect(&new).await.unwrap(), b"get a\r\n", FOUND).await;
    slave.stop().await;
}

#[tokio::test]
async fn if_one_address_is_in_use_no_pair_changes() {
    let slave = start().await;
    let mut open = slave.connect().await;
    exchange(&mut open, b"set a 0 0 1\r\nx\r\n", "STORED\r\n").await;
    let other = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let (free, taken) = (free_address().to_string(), other.local_addr().unwrap().to_string());
    let change = |pairs: &mut Vec<Pair>| {
        let pair = |listen: &String| Pair::new(listen, Protocol::Memcache, Default::default());
        *pairs = vec![pair(&free), pair(&taken)];
    };
    let before = listeners(&slave).await;
    let answer = reload(&slave, change).await;
    let ControlReply::Error { message, is_outcome_unknown: false, .. } = answer else { panic!("{answer:?}") };
    let want = format!("not reloaded: cannot listen on {taken} for applications: ");
    assert!(message.starts_with(&want) && message.ends_with("; nothing was changed"), "{message}");
    assert_eq!(listeners(&slave).await, before);
    assert!(TcpStream::connect(&free).await.is_err(), "bound for a moment only");
    exchange(&mut open, b"get a\r\n", FOUND).await;
    slave.check("get a\r\n", FOUND).await;

    drop(other);
    let answer = reload(&slave, change).await;
    assert!(matches!(answer, ControlReply::Reloaded { .. }), "{answer:?}");
    assert!(rest(open).await.is_empty() && TcpStream::connect(&slave.listen).await.is_err());
    exchange(&mut TcpStream::connect(&taken).await.unwrap(), b"get a\r\n", FOUND).await;
}

#[tokio::test]
async fn a_file_at_the_socket_path_is_reported_and_kept() {
    let slave = start().await;
    let precious = slave.directory.join("precious");
    std::fs::write(&precious, "data").unwrap();
    let listen = precious.display().to_string();
    let answer = reload(&slave, |pairs| {
        pairs.push(Pair::new(&listen, Protocol::Memcache, Default::default()));
    });
    let ControlReply::Error { message, .. } = answer.await else { panic!("it is opened") };
    let want = format!("cannot listen on {listen} for applications: that file is not a socket");
    assert!(message.contains(&want), "{message}");
    assert_eq!(std::fs::read_to_string(&precious).unwrap(), "data");
}

#[tokio::test]
async fn a_client_resets_only_the_statistics_of_its_own_pair() {
    let slave = start().await;
    let mut local = slave.connect().await;
    exchange(&mut local, b"get a\r\n", "END\r\n").await;
    let metric = async |name: &str| {
        let ControlReply::Text(text) = ask(&slave, &ControlRequest::Metrics).await else { panic!("no text") };
        let line = text.lines().find(|line| line.starts_with(&format!("{name} "))).unwrap();
        line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()
    };
    let shown = async |client: &mut TcpStream, name: &str| {
        client.write_all(if name.ends_with(':') { b"INFO stats\r\n" } else { b"stats\r\n" }).await.unwrap();
        let mut reply = String::new();
        while !reply.contains("END\r\n") && !reply.contains("evicted_keys") {
            reply.push(client.read_u8().await.unwrap() as char);
        }
        let (_, rest) = reply.split_once(name).unwrap();
        rest.split_whitespace().next().unwrap().parse::<u64>().unwrap()
    };
    let read = "dkc_slave_bytes_read_total";
    let before = metric(read).await;
    let mut redis = TcpStream::connect(&slave.redis).await.unwrap();
    assert_eq!(line(&mut redis, "CONFIG RESETSTAT\r\n").await, "+OK\r\n");
    assert_eq!(shown(&mut redis, "total_connections_received:").await, 0);
    assert!(metric(read).await > before && shown(&mut local, "bytes_read ").await >= before);
    assert_eq!(shown(&mut local, "cmd_get ").await, 1);
    exchange(&mut local, b"stats reset\r\n", "RESET\r\n").await;
    assert_eq!(shown(&mut local, "cmd_get ").await, 0);
    assert_eq!(get_count(&slave).await, "dkc_slave_cmd_get_total 1");
}

/// Closing a pair treats pending requests in the same way as stopping the slave does.
#[tokio::test]
async fn a_closed_pair_still_answers_pending_requests() {
    let gate = Arc::new(tokio::sync::Semaphore::new(0));
    let (store, opened) = (Store::default(), gate.clone());
    let cluster = Cluster::start(1, 1, move |_, request, tablet| match opened.available_permits() {
        0 => Act::Answer(Answer::Busy),
        _ => store.carry_out(request, tablet),
    });
    let slave = TestSlave::start_pairs(cluster.await, Parameters::default(), |_| {}).await;
    let mut pending = slave.connect().await;
    pending.write_all(b"set a 0 0 1\r\nx\r\n").await.unwrap();
    while status(&slave).await.0.operations != 1 {}
    let answer = reload(&slave, |pairs| drop(pairs.remove(0))).await;
    assert!(matches!(answer, ControlReply::Reloaded { .. }), "{answer:?}");
    assert!(TcpStream::connect(&slave.listen).await.is_err());
    gate.add_permits(1);
    assert_eq!(rest(pending).await, b"STORED\r\n");
}

#[tokio::test]
async fn a_stopping_slave_answers_a_blocking_pop_that_is_under_way() {
    let (is_held, held_writes) = (Arc::new(watch::Sender::new(false)), Arc::new(watch::Sender::new(0_u32)));
    let (store, holds, count) = (Store::default(), is_held.clone(), held_writes.clone());
    let script = move |_: NodeId, request: &Request, tablet: TabletId| {
        if *holds.borrow() && matches!(request.command, Command::Write(_)) {
            count.send_modify(|count| *count += 1);
            return Act::Answer(Answer::Busy);
        }
        store.carry_out(request, tablet)
    };
    let slave = TestSlave::start(Cluster::start(1, 1, script).await, 10_000).await;
    let mut idle = TcpStream::connect(&slave.redis).await.unwrap();
    let mut worker = TcpStream::connect(&slave.redis).await.unwrap();
    worker.write_all(b"LPUSH queue job\r\n").await.unwrap();
    let mut pushed = [0; 4];
    worker.read_exact(&mut pushed).await.unwrap();
    assert_eq!(&pushed, b":1\r\n");
    is_held.send_replace(true);
    worker.write_all(b"BRPOP queue 0\r\n").await.unwrap();
    let mut attempts = held_writes.subscribe();
    attempts.wait_for(|count| *count > 0).await.unwrap();
    slave.stop.send_replace(true);
    // The end of this connection shows that the slave is closing the idle ones.
    assert_eq!(idle.read_to_end(&mut Vec::new()).await.unwrap(), 0);
    is_held.send_replace(false);
    let mut reply = String::new();
    worker.read_to_string(&mut reply).await.unwrap();
    assert_eq!(reply, "*2\r\n$5\r\nqueue\r\n$3\r\njob\r\n");
    slave.stop().await;
}

#[tokio::test]
async fn a_stopping_slave_delivers_a_large_job_to_a_client_that_keeps_sending() {
    let (slave, job) = (TestSlave::with_store().await, format!("$1000000\r\n{}\r\n", "j".repeat(1_000_000)));
    let mut idle = TcpStream::connect(&slave.redis).await.unwrap();
    let mut worker = TcpStream::connect(&slave.redis).await.unwrap();
    let push = format!("*3\r\n$5\r\nLPUSH\r\n$5\r\nqueue\r\n{job}LINDEX queue 0\r\n");
    worker.write_all(push.as_bytes()).await.unwrap();
    let mut start = [0; 5];
    worker.read_exact(&mut start).await.unwrap();
    assert_eq!(&start, b":1\r\n$");
    slave.stop.send_replace(true);
    assert_eq!(idle.read_to_end(&mut Vec::new()).await.unwrap(), 0);
    worker.write_all(b"PING\r\n").await.unwrap();
    let mut reply = vec![0; job.len() - 1];
    worker.read_exact(&mut reply).await.unwrap();
    assert!(reply == job.as_bytes()[1..]);
    slave.stop().await;
}
