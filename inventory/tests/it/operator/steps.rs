//! Chooses the commands and accidents of a sequence.

use dkc_cluster::config::Setting;
use dkc_cluster::ring::Node;
use dkc_inventory::edit::{self, Change, ModifyCluster};
use dkc_inventory::model::Inventory;
use fastrand::Rng;

use super::Violation;
use super::shell::Command;
use super::world::{HOSTS, LARGE_DISK, MIB, Power, RELEASES, World, host, name, node_name, versions};
use crate::lab;

fn run_line(world: &mut World, line: &str, release: &str) -> Result<(), Violation> {
    world.run(Command { line, release, dies_after: None }).map(drop)
}

/// Registers, deploys and starts a cluster of one to seven servers, and fills it.
pub fn create(world: &mut World, random: &mut Rng) -> Result<(), Violation> {
    let count = [1, 3, 3, 3, 4, 5, 5, 7][random.usize(..8)];
    let is_crowded = random.u8(..6) == 0;
    let address = |index| format!("{}:{}", host(if is_crowded { index / 2 } else { index }), 8000 + index);
    let mut request = lab::cluster_request("c0", &Vec::from_iter((0..count).map(address)).join(" "));
    request.replicas = Some([1, 2, 3, 3, 3, 3, 5][random.usize(..7)]);
    request.parameters.insert("quotas".into(), Setting::Text("default:5GB:lru".into()));
    let before = world.inventory.clone();
    world.inventory = edit::register_cluster(&before, &request, &mut || world.uuid()).unwrap().inventory;
    world.history.push(format!("register {count} servers with {:?} replicas", request.replicas));
    let release = RELEASES[random.usize(..3)];
    run_line(world, "deploy", release)?;
    run_line(world, "start cluster", release)?;
    (world.data_bytes, world.has_follower) = (random.u64(1..3000) * MIB, random.bool());
    Ok(())
}

pub fn step(world: &mut World, random: &mut Rng) -> Result<(), Violation> {
    match random.u8(..20) {
        0..5 => accident(world, random),
        5 => return register_same_named_cluster(world, random),
        _ => return command(world, random),
    }
    world.settle();
    Ok(())
}

fn some_numbers(world: &World, random: &mut Rng, most: usize) -> String {
    let mut servers = world.inventory.clusters[&name()].servers.clone();
    random.shuffle(&mut servers);
    servers.iter().take(random.usize(1..=most)).map(|server| format!(" --no {}", server.number)).collect()
}

fn command(world: &mut World, random: &mut Rng) -> Result<(), Violation> {
    let (one, few) = (some_numbers(world, random, 1), some_numbers(world, random, 2));
    let few_or_all = if random.bool() { few.as_str() } else { "" };
    let port = 9000 + world.history.len();
    let [new, other] =
        [(); 2].map(|()| format!("{}:{}", host(random.u32(..HOSTS)), port + 1000 * random.usize(..9)));
    let other = if other == new { String::new() } else { format!(" {other}") };
    let mut flag = |flag| if random.u8(..4) == 0 { flag } else { "" };
    let (quorum, tolerance, silent) =
        (flag(" --allow-no-quorum"), flag(" --allow-no-tolerance"), flag(" --allow-silent"));
    let line = match random.u8(..32) {
        0..3 => format!("stop cluster{few}{quorum}"),
        3 => format!("stop cluster{silent}"),
        4..7 => format!("start cluster{few_or_all}"),
        7 | 8 => format!("restart cluster{few_or_all}{quorum}"),
        9 => format!("restart cluster --rolling --at-once 3{few_or_all}{quorum}"),
        10 => format!("grow {new}{tolerance}"),
        11 => format!("grow {new}{other}{tolerance}"),
        12 => format!("shrink{few}{tolerance}"),
        13 | 14 => format!("replace{one} --address {new}{tolerance}"),
        15 => format!("detach{one}{tolerance}"),
        16 => format!("attach{one}{tolerance}"),
        17 => format!("ring {}{one}", ["servicein", "serviceout"][random.usize(..2)]),
        18 => ["ring abortmerge".into(), format!("rescue{one}")][random.usize(..2)].clone(),
        19 | 20 => "deploy".into(),
        21 => format!("upgrade{silent}"),
        22 => "upgrade --rollback".into(),
        23 | 24 => {
            edit_settings(world, random);
            format!("apply config{quorum}{silent}")
        }
        25 | 26 => {
            edit_settings(world, random);
            format!("apply FILE {new}{one}{silent}{tolerance}")
        }
        27 | 28 => format!("restore --into-live --keys {}", random.u32(1..3000)),
        29 => ["launch", "backup create"][random.usize(..2)].into(),
        30 => ["check --fix", "tls rotate", "tls rotate --ca"][random.usize(..3)].into(),
        _ => ["destroy cluster", "recover"][random.usize(..2)].into(),
    };
    let usual = world.running.values().next().filter(|_| !line.starts_with("upgrade") && random.u8(..3) > 0);
    let release = usual.cloned().unwrap_or(RELEASES[random.usize(..3)].into());
    let dies_after = (random.u8(..8) == 0 && !line.starts_with("recover")).then(|| random.usize(1..20));
    world.run(Command { line: &line, release: &release, dies_after }).map(drop)
}

/// Changes the number of replicas, a quota, a parameter that needs a restart, or a host's zone.
fn edit_settings(world: &mut World, random: &mut Rng) {
    let set = Default::default();
    let mut change = ModifyCluster {
        name: name(),
        replicas: None,
        tablets: None,
        config: Change::Keep,
        set,
        unset: Vec::new(),
    };
    match random.u8(..4) {
        0 => change.replicas = Some([1, 3, 5][random.usize(..3)]),
        1 => {
            _ = change
                .set
                .insert("quotas".into(), Setting::Text(format!("default:{}MB:lru", random.u32(1..3000))))
        }
        2 => _ = change.set.insert("memory_bytes".into(), (random.u64(512..4096) * MIB).into()),
        _ => {
            let (address, zone) = (host(random.u32(..5)), format!("z{}", random.u8(..4)));
            world.history.push(format!("modify host {address} --zone {zone}"));
            return world.inventory.hosts.get_mut(&address).unwrap().zone = Some(zone);
        }
    }
    world.history.push(format!("modify cluster: replicas {:?}, {:?}", change.replicas, change.set));
    if let Ok(edited) = edit::modify_cluster(&world.inventory, &change) {
        world.inventory = edited.inventory;
    }
}

pub fn accident(world: &mut World, random: &mut Rng) {
    let Some(victim): Option<Node> = random.choice(world.members()).cloned() else { return };
    let address = victim.address.host.clone();
    let switch = |world: &mut World, address, power| {
        world.kill_all(&address);
        let host = world.hosts.get_mut(&address).unwrap();
        host.power = if host.power == Power::Lost { Power::Lost } else { power };
    };
    let text = match random.u8(..11) {
        0 | 1 => {
            world.kill_all(&address);
            format!("the servers on {address} are killed")
        }
        2 | 3 => {
            let power = [Power::Off, Power::Lost][random.usize(..2)];
            switch(world, address.clone(), power);
            format!("{address} is {power:?}")
        }
        4 => {
            let zone = victim.zone.clone();
            let hosts =
                world.inventory.hosts.iter().filter(|(_, host)| host.zone.is_some() && host.zone == zone);
            let hosts: Vec<_> = hosts.map(|(address, _)| address.clone()).collect();
            hosts.into_iter().for_each(|address| switch(world, address, Power::Off));
            format!("the zone {zone:?} is off")
        }
        5 => {
            world.running.remove(&node_name(&victim));
            world.hosts.get_mut(&address).unwrap().facts.nodes.remove(&node_name(&victim));
            format!("No.{} loses its disk", victim.number)
        }
        6 => {
            let taken = world.free_bytes(&address).saturating_sub(random.u64(0..600) * MIB);
            world.hosts.get_mut(&address).unwrap().disk_bytes -= taken;
            format!("another program fills the disk of {address}")
        }
        7 | 8 => {
            let spares = world.hosts.values_mut().filter(|host| host.facts.nodes.is_empty());
            spares.for_each(|host| {
                host.disk_bytes = [LARGE_DISK, random.u64(100..3000) * MIB][random.usize(..2)]
            });
            "spare hosts get other disks".into()
        }
        _ => {
            // A cluster writes a newer format only when all its servers support it.
            let program =
                |member| world.running.get(&node_name(member)).map_or(1, |it| versions(it).state.newest);
            world.format = world.format.max(world.members().iter().map(program).min().unwrap_or(1));
            format!("the data has format {}", world.format)
        }
    };
    world.history.push(format!("accident: {text}"));
}

/// Another operator registers another cluster of the same name on the same hosts. None of that operator's
/// commands may touch this cluster.
fn register_same_named_cluster(world: &mut World, random: &mut Rng) -> Result<(), Violation> {
    let mut theirs: Inventory = world.inventory.clone();
    let cluster = theirs.clusters.get_mut(&name()).unwrap();
    cluster.id.0 = world.uuid();
    cluster
        .servers
        .iter_mut()
        .chain(&mut cluster.removed)
        .for_each(|server| server.node_uuid.0 = world.uuid());
    let one = some_numbers(world, random, 1);
    let lines = [
        "stop cluster",
        "restart cluster",
        "deploy",
        "upgrade",
        "destroy cluster",
        "apply config",
        "detach",
        "ring serviceout",
    ];
    let line = random.choice(lines).unwrap();
    let line =
        if line.starts_with(['r', 's']) || line == "detach" { format!("{line}{one}") } else { line.into() };
    world.history.push(format!("a namesake runs: {line}"));
    let command = Command { line: &line, release: RELEASES[2], dies_after: None };
    let Ok((_, plan)) = world.plan(&theirs, &world.observe(), command) else { return Ok(()) };
    let is_ours = |host, dir: &str| {
        world.hosts[host]
            .facts
            .nodes
            .iter()
            .any(|(node, view)| view.exists && dir.ends_with(&format!("/{node}")))
    };
    match plan.endpoints().iter().find(|endpoint| is_ours(&endpoint.host, &endpoint.dir)) {
        Some(endpoint) => Err(format!("Identity: the plan of another cluster uses {}", endpoint.dir)),
        None => Ok(()),
    }
}
