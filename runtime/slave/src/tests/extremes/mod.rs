//! Every command of every protocol, with each argument in turn empty, at and over each limit, and numerically
//! extreme. A real slave passes them to tablets on the real storage engine. Nothing may panic, and a command
//! that answers an error must not have changed any data.

mod comparison;
mod fuzz;
mod handlers;
mod memcached;
mod redis;

use dkc_kv::KEY_MAX_BYTES;
use dkc_kv::operation::stream::NAME_MAX_BYTES;

use super::*;

/// Small, so that a value over the limit is quick to send. It is larger than the engine's longest key.
const VALUE_MAX_BYTES: usize = 80_000;
/// A key of the storage engine has at most this many bytes.
const ENGINE_KEY_MAX_BYTES: usize = 65_535;

const NUMBERS: [&str; 13] = [
    "0",
    "-1",
    "2147483648",
    "4294967296",
    "4611686018427387904",
    "9223372036854775807",
    "-9223372036854775807",
    "-9223372036854775808",
    "18446744073709551615",
    "18446744073709551615-18446744073709551615",
    "1e308",
    "-inf",
    "nan",
];

/// The values that replace each argument in turn.
fn extreme_arguments() -> Vec<String> {
    let lengths = [
        0,
        dkc_memcache::KEY_MAX_BYTES + 1,
        NAME_MAX_BYTES + 1,
        KEY_MAX_BYTES,
        KEY_MAX_BYTES + 1,
        ENGINE_KEY_MAX_BYTES + 1,
        VALUE_MAX_BYTES + 1,
    ];
    NUMBERS.map(str::to_owned).into_iter().chain(lengths.map(|bytes| "7".repeat(bytes))).collect()
}

/// Returns the variants of a command in which each argument is replaced by each extreme value.
fn variants(args: &[String], extremes: &[String]) -> impl Iterator<Item = Vec<String>> {
    (1..args.len()).flat_map(move |at| {
        extremes.iter().map(move |extreme| {
            let mut args = args.to_vec();
            args[at].clone_from(extreme);
            args
        })
    })
}

/// Formats a command for a failure message, showing the lengths of long arguments.
fn shown(args: &[String]) -> String {
    let short =
        |word: &String| if word.len() > 50 { format!("<{} bytes>", word.len()) } else { format!("{word:?}") };
    args.iter().map(short).collect::<Vec<_>>().join(" ")
}

/// A slave whose Redis pair has all keys in one slot, and the store behind it.
pub(super) async fn slave_on(store: Store, value_max_bytes: usize) -> (TestSlave, Arc<Store>) {
    let store = Arc::new(store);
    let served = store.clone();
    let script = move |_: NodeId, request: &Request, tablet: TabletId| served.carry_out(request, tablet);
    let parameters = Parameters {
        request_deadline_ms: 120_000,
        value_max_bytes: value_max_bytes as u64,
        ..Parameters::default()
    };
    let one_slot = |pairs: &mut Vec<Pair>| pairs[2].namespace = "{app}".parse().unwrap();
    (TestSlave::start_pairs(Cluster::start(1, 1, script).await, parameters, one_slot).await, store)
}

async fn small_slave() -> (TestSlave, Arc<Store>) {
    slave_on(Store::with_limit(VALUE_MAX_BYTES), VALUE_MAX_BYTES).await
}

/// Sends the bytes on a new connection, closes the sending side and returns all answers.
async fn converse(listen: &str, sent: &[u8]) -> Vec<u8> {
    let mut stream = TcpStream::connect(listen).await.unwrap();
    let ((mut reader, mut writer), mut answers) = (stream.split(), Vec::new());
    // The slave may close the connection before it has read everything.
    let sending = async {
        if writer.write_all(sent).await.is_ok() {
            writer.shutdown().await.ok();
        }
    };
    let both = async { tokio::join!(sending, reader.read_to_end(&mut answers)).1.ok() };
    let beginning = sent[..sent.len().min(300)].escape_ascii();
    tokio::time::timeout(LIMIT, both).await.unwrap_or_else(|_| panic!("no end after {beginning}"));
    answers
}

/// Counts the panics of this thread. A test runs its slave and its servers as tasks of its own thread, where
/// a panic would only end the task.
fn panics() -> usize {
    thread_local!(static PANICS: std::cell::Cell<usize> = const { std::cell::Cell::new(0) });
    static HOOK: std::sync::Once = std::sync::Once::new();
    HOOK.call_once(|| {
        let report = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            PANICS.set(PANICS.get() + 1);
            report(info);
        }));
    });
    PANICS.get()
}

/// Checks that one command causes no panic, and changes no data if it fails.
struct Observer<'s> {
    store: &'s Store,
    panics: usize,
    data_changes: u64,
}

impl Observer<'_> {
    fn before(store: &Store) -> Observer<'_> {
        Observer { store, panics: panics(), data_changes: store.data_changes() }
    }

    fn check(self, is_error: bool, command: impl Fn() -> String) {
        assert_eq!(panics(), self.panics, "a panic after {}", command());
        let has_changed = self.store.data_changes() != self.data_changes;
        assert!(!(is_error && has_changed), "an error and a change after {}", command());
    }
}
