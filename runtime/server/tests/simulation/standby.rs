//! Runs a primary, a standby and a reader of the change feed. Both clusters suffer every fault, split their
//! tablets and move them, and the link between them breaks.
//!
//! Each writer creates a *chain* of keys, one after the other and in any tablet. Every state that the primary
//! really had therefore holds a prefix of each chain. Before each key, the writer increments a counter, and
//! the key's value is the result.
//!
//! Some seeds also run transfers between accounts, of which the standby must never show a part (N5).

use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;

use dkc_cluster::feed::{FeedReply, FeedRequest, Order, Pairing};
use dkc_cluster::token::{JoinToken, Secret, TokenId};
use dkc_kv::change::{Change, Edit};
use dkc_kv::{Command, Expiry, Read, Reply, StoreMode, Write};
use dkc_platform::simulation::{self, Mutant, world};
use futures::future::join_all;
use tokio::time::{Instant, sleep};

use crate::accounts::{self, Accounts};
use crate::clients::{Client, key, number_of, pause};
use crate::cluster::Cluster;
use crate::feed::{ask, changes};
use crate::leases::seeds_with;
use crate::record::Record;
use crate::{checkers, faults, healing, number, operators};

const SEEDS: u64 = 25;
/// The number of seeds within which a mutant must be detected.
const MUTANT_SEEDS_MAX: u64 = 200;
/// One in this many seeds also runs transfers.
const TRANSFERS_EVERY: u64 = 3;
const CHAINS: u32 = 2;
/// The keys of chain N have the numbers from `(N + 1) * CHAIN_KEYS` on. Its counter is the key N.
const CHAIN_KEYS: u32 = 1_000_000;
const FAULTS_FOR: Duration = Duration::from_secs(10);
const SLOW_LINK_MAX_MS: u64 = 40;
const ORDER_MAX: Duration = Duration::from_secs(180);
/// The standby's hosts have the numbers after this one.
const SECOND_SITE: u32 = 100;
/// A cluster never uses more hosts than this.
const HOSTS_MAX: u32 = 16;

#[derive(Default)]
struct Run {
    /// For each chain, the number of its acknowledged keys.
    acknowledged: [Cell<u32>; CHAINS as usize],
    is_over: Cell<bool>,
    is_promoted: Cell<bool>,
    record: Record,
}

fn link(chain: u32, index: u32) -> u32 {
    (chain + 1) * CHAIN_KEYS + index
}

/// Returns the number and the value of a changed key, unless a transfer has changed it.
fn chain_change(change: Change) -> Option<(u32, u64)> {
    match change {
        Change::Key(key, _) if key.namespace == accounts::namespace() => None,
        Change::Key(key, Edit::String(_, value)) => {
            Some((number_of(&key.bytes["key".len()..]) as u32, number_of(&value)))
        }
        other => panic!("{other:?}"),
    }
}

/// Repeats an order until it is carried out.
async fn order(cluster: &Cluster, order: Order) -> Result<(), String> {
    let (mut number, mut reply, until) = (world().draw(u64::MAX), None, Instant::now() + ORDER_MAX);
    while Instant::now() < until {
        reply = ask(cluster, FeedRequest::Order(number, order.clone())).await;
        match reply {
            Some(FeedReply::Done) => return Ok(()),
            // Every new order interrupts a comparison.
            Some(FeedReply::Refused(_)) => {
                number = world().draw(u64::MAX);
                sleep(Duration::from_secs(10)).await;
            }
            _ => {}
        }
        pause(500).await;
    }
    let statuses: Vec<_> =
        cluster.running().iter().filter_map(|it| it.server()?.standby().status()).collect();
    Err(format!("an order was not carried out: {reply:?}, {statuses:?}"))
}

fn pairing(partner: &Cluster) -> Pairing {
    let (first, id) = (partner.initial_members[0].number.0, TokenId(partner.id.0));
    let servers =
        (first..first + HOSTS_MAX).map(|number| format!("host{number}:8020").parse().expect("an address"));
    let token = JoinToken {
        cluster: partner.id,
        id,
        secret: Secret(Default::default()),
        authorities: Vec::new(),
        servers: servers.collect(),
    };
    Pairing { name: "partner".parse().expect("a name"), token, accepts: id }
}

impl Run {
    fn violate(&self, text: String) {
        self.record.violate(text);
    }

    /// Extends a chain until the run is over. It outlasts a fence, because the primary may resume writes.
    async fn write(&self, client: &Client, chain: u32) {
        let store = |number, value: u64| Write::Store {
            key: key(number),
            mode: StoreMode::Add,
            flags: 0,
            expiry: Expiry::Never,
            value: value.to_string().into(),
        };
        let repeat = async |write: Write| {
            while !self.is_over.get() {
                match client.execute(Command::Write(write.clone())).await {
                    Ok(reply) => return Some(reply),
                    Err(_) => pause(50).await,
                }
            }
            None
        };
        repeat(store(chain, 0)).await;
        let acknowledged = &self.acknowledged[chain as usize];
        while let Some(Reply::Number { value, .. }) =
            repeat(Write::Increment { key: key(chain), by: 1, is_decrement: false }).await
            && repeat(store(link(chain, acknowledged.get()), value)).await.is_some()
        {
            acknowledged.set(acknowledged.get() + 1);
            pause(10).await;
        }
    }

    /// Reads the feed, and checks the state at each marker (C1 and C2).
    async fn follow(&self, cluster: &Cluster) {
        let counts = || self.acknowledged.each_ref().map(Cell::get);
        let (mut reached, mut seen, mut unseen) = (None, BTreeMap::new(), counts());
        while !self.is_over.get() {
            pause(300).await;
            let before = counts();
            let Some(FeedReply::Marker(marker, _)) = ask(cluster, FeedRequest::Mark(None)).await else {
                continue;
            };
            let after = counts();
            match changes(cluster, &self.record, reached.as_ref(), &marker.position).await {
                None => continue,
                Some(None) => {
                    self.record.count("gaps");
                    // The key that was being written may be on either side of the marker.
                    (seen, unseen) = (BTreeMap::new(), after.map(|count| count + 1));
                }
                Some(Some(changes)) => {
                    self.record.count("markers");
                    seen.extend(changes.into_iter().filter_map(chain_change));
                    (0..CHAINS).for_each(|chain| {
                        self.check(&seen, chain, unseen[chain as usize], before[chain as usize])
                    });
                }
            }
            reached = Some(marker.position);
        }
    }

    /// Runs transfers on the primary, and checks the sum on the standby. After the promotion, the standby
    /// must have every acknowledged transfer exactly once.
    async fn transfer(&self, writer: &Client, reader: &Client) -> Result<(), String> {
        let accounts = Accounts::new(&self.record);
        let writing = async {
            while !self.is_over.get() {
                accounts.transfer(writer).await;
                pause(60).await;
            }
        };
        let reading = async {
            while !self.is_over.get() {
                let balances = accounts.read_sum(reader).await.unwrap_or_default();
                if !self.is_promoted.get() && balances.iter().any(|balance| *balance != 0) {
                    self.record.count("sums on the standby");
                }
                pause(60).await;
            }
        };
        tokio::join!(biased; writing, reading);
        accounts.audit(reader).await
    }

    /// Checks that a chain has no hole after its first `unseen` keys, has at least `least` keys, and fits its
    /// counter.
    fn check(&self, seen: &BTreeMap<u32, u64>, chain: u32, unseen: u32, least: u32) {
        let last = seen.range(link(chain, 0)..link(chain + 1, 0)).next_back();
        let length = last.map_or(0, |(number, _)| number - link(chain, 0) + 1).max(least);
        if let Some(index) = (unseen..length).find(|index| !seen.contains_key(&link(chain, *index))) {
            self.violate(format!("C1: key {index} of {length} in chain {chain} is missing at a marker"));
        }
        if last.zip(seen.get(&chain)).is_some_and(|((_, value), counter)| counter < value) {
            self.violate(format!("C2: the counter of chain {chain} is older than its last key"));
        }
    }

    /// Reads pairs of keys on the standby. Once a key is there, the one before it must be there too (C3).
    async fn read(&self, client: &Client, chain: u32) {
        let get =
            async |index| client.execute(Command::Read(Read::Get { key: key(link(chain, index)) })).await;
        let mut next = 1;
        while !self.is_over.get() {
            if let Ok(Reply::Record(_)) = get(next).await {
                self.record.count("reads of the standby");
                if matches!(get(next - 1).await, Ok(Reply::NotFound)) {
                    self.violate(format!(
                        "C3: the standby shows key {next} of chain {chain} without the one before"
                    ));
                }
                next += 1 + world().draw(8) as u32;
            } else {
                pause(8).await;
            }
        }
    }

    /// Checks that the promoted standby has every key that the primary has acknowledged (C4).
    async fn compare(&self, client: &Client) {
        for (chain, count) in (0..).zip(&self.acknowledged) {
            let get = |index| client.execute(Command::Read(Read::Get { key: key(link(chain, index)) }));
            let replies = join_all((0..count.get()).map(get)).await;
            if let Some((index, reply)) =
                replies.iter().enumerate().find(|(_, it)| !matches!(it, Ok(Reply::Record(_))))
            {
                self.violate(format!(
                    "C4: key {index} of {} in chain {chain} is lost: {reply:?}",
                    count.get()
                ));
            }
        }
    }

    async fn run_faults(&self, primary: &Cluster, standby: &Cluster) -> Result<(), String> {
        sleep(Duration::from_secs(1)).await;
        order(primary, Order::Pair(pairing(standby))).await?;
        order(standby, Order::Follow(pairing(primary), 0)).await?;
        let (record, until) = (&self.record, Instant::now() + FAULTS_FOR);
        let suffer = async |cluster: &Cluster| {
            tokio::join!(biased; faults::run(cluster, record, until), operators::run(cluster, record, until), operators::split(cluster, record, until));
            healing::repair(cluster).await;
            healing::settle(cluster, record).await
        };
        let promote = async {
            // Half of the promotions start amid the faults.
            pause(2 * FAULTS_FOR.as_millis() as u64).await;
            order(standby, Order::Promote).await?;
            self.is_promoted.set(true);
            sleep(Duration::from_secs(1)).await;
            Ok(())
        };
        let (one, other, (), promoted) = tokio::join!(biased; suffer(primary), suffer(standby), break_link(primary, standby, until), promote);
        one.and(other).and(promoted)
    }

    async fn play(&self, has_transfers: bool) -> Result<(), String> {
        let sizes = [1, 3, 3, 4];
        let size = || sizes[world().draw(sizes.len() as u64) as usize];
        let primary = Cluster::new(size(), 2 + world().draw(2) as u16, 0);
        let standby =
            Cluster::second(size(), 1 + world().draw(4) as u16, SECOND_SITE, primary.parameters.clone());
        primary.found().await?;
        standby.found().await?;
        let [writer, reader] = [(1, &primary), (2, &standby)]
            .map(|(number, it)| Client::new(number, it, it.initial_members.clone()));
        let fault_phase = async {
            let outcome = self.run_faults(&primary, &standby).await;
            self.is_over.set(true);
            outcome
        };
        let writing = join_all((0..CHAINS).map(|chain| self.write(&writer, chain)));
        let reading = join_all((0..CHAINS).map(|chain| self.read(&reader, chain)));
        let transfers = async { if has_transfers { self.transfer(&writer, &reader).await } else { Ok(()) } };
        let (promoted, .., audited) =
            tokio::join!(biased; fault_phase, writing, reading, self.follow(&primary), transfers);
        promoted.and(audited)?;
        healing::await_transactions(&primary, &self.record).await;
        healing::await_transactions(&standby, &self.record).await;
        self.compare(&reader).await;
        world().failure().map_or(Ok(()), Err)
    }
}

/// Writes the chains and follows the feed in one cluster whose only fault is that some links are slow. Its
/// servers then answer the request for a marker at different times. Returns whether a marker was wrong.
async fn a_marker_is_wrong_over_slow_links() -> bool {
    let (run, cluster) = (Run::default(), Cluster::new(3, 3, 0));
    cluster.found().await.expect("it is founded");
    let writer = Client::new(1, &cluster, cluster.initial_members.clone());
    let slowing = async {
        // The leaders have then spread over the servers.
        sleep(FAULTS_FOR / 2).await;
        for (from, to) in
            cluster.all().iter().flat_map(|from| cluster.all().into_iter().map(move |to| (from, to)))
        {
            if world().chance(40) {
                world().network().slow_down(from.host(), to.host(), SLOW_LINK_MAX_MS);
            }
        }
        sleep(FAULTS_FOR).await;
        run.is_over.set(true);
    };
    let writing = join_all((0..CHAINS).map(|chain| run.write(&writer, chain)));
    tokio::join!(biased; slowing, writing, run.follow(&cluster));
    dkc_raft::observe::take_applied();
    checkers::violations(&run.record).first().inspect(|violation| println!("{violation}")).is_some()
}

/// Cuts the network between the sites now and then, in one direction or in both.
async fn break_link(primary: &Cluster, standby: &Cluster, until: Instant) {
    while Instant::now() + Duration::from_secs(4) < until {
        pause(3_000).await;
        let directions = world().draw(3);
        for (one, other) in primary
            .all()
            .iter()
            .flat_map(|one| standby.all().into_iter().map(move |other| (one.clone(), other)))
        {
            for (direction, from, to) in [(0, &one, &other), (1, &other, &one)] {
                if directions != direction {
                    world().network().cut(from.host(), to.host());
                }
            }
        }
        pause(1_000).await;
        world().network().heal();
    }
}

/// Returns the first violation of a seed, and adds its events to `counts`.
fn violation(seed: u64, counts: &mut BTreeMap<&'static str, u64>) -> Option<String> {
    let run = std::rc::Rc::new(Run::default());
    let outcome = simulation::run(seed, || {
        let run = run.clone();
        async move { run.play(seed.is_multiple_of(TRANSFERS_EVERY)).await }
    });
    dkc_raft::observe::take_applied();
    run.record.counts.take().into_iter().for_each(|(text, count)| *counts.entry(text).or_default() += count);
    checkers::violations(&run.record).into_iter().next().or(outcome.err())
}

/// `PAIRS=n` runs that many seeds, starting at `FIRST`.
#[test]
fn markers_and_the_standby_show_only_states_that_the_primary_had() {
    crate::show_log();
    let (first, mut counts) = (number("FIRST").unwrap_or(1), BTreeMap::new());
    let seeds = first..first + number("PAIRS").unwrap_or(SEEDS);
    let failed: Vec<_> =
        seeds.filter_map(|seed| Some(format!("seed {seed}: {}", violation(seed, &mut counts)?))).collect();
    println!("{counts:?}");
    assert!(failed.is_empty(), "{}", failed.join("\n"));
    for event in ["markers", "gaps", "reads of the standby", "sums on the standby", "audits"] {
        assert!(counts.contains_key(event), "these seeds had no {event}");
    }
}

#[test]
fn a_marker_shows_one_moment_although_the_servers_answer_at_different_times() {
    assert_eq!(seeds_with(None, a_marker_is_wrong_over_slow_links), [0_u64; 0]);
    let detecting = seeds_with(Some(Mutant::MarkerTooEarly), a_marker_is_wrong_over_slow_links);
    println!("MarkerTooEarly: seeds {detecting:?}");
    assert!(!detecting.is_empty(), "MarkerTooEarly was not noticed");
}

#[test]
fn the_mutants_of_the_feed_and_the_standby_are_noticed() {
    use Mutant::{FeedReordered, FeedSkipsEntry, StandbyReadsWhileApplying, TwoPrimaries};
    for mutant in [FeedSkipsEntry, FeedReordered, TwoPrimaries, StandbyReadsWhileApplying] {
        Mutant::set_active(Some(mutant));
        let mut seeds = 1..=MUTANT_SEEDS_MAX;
        let detected = seeds.find_map(|seed| Some((seed, violation(seed, &mut BTreeMap::new())?)));
        Mutant::set_active(None);
        println!("{mutant:?}: {:?}", detected.unwrap_or_else(|| panic!("{mutant:?} was not noticed")));
    }
}
