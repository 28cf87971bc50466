//! Tests a tablet whose namespace `default` is the twin of `{default}`. It is hidden while `OneSlot` serves.

use dkc_base::ids::{NodeId, TabletId};
use dkc_cluster::feed::feed_slots;
use dkc_cluster::ring::SlotId;
use dkc_kv::Key;
use dkc_kv::change::{Attributes, Change, Edit, Element, Kind};
use dkc_kv::events::KeyEvents;
use dkc_kv::layout::LayoutAction::{Apply, Configure, Flush, Set, Unlink};
use dkc_kv::layout::Serving::{Neither, OneSlot, Spread};
use dkc_kv::layout::{
    LayoutAction, LayoutReply, LayoutWrite, Moved, NamespaceSettings, Report, Serving, Twins,
};
use dkc_kv::quota::{Limit, Policy, Quota};
use dkc_kv::standby::{Mode, Settings, StandbyAction, StandbyWrite};

use super::*;
use crate::Split;
use crate::data_rows::DataRows;
use crate::removal::EXPIRE_PER_BATCH_MAX;

const DONE: LayoutReply = LayoutReply::Done(Vec::new());

fn twins() -> Twins {
    Twins::of(&Namespace::default()).unwrap()
}

fn order(action: LayoutAction) -> LayoutWrite {
    LayoutWrite {
        action,
        twins: twins(),
        epoch: 2,
        number: 0,
        slots: feed_slots(&ALL_SLOTS),
        versions_above: 0,
    }
}

fn moved(serving: Serving) -> Reply {
    Moved { twins: twins(), serving }.to_reply()
}

fn string(key: Key, expires_at_ms: Option<u64>) -> Change {
    Change::Key(key, Edit::String(Attributes { expires_at_ms, ..Attributes::default() }, "1".into()))
}

fn push(key: &'static str, is_new: bool, expires_at_ms: Option<u64>) -> Change {
    let elements = vec![Element::Insert(0, "v".into())];
    Change::Key(k(key), Edit::Collection { kind: Kind::List, is_new, expires_at_ms, elements })
}

impl Group {
    fn hidden() -> Group {
        let mut group = Group::with("");
        group.drive(Set(OneSlot));
        group
    }

    fn send_layout(&mut self, write: &LayoutWrite) -> LayoutReply {
        LayoutReply::of_reply(&self.write(Write::Layout(Box::new(write.clone())))).unwrap()
    }

    #[track_caller]
    fn drive(&mut self, action: LayoutAction) {
        assert_eq!(self.send_layout(&order(action)), DONE);
    }
}

#[test]
fn a_hidden_twin_refuses_reads_and_writes_and_has_no_quota() {
    let (mut group, namespace) = (Group::with("set a 1"), Namespace::default());
    let part = Read::Operations(Box::new(transaction("get a").with_step(TransactionStep::Read)));
    for serving in [OneSlot, Neither] {
        group.drive(Set(serving));
        for write in [plain("incr a"), script("a", "incr a"), script("a", "get a"), flush(0)] {
            assert_eq!(group.write(write), moved(serving));
        }
        assert_eq!(group.write(decide(decision(id(1)), "incr a")), moved(serving));
        assert_eq!(group.write(prepare(1, "incr a")), RESTART);
        let tablet = group.reopened().tablet;
        for read in
            [Read::Get { key: k("a") }, Read::Count { namespace: "default-15.settings".parse().unwrap() }]
        {
            assert_eq!(tablet.refusal_of_read(&read), Some(moved(serving)));
        }
        assert_eq!(tablet.refusal_of_read(&part), Some(RESTART));
        assert_eq!(tablet.refusal_of_read(&Read::Count { namespace: "default-16".parse().unwrap() }), None);
        assert!(tablet.plain_reader(&DataRows::new(namespace.clone()), 0).is_none());
        assert_eq!(
            tablet.usage(&Limit::new(&namespace, Quota::new(1, Policy::Lru), &Default::default())),
            None
        );
        assert_eq!(tablet.links().unwrap().twin_of(&namespace), Some(twins().one_slot));
    }
    group.drive(Unlink);
    assert_eq!(group.tablet.links().unwrap().twin_of(&namespace), None);
    assert_eq!(group.run("incr a"), numbers(&[2]));
    assert_eq!(group.send_layout(&LayoutWrite { epoch: 1, ..order(Set(OneSlot)) }), LayoutReply::Superseded);
}

#[test]
fn a_session_keeps_replies_and_moved_but_not_the_pause() {
    let mut group = Group::with("");
    let mut check = |serving, sequence, want: Reply| {
        group.drive(Set(serving));
        assert_eq!(
            group.apply_items(vec![item(7, sequence, 1, false, plain("incr a"))]),
            [Outcome::Reply(want)]
        );
    };
    check(Spread, 1, numbers(&[1]));
    check(Neither, 2, moved(Neither));
    check(OneSlot, 1, numbers(&[1]));
    check(OneSlot, 3, moved(OneSlot));
    check(Spread, 3, moved(OneSlot));
    check(Spread, 2, numbers(&[2]));
}

#[test]
fn a_pause_drains_prepared_parts_with_their_own_results() {
    let mut group = Group::with("set a 5");
    assert_eq!(group.write(prepare(1, "pexpireat a 1; incr a")), numbers(&[1, 1]));
    assert_eq!(group.send_layout(&order(Set(Neither))), LayoutReply::Draining);
    assert_eq!(group.write(resolve(1, true)), Reply::Done);
    group.drive(Set(Neither));
    group.drive(Set(Spread));
    assert_eq!(group.run("incr a"), numbers(&[2]));
}

#[test]
fn copied_changes_apply_once_and_only_to_a_hidden_twin() {
    let mut group = Group::hidden();
    let first = LayoutWrite { number: 1, versions_above: 900, ..order(Apply(vec![push("l", true, None)])) };
    let second =
        LayoutWrite { number: 2, ..order(Apply(vec![push("absent", false, None), push("l", false, None)])) };
    assert_eq!(group.send_layout(&first), DONE);
    for _ in 0..2 {
        assert_eq!(group.send_layout(&second), LayoutReply::Done(vec![k("absent")]));
    }
    assert_eq!(group.send_layout(&first), LayoutReply::Superseded);
    group.drive(Set(Spread));
    for action in [first.action, Flush(Spread), Configure(Spread, Vec::new())] {
        assert!(matches!(group.send_layout(&order(action)), LayoutReply::Refused(_)));
    }
    assert_eq!(group.run("llen l"), numbers(&[2]));
    assert!(group.watching("l", "").watched.unwrap()[0].1 > 900);
}

#[test]
fn the_feed_carries_copied_changes() {
    let (mut group, change) = (Group::hidden(), string(k("a"), Some(1)));
    let items = vec![item(0, 0, 0, false, Write::Layout(Box::new(order(Apply(vec![change.clone()])))))];
    let batch = Batch { now_ms: 1000, epoch: 1, items };
    let (_, changes) = group.tablet.apply(&group.rows, &batch).unwrap();
    let capture = group.tablet.capture(&group.rows, &changes).unwrap();
    write_changes(&mut group.rows, changes);
    let captured = group.tablet.finish_capture(&group.rows, capture, 1 << 20).unwrap().unwrap();
    assert_eq!(Vec::from_iter(captured.iter().map(|it| it.decode().unwrap())), [change]);
}

#[test]
fn keys_of_a_hidden_twin_expire_only_once_it_serves_and_delay_no_others() {
    let mut group = Group::hidden();
    let count = EXPIRE_PER_BATCH_MAX as u64 + 10;
    let strings =
        (0..count).map(|number| string(Key { bytes: number.to_string().into(), ..k("") }, Some(1001)));
    group.drive(Apply(strings.chain([push("l", true, Some(1))]).collect()));
    group.write(logged(Operations::one(twins().one_slot, parse(words("set a 1 px 50")).unwrap())));
    group.pass(100);
    assert_eq!((group.tablet.counted().0, group.tablet.next_expiry_ms()), (count + 1, None));
    group.drive(Apply(vec![push("l", false, None)]));
    group.drive(Set(Spread));
    group.pass(1);
    group.pass(1);
    assert_eq!((group.run("llen l"), group.tablet.counted().0), (numbers(&[2]), 1));
}

#[test]
fn key_events_and_a_delayed_flush_start_when_the_twin_serves() {
    let mut group = Group::hidden();
    let events = KeyEvents::parse(b"KA", 0).unwrap();
    let settings = |namespace| vec![NamespaceSettings { namespace, events, flush_at_ms: 1001 }];
    let reported = |group: &Group| {
        Report::of_reply(&group.tablet.read(&group.rows, &Read::LayoutReport, 1).unwrap().unwrap())
            .unwrap()
            .settings
    };
    group.drive(Configure(Spread, settings(twins().one_slot)));
    group.pass(5);
    group.drive(Apply(vec![string(k("a"), None)]));
    assert_eq!(reported(&group), settings(twins().spread));
    group.drive(Set(Spread));
    assert_eq!((group.run("incr a"), group.tablet.take_published().len()), (numbers(&[1]), 1));
    group.drive(Set(OneSlot));
    group.drive(Flush(Spread));
    assert_eq!((reported(&group), group.tablet.counted().0), (Vec::new(), 0));
}

#[test]
fn a_standby_takes_links_and_a_split_passes_them_on() {
    let mut group = Group::with("");
    let action = StandbyAction::Set(Settings { mode: Mode::Following, ..Settings::default() });
    group.write(Write::Standby(Box::new(StandbyWrite { epoch: 1, slots: None, action })));
    group.drive(Set(OneSlot));
    assert!(matches!(group.send_layout(&order(Flush(Spread))), LayoutReply::Refused(_)));
    let split = Split { child: TabletId(1), first_slot: SlotId(100), epoch: 0, voters: vec![NodeId(1)] };
    let ((changes, child), mut rows) = (group.tablet.split(&split).unwrap(), Map::new());
    write_changes(&mut group.rows, changes);
    write_changes(&mut rows, child.rows);
    assert_eq!(open(&rows).refusal_of_read(&Read::Get { key: k("a") }), Some(moved(OneSlot)));
    assert_eq!(group.send_layout(&order(Set(Spread))), LayoutReply::OtherSlots);
}
