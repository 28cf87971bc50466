//! Keeps each class of fault until `status` names it, and then waits until `status` reports nothing.

use std::time::{Duration, Instant};

use dkc_inventory::troubles::{Kind, Problem};
use serde_json::Value;

use crate::cluster::{Cluster, SERVERS};
use crate::faults::{Class, Fault, shape_network};
use crate::options::Options;
use crate::random::Chance;

const NAMED_WITHIN: Duration = Duration::from_secs(60);
/// `status` reports a restart for two minutes.
const GONE_WITHIN: Duration = Duration::from_secs(180);

/// Returns the kinds that name a class of fault. There are none for a fault that ends by itself at once.
fn kinds_of(class: Class) -> &'static [Kind] {
    use Kind::{DiskFull, DiskSlow, Isolated, LinkDown, LinkLossy, NodeHangs, NodeStopped, Unreachable};
    match class {
        Class::KillDaemon | Class::KillSlave => &[],
        Class::KillNode => &[NodeStopped],
        Class::PowerCut | Class::PowerCutAll => &[Unreachable],
        Class::Pause => &[NodeHangs, Unreachable],
        Class::Isolate | Class::OneWayPartition | Class::Bridge | Class::Split => &[Isolated, LinkDown],
        Class::Loss => &[LinkLossy],
        // A narrow link shows only while data waits for it, and this test writes nothing.
        Class::SlowLink => &[],
        Class::SlowDisk => &[DiskSlow],
        Class::FullDisk | Class::PowerCutOnFullDisk => &[DiskFull],
        Class::PartitionFromSlave => &[Kind::SlaveDisconnected],
    }
}

/// Returns the problems once they are as wanted, or else the last ones.
fn wait(
    cluster: &Cluster,
    limit: Duration,
    is_wanted: impl Fn(&[Problem]) -> bool,
) -> Result<Vec<Problem>, String> {
    let until = Instant::now() + limit;
    loop {
        let documents: Vec<Value> =
            serde_json::from_str(&cluster.lab.dkc("status -o json").stdout).expect("JSON");
        let lists = documents
            .iter()
            .filter_map(|it| serde_json::from_value::<Vec<Problem>>(it["troubles"].clone()).ok());
        let problems = Vec::from_iter(lists.flatten());
        if is_wanted(&problems) {
            return Ok(problems);
        } else if Instant::now() > until {
            return Err(format!("{:?}", Vec::from_iter(problems.iter().map(Problem::sentence))));
        }
        std::thread::sleep(Duration::from_secs(1));
    }
}

fn check(cluster: &Cluster, fault: &Fault) -> Result<String, String> {
    let number = SERVERS.iter().position(|host| *host == fault.hosts[0]).expect("a server");
    let is_of_others = matches!(fault.class, Class::Bridge | Class::PartitionFromSlave);
    let names = |problem: &Problem| {
        kinds_of(fault.class).contains(&problem.kind)
            && (is_of_others || problem.subject.contains(&format!("No.{number}")))
    };
    shape_network(cluster, std::slice::from_ref(fault)).and_then(|()| fault.begin(cluster))?;
    let begun = Instant::now();
    let named = wait(cluster, NAMED_WITHIN, |problems| problems.iter().any(names));
    let named_s = begun.elapsed().as_secs();
    shape_network(cluster, &[]).and_then(|()| fault.end(cluster))?;
    let ended = Instant::now();
    wait(cluster, GONE_WITHIN, <[_]>::is_empty)
        .map_err(|left| format!("these problems have stayed: {left}"))?;
    let named = named.map_err(|seen| format!("no problem has named No.{number}: {seen}"))?;
    let id = named.iter().find(|problem| names(problem)).map_or("", |problem| &problem.id);
    Ok(format!("{id} after {named_s} s, none {} s after its end", ended.elapsed().as_secs()))
}

/// Prints a line for each fault, and returns whether all have passed.
pub fn run(cluster: &Cluster, options: &Options) -> bool {
    if let Err(problems) = wait(cluster, GONE_WITHIN, <[_]>::is_empty) {
        println!("FAILED: the healthy cluster has problems: {problems}");
        return false;
    }
    let (mut chance, mut has_passed) = (Chance::new(options.seed, 1), true);
    for class in options.classes.iter().filter(|class| !kinds_of(**class).is_empty()) {
        let result = check(cluster, &Fault::draw(*class, cluster, &[], &mut chance));
        has_passed &= result.is_ok();
        println!("{}: {}", class.name(), result.unwrap_or_else(|reason| format!("FAILED: {reason}")));
    }
    has_passed
}
