//! Tests multipart objects and error responses against a third-party S3 server.

use std::io::{Read as _, Write as _};
use std::path::Path;
use std::time::Duration;

use rusty_s3::Credentials;

use super::access::{Access, Keys};
use super::bucket::BucketStore;
use super::retry::RetryPolicy;
use super::{Store, folders};

#[allow(dead_code, reason = "only the tests of the whole program look into its directory")]
#[path = "../../../../tests/it/support/s3.rs"]
mod s3;

#[path = "faults_tests.rs"]
mod faults;

use s3::{ACCOUNT, S3Server};

/// A short retry pause. The unit tests in `retry.rs` cover the real pauses.
const PAUSE: Duration = Duration::from_millis(1);

fn store(server: &S3Server, bucket: &str, key: &str) -> BucketStore {
    store_at(server.port, bucket, key)
}

fn store_at(port: u16, bucket: &str, key: &str) -> BucketStore {
    let access = Access {
        keys: Keys::Fixed(Credentials::new(key, ACCOUNT)),
        endpoint: Some(format!("http://127.0.0.1:{port}")),
        region: "us-east-1".into(),
        style: None,
        ca_bundle: None,
        retry: RetryPolicy { first_pause: PAUSE, first_throttled_pause: PAUSE, ..RetryPolicy::default() },
    };
    let shown = format!("s3://{bucket}/a/b");
    BucketStore::new(&access, bucket, "a/b", Path::new(&shown)).unwrap()
}

/// Returns pseudo-random bytes.
fn bytes(count: usize) -> Vec<u8> {
    let mut state = 1_u64;
    let next = |_| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 56) as u8
    };
    (0..count).map(next).collect()
}

fn read(store: &BucketStore, file: &str) -> Option<Vec<u8>> {
    let mut reader = store.read(file).unwrap()?;
    let mut bytes = Vec::new();
    reader.read_to_end(&mut bytes).unwrap();
    Some(bytes)
}

#[test]
#[ignore = "needs Node.js"]
fn a_multipart_object_round_trips_and_an_unfinished_one_does_not_exist() {
    let server = S3Server::started();
    let store = store(&server, "backups", ACCOUNT);
    assert_eq!(store.names().unwrap(), [""; 0]);
    let large = bytes(33 * 1024 * 1024);
    let mut writer = store.create("large").unwrap();
    large.chunks(100_000).for_each(|part| writer.write_all(part).unwrap());
    assert_eq!(read(&store, "large"), None, "not before its end");
    writer.finish().unwrap();
    assert!(read(&store, "large").is_some_and(|read| read == large));

    let mut given_up = store.create("given-up").unwrap();
    given_up.write_all(&large[..20 * 1024 * 1024]).unwrap();
    drop(given_up);
    store.replace("small", b"one").unwrap();
    store.replace("small", b"two").unwrap();
    store.replace("empty", b"").unwrap();
    store.replace("below/it", b"x").unwrap();
    assert_eq!(read(&store, "small").as_deref(), Some(&b"two"[..]));
    assert_eq!(read(&store, "empty").as_deref(), Some(&b""[..]));
    assert_eq!(read(&store, "none"), None);
    let mut names = store.names().unwrap();
    names.sort();
    assert_eq!(names, ["below/", "empty", "large", "small"]);
    assert_eq!(folders(&store).unwrap(), ["below"]);
    store.remove("large").unwrap();
    store.remove("large").unwrap();
    assert_eq!(read(&store, "large"), None);
}

#[test]
#[ignore = "needs Node.js"]
fn the_servers_error_message_is_passed_on() {
    let server = S3Server::started();
    let message = |store: BucketStore| {
        let listed = store.names().unwrap_err().to_string();
        let written = store.replace("x", b"y").unwrap_err().to_string();
        let read = store.read("x").err().expect("an error").to_string();
        [listed, written, read]
    };
    for error in message(store(&server, "backups", "STRANGER")) {
        assert!(error.contains("InvalidAccessKeyId") && error.contains("s3://backups/a/b"), "{error}");
        assert!(!error.contains("X-Amz"), "{error}");
    }
    for error in message(store(&server, "nowhere", ACCOUNT)) {
        assert!(error.contains("NoSuchBucket"), "{error}");
    }
    let store = store(&server, "backups", ACCOUNT);
    drop(server);
    for error in message(store) {
        assert!(error.contains("s3://backups/a/b") && !error.contains("X-Amz"), "{error}");
    }
}

/// Uses a bare socket, because the test server does not support object lock. The digest is the example from
/// RFC 1321.
#[test]
fn an_upload_has_its_signed_md5() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let store = store_at(listener.local_addr().unwrap().port(), "locked", ACCOUNT);
    let upload = std::thread::spawn(move || store.replace("file", b"abc").unwrap());
    let (mut stream, mut request) = (listener.accept().unwrap().0, String::new());
    while !request.ends_with("\r\nabc") {
        assert_eq!((&stream).take(1).read_to_string(&mut request).unwrap(), 1);
    }
    stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").unwrap();
    upload.join().unwrap();
    for part in ["SignedHeaders=content-md5", "content-md5: kAFQmDzST7DWlj99KOF/cg=="] {
        assert!(request.contains(part), "{request}");
    }
}
