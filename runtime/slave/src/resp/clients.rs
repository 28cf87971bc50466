//! Keeps the registry of a pair's connections, for `CLIENT LIST`, `KILL`, `UNBLOCK`, `PAUSE` and `MONITOR`.
//! `all_pairs.rs` passes those commands to every pair of the application.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use dkc_kv::Value;
use dkc_kv::number::parse_exact;
use dkc_kv::operation::Script;
use dkc_platform::clock::of_servers;
use dkc_resp::acl::{DEFAULT, commands_in};
use dkc_tablet::ANSWER_MAX_BYTES;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use super::all_pairs::Findings;
use super::inbox::{Inbox, PushItem};
use super::{Resp, SYNTAX};
use crate::activity::{ClientTotals, Meter};
use crate::protocol::Service;

/// The approximate size at which a line of `MONITOR` output is truncated.
const MONITORED_MAX_BYTES: usize = 64 * 1024;
/// How long a pair keeps the lines for a `MONITOR` on another pair.
const MONITOR_KEPT: Duration = Duration::from_secs(10);

/// The part of a connection's state that other connections can access.
pub(crate) struct Client {
    pub id: u64,
    address: String,
    since: Instant,
    totals: Arc<ClientTotals>,
    pub shown: Mutex<ClientDetails>,
    pub killed: Notify,
    /// The queue of `MONITOR` output and `CLIENT TRACKING` invalidations for this client. Created on first
    /// use.
    pub inbox: OnceLock<Arc<Inbox>>,
    pub has_inbox: Notify,
}

/// The mutable state of a client, most of which `CLIENT LIST` reports.
#[derive(Default)]
pub(crate) struct ClientDetails {
    pub name: Bytes,
    /// The library's name and version, from `CLIENT SETINFO`.
    pub library: [Bytes; 2],
    pub user: Option<String>,
    pub database: u32,
    pub is_resp3: bool,
    /// The number of subscriptions, indexed by `TopicKind`.
    pub topics: [usize; 3],
    pub queued: Option<usize>,
    pub last: Option<(&'static str, Instant)>,
    /// Lets `CLIENT UNBLOCK` end this client's blocking command, such as `BLPOP`. After true, the client gets
    /// an `UNBLOCKED` error. After false, it gets the same reply as for a timeout.
    pub unblock: Option<oneshot::Sender<bool>>,
    /// While `CLIENT TRACKING` is on, the id of the client that receives the invalidations, or 0 for this
    /// client.
    pub redirect: Option<u64>,
}

struct Monitor {
    /// A bit mask of the databases that it may see.
    databases: u32,
    inbox: Arc<Inbox>,
    /// For a client of another pair, the time by which it must fetch its lines again.
    expires_at: Option<Instant>,
}

#[derive(Default)]
pub(crate) struct Clients {
    all: Mutex<BTreeMap<u64, Arc<Client>>>,
    /// The monitoring clients by id.
    monitors: Mutex<BTreeMap<u64, Monitor>>,
    /// The end of the current `CLIENT PAUSE`, and whether it also pauses reads.
    pause: Mutex<Option<(Instant, bool)>>,
    unpaused: Notify,
    /// True once any client of the pair has used `MONITOR` or `CLIENT PAUSE`, and never reset. While it is
    /// false, commands skip the locks on `monitors` and `pause`.
    is_attended: AtomicBool,
}

impl Clients {
    pub(crate) fn add(&self, id: u64, meter: &Meter) -> Arc<Client> {
        let (address, totals) = (meter.client.address(), meter.totals.clone());
        let (shown, killed, inbox, has_inbox) = Default::default();
        let client =
            Arc::new(Client { id, address, since: Instant::now(), totals, shown, killed, inbox, has_inbox });
        self.all.lock().insert(id, client.clone());
        client
    }

    /// Returns the numbers of clients that subscribe, and that have turned tracking on.
    pub(crate) fn subscribed_and_tracking(&self) -> (usize, usize) {
        self.all.lock().values().fold((0, 0), |(subscribed, tracking), client| {
            let shown = client.shown.lock();
            (
                subscribed + usize::from(shown.topics != [0; 3]),
                tracking + usize::from(shown.redirect.is_some()),
            )
        })
    }

    pub(crate) fn remove(&self, id: u64) {
        self.all.lock().remove(&id);
        self.end_monitor(id);
    }

    /// Closes the connections to this pair that are logged in as one of these deleted ACL users, except for
    /// the client with the id `except`. Connections to other pairs close when they next reload their user and
    /// find it gone.
    pub(crate) fn close_for_users(&self, users: &[&str], except: u64) {
        let all: Vec<_> = self.all.lock().values().filter(|client| client.id != except).cloned().collect();
        for client in all {
            if client.shown.lock().user.as_deref().is_some_and(|user| users.contains(&user)) {
                client.killed.notify_one();
            }
        }
    }

    /// Tells every tracking client to drop all cached keys, even if it has read none.
    pub(crate) fn announce_flush(&self) {
        let all = self.all.lock().clone();
        for client in all.values() {
            let Some(redirect) = client.shown.lock().redirect else { continue };
            let receiver = if redirect == 0 { Some(client) } else { all.get(&redirect) };
            if let Some(inbox) = receiver.and_then(|receiver| receiver.inbox.get()) {
                inbox.put(PushItem::Invalid(None));
            }
        }
    }

    /// Returns false if the client is already monitoring.
    pub(crate) fn add_monitor(&self, id: u64, databases: u32, inbox: Arc<Inbox>) -> bool {
        self.is_attended.store(true, Ordering::Relaxed);
        self.monitors.lock().insert(id, Monitor { databases, inbox, expires_at: None }).is_none()
    }

    pub(crate) fn end_monitor(&self, id: u64) {
        self.monitors.lock().remove(&id);
    }

    pub(crate) fn is_monitor(&self, id: u64) -> bool {
        self.monitors.lock().contains_key(&id)
    }

    pub(crate) fn get(&self, id: &[u8]) -> Result<Option<Arc<Client>>, String> {
        let id = parse_exact(id).ok_or("ERR value is not an integer or out of range")?;
        Ok(self.all.lock().get(&(id as u64)).cloned())
    }

    pub(crate) fn paused_until(&self, is_write: impl Fn() -> bool) -> Option<Instant> {
        let (until, is_of_all) = self.is_attended.load(Ordering::Relaxed).then(|| *self.pause.lock())??;
        (Instant::now() < until && (is_of_all || is_write())).then_some(until)
    }

    pub(crate) async fn end_of_pause(&self, is_write: bool) {
        while let (unpaused, Some(until)) = (self.unpaused.notified(), self.paused_until(|| is_write)) {
            let _ = tokio::time::timeout_at(until, unpaused).await;
        }
    }

    pub(crate) fn pause(&self, args: &[Bytes]) -> Result<(), String> {
        let ms = parse_exact(&args[0])
            .and_then(|ms| i32::try_from(ms).ok())
            .ok_or("ERR timeout is not an integer or out of range")?;
        let until =
            Instant::now() + Duration::from_millis(ms.try_into().map_err(|_| "ERR timeout is negative")?);
        let is_of_all = !parse_either_option(args, ["all", "write"])
            .ok_or("ERR CLIENT PAUSE mode must be WRITE or ALL")?;
        let mut pause = self.pause.lock();
        let before = pause.filter(|(before, _)| Instant::now() < *before).unwrap_or((until, is_of_all));
        *pause = Some((until.max(before.0), is_of_all || before.1));
        self.is_attended.store(true, Ordering::Relaxed);
        Ok(())
    }

    pub(crate) fn unpause(&self) {
        *self.pause.lock() = None;
        self.unpaused.notify_waiters();
    }

    pub(crate) fn unblock(&self, args: &[Bytes]) -> Result<bool, String> {
        let is_error = parse_either_option(args, ["timeout", "error"])
            .ok_or("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR")?;
        let unblock = self.get(&args[0])?.and_then(|client| client.shown.lock().unblock.take());
        Ok(unblock.is_some_and(|unblock| unblock.send(is_error).is_ok()))
    }
}

/// Parses an optional second argument. Returns true for the second option, false for the first option or no
/// argument, and `None` for anything else.
fn parse_either_option(args: &[Bytes], options: [&str; 2]) -> Option<bool> {
    match args {
        [_] => Some(false),
        [_, word] => options
            .iter()
            .position(|option| word.eq_ignore_ascii_case(option.as_bytes()))
            .map(|place| place == 1),
        _ => None,
    }
}

impl Service<Resp> {
    /// Formats a client's line of `CLIENT LIST`. Redis's buffer sizes do not apply to a slave and are 0, but
    /// client libraries expect the fields.
    pub(super) fn client_line(&self, client: &Client) -> String {
        let is_monitor = self.common.clients.is_monitor(client.id);
        let ClientDetails {
            name,
            library,
            user,
            database,
            is_resp3,
            topics,
            queued,
            last,
            unblock,
            redirect,
        } = &*client.shown.lock();
        let ((command, used), [channels, shards, patterns]) =
            (last.unwrap_or(("NULL", client.since)), topics);
        let is_blocked = unblock.as_ref().is_some_and(|unblock| !unblock.is_closed());
        let flags = [is_monitor, *topics != [0; 3], queued.is_some(), is_blocked, redirect.is_some()];
        let flags: String = "OPxbt".chars().zip(flags).filter_map(|(flag, is)| is.then_some(flag)).collect();
        format!(
            "id={} addr={} laddr={} fd=-1 name={} age={} idle={} flags={} db={database} sub={channels} \
             psub={patterns} ssub={shards} multi={} qbuf=0 qbuf-free=0 argv-mem=0 multi-mem=0 rbs=0 rbp=0 obl=0 \
             oll=0 omem=0 tot-mem=0 events=r cmd={command} user={} redir={} resp={} lib-name={} lib-ver={} \
             tot-net-in={} tot-net-out={} tot-cmds={}\n",
            client.id,
            client.address,
            self.listen,
            String::from_utf8_lossy(name),
            client.since.elapsed().as_secs(),
            used.elapsed().as_secs(),
            if flags.is_empty() { "N" } else { &flags },
            queued.map_or(-1, |queued| queued as i64),
            user.as_deref().unwrap_or(DEFAULT),
            redirect.map_or(-1, |id| id as i64),
            2 + u8::from(*is_resp3),
            String::from_utf8_lossy(&library[0]),
            String::from_utf8_lossy(&library[1]),
            client.totals.bytes_read.load(Ordering::Relaxed),
            client.totals.bytes_written.load(Ordering::Relaxed),
            client.totals.commands.load(Ordering::Relaxed),
        )
    }

    /// Returns the clients that match all filters of `CLIENT KILL` or `CLIENT LIST`. `asker` is left out,
    /// unless a filter says otherwise.
    fn matching_clients(&self, conditions: &[Bytes], asker: Option<u64>) -> Result<Vec<Arc<Client>>, String> {
        let mut skips_self = true;
        let mut all: Vec<_> = self.common.clients.all.lock().values().cloned().collect();
        for pair in conditions.chunks(2) {
            let [name, value] = pair else { return Err(SYNTAX.into()) };
            match (&name.to_ascii_lowercase()[..], &value.to_ascii_lowercase()[..]) {
                (b"id", id) => {
                    let id = parse_exact(id)
                        .filter(|id| *id > 0)
                        .ok_or("ERR client-id should be greater than 0")?;
                    all.retain(|client| client.id == id as u64);
                }
                (b"addr", _) => all.retain(|client| *value == client.address),
                (b"laddr", _) => all.retain(|_| *value == self.listen),
                (b"user", _) => {
                    all.retain(|client| *value == client.shown.lock().user.as_deref().unwrap_or(DEFAULT))
                }
                (b"type", kind @ (b"normal" | b"pubsub")) => {
                    all.retain(|client| (client.shown.lock().topics == [0; 3]) == (kind == b"normal"))
                }
                (b"type", b"master" | b"replica" | b"slave") => all.clear(),
                (b"type", _) => return Err(format!("ERR Unknown client type '{}'", value.escape_ascii())),
                (b"maxage", age) => {
                    let age_s = parse_exact(age).ok_or("ERR maxage is not an integer or out of range")?;
                    let age_s = u64::try_from(age_s).ok().filter(|age_s| *age_s > 0);
                    let age_s = age_s.ok_or("ERR maxage should be greater than 0")?;
                    all.retain(|client| client.since.elapsed().as_secs() >= age_s);
                }
                (b"skipme", is @ (b"yes" | b"no")) => skips_self = is == b"yes",
                _ => return Err(SYNTAX.into()),
            }
        }
        all.retain(|client| !skips_self || Some(client.id) != asker);
        Ok(all)
    }

    pub(super) fn list_clients(&self, args: &[Bytes]) -> Result<Findings, String> {
        let all = match args {
            [first, ids @ ..] if first.eq_ignore_ascii_case(b"id") => ids
                .iter()
                .filter_map(|id| self.common.clients.get(id).transpose())
                .collect::<Result<_, _>>()?,
            _ => self.matching_clients(args, None)?,
        };
        let mut lines = String::new();
        for client in &all {
            lines += &self.client_line(client);
            // Client names can be long, and the command can repeat an id many times.
            if lines.len() > ANSWER_MAX_BYTES {
                break;
            }
        }
        Ok(Findings { count: all.len(), lines, ..Findings::default() })
    }

    pub(super) fn kill_clients(&self, args: &[Bytes], asker: u64) -> Result<Findings, String> {
        let all = match args {
            [address] => self.matching_clients(&["addr".into(), address.clone()], None)?,
            _ => self.matching_clients(args, Some(asker))?,
        };
        all.iter().for_each(|client| self.common.clients.remove(client.id));
        // The asker gets its reply first.
        all.iter().filter(|client| client.id != asker).for_each(|client| client.killed.notify_one());
        let has_killed_asker = all.iter().any(|client| client.id == asker);
        Ok(Findings { count: all.len(), has_killed_asker, ..Findings::default() })
    }

    /// Returns the commands since the last call for this client, if it is connected to another pair.
    pub(super) fn lines_for_monitor(&self, id: u64, databases: u32) -> Result<Findings, String> {
        let (clients, mut findings) = (&self.common.clients, Findings::default());
        if clients.all.lock().contains_key(&id) {
            return Ok(findings);
        }
        clients.is_attended.store(true, Ordering::Relaxed);
        let inbox = {
            let mut monitors = clients.monitors.lock();
            let new =
                || Monitor { databases, inbox: Arc::new(Inbox::new(self.memory.share())), expires_at: None };
            let monitor = monitors.entry(id).or_insert_with(new);
            monitor.expires_at = Some(Instant::now() + MONITOR_KEPT);
            monitor.inbox.clone()
        };
        while findings.lines.len() < ANSWER_MAX_BYTES {
            let items = inbox.take().ok_or("ERR another pair has had no room for the commands")?;
            if items.is_empty() {
                break;
            }
            for item in items {
                let PushItem::Command(line) = item else { continue };
                findings.lines += &String::from_utf8_lossy(&line);
                findings.lines.push('\n');
            }
        }
        Ok(findings)
    }
}

impl Resp {
    pub(super) fn inbox_of(&self, client: &Client) -> Arc<Inbox> {
        let inbox = client.inbox.get_or_init(|| Arc::new(Inbox::new(self.service.memory.share()))).clone();
        client.has_inbox.notify_one();
        inbox
    }

    pub(super) fn is_monitored(&self) -> bool {
        let clients = &self.service.common.clients;
        clients.is_attended.load(Ordering::Relaxed) && !clients.monitors.lock().is_empty()
    }

    pub(super) fn feed_monitors(&self, name: &str, args: &[Bytes]) {
        if self.is_monitored() && !commands_in("admin").is_some_and(|admin| admin.contains(name)) {
            self.write_to_monitors(&self.client.address, name, args);
        }
    }

    /// Sends the commands that a script has called to the `MONITOR` clients. The script's answer lists them
    /// only if the slave asked for a trace, which it does while a client is monitoring.
    pub(super) fn feed_monitors_script(&self, answer: &Value) {
        for args in Script::trace(answer) {
            self.write_to_monitors("lua", dkc_resp::whole_name(&args), &args);
        }
    }

    fn write_to_monitors(&self, source: &str, name: &str, args: &[Bytes]) {
        let (clients, now_ms) = (&self.service.common.clients, of_servers::now_ms());
        let mut line = format!("{}.{:03}000 [{} {source}]", now_ms / 1000, now_ms % 1000, self.database);
        for (place, word) in args.iter().enumerate() {
            let Some(available) = MONITORED_MAX_BYTES.checked_sub(line.len()) else { break };
            let word = if place > 0 && matches!(name, "auth" | "hello") {
                b"(redacted)"
            } else {
                &word[..word.len().min(available)]
            };
            // Writing into a string cannot fail.
            let _ = write!(line, " \"{}\"", word.escape_ascii().to_string().replace("\\'", "'"));
        }
        let line = Bytes::from(line);
        let (mut monitors, now) = (clients.monitors.lock(), Instant::now());
        monitors.retain(|_, monitor| monitor.expires_at.is_none_or(|at| now < at));
        for monitor in monitors.values().filter(|monitor| monitor.databases >> self.database & 1 == 1) {
            monitor.inbox.put(PushItem::Command(line.clone()));
        }
    }
}
