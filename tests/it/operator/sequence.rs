//! Runs one sequence of steps on a new cluster, and holds what the test knows about that cluster.

use std::collections::BTreeSet;

use super::backups::Backups;
use super::forecast::{Outcome, checked};
use super::keys::Keys;
use super::site::Site;
use super::steps::Step;
use super::view::View;

/// The texts with which a plan names the loss of keys.
const LOSSES: [&str; 2] = ["LOST: ", "all data in c0 is lost"];

pub struct Sequence {
    pub site: Site,
    /// The settled state after the last command or accident.
    pub view: View,
    /// Chooses the targets of the steps.
    pub random: fastrand::Rng,
    pub keys: Keys,
    pub backups: Backups,
    /// The states in which the claims about failures have been tested.
    pub tested_states: BTreeSet<String>,
    /// Whether a confirmed plan has named a loss since the keys were last read.
    is_loss_named: bool,
    batches: usize,
    /// The verbs of the commands that have carried out a plan.
    applied: BTreeSet<String>,
}

impl Sequence {
    /// Takes the steps, and then follows the shell's advice until the cluster is healthy.
    pub fn run(seed: u64, steps: &[Step]) -> Sequence {
        eprintln!("seed {seed}: {steps:?}");
        let site = Site::running();
        let mut it = Sequence {
            view: View::settled(&site),
            random: fastrand::Rng::with_seed(seed),
            keys: Keys::default(),
            backups: Backups::beside(&site),
            tested_states: BTreeSet::new(),
            is_loss_named: false,
            batches: 0,
            applied: BTreeSet::new(),
            site,
        };
        it.read_and_write();
        for (index, step) in steps.iter().enumerate() {
            eprintln!("seed {seed}, step {}: {step:?}", index + 1);
            it.take(*step);
            if !it.view.has_quorum() {
                it.follow_advice();
            }
            it.read_and_write();
            it.backups.restore_listed(&it.site);
            it.test_tolerance();
        }
        eprintln!("seed {seed}, after the last step");
        it.follow_advice();
        it.read_keys();
        it
    }

    /// Runs a changing command, and compares its result with its forecast.
    pub fn command(&mut self, line: &str) -> Outcome {
        let outcome = checked(&self.site, &mut self.view, line);
        if let Outcome::Done(Some(plan)) = &outcome {
            let names_loss = plan.impact.iter().any(|line| LOSSES.iter().any(|loss| line.contains(loss)));
            self.is_loss_named |= names_loss && plan.confirm.is_some();
            self.applied.extend(line.split(' ').next().map(String::from));
        }
        outcome
    }

    /// Compares the cluster's keys with the model. Keys may be missing only if a plan has named their loss.
    pub fn read_keys(&mut self) {
        let found = Keys::exported(&self.site.loopback);
        if std::mem::take(&mut self.is_loss_named) {
            self.keys.assert_includes(&found, "the cluster");
            self.keys = found;
        } else {
            self.keys.assert_equal(&found, "the cluster");
        }
    }

    pub fn read_and_write(&mut self) {
        self.read_keys();
        self.batches += 1;
        self.keys.write_batch(&self.site.loopback, &format!("batch{}", self.batches));
    }

    /// Asserts that commands with these verbs have changed something, and were not only refused.
    #[track_caller]
    pub fn assert_applied(&self, verbs: &[&str]) {
        for verb in verbs {
            assert!(self.applied.contains(*verb), "no {verb} was carried out, only {:?}", self.applied);
        }
    }
}
