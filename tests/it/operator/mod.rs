//! An operator's simulation on real loopback clusters. Sequences mix changing commands with accidents. After
//! each command, the cluster must reach the state that the check of its plan predicted (`forecast`). After
//! each step, the test acts on the shell's claims (`claims`, `backups`, `advice`).
//!
//! A failing test prints its seed and every command so far. The seed determines the steps and their targets,
//! but not their timing.

mod advice;
mod backups;
mod claims;
mod forecast;
mod keys;
mod placement;
mod programs;
mod sequence;
mod site;
mod steps;
mod view;

use sequence::Sequence;
use steps::Step::{self, *};

/// The length of a random sequence, unless `OPERATOR_STEPS` is set.
const STEPS_DEFAULT: u64 = 12;

#[test]
#[ignore = "needs much processor time"]
fn maintenance_and_backup_commands_do_what_they_predict_and_report() {
    let steps = [
        Backup,
        Backup,
        Prune,
        SameNamedClusterPrunes,
        Recreate,
        Stop,
        Deploy,
        Start,
        Grow,
        Detach,
        Attach,
        RestartRolling,
        Shrink,
    ];
    let sequence = Sequence::run(1, &steps);
    sequence.assert_applied(&["backup", "destroy", "deploy", "restore", "stop", "start", "restart"]);
    sequence.assert_applied(&["grow", "detach", "attach", "shrink"]);
}

#[test]
#[ignore = "needs much processor time"]
fn following_the_advice_after_failures_restores_a_healthy_cluster() {
    let steps =
        [LoseZone, Kill, RestartOne, Start, LoseAllButOne, FewerReplicas, MoreReplicas, Replace, StopAll];
    Sequence::run(2, &steps).assert_applied(&["rescue", "recover", "grow", "apply", "replace", "stop"]);
}

/// `recover` refuses to run while a stopped server can restore the majority.
#[test]
fn a_stopped_server_is_started_before_a_lost_one_is_rescued() {
    Sequence::run(16, &[Kill, LoseZone]).assert_applied(&["start", "rescue"]);
}

/// No number of servers lets 4 replicas in three zones survive the loss of a zone.
#[test]
fn four_replicas_in_three_zones_are_advised_to_become_three() {
    let sequence = Sequence::run(4, &[Grow, MoreReplicas]);
    sequence.assert_applied(&["grow", "apply"]);
    assert_eq!((sequence.view.ring.replicas_wanted, sequence.view.members.len()), (3, 4));
}

/// The servers that bootstrap the new ring must be the present members, not the original ones.
#[test]
fn a_cluster_is_created_again_after_its_members_have_changed() {
    Sequence::run(3, &[Replace, Recreate]).assert_applied(&["replace", "destroy", "restore"]);
}

#[test]
#[ignore = "takes minutes for each seed; set OPERATOR_SEEDS, OPERATOR_FIRST and OPERATOR_STEPS"]
fn random_sequences_of_commands_do_what_they_predict_and_report() {
    let setting = |name: &str, default: u64| {
        std::env::var(name).map_or(default, |text| text.parse().unwrap_or_else(|_| panic!("{name}={text}")))
    };
    let (first, length) = (setting("OPERATOR_FIRST", 1), setting("OPERATOR_STEPS", STEPS_DEFAULT));
    for seed in first..first + setting("OPERATOR_SEEDS", 1) {
        let mut random = fastrand::Rng::with_seed(seed);
        let steps: Vec<Step> = (0..length).map(|_| Step::ALL[random.usize(..Step::ALL.len())]).collect();
        Sequence::run(seed, &steps);
    }
}
