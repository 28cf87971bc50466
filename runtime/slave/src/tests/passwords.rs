//! Tests pairs with a password as remote applications use them: over TLS, without a client certificate.
//! Before the login, the replies must match those of the real servers.

use dkc_cluster::config::PasswordHash;
use rustls::{ClientConfig, RootCertStore};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::differential::{Memcached, answers, line};
use super::pairs::reload;
use super::redis::{Answers, Redis, RespReply, encode};
use super::*;

const PASSWORD: &str = "secret";
const LOGIN: &str = "set login 0 0 14\r\ndefault secret\r\n";
const NOAUTH: &str = "-NOAUTH Authentication required.";

async fn start() -> TestSlave {
    start_with(Parameters::default()).await
}

/// Starts a slave whose TCP pairs have a password.
async fn start_with(parameters: Parameters) -> TestSlave {
    let store = Store::default();
    let script = move |_: NodeId, request: &Request, tablet: TabletId| store.carry_out(request, tablet);
    let parameters = Parameters { connections_max: 8, ..parameters };
    let protect = |pairs: &mut Vec<Pair>| {
        let over_tcp = pairs.iter_mut().filter(|pair| !pair.listen.starts_with('/'));
        over_tcp.for_each(|pair| pair.password_sha256 = Some(PasswordHash::of(PASSWORD.as_bytes())));
    };
    TestSlave::start_pairs(Cluster::start(1, 1, script).await, parameters, protect).await
}

pub(super) async fn connect(slave: &TestSlave, listen: &str) -> TlsStream<TcpStream> {
    let mut roots = RootCertStore::empty();
    for anchor in dkc_net::tls::certificates(slave.cluster.authority.ca_pem.as_bytes()).unwrap() {
        roots.add(anchor).unwrap();
    }
    let provider = dkc_net::tls::provider();
    let config = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
    let config = config.with_root_certificates(roots).with_no_client_auth();
    let stream = TcpStream::connect(listen).await.unwrap();
    let name = dkc_cluster::certificate::SERVER_NAME.try_into().unwrap();
    TlsConnector::from(Arc::new(config)).connect(name, stream).await.unwrap()
}

async fn ask<S: AsyncReadExt + AsyncWriteExt + Unpin>(client: &mut Answers<S>, args: &[&str]) -> RespReply {
    client.stream.write_all(&encode(args)).await.unwrap();
    client.next().await
}

/// Reads everything until the slave closes the connection.
pub(super) async fn rest(mut stream: impl AsyncReadExt + Unpin) -> Vec<u8> {
    let mut reply = Vec::new();
    // The kernel reports a reset if the slave closes the connection before it has read everything.
    let _ = tokio::time::timeout(LIMIT, stream.read_to_end(&mut reply)).await.expect("it is closed");
    reply
}

#[tokio::test]
async fn a_memcached_client_logs_in_over_tls_and_is_served() {
    let slave = start().await;
    let mut stream = connect(&slave, &slave.listen).await;
    let large = "x".repeat(VALUE_MAX_BYTES_DEFAULT);
    let sent = format!("{LOGIN}set a 0 0 {}\r\n{large}\r\nget a\r\n", large.len());
    let want = format!("STORED\r\nSTORED\r\nVALUE a 0 {}\r\n{large}\r\nEND\r\n", large.len());
    exchange(&mut stream, sent.as_bytes(), &want).await;
    // A client without TLS receives only a TLS alert.
    for (listen, sent) in
        [(&slave.listen, LOGIN.as_bytes().to_vec()), (&slave.redis, encode(&["auth", PASSWORD]))]
    {
        let mut plain = TcpStream::connect(listen).await.unwrap();
        plain.write_all(&sent).await.unwrap();
        let reply = rest(plain).await;
        assert!(reply.is_empty() || reply[0] == 0x15, "{reply:?}");
    }
    exchange(&mut stream, b"delete a\r\n", "DELETED\r\n").await;
}

#[tokio::test]
#[ignore = "needs memcached"]
async fn before_the_login_a_memcached_client_is_answered_as_by_memcached() {
    let slave = start().await;
    let file = slave.directory.join("passwords");
    std::fs::write(&file, format!("default:{PASSWORD}\n")).unwrap();
    // Run memcached as root, because other users cannot access the directory.
    let memcached = Memcached::start_with(&["-u", "root", "-Y", file.to_str().unwrap()]);
    for sent in [
        "get a\r\n",
        "flush_all\r\n",
        "set a 0 0 x\r\n",
        "set a 0 0 13\r\ndefault wrong\r\n",
        "set a 0 0 12\r\nother secret\r\n",
        "set a 0 0 7\r\ndefault\r\n",
        "set a 0 0 3\r\ndefau",
        "set  k  1  2  17  extra\r\n default  secret \r\n",
    ] {
        // memcached answers only the last of several refused commands, so send each one separately.
        let (mut ours, mut theirs) = (connect(&slave, &slave.listen).await, memcached.connect().await);
        let (got, want) = (line(&mut ours, sent).await, line(&mut theirs, sent).await);
        assert_eq!(got, want, "{sent:?}");
        let then = format!("{LOGIN}mn\r\n");
        assert_eq!(answers(&mut ours, &then).await, answers(&mut theirs, &then).await, "after {sent:?}");
    }
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn before_the_login_a_redis_client_is_answered_as_by_redis() {
    let slave = start().await;
    let redis = Redis::start_with(&["--requirepass", PASSWORD]);
    let mut ours = Answers::new(connect(&slave, &slave.redis).await);
    let mut theirs = Answers::new(redis.connect().await);
    for sent in [
        "get a",
        "ping",
        "multi",
        "client id",
        "auth wrong",
        "auth other secret",
        "auth a b c",
        "hello 3",
        "hello 3 auth default wrong",
        "reset",
        "auth secret",
        "get a",
        "auth wrong",
        "set a 1",
        "reset",
        "get a",
        "AUTH default secret",
        "get a",
    ] {
        let args = encode(&sent.split(' ').collect::<Vec<_>>());
        ours.stream.write_all(&args).await.unwrap();
        theirs.stream.write_all(&args).await.unwrap();
        assert_eq!(ours.next().await, theirs.next().await, "{sent}");
    }
    // The reply to `HELLO` already uses the requested protocol version.
    let mut other = Answers::new(connect(&slave, &slave.redis).await);
    let both = [encode(&["hello", "3", "auth", "default", PASSWORD]), encode(&["get", "none"])].concat();
    other.stream.write_all(&both).await.unwrap();
    assert!(matches!(other.next().await, RespReply::All('%', _)));
    assert_eq!(other.next().await, RespReply::Line("_".into()));
}

/// The slave keeps none of this input, and closes the connection.
#[tokio::test]
async fn a_client_that_floods_or_guesses_passwords_is_disconnected() {
    let slave = start().await;
    let wrong = "set a 0 0 13\r\ndefault wrong\r\n".repeat(100);
    let value = "set a 0 0 1000000\r\n".to_owned() + &"x".repeat(10_000);
    for (sent, answer) in
        [(&wrong, "CLIENT_ERROR authentication failure"), (&value, "CLIENT_ERROR unauthenticated")]
    {
        let mut stream = connect(&slave, &slave.listen).await;
        stream.write_all(sent.as_bytes()).await.unwrap();
        let reply = String::from_utf8(rest(stream).await).unwrap();
        assert!(reply.lines().count() <= 10 && reply.lines().all(|line| line == answer), "{reply}");
    }
    let guesses = encode(&["auth", "wrong"]).repeat(100);
    let value = b"*2\r\n$4\r\nauth\r\n$1000000\r\n".to_vec();
    let array = [b"*1000000\r\n".to_vec(), b"$1\r\nx\r\n".repeat(10_000)].concat();
    for sent in [guesses, value, array] {
        let mut stream = connect(&slave, &slave.redis).await;
        // The slave may close the connection before everything is sent.
        let _ = stream.write_all(&sent).await;
        let reply = String::from_utf8(rest(stream).await).unwrap();
        assert!(reply.lines().count() <= 10 && reply.lines().all(|line| line.starts_with('-')), "{reply}");
    }
}

#[tokio::test]
async fn connections_without_the_password_do_not_keep_out_the_others() {
    let slave = start().await;
    let mut served = Answers::new(connect(&slave, &slave.redis).await);
    served.stream.write_all(&encode(&["auth", PASSWORD])).await.unwrap();
    assert_eq!(served.next().await, RespReply::Line("+OK".into()));
    // None of these clients logs in, and some have not even begun the TLS handshake.
    let mut silent = vec![TcpStream::connect(&slave.listen).await.unwrap()];
    let waiting = connect(&slave, &slave.redis).await;
    for _ in 0..8 {
        silent.push(TcpStream::connect(&slave.redis).await.unwrap());
    }
    let mut client = UnixStream::connect(&slave.socket).await.unwrap();
    exchange(&mut client, b"get a\r\n", "END\r\n").await;
    assert_eq!(ask(&mut served, &["get", "a"]).await, RespReply::Line("$-1".into()));
    let mut new = Answers::new(connect(&slave, &slave.redis).await);
    assert_eq!(ask(&mut new, &["get", "a"]).await, RespReply::Line(NOAUTH.into()));
    assert_eq!(ask(&mut new, &["auth", PASSWORD]).await, RespReply::Line("+OK".into()));
    // The slave has closed the oldest connections.
    silent.pop();
    assert!(rest(waiting).await.is_empty());
    for one in silent {
        assert!(rest(one).await.is_empty());
    }
    assert_eq!(ask(&mut new, &["get", "a"]).await, RespReply::Line("$-1".into()));
}

#[tokio::test]
async fn a_pending_tls_handshake_counts_against_the_connection_limit() {
    let slave = start().await;
    let mut served = Vec::new();
    for _ in 0..7 {
        let mut stream = UnixStream::connect(&slave.socket).await.unwrap();
        exchange(&mut stream, b"", "").await;
        served.push(stream);
    }
    let _pending = TcpStream::connect(&slave.redis).await.unwrap();
    assert!(rest(TcpStream::connect(&slave.redis).await.unwrap()).await.is_empty());
    let metrics = super::pairs::ask(&slave, &dkc_cluster::control::ControlRequest::Metrics).await;
    assert!(format!("{metrics:?}").contains("\\ndkc_slave_rejected_connections_total 1\\n"), "{metrics:?}");
}

#[tokio::test]
async fn idle_tls_connections_take_nothing_from_the_memory_budget() {
    let slave = start_with(Parameters { slave_memory_bytes: 32 << 10, ..Parameters::default() }).await;
    let mut idle = Vec::new();
    for _ in 0..4 {
        let mut stream = connect(&slave, &slave.listen).await;
        exchange(&mut stream, LOGIN.as_bytes(), "STORED\r\n").await;
        idle.push(stream);
    }
    let metrics = super::pairs::ask(&slave, &dkc_cluster::control::ControlRequest::Metrics).await;
    assert!(format!("{metrics:?}").contains("\\ndkc_slave_memory_free_bytes 32768\\n"), "{metrics:?}");
}

#[tokio::test]
async fn a_new_password_closes_the_connections_that_used_the_old_one() {
    let slave = start().await;
    let (mut old, mut client) =
        (connect(&slave, &slave.listen).await, UnixStream::connect(&slave.socket).await.unwrap());
    exchange(&mut old, LOGIN.as_bytes(), "STORED\r\n").await;
    exchange(&mut client, b"get a\r\n", "END\r\n").await;
    reload(&slave, |pairs| pairs[0].password_sha256 = Some(PasswordHash::of(b"geheim"))).await;
    assert!(rest(old).await.is_empty());
    exchange(&mut client, b"get a\r\n", "END\r\n").await;
    let mut new = connect(&slave, &slave.listen).await;
    assert_eq!(line(&mut new, LOGIN).await, "CLIENT_ERROR authentication failure\r\n");
    exchange(&mut new, LOGIN.replace(PASSWORD, "geheim").as_bytes(), "STORED\r\n").await;
}

#[tokio::test]
async fn a_client_that_does_not_log_in_in_time_is_disconnected() {
    let slave = start_with(Parameters { client_stall_timeout_ms: 1_000, ..Parameters::default() }).await;
    let mut served = connect(&slave, &slave.listen).await;
    exchange(&mut served, LOGIN.as_bytes(), "STORED\r\n").await;
    let silent = TcpStream::connect(&slave.listen).await.unwrap();
    let mut half = connect(&slave, &slave.redis).await;
    half.write_all(b"*2\r\n$4\r\nauth\r\n").await.unwrap();
    assert!(rest(silent).await.is_empty() && rest(half).await.is_empty());
    exchange(&mut served, b"get a\r\n", "END\r\n").await;
}

#[tokio::test]
async fn a_database_is_opened_by_the_password_of_its_own_pair_and_closed_when_that_changes() {
    let (store, listen) = (Store::default(), free_address().to_string());
    let script = move |_: NodeId, request: &Request, tablet: TabletId| store.carry_out(request, tablet);
    let protected = |password: &str| Pair {
        password_sha256: Some(PasswordHash::of(password.as_bytes())),
        ..Pair::new(&listen, Protocol::Redis, "default-1".parse().unwrap())
    };
    let add = |pairs: &mut Vec<Pair>| pairs.push(protected(PASSWORD));
    let slave = TestSlave::start_pairs(Cluster::start(1, 1, script).await, Parameters::default(), add).await;
    let mut owner = Answers::new(connect(&slave, &listen).await);
    let (okay, nil) = (RespReply::Line("+OK".into()), RespReply::Line("$-1".into()));
    assert_eq!(ask(&mut owner, &["AUTH", PASSWORD]).await, okay);
    assert_eq!(ask(&mut owner, &["SET", "k", "kept"]).await, okay);

    let mut open = Answers::new(TcpStream::connect(&slave.redis).await.unwrap());
    let refused = async |open: &mut Answers| {
        let reply = ask(open, &["SELECT", "1"]).await;
        let RespReply::Line(reason) = &reply else { panic!("{reply:?}") };
        assert!(
            reason.starts_with("-NOAUTH database 1 is the namespace default-1, whose pair has"),
            "{reason}"
        );
        assert_eq!(
            ask(open, &["GET", "k"]).await,
            RespReply::Line("$-1".into()),
            "still the database before"
        );
    };
    refused(&mut open).await;
    assert!(
        matches!(ask(&mut open, &["AUTH", "wrong"]).await, RespReply::Line(reason) if reason.starts_with("-ERR AUTH "))
    );
    assert_eq!(ask(&mut open, &["AUTH", "default", "wrong"]).await, okay, "as a Redis without a password");
    refused(&mut open).await;
    for login in [&["AUTH", "secret"][..], &["HELLO", "2", "AUTH", "default", "secret"]] {
        ask(&mut open, login).await;
        assert_eq!(ask(&mut open, &["SELECT", "1"]).await, okay);
        assert_eq!(ask(&mut open, &["GET", "k"]).await, RespReply::Text(b"kept".to_vec()));
        assert_eq!(ask(&mut open, &["RESET"]).await, RespReply::Line("+RESET".into()));
        refused(&mut open).await;
    }

    // Changing a database's password closes the connections that could have used the old one.
    ask(&mut open, &["AUTH", "secret"]).await;
    assert_eq!(ask(&mut open, &["SELECT", "1"]).await, okay);
    reload(&slave, |pairs| pairs[3] = protected("geheim")).await;
    assert!(rest(open.stream).await.is_empty());
    let mut open = Answers::new(TcpStream::connect(&slave.redis).await.unwrap());
    ask(&mut open, &["AUTH", "secret"]).await;
    refused(&mut open).await;
    assert_eq!(ask(&mut open, &["GET", "k"]).await, nil);
    // Adding a pair closes no connection.
    let new = free_address().to_string();
    reload(&slave, |pairs| pairs.push(Pair::new(&new, Protocol::Redis, "default-2".parse().unwrap()))).await;
    assert_eq!(ask(&mut open, &["GET", "k"]).await, nil);
}

#[tokio::test]
async fn a_rotation_closes_only_the_connections_that_still_use_the_dropped_password() {
    let slave = start().await;
    let log_in = async |password: &str| {
        let mut client = Answers::new(connect(&slave, &slave.redis).await);
        let is_admitted = ask(&mut client, &["auth", password]).await == RespReply::Line("+OK".into());
        is_admitted.then_some(client)
    };
    let set_passwords = async |current: &str, old: Option<&str>| {
        let digest = |password: &str| PasswordHash::of(password.as_bytes());
        let reply = reload(&slave, |pairs| {
            (pairs[2].password_sha256, pairs[2].old_password_sha256) =
                (Some(digest(current)), old.map(digest));
        });
        assert!(matches!(reply.await, ControlReply::Reloaded { .. }));
    };
    let (mut stale, mut updated) = (log_in(PASSWORD).await.unwrap(), log_in(PASSWORD).await.unwrap());
    assert!(log_in("new").await.is_none());

    set_passwords("new", Some(PASSWORD)).await;
    let (mut fresh, late) = (log_in("new").await.unwrap(), log_in(PASSWORD).await.unwrap());
    let pong = RespReply::Line("+PONG".into());
    assert_eq!(ask(&mut stale, &["ping"]).await, pong);
    assert_eq!(ask(&mut updated, &["auth", "new"]).await, RespReply::Line("+OK".into()));
    let metrics = super::pairs::ask(&slave, &dkc_cluster::control::ControlRequest::Metrics).await;
    assert!(format!("{metrics:?}").contains("\\ndkc_slave_old_password_connections 2\\n"), "{metrics:?}");
    assert!(format!("{metrics:?}").contains("\\ndkc_slave_old_password_logins_total 1\\n"), "{metrics:?}");

    set_passwords("new", None).await;
    assert!(rest(stale.stream).await.is_empty() && rest(late.stream).await.is_empty());
    assert!(log_in(PASSWORD).await.is_none());
    for client in [&mut fresh, &mut updated] {
        assert_eq!(ask(client, &["ping"]).await, pong);
    }
}
