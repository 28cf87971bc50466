//! Tests reads that arrive together at a server with a slow disk.

use std::time::Duration;

use dkc_cluster::wire::Answer;
use dkc_kv::{Key, Read, Reply};
use dkc_platform::simulation;
use dkc_platform::simulation::task::spawn_in;
use dkc_platform::simulation::world;
use dkc_raft::{QueuedRead, ReplySender};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::Instant;

use crate::clients::key;
use crate::leases::{bootstrapped, leader, tablet_of, write_surely};

const COLD_READS: usize = 20;

#[test]
fn slow_disk_reads_delay_neither_cached_reads_nor_each_other() {
    simulation::run(1, || async {
        let cluster = bootstrapped().await;
        write_surely(&cluster.all(), "hot").await;
        let member = leader(&cluster.all()).await;
        world().disk(member.host()).set_slow_reads(true);
        let cold_keys = (0..COLD_READS).map(|number| Key { bytes: format!("cold{number}").into(), ..key(1) });
        let (mut reads, answers) = (Vec::new(), FuturesUnordered::new());
        for (index, key) in cold_keys.chain([key(1)]).enumerate() {
            let ((respond, answer), until) = (ReplySender::task(), Instant::now() + Duration::from_secs(2));
            reads.push(QueuedRead {
                read: Read::Get { key },
                epoch: 0,
                reply_is_bounded: true,
                witnessed_term: None,
                until,
                respond,
            });
            answers.push(async move { (index, answer.await.unwrap()) });
        }
        let group = tablet_of(&member).unwrap();
        drop(spawn_in(&member.process().unwrap(), async move { group.read(reads).await }));
        let answers: Vec<_> = answers.collect().await;
        assert!(matches!(answers[0], (COLD_READS, Answer::Reply(Reply::Record(_)))), "{answers:?}");
        assert!(answers[1..].iter().all(|(_, answer)| *answer == Answer::Reply(Reply::NotFound)));
        assert!(!answers[1..].is_sorted_by_key(|(index, _)| index), "the cold reads waited in turn");
    });
}
