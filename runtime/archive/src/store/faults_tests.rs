//! Tests the handling of S3's ordinary errors, which a proxy on loopback injects in front of a real S3
//! server.

use std::collections::VecDeque;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;

use parking_lot::Mutex;

use super::super::Store;
use super::super::bucket::BucketStore;
use super::s3::{ACCOUNT, S3Server};
use super::{bytes, read, store, store_at};

/// One byte more than a part.
const LARGE_BYTES: usize = 16 * 1024 * 1024 + 1;

// Requests, as a method and a part of the URL.
type Request = (&'static str, &'static str);
const BEGIN: Request = ("POST", "uploads");
const PART: Request = ("PUT", "partNumber=2");
const COMPLETE: Request = ("POST", "uploadId");
const PUT: Request = ("PUT", "");
const GET: Request = ("GET", "");
const DELETE: Request = ("DELETE", "");

#[derive(Debug, Clone, Copy)]
enum Fault {
    /// The server does not get the request. The client gets this status and error code.
    Error(u16, &'static str),
    /// The server does not get the request. The client gets status 200 and white space.
    EmptySuccess,
    /// The server carries out the request, and the client gets no response.
    LostResponse,
    /// The server carries out the request, and the connection breaks shortly before the response ends.
    TruncatedResponse,
    /// The server does not get the request. The client gets a listing as Google Cloud Storage writes it.
    GoogleNamespace,
}

type Faults = Arc<Mutex<VecDeque<(Request, Fault)>>>;

struct FaultyBucket {
    server: S3Server,
    /// The pending faults, in order. Each applies to the next request that matches it.
    faults: Faults,
    store: BucketStore,
}

impl FaultyBucket {
    fn started() -> FaultyBucket {
        let (server, faults) = (S3Server::started(), Faults::default());
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let store = store_at(listener.local_addr().unwrap().port(), "backups", ACCOUNT);
        let (port, pending) = (server.port, faults.clone());
        std::thread::spawn(move || {
            listener.incoming().for_each(|client| relay(client.unwrap(), port, &pending))
        });
        FaultyBucket { server, faults, store }
    }

    /// Runs `action`, which must trigger all of the faults.
    #[track_caller]
    fn with_faults<T>(&self, faults: &[(Request, Fault)], action: impl FnOnce(&BucketStore) -> T) -> T {
        self.faults.lock().extend(faults);
        let result = action(&self.store);
        assert!(self.faults.lock().is_empty(), "not met: {:?}", self.faults);
        result
    }
}

/// Serves one request and closes the connection.
fn relay(mut client: TcpStream, port: u16, faults: &Faults) {
    let (mut reader, mut head) = (BufReader::new(&client), String::new());
    while !head.ends_with("\r\n\r\n") {
        assert!(reader.read_line(&mut head).unwrap() > 0);
    }
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
    let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
    reader.read_exact(&mut body).unwrap();
    let line = head.lines().next().unwrap();
    let matches =
        |((method, part), _): &mut (Request, Fault)| line.starts_with(*method) && line.contains(*part);
    let fault = faults.lock().pop_front_if(matches).map(|(_, fault)| fault);
    let own = |status: u16, body: &str| {
        format!("HTTP/1.1 {status} X\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}", body.len())
    };
    let response = match fault {
        Some(Fault::Error(status, code)) => {
            own(status, &format!("\n<Error><Code>{code}</Code><Message>injected</Message></Error>"))
                .into_bytes()
        }
        Some(Fault::GoogleNamespace) => {
            let prefix = line.split_once("prefix=").and_then(|(_, rest)| rest.split(['&', ' ']).next());
            let listing = format!(
                "<?xml version='1.0' encoding='UTF-8'?><ListBucketResult xmlns='http://doc.s3.amazonaws.com/2006-03-01'>\
                 <KeyCount>1</KeyCount><IsTruncated>false</IsTruncated><Contents><Key>{}new</Key>\
                 <Generation>1</Generation><LastModified>2027-01-05T12:00:00.000Z</LastModified><ETag>\"0\"</ETag>\
                 <Size>9</Size></Contents></ListBucketResult>",
                prefix.unwrap_or_default().replace("%2F", "/")
            );
            own(200, &listing).into_bytes()
        }
        Some(Fault::EmptySuccess) => own(200, "  ").into_bytes(),
        Some(Fault::LostResponse | Fault::TruncatedResponse) | None => {
            let (mut server, mut response) = (TcpStream::connect(("127.0.0.1", port)).unwrap(), Vec::new());
            server.write_all(head.replacen("\r\n", "\r\nconnection: close\r\n", 1).as_bytes()).unwrap();
            server.write_all(&body).unwrap();
            server.read_to_end(&mut response).unwrap();
            response
        }
    };
    let end = match fault {
        Some(Fault::LostResponse) => 0,
        Some(Fault::TruncatedResponse) => response.len() - 10,
        _ => response.len(),
    };
    // The client does not wait for a body that it does not need.
    let _ = client.write_all(&response[..end]);
}

#[test]
#[ignore = "needs Node.js"]
fn a_denied_object_is_sent_again_on_the_condition_that_it_is_new() {
    let (denied, exists) = (Fault::Error(403, "AccessDenied"), Fault::Error(412, "PreconditionFailed"));
    for (request, content) in [(PUT, bytes(100)), (COMPLETE, bytes(LARGE_BYTES))] {
        let bucket = FaultyBucket::started();
        let faults = [(request, denied), (request, Fault::LostResponse), (request, exists)];
        bucket.with_faults(&faults, |store| store.replace("new", &content)).unwrap();
        assert!(read(&bucket.store, "new") == Some(content));
    }
}

#[test]
#[ignore = "needs Node.js"]
fn the_answers_of_locks_conflicts_and_google_are_understood() {
    let (bucket, denied) = (FaultyBucket::started(), Fault::Error(403, "AccessDenied"));
    for faults in [
        [Fault::LostResponse, Fault::Error(403, "RetentionPolicyNotMet")],
        [denied, Fault::Error(409, "ConditionalRequestConflict")],
    ] {
        bucket
            .with_faults(&faults.map(|fault| (PUT, fault)), |store| store.replace("new", &bytes(9)))
            .unwrap();
    }
    let listed = bucket.with_faults(&[(GET, Fault::GoogleNamespace)], |store| store.names()).unwrap();
    assert_eq!(listed, ["new"]);
    let lost = [(DELETE, Fault::LostResponse), (DELETE, Fault::Error(404, "NoSuchKey"))];
    bucket.with_faults(&lost, |store| store.remove("new")).unwrap();
}

#[test]
#[ignore = "needs Node.js"]
fn every_request_survives_transient_errors() {
    use Fault::{EmptySuccess, Error, LostResponse, TruncatedResponse};
    let (bucket, large) = (FaultyBucket::started(), bytes(LARGE_BYTES));
    let upload = [
        (BEGIN, Error(500, "InternalError")),
        (BEGIN, TruncatedResponse),
        (PART, Error(400, "RequestTimeout")),
        (PART, LostResponse),
        (COMPLETE, Error(200, "InternalError")),
        (COMPLETE, Error(200, "SlowDown")),
        (COMPLETE, EmptySuccess),
    ];
    bucket.with_faults(&upload, |store| store.replace("large", &large)).unwrap();
    let download = [(GET, Error(429, "")), (GET, TruncatedResponse), (GET, Error(502, ""))];
    assert!(bucket.with_faults(&download, |store| read(store, "large")) == Some(large));
    bucket.with_faults(&[(PUT, Error(503, "SlowDown")); 9], |store| store.replace("small", b"x")).unwrap();
    bucket.with_faults(&[(DELETE, LostResponse)], |store| store.remove("large")).unwrap();
    let listing = [(GET, TruncatedResponse), (GET, Error(200, "InternalError"))];
    assert_eq!(bucket.with_faults(&listing, BucketStore::names).unwrap(), ["small"]);

    // An eleventh attempt, or a second one after a permanent error, would succeed.
    let failed = |faults: &[(Request, Fault)]| {
        bucket.with_faults(faults, |store| store.replace("small", b"y")).unwrap_err().to_string()
    };
    let throttled = failed(&[(PUT, Error(503, "SlowDown")); 10]);
    assert!(throttled.contains("SlowDown") && throttled.contains("after 10 attempts"), "{throttled}");
    assert!(failed(&[(PUT, Error(403, "AccessDenied")); 2]).contains("AccessDenied"));
    let exists = [(PUT, Error(403, "AccessDenied")), (PUT, Error(412, "PreconditionFailed"))];
    assert!(failed(&exists).contains("AccessDenied"));
    assert!(failed(&[(PUT, Error(501, "NotImplemented"))]).contains("NotImplemented"));

    bucket.store.replace("small", &bytes(100)).unwrap();
    let mut reader =
        bucket.with_faults(&[(GET, TruncatedResponse)], |store| store.read("small")).unwrap().unwrap();
    store(&bucket.server, "backups", ACCOUNT).replace("small", &[0; 100]).unwrap();
    let replaced = reader.read_to_end(&mut Vec::new()).unwrap_err();
    assert!(replaced.to_string().contains("was replaced"), "{replaced}");
}

#[test]
#[ignore = "needs Node.js"]
fn an_upload_answered_with_no_such_upload_succeeds_only_if_its_object_was_stored() {
    let (bucket, large) = (FaultyBucket::started(), bytes(LARGE_BYTES));
    let forgotten = (COMPLETE, Fault::Error(404, "NoSuchUpload"));
    bucket
        .with_faults(&[(COMPLETE, Fault::LostResponse), forgotten], |store| store.replace("file", &large))
        .unwrap();
    assert!(read(&bucket.store, "file") == Some(large));

    // The first name has an older object of the same size, and the second has none.
    for name in ["file", "missing"] {
        let faults = [(COMPLETE, Fault::Error(500, "InternalError")), forgotten];
        let error =
            bucket.with_faults(&faults, |store| store.replace(name, &vec![0; LARGE_BYTES])).unwrap_err();
        assert!(error.to_string().contains("NoSuchUpload"), "{error}");
    }
}

#[test]
#[ignore = "needs Node.js"]
fn an_archived_manifest_is_one_unreadable_backup_and_no_failure_of_the_place() {
    let bucket = FaultyBucket::started();
    bucket.store.replace("old/manifest.json", b"{}").unwrap();
    let list = |code| {
        bucket.with_faults(&[(("GET", "manifest.json"), Fault::Error(403, code))], |store| {
            crate::list_in(store, true)
        })
    };
    assert!(matches!(&list("InvalidObjectState").unwrap()[..], [(name, Err(_))] if name == "old"));
    list("AccessDenied").unwrap_err();
}
