//! Finds the primaries of the source, and reads their keys with ordinary commands.

use std::collections::BTreeMap;

use bytes::Bytes;
use dkc_base::ids::NodeAddress;
use dkc_base::ordering::{Gather, Order};
use dkc_base::text::{count, quoted};
use dkc_cluster::config::DATABASES;
use dkc_kv::rdb::file::{SavedKey, decode_dump};
use dkc_platform::clock::now_ms;
use dkc_resp::reply::ServerReply;
use dkc_resp::topology::{QUERIED_MAX, Topology, cluster_slot};

use super::health::Health;
use super::interface::{MigrateError, Options, SourceKey};
use super::link::{CONNECT_MAX, Link, refusal};
use crate::libraries::Libraries;

/// The most keys that one round trip reads. Their values wait in the source's memory, so a round trip has
/// fewer keys if the previous values were large.
const FETCH_KEYS: usize = 256;
const FETCH_BYTES: usize = 16 * 1024 * 1024;
const SCAN_COUNT: &[u8] = b"500";
/// The search for the primaries ends once it has tried this many Sentinels or cluster nodes.
const NODES_TRIED_MAX: usize = 20;

pub(crate) struct Source {
    /// The primaries, called *shards*, in the order of their first slots.
    shards: Vec<Shard>,
    /// The last slot of each range, with the index of its shard.
    pub layout: Vec<(u16, usize)>,
    /// Whether the source has `PEXPIRETIME`. Otherwise expiry times are derived from this machine's clock.
    pub has_exact_expiry: bool,
    /// The other Sentinels or cluster nodes.
    pub peers: Vec<NodeAddress>,
    /// The number of keys for the next round trip.
    fetch_keys: usize,
}

struct Shard {
    link: Link,
    database: u64,
}

/// A position in the replication stream of a shard.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Moment {
    pub shard: usize,
    pub offset: u64,
}

/// The state of one key at the source.
pub(crate) struct FetchedKey {
    pub key: SourceKey,
    /// `None` if the key does not exist.
    pub value: Option<SavedKey>,
    /// The value includes exactly the commands up to this moment.
    pub moment: Moment,
}

/// Asks a server for the primaries. A server that is neither a Sentinel nor in a cluster names itself.
fn query_topology(address: &NodeAddress, options: &Options) -> Result<Topology, MigrateError> {
    let mut link = Link::connect(address, options)?;
    link.timeout = CONNECT_MAX;
    match (&options.sentinel, &options.sentinel_password, &options.url.password) {
        (Some(_), Some(password), _) => link.log_in(None, password)?,
        // A Sentinel need not have the password of its master.
        (Some(_), None, Some(password)) => drop(link.log_in(options.url.user.as_deref(), password)),
        (None, _, Some(password)) => link.log_in(options.url.user.as_deref(), password)?,
        _ => {}
    }
    link.require(&[b"PING"])?;
    let queries = Topology::queries(options.sentinel.as_deref());
    let replies = queries.iter().map(|query| link.request(query)).collect::<Result<Vec<_>, _>>()?;
    match (Topology::of_replies(&replies, &address.host), &options.sentinel) {
        (Some(topology), _) => Ok(topology),
        (None, Some(name)) => {
            Err(MigrateError::Refused(format!("{address} is no Sentinel of a master named {name}")))
        }
        (None, None) => {
            let info = link.require(&[b"INFO", b"server"])?;
            let has_mode = |mode| info.text().unwrap_or_default().contains(mode);
            if has_mode("_mode:sentinel") {
                return Err(MigrateError::Refused(format!(
                    "{address} is a Sentinel; name its master with --sentinel"
                )));
            } else if has_mode("_mode:cluster") {
                return Err(MigrateError::Refused(format!(
                    "{address} does not list its slots; allow CLUSTER SLOTS"
                )));
            }
            let primaries = vec![(u16::MAX, address.clone())];
            Ok(Topology { epoch: 0, primaries, is_failing_over: false, peers: Vec::new() })
        }
    }
}

/// Asks several Sentinels or cluster nodes for the topology, and returns the newest answer. Peers that an
/// answer lists are asked too. A server that fails does not count towards [`QUERIED_MAX`].
fn newest_topology(options: &Options, peers: &[NodeAddress]) -> Result<Topology, MigrateError> {
    let mut waiting: Vec<NodeAddress> = options.url.addresses.iter().chain(peers).cloned().collect();
    let (mut queried, mut views, mut failure) = (Vec::new(), Vec::new(), None);
    while views.len() < QUERIED_MAX && queried.len() < NODES_TRIED_MAX {
        let first = queried.len();
        for address in &waiting {
            if queried.len() - first + views.len() < QUERIED_MAX && !queried.contains(address) {
                queried.push(address.clone());
            }
        }
        if queried.len() == first {
            break;
        }
        let answers: Vec<_> = std::thread::scope(|scope| {
            let threads: Vec<_> = queried[first..]
                .iter()
                .map(|address| scope.spawn(move || query_topology(address, options)))
                .collect();
            threads.into_iter().map(|thread| thread.join().expect("a query does not panic")).collect()
        });
        for answer in answers {
            match answer {
                Ok(view) => {
                    waiting.extend_from_slice(&view.peers);
                    views.push(view);
                }
                Err(error) => failure = failure.or(Some(error)),
            }
        }
    }
    match Topology::newest(views).ok_or(failure.unwrap_or(MigrateError::Stopped))? {
        Topology { is_failing_over: true, .. } => {
            Err(MigrateError::Temporary("the Sentinels are replacing their master".into()))
        }
        topology => Ok(topology),
    }
}

impl Source {
    /// Connects to all primaries. `peers` are the Sentinels or cluster nodes from an earlier attempt.
    pub(crate) fn connect(options: &Options, peers: &[NodeAddress]) -> Result<Source, MigrateError> {
        let Topology { mut primaries, peers, .. } = newest_topology(options, peers)?;
        primaries.order();
        let (mut shards, mut layout) = (Vec::<Shard>::new(), Vec::new());
        for (last_slot, address) in primaries {
            let index = shards.iter().position(|shard| shard.link.address == address).unwrap_or(shards.len());
            if index == shards.len() {
                shards.push(Shard { link: Link::open(&address, options)?, database: 0 });
            }
            layout.push((last_slot, index));
        }
        // Only a server that knows the command complains about its arguments.
        let probe = shards[0].link.request(&[b"PEXPIRETIME"])?;
        let has_exact_expiry = matches!(probe, ServerReply::Error(why) if why.contains("wrong number"));
        let mut source = Source { shards, layout, has_exact_expiry, peers, fetch_keys: 1 };
        source.health()?;
        Ok(source)
    }

    /// Returns the state of each shard. Fails if one is a replica that has lost its primary.
    pub(crate) fn health(&mut self) -> Result<Vec<Health>, MigrateError> {
        let health = |Shard { link, .. }: &mut Shard| {
            let ServerReply::Text(Some(info)) = link.require(&[b"INFO"])? else {
                return Err(refusal(&link.address, "an invalid reply to INFO"));
            };
            let mut health = Health::of_info(&String::from_utf8_lossy(&info))
                .map_err(|reason| MigrateError::Temporary(format!("{} {reason}", link.address)))?;
            health.history.address = link.address.to_string();
            Ok(health)
        };
        self.shards.iter_mut().map(health).collect()
    }

    pub(crate) fn addresses(&self) -> Vec<NodeAddress> {
        self.shards.iter().map(|shard| shard.link.address.clone()).collect()
    }

    fn shard_of(&self, key: &[u8]) -> usize {
        let slot = if self.shards.len() == 1 { 0 } else { cluster_slot(key) };
        self.layout[self.layout.partition_point(|(last, _)| *last < slot).min(self.layout.len() - 1)].1
    }

    /// Returns the number of keys in each database that has any.
    pub(crate) fn databases(&mut self) -> Result<BTreeMap<u64, u64>, MigrateError> {
        let mut all = BTreeMap::new();
        for (database, keys) in self.keyspaces()?.into_iter().flatten() {
            *all.entry(database).or_default() += keys;
        }
        Ok(all)
    }

    /// Like [`Source::databases`], but for each shard.
    pub(crate) fn keyspaces(&mut self) -> Result<Vec<BTreeMap<u64, u64>>, MigrateError> {
        let counts = |line: &str| {
            let (database, rest) = line.strip_prefix("db")?.split_once(":keys=")?;
            Some((database.parse().ok()?, rest.split(',').next()?.parse::<u64>().ok()?))
        };
        let mut all = Vec::new();
        for shard in &mut self.shards {
            let counted = shard.count_databases()?;
            let info = shard.link.require(&[b"INFO", b"keyspace"])?;
            // A slave omits the section while it cannot count, which must not look like an empty source.
            let Some(section) = info.text().filter(|text| text.contains("# Keyspace")) else {
                return Err(MigrateError::Temporary(format!(
                    "{} does not list its databases",
                    shard.link.address
                )));
            };
            let mut databases: BTreeMap<u64, u64> = section.lines().filter_map(counts).gather();
            databases.extend(counted);
            databases.retain(|_, keys| *keys > 0);
            all.push(databases);
        }
        Ok(all)
    }

    /// Returns why an application may still write to the source, or `None` if no other client is connected.
    /// Sentinels and replicas do not count.
    pub(crate) fn possible_writers(&mut self) -> Result<Option<String>, MigrateError> {
        if self.health()?.iter().any(|health| health.history.is_replica) {
            return Ok(Some("the source is a replica, which does not see the clients of its primary".into()));
        }
        let mut addresses = Vec::new();
        for Shard { link, .. } in &mut self.shards {
            let replies = (
                link.request(&[b"CLIENT", b"ID"])?,
                link.request(&[b"CLIENT", b"LIST", b"TYPE", b"normal"])?,
            );
            let (ServerReply::Integer(own_id), ServerReply::Text(Some(list))) = replies else {
                return Ok(Some(format!("{} does not list its clients", link.address)));
            };
            for line in String::from_utf8_lossy(&list).lines() {
                let field =
                    |name: &str| line.split(' ').find_map(|it| it.strip_prefix(name)).unwrap_or_default();
                if field("id=") != own_id.to_string() && !field("name=").starts_with("sentinel-") {
                    addresses.push(field("addr=").to_owned());
                }
            }
        }
        let others = count(addresses.len(), "other client");
        Ok(addresses.first().map(|first| format!("the source has {others}, such as {first}")))
    }

    /// Returns the memory that all shards use, or `None` if one does not tell.
    pub(crate) fn memory_bytes(&mut self) -> Result<Option<u64>, MigrateError> {
        let used = |shard: &mut Shard| {
            let info = shard.link.request(&[b"INFO", b"memory"])?;
            let mut lines = info.text().unwrap_or_default().lines();
            Ok(lines.find_map(|line| line.strip_prefix("used_memory:")?.parse::<u64>().ok()))
        };
        self.shards.iter_mut().map(used).sum()
    }

    /// Returns the function libraries, or the source's refusal to list them. A source without the command has
    /// none.
    pub(crate) fn libraries(&mut self) -> Result<Result<Libraries, String>, MigrateError> {
        let reply = self.shards[0].link.request(&[b"FUNCTION", b"LIST", b"WITHCODE"])?;
        if let ServerReply::Error(reason) = &reply
            && !reason.starts_with("ERR unknown command")
        {
            return Ok(Err(reason.clone()));
        }
        let mut libraries = Libraries::default();
        libraries.add(reply.items().iter().filter_map(|library| match library.field("library_code") {
            Some(ServerReply::Text(source)) => source.clone(),
            _ => None,
        }));
        Ok(Ok(libraries))
    }

    /// Returns the current end of each shard's replication stream.
    pub(crate) fn offsets(&mut self) -> Result<Vec<u64>, MigrateError> {
        let offset = |Shard { link, .. }: &mut Shard| {
            replication_offset(&link.require(&[b"ROLE"])?)
                .ok_or_else(|| refusal(&link.address, "no offset in ROLE"))
        };
        self.shards.iter_mut().map(offset).collect()
    }

    /// Returns a page of a database's keys, and the next cursor, which is `None` after the last page.
    pub(crate) fn scan(
        &mut self,
        shard: usize,
        database: u64,
        cursor: &str,
    ) -> Result<(Vec<Bytes>, Option<String>), MigrateError> {
        let link = self.shards[shard].select(database)?;
        let page = link.require(&[b"SCAN", cursor.as_bytes(), b"COUNT", SCAN_COUNT])?;
        let [next, keys] = page.items() else {
            return Err(refusal(&link.address, "an invalid page of SCAN"));
        };
        let name = |key: &ServerReply| if let ServerReply::Text(name) = key { name.clone() } else { None };
        Ok((
            keys.items().iter().filter_map(name).collect(),
            next.text().filter(|next| *next != "0").map(str::to_owned),
        ))
    }

    /// Reads keys with their values, and passes them to `visit` one by one. Without `needs_moments`, every
    /// offset is 0.
    pub(crate) fn fetch(
        &mut self,
        keys: impl IntoIterator<Item = SourceKey>,
        needs_moments: bool,
        visit: &mut dyn FnMut(FetchedKey) -> Result<(), MigrateError>,
    ) -> Result<(), MigrateError> {
        let mut groups: BTreeMap<(usize, u64), Vec<Bytes>> = BTreeMap::new();
        for (database, name) in keys {
            groups.entry((self.shard_of(&name), database)).or_default().push(name);
        }
        let ask_expiry: &[u8] = if self.has_exact_expiry { b"PEXPIRETIME" } else { b"PTTL" };
        for ((shard, database), names) in groups {
            let link = self.shards[shard].select(database)?;
            let mut rest = &names[..];
            while !rest.is_empty() {
                let names = rest.split_off(..self.fetch_keys.min(rest.len())).unwrap_or_default();
                self.fetch_keys = FETCH_KEYS.min(2 * self.fetch_keys);
                // Each key has a transaction of its own, because a cluster allows only one slot in it.
                let commands = |name| {
                    let mut all: Vec<Vec<&[u8]>> =
                        vec![vec![b"MULTI"], vec![b"DUMP", name], vec![ask_expiry, name]];
                    all.extend(needs_moments.then(|| vec![&b"ROLE"[..]]));
                    all.into_iter().chain([vec![&b"EXEC"[..]]]).map(|args| dkc_resp::command(&args))
                };
                link.send(&names.iter().flat_map(|name| commands(name)).collect::<Vec<_>>().concat())?;
                let epoch_ms = if self.has_exact_expiry { 0 } else { now_ms() };
                for name in names {
                    (0..3 + usize::from(needs_moments)).try_for_each(|_| link.ok_reply().map(drop))?;
                    let replies = link.ok_reply()?;
                    if let [ServerReply::Text(Some(payload)), ..] = replies.items() {
                        self.fetch_keys = self.fetch_keys.min(1 + FETCH_BYTES / (1 + payload.len()));
                    }
                    let key = (database, name.clone());
                    let value = decode_dumped_key(&replies, &key, epoch_ms)
                        .map_err(|reason| refusal(&link.address, &reason))?;
                    let offset = replies.items().get(2).and_then(replication_offset).unwrap_or(0);
                    visit(FetchedKey { key, value, moment: Moment { shard, offset } })?;
                }
            }
        }
        Ok(())
    }
}

impl Shard {
    /// Asks for the size of each database that a namespace can have, because some servers list only the
    /// selected one in `INFO`. Leaves out the databases for which the server refuses a command.
    fn count_databases(&mut self) -> Result<Vec<(u64, u64)>, MigrateError> {
        let select = |database: u64| dkc_resp::command(&[&b"SELECT"[..], database.to_string().as_bytes()]);
        let questions =
            (0..DATABASES.into()).flat_map(|it| [select(it), dkc_resp::command(&[&b"DBSIZE"[..]])]);
        self.link.send(&questions.collect::<Vec<_>>().concat())?;
        let mut counted = Vec::new();
        for database in 0..DATABASES.into() {
            let (selected, size) = (self.link.reply()?, self.link.reply()?);
            if !matches!(selected, ServerReply::Error(_)) {
                self.database = database;
                counted.extend(if let ServerReply::Integer(keys) = size {
                    Some((database, keys as u64))
                } else {
                    None
                });
            }
        }
        // `INFO` may describe only the selected database.
        self.select(0)?;
        Ok(counted)
    }

    fn select(&mut self, database: u64) -> Result<&mut Link, MigrateError> {
        if self.database != database {
            self.link.require(&[b"SELECT", database.to_string().as_bytes()])?;
            self.database = database;
        }
        Ok(&mut self.link)
    }
}

/// Reads the replication offset from the reply to `ROLE` of a primary or a replica.
fn replication_offset(role: &ServerReply) -> Option<u64> {
    match role.items() {
        [_, ServerReply::Integer(offset), _] | [_, _, _, _, ServerReply::Integer(offset)] => {
            (*offset).try_into().ok()
        }
        _ => None,
    }
}

/// Decodes the replies to `DUMP` and to the question for the expiry, which counts from `epoch_ms`.
fn decode_dumped_key(
    replies: &ServerReply,
    (database, key): &SourceKey,
    epoch_ms: u64,
) -> Result<Option<SavedKey>, String> {
    match replies.items() {
        [ServerReply::Text(None), ..] | [_, ServerReply::Integer(-2), ..] => Ok(None),
        [ServerReply::Text(Some(payload)), ServerReply::Integer(time), ..] => {
            let (content, field_expiries) =
                decode_dump(payload).map_err(|_| "a DUMP that dkc cannot read")?;
            let expires_at_ms = u64::try_from(*time).ok().map(|ms| epoch_ms + ms);
            Ok(Some(SavedKey {
                database: *database,
                key: key.clone(),
                content,
                expires_at_ms,
                field_expiries,
            }))
        }
        [ServerReply::Error(reason), ..] => Err(format!("{reason} (for the key {})", quoted(key))),
        _ => Err("an invalid reply to DUMP".into()),
    }
}

/// A scan of all shards and of some databases.
pub(crate) struct KeyScan {
    /// The shards and databases that remain, last one first.
    left: Vec<(usize, u64)>,
    cursor: Option<String>,
}

impl KeyScan {
    pub(crate) fn new(source: &Source, databases: impl Iterator<Item = u64>) -> KeyScan {
        let left =
            databases.flat_map(|database| (0..source.shards.len()).map(move |shard| (shard, database)));
        KeyScan { left: left.collect(), cursor: None }
    }

    /// Returns the next keys, or `None` at the end. A key may be returned more than once.
    pub(crate) fn next_page(&mut self, source: &mut Source) -> Result<Option<Vec<SourceKey>>, MigrateError> {
        let Some(&(shard, database)) = self.left.last() else { return Ok(None) };
        let (names, next) = source.scan(shard, database, self.cursor.as_deref().unwrap_or("0"))?;
        self.cursor = next;
        self.left.pop_if(|_| self.cursor.is_none());
        Ok(Some(names.into_iter().map(|name| (database, name)).collect()))
    }
}
