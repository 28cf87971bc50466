//! Tests runs that are longer than a leader's queue, so that it answers only the first writes of a frame.
//! That also breaks chains of frames. Meanwhile leaders fail and tablets split.

use std::rc::Rc;
use std::time::Duration;

use dkc_base::mutant::Mutant;
use dkc_cluster::config::Parameters;
use tokio::time::Instant;

use crate::clients::{CLIENTS, Client, Clients};
use crate::cluster::Cluster;
use crate::record::Record;
use crate::scenario::{bootstrap, run_and_check};
use crate::{check_seeds, faults, healing, operators};

const SEEDS: u64 = 20;
/// The smallest valid `tablet_queue_max`.
const QUEUE_MAX: u32 = 16;
const STEPS_MAX: u64 = 4 * QUEUE_MAX as u64;
const FAULTS_FOR: Duration = Duration::from_secs(5);

async fn play(record: Rc<Record>) -> Result<(), String> {
    let cluster =
        Cluster::second(3, 1, 0, Parameters { tablet_queue_max: QUEUE_MAX, ..Parameters::default() });
    bootstrap(&cluster).await?;
    let clients: Vec<Client> =
        CLIENTS.map(|number| Client::new(number, &cluster, cluster.initial_members.clone())).collect();
    let (work, until) = (Clients::new(record.clone()), Instant::now() + FAULTS_FOR);
    let pipelines = futures::future::join_all(clients.iter().map(|it| work.send_pipelines(it, STEPS_MAX)));
    let fault_phase = async {
        tokio::join!(biased; faults::run(&cluster, &record, until), operators::split(&cluster, &record, until));
        healing::repair(&cluster).await;
        work.is_over.set(true);
    };
    tokio::join!(biased; pipelines, fault_phase);
    healing::settle(&cluster, &record).await?;
    work.read_pipelines(&clients[0]).await
}

#[test]
fn partly_answered_frames_keep_their_order() {
    let totals = check_seeds("partly_answered", SEEDS, |seed| run_and_check(seed, None, play));
    totals.expect(SEEDS, ["tablets split", "pipelined calls answered", "chained runs answered at once"]);
    for mutant in [Mutant::RestOfFrameReordered, Mutant::ChainIgnoresFailure, Mutant::ChainRetriedEarly] {
        let is_detected = |seed| {
            let run = run_and_check(seed, Some(mutant), play);
            run.violations.iter().any(|violation| violation.starts_with("O1: "))
        };
        assert!((1..=SEEDS).any(is_detected), "{mutant:?} was not noticed");
    }
}
