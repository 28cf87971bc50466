//! Tests the detection of rolled-back data directories, and the lineage file.

use super::*;

fn node(n: u32) -> NodeUuid {
    format!("22222222-2222-4222-8222-{n:012}").parse().unwrap()
}

/// A server with its directory and the end of its log.
#[derive(Clone, Default)]
struct Server {
    lineage: Lineage,
    end: u64,
}

impl Server {
    fn start(&mut self, id: u64) {
        self.lineage.begin(id, LogEnd(self.end));
    }

    /// Reports to another server, and checks that server's previous record of this one.
    fn report_to(&self, other: &mut Server) -> Result<(), RollbackEvidence> {
        let remembered = other.lineage.remembered(node(1));
        other.lineage.hear(node(1), &self.lineage.tell(LogEnd(self.end)));
        remembered.map_or(Ok(()), |mark| self.lineage.check(&mark, LogEnd(self.end)))
    }
}

fn started() -> (Server, Server) {
    let (mut one, mut other) = (Server { end: 100, ..Server::default() }, Server::default());
    one.start(7);
    one.report_to(&mut other).unwrap();
    (one, other)
}

#[test]
fn a_server_that_was_not_rolled_back_is_never_refused() {
    let (mut one, mut other) = started();
    for id in 0..3 * RUNS_MAX as u64 {
        one.end += id % 3;
        if id % 5 > 0 {
            one.report_to(&mut other).unwrap();
        }
        one.start(1000 + id);
    }
    one.report_to(&mut other).unwrap();
    // Also check against a server with a very old record, and against a server with no record.
    let (_, mut absent) = started();
    one.report_to(&mut absent).unwrap();
    one.report_to(&mut Server::default()).unwrap();
}

#[test]
fn an_old_copy_of_a_data_directory_is_detected_by_an_unknown_run_or_a_shorter_log() {
    let (mut one, mut other) = started();
    let copy = one.clone();
    one.end = 130;
    one.report_to(&mut other).unwrap();
    let mut rolled_back = copy.clone();
    rolled_back.start(8);
    assert_eq!(
        rolled_back.report_to(&mut other),
        Err(RollbackEvidence::Shorter { number: 1, end: 130, here: 100 })
    );
    // The rollback is still detected after the new run has written past the recorded position.
    rolled_back.end = 500;
    assert_eq!(
        rolled_back.report_to(&mut other),
        Err(RollbackEvidence::Shorter { number: 1, end: 130, here: 100 })
    );
    rolled_back.start(9);
    assert_eq!(
        rolled_back.report_to(&mut other),
        Err(RollbackEvidence::Shorter { number: 1, end: 130, here: 100 })
    );

    one.start(10);
    one.report_to(&mut other).unwrap();
    let mut rolled_back = copy;
    rolled_back.end = 500;
    rolled_back.start(11);
    assert_eq!(rolled_back.report_to(&mut other), Err(RollbackEvidence::Unknown(2)));
    // The original directory is still accepted.
    one.report_to(&mut other).unwrap();
}

#[test]
fn a_virtual_machine_that_is_rolled_back_while_running_is_refused() {
    let (mut one, mut other) = started();
    let mut snapshot = one.clone();
    one.end = 130;
    one.report_to(&mut other).unwrap();
    assert_eq!(
        snapshot.report_to(&mut other),
        Err(RollbackEvidence::Shorter { number: 1, end: 130, here: 100 })
    );
    snapshot.end = 130;
    snapshot.report_to(&mut other).unwrap();
}

#[test]
fn a_directory_without_a_history_is_refused_if_peers_remember_one() {
    let (_, mut other) = started();
    let mut wiped = Server::default();
    assert_eq!(wiped.report_to(&mut other), Err(RollbackEvidence::Unknown(1)));
    wiped.start(8);
    assert_eq!(wiped.report_to(&mut other), Err(RollbackEvidence::Unknown(1)));
}

#[test]
fn a_cluster_rolled_back_as_a_whole_to_one_moment_is_accepted() {
    let (mut one, mut other) = started();
    let copies = (one.clone(), other.clone());
    one.end = 130;
    one.start(8);
    one.report_to(&mut other).unwrap();
    let (mut one, mut other) = copies;
    one.start(9);
    one.report_to(&mut other).unwrap();
}

#[test]
fn older_or_foreign_reports_change_nothing() {
    let (mut one, mut other) = started();
    let late = one.lineage.tell(LogEnd(99));
    one.end = 130;
    assert_eq!(other.lineage.hear(node(1), &one.lineage.tell(LogEnd(130))), ReportOutcome::Further);
    assert_eq!(other.lineage.hear(node(1), &one.lineage.tell(LogEnd(130))), ReportOutcome::Nothing);
    assert_eq!(other.lineage.hear(node(1), &late), ReportOutcome::Nothing);
    one.start(8);
    assert_eq!(other.lineage.hear(node(1), &one.lineage.tell(LogEnd(130))), ReportOutcome::NewRun);
    assert_eq!(other.lineage.hear(node(1), &late), ReportOutcome::Nothing);
    assert_eq!(
        other.lineage.hear(node(1), &LineageReport { runs: Vec::new(), end: LogEnd(900) }),
        ReportOutcome::Nothing
    );
    assert_eq!(other.lineage.remembered(node(1)), Some(RunMark { number: 2, id: 8, end: LogEnd(130) }));
    other.lineage.retain(|one| one != node(1));
    assert_eq!(other.lineage.remembered(node(1)), None);
}

#[test]
fn the_file_round_trips_and_other_content_is_refused() {
    let (mut one, other) = started();
    one.start(0xffff_0000_1234_5678);
    for lineage in [Lineage::default(), one.lineage, other.lineage] {
        let text = lineage.render();
        assert_eq!(Lineage::parse(&text), Ok(lineage));
        for length in 0..text.len() {
            assert!(Lineage::parse(&text[..length]).is_err(), "cut at {length}");
        }
        for at in 0..text.len() {
            let mut bytes = text.clone().into_bytes();
            bytes[at] ^= 1;
            let flipped = String::from_utf8(bytes).unwrap();
            assert!(Lineage::parse(&flipped).is_err(), "flipped at {at}");
        }
    }
    let later = Lineage::parse("dkcd lineage 2\n");
    assert_eq!(later, Err(BadLineage::Version { found: "2".into() }));
}

#[test]
fn messages_round_trip_and_truncated_ones_are_refused() {
    let (one, other) = started();
    let bytes = one.lineage.tell(LogEnd(130)).encode();
    assert_eq!(LineageReport::decode(&bytes).unwrap(), one.lineage.tell(LogEnd(130)));
    for length in 0..bytes.len() {
        assert!(LineageReport::decode(&bytes[..length]).is_err(), "cut at {length}");
    }
    for mark in [None, other.lineage.remembered(node(1))] {
        let bytes = RunMark::encode_answer(mark);
        assert_eq!(RunMark::decode_answer(&bytes).unwrap(), mark);
        assert!(RunMark::decode_answer(&bytes[..bytes.len() - 1]).is_err());
    }
}
