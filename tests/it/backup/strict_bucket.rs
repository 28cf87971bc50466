//! A backup node on a bucket that forbids overwriting and deleting, behind a proxy and with an instance role.
//! No public server has these policies, so one small server on loopback plays all three parts.

use std::collections::BTreeMap;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::loopback::Loopback;
use crate::support::{Ran, wait_for_slowly};

const LIMIT: Duration = Duration::from_secs(120);
const ROLE_KEYS: &str =
    r#"{"AccessKeyId":"ROLE","SecretAccessKey":"S","Token":"T","Expiration":"2100-01-01T00:00:00Z"}"#;

#[derive(Default)]
struct Bucket {
    objects: BTreeMap<String, Vec<u8>>,
    /// The objects whose names begin with this are archived.
    archived: Option<String>,
    /// The method and the name of each request that was signed with the role's keys.
    of_role: Vec<String>,
}

impl Bucket {
    fn is_archived(&self, name: &str) -> bool {
        self.archived.as_ref().is_some_and(|prefix| name.starts_with(prefix))
    }

    fn listing(&self, prefix: &str) -> String {
        let entry = |(name, bytes): (&String, &Vec<u8>)| {
            let class = if self.is_archived(name) { "GLACIER" } else { "STANDARD" };
            Some(match name.strip_prefix(prefix)?.split_once('/') {
                Some((folder, _)) => {
                    format!("<CommonPrefixes><Prefix>{prefix}{folder}/</Prefix></CommonPrefixes>")
                }
                None => format!(
                    "<Contents><Key>{name}</Key><LastModified>2030-01-01T00:00:00Z</LastModified><ETag>e</ETag>\
                     <Size>{}</Size><StorageClass>{class}</StorageClass></Contents>",
                    bytes.len()
                ),
            })
        };
        let entries = std::collections::BTreeSet::from_iter(self.objects.iter().filter_map(entry));
        let namespace = "http://s3.amazonaws.com/doc/2006-03-01/";
        format!("<ListBucketResult xmlns=\"{namespace}\">{}</ListBucketResult>", String::from_iter(entries))
    }

    fn answer(&mut self, method: &str, target: &str, body: Vec<u8>) -> (u16, Vec<u8>) {
        let error = |status, code: &str| (status, format!("<Error><Code>{code}</Code></Error>").into_bytes());
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let Some(name) = path.strip_prefix("/backups/") else {
            return (200, if path.ends_with("/role") { ROLE_KEYS } else { "role" }.into());
        };
        self.of_role.extend(query.contains("Credential=ROLE").then(|| format!("{method} {name}")));
        match (method, self.objects.get(name)) {
            ("GET", _) if name.is_empty() => {
                let prefix =
                    query.split('&').find_map(|pair| pair.strip_prefix("prefix=")).unwrap_or_default();
                (200, self.listing(&prefix.replace("%2F", "/")).into_bytes())
            }
            ("GET", Some(_)) if self.is_archived(name) => error(403, "InvalidObjectState"),
            ("GET", Some(bytes)) => (200, bytes.clone()),
            ("GET", None) => error(404, "NoSuchKey"),
            ("PUT", None) => (200, self.objects.insert(name.to_owned(), body).unwrap_or_default()),
            _ => error(409, "ObjectLockedByBucketPolicy"),
        }
    }
}

fn serve(bucket: &Mutex<Bucket>, stream: TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let mut stream = BufReader::new(stream);
    loop {
        let head =
            Vec::from_iter((&mut stream).lines().map_while(Result::ok).take_while(|line| !line.is_empty()));
        let Some(first) = head.first() else { return Ok(()) };
        let length =
            head.iter().find_map(|line| line.to_lowercase().strip_prefix("content-length: ")?.parse().ok());
        let mut body = vec![0; length.unwrap_or(0)];
        stream.read_exact(&mut body)?;
        let (status, body) = match Vec::from_iter(first.split(' '))[..] {
            [method, target, ..] => {
                // As a proxy, it gets a whole URL, and answers for every host itself.
                let path = target.strip_prefix("http://").and_then(|rest| rest.get(rest.find('/')?..));
                bucket.lock().answer(method, path.unwrap_or(target), body)
            }
            _ => return Ok(()),
        };
        let head = format!("HTTP/1.1 {status} X\r\nContent-Length: {}\r\n\r\n", body.len());
        stream.get_mut().write_all(&[head.as_bytes(), &body].concat())?;
    }
}

#[test]
fn a_node_works_on_a_locked_bucket_and_reports_an_archived_backup() {
    let (listener, bucket) =
        (TcpListener::bind("127.0.0.1:0").expect("a port"), Arc::<Mutex<Bucket>>::default());
    let (url, served) = (format!("http://{}", listener.local_addr().expect("bound")), bucket.clone());
    std::thread::spawn(move || {
        for (stream, bucket) in listener.incoming().flatten().zip(std::iter::repeat(served)) {
            std::thread::spawn(move || serve(&bucket, stream));
        }
    });
    let loopback = Loopback::running(1);
    let dkc = |endpoint: &str, line: &str| {
        let mut program = loopback.stage.program();
        program.envs([
            ("AWS_ENDPOINT_URL", endpoint),
            ("AWS_ACCESS_KEY_ID", "ADMIN"),
            ("AWS_SECRET_ACCESS_KEY", "S"),
        ]);
        Ran::of(line.to_owned(), &program.args(line.split(' ')).output().expect("it runs"))
    };
    let status = || loopback.dkc("status -o yaml").stdout;
    let manifests = || {
        Vec::from_iter(bucket.lock().objects.keys().filter(|name| name.ends_with("Z/manifest.json")).cloned())
    };
    loopback.ok("data set kept yes");
    // Nothing listens at this endpoint, so only the proxy leads to the bucket.
    let closed = format!("http://127.0.0.1:{}", crate::support::shared::free_port());
    let options = format!("--every 2s --keep-daily 1 --test-every off --instance-role={url} --proxy {url}");
    dkc(&closed, &format!("backup enable c0 --to s3://backups {options} --unencrypted --yes"))
        .ok()
        .says("instance role");
    // Each backup tries once to delete its own progress.
    let deletions = || bucket.lock().of_role.iter().filter(|it| it.starts_with("DELETE c0-")).count();
    let has_tried_pruning = || deletions() > manifests().len() + 3;
    wait_for_slowly("a refused pruning", LIMIT, || {
        (manifests().len() > 6 && has_tried_pruning()).then_some(())
    });
    assert!(!status().contains("kind: backup_"), "{}", status());

    // Several backups take longer than a segment's usual span, but the idle follower writes nothing.
    let segments = || bucket.lock().of_role.iter().filter(|it| it.starts_with("PUT c0.changes/")).count();
    let (before, backups) = (segments(), manifests().len());
    wait_for_slowly("further backups", LIMIT, || (manifests().len() > backups + 6).then_some(()));
    assert!(segments() <= before + 1, "{before} and then {} segments", segments());
    loopback.ok("data set later yes");
    let has_change = || bucket.lock().objects.keys().any(|name| name.ends_with(".changes"));
    wait_for_slowly("the change", LIMIT, || has_change().then_some(()));

    let first = manifests()[0].replace("manifest.json", "");
    bucket.lock().archived = Some(first);
    wait_for_slowly("the loss", LIMIT, || status().contains("has archived files").then_some(()));
    let backups = manifests().len();
    wait_for_slowly("a backup after the loss", LIMIT, || (manifests().len() > backups).then_some(()));
    dkc(&url, "backup verify latest --from s3://backups").ok().says("is unreadable");
}
