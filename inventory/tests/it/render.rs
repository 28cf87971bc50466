//! Tests the files that are written to hosts. The daemon's own parser must accept the configuration, and
//! units must have the right settings.

use dkc_base::ids::SlaveId;
use dkc_cluster::config::{NodeConfig, Pair, Parameters, Protocol, Role, Setting, SlaveRole};
use dkc_inventory::model::NodeName;
use dkc_inventory::observed::ServiceManager;
use dkc_inventory::render;

use crate::lab::three_servers;

#[test]
fn the_daemon_parses_every_rendered_configuration_unchanged() {
    let inventory = three_servers();
    for node in inventory.node_names() {
        let config = render::node_config(&inventory, &node).unwrap();
        let text = render::config_text(&config);
        assert_eq!(NodeConfig::parse(&text, "node.yaml").as_ref(), Ok(&config), "{text}");
    }
}

#[test]
fn a_slaves_configuration_is_complete() {
    let inventory = three_servers();
    let node = inventory.slave_node(SlaveId(0)).unwrap();
    let text = render::config_text(&render::node_config(&inventory, &node).unwrap());
    assert_eq!(
        text,
        "\
# Written by dkc deploy, which overwrites manual changes. Use dkc to change it.
version: 1
cluster: c0
cluster_id: 10000000-0000-4000-8000-000000000001
node_uuid: 10000000-0000-4000-8000-000000000005
role:
  slave:
    id: 0
    pairs:
      - listen: 127.0.0.1:11211
        protocol: memcache
        namespace: default
servers:
  - number: 0
    node_id: 1
    node_uuid: 10000000-0000-4000-8000-000000000002
    address: 10.77.0.11:8020
  - number: 1
    node_id: 2
    node_uuid: 10000000-0000-4000-8000-000000000003
    address: 10.77.0.12:8020
  - number: 2
    node_id: 3
    node_uuid: 10000000-0000-4000-8000-000000000004
    address: 10.77.0.13:8020
parameters:
  heartbeat_ms: 75
  election_timeout_min_ms: 250
  election_timeout_max_ms: 450
  round_trip_ms: 0
  leader_zone: \"none\"
  read: index
  request_deadline_ms: 10000
  value_max_bytes: 1048576
  connections_max: 4096
  slave_memory_bytes: 268435456
  client_idle_timeout_ms: 86400000
  client_stall_timeout_ms: 60000
  script_timeout_ms: 10000
  quotas: \"none\"
  tablet_queue_max: 16384
  log_segment_bytes: 67108864
  memory_bytes: 268435456
  persist_interval_ms: 60000
  automerge: \"on\"
  serviceout_after_ms: 0
  merge_bytes_per_s: 33554432
  merge_incoming_max: 2
  split_operations_per_s: 2000
  split_after_ms: 60000
  metrics_port: 0
  slave_metrics_port: 0
  before_start_units: \"none\"
  before_start_pid_file: \"none\"
  before_start_pid_file_pause_s: 0
  before_start_pause_s: 0
  before_start_command: \"none\"
  restart_pause_s: 2
  stop_max_s: 60
  log_level: info
  log_format: text
"
    );
}

fn unit(manager: ServiceManager, pairs: &[Pair]) -> Option<String> {
    unit_with(manager, pairs, &[])
}

fn unit_with(manager: ServiceManager, pairs: &[Pair], parameters: &[(&str, Setting)]) -> Option<String> {
    unit_in((manager, manager == ServiceManager::SystemdSystem), pairs, parameters)
}

fn unit_in(
    manager: (ServiceManager, bool),
    pairs: &[Pair],
    parameters: &[(&str, Setting)],
) -> Option<String> {
    let inventory = three_servers();
    let mut config = render::node_config(&inventory, &inventory.slave_node(SlaveId(0)).unwrap()).unwrap();
    config.role = Role::Slave(SlaveRole { id: SlaveId(1), pairs: pairs.to_vec() });
    let set = parameters.iter().map(|(name, value)| ((*name).to_owned(), value.clone())).collect();
    config.parameters = Parameters::with_overrides(&set).unwrap();
    let node = NodeName::Slave("c0".parse().unwrap(), SlaveId(1));
    render::unit_text(&node, "/var/lib/dkc/c0-slave1", "dkc", crate::lab::unit_host(manager), &config)
}

#[test]
fn only_a_servers_unit_shows_all_of_proc_and_waits_for_the_clock() {
    let inventory = three_servers();
    for node in inventory.node_names() {
        let (config, host) =
            (render::node_config(&inventory, &node).unwrap(), (ServiceManager::SystemdSystem, true));
        let text = render::unit_text(&node, "/var/lib/dkc/node", "dkc", crate::lab::unit_host(host), &config)
            .unwrap();
        assert_eq!(
            [!text.contains("ProcSubset"), text.contains(" time-sync.target")],
            [node.is_server(); 2],
            "{text}"
        );
    }
}

#[test]
fn service_parameters_are_written_into_the_unit() {
    let set = [
        ("before_start_units", Setting::Text("app.service data.mount".into())),
        ("restart_pause_s", Setting::Number(7)),
        ("stop_max_s", Setting::Number(300)),
        // The daemon handles these parameters itself.
        ("before_start_command", Setting::Text("echo %n".into())),
        ("before_start_pid_file", Setting::Text("/run/app.pid".into())),
    ];
    for manager in [ServiceManager::SystemdSystem, ServiceManager::SystemdUser] {
        let text = unit_with(manager, &[], &set).unwrap();
        for line in [
            "After=network-online.target app.service data.mount",
            "Wants=network-online.target app.service data.mount",
            "RestartSec=7",
            "TimeoutStopSec=300",
        ] {
            assert!(text.lines().any(|l| l == line), "{line} is not in\n{text}");
        }
        assert!(!text.contains("echo") && !text.contains("app.pid"), "{text}");
    }
}

#[test]
fn a_system_unit_is_sandboxed_and_a_user_unit_has_only_supported_settings() {
    let system = unit(ServiceManager::SystemdSystem, &[]).unwrap();
    for line in [
        "Type=notify",
        "User=dkc",
        "ExecStart=/var/lib/dkc/c0-slave1/dkcd run --dir /var/lib/dkc/c0-slave1",
        "Restart=on-failure",
        "WatchdogSec=30",
        "ProtectSystem=strict",
        "ReadWritePaths=/var/lib/dkc/c0-slave1",
        "PrivateTmp=yes",
        "CapabilityBoundingSet=",
        "NoNewPrivileges=yes",
        "SystemCallFilter=@system-service",
        "LimitCORE=0",
        "WantedBy=multi-user.target",
    ] {
        assert!(system.lines().any(|l| l == line), "{line} is not in\n{system}");
    }
    let user = unit(ServiceManager::SystemdUser, &[]).unwrap();
    for word in ["User=", "Protect", "PrivateTmp", "CapabilityBoundingSet", "OOMScoreAdjust"] {
        assert!(!user.contains(word), "{word} is in\n{user}");
    }
    assert!(user.contains("NoNewPrivileges=yes") && user.contains("WantedBy=default.target"));
    // If the host supports user namespaces, a user unit gets the same sandbox, except for the settings that
    // need root.
    let walled = unit_in((ServiceManager::SystemdUser, true), &[], &[]).unwrap();
    let lines = |text: &str| text.lines().map(str::to_owned).collect::<std::collections::BTreeSet<_>>();
    let missing: Vec<String> = lines(&system).difference(&lines(&walled)).skip(1).cloned().collect();
    assert_eq!(missing, ["OOMScoreAdjust=-100", "User=dkc", "WantedBy=multi-user.target"]);
    assert!(render::is_in_sandbox(&walled) && !render::is_in_sandbox(&user));
    assert_eq!(unit(ServiceManager::Supervise, &[]), None);
}

#[test]
fn a_socket_outside_the_node_directory_gets_a_writable_path_in_the_unit() {
    let pair = |listen: &str| Pair::new(listen, Protocol::Memcache, Default::default());
    let doors = |listen: &str| {
        let text = unit(ServiceManager::SystemdSystem, &[pair(listen)]).unwrap();
        let is_door = |line: &&str| line.starts_with("PrivateTmp") || line.starts_with("ReadWritePaths");
        text.lines().filter(is_door).collect::<Vec<_>>().join(" ")
    };
    assert_eq!(doors("127.0.0.1:11211"), "PrivateTmp=yes ReadWritePaths=/var/lib/dkc/c0-slave1");
    assert_eq!(doors("/run/app/m.sock"), "PrivateTmp=yes ReadWritePaths=/var/lib/dkc/c0-slave1 -/run/app");
    assert_eq!(doors("/tmp/m.sock"), "PrivateTmp=no ReadWritePaths=/var/lib/dkc/c0-slave1 -/tmp");
}

#[test]
fn a_unit_keeps_shared_ipc_objects_and_can_see_the_pid_file_that_it_waits_for() {
    let awaited = [("before_start_pid_file", Setting::Text("/tmp/app.pid".into()))];
    let text = unit_in((ServiceManager::SystemdSystem, true), &[], &awaited).unwrap();
    assert!(text.contains("PrivateTmp=no") && text.contains("Number=ENOSYS") && !text.contains("RemoveIPC"));
}

/// The oldest systemd in a current distribution is version 239 in RHEL 8, and later versions support all of
/// its settings. This list comes from its `src/core/load-fragment-gperf.gperf.m4`
/// (redhat-plumbers/systemd-rhel8).
const KNOWN_TO_239: &str = "Description After Wants StartLimitIntervalSec WantedBy \
    Type NotifyAccess User SyslogIdentifier ExecStart Restart RestartSec RestartPreventExitStatus WatchdogSec \
    TimeoutStartSec TimeoutStopSec OOMScoreAdjust UMask LimitCORE LimitNOFILE \
    PrivateUsers PrivateTmp PrivateDevices ReadWritePaths ProtectSystem ProtectHome ProtectKernelTunables \
    ProtectKernelModules ProtectControlGroups CapabilityBoundingSet AmbientCapabilities NoNewPrivileges \
    RestrictAddressFamilies RestrictNamespaces RestrictRealtime RestrictSUIDSGID LockPersonality \
    MemoryDenyWriteExecute SystemCallArchitectures SystemCallFilter SystemCallErrorNumber";
/// systemd 239 skips these settings with a warning. A node works without them, because they only restrict it.
const SKIPPED_BY_239: &str = "ProtectHostname ProtectKernelLogs ProtectClock ProtectProc ProcSubset";

#[test]
fn a_unit_depends_on_nothing_that_the_oldest_systemd_lacks() {
    use ServiceManager::{SystemdSystem, SystemdUser};
    for host in [(SystemdSystem, true), (SystemdUser, true), (SystemdUser, false)] {
        let text = unit_in(host, &[], &[]).unwrap();
        let settings =
            text.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once('='));
        for (name, value) in settings {
            let is_in = |names: &str| names.split(' ').any(|known| known == name);
            assert!(is_in(KNOWN_TO_239) || (host.1 && is_in(SKIPPED_BY_239)), "{name} of {host:?}");
            // A group of system calls that systemd 239 does not know would allow nothing
            // (`src/shared/seccomp-util.c`).
            assert!(name != "SystemCallFilter" || value == "@system-service", "{value}");
        }
        assert!(text.contains("\nSystemCallErrorNumber=ENOSYS\n"), "{text}");
    }
}

#[test]
fn a_unit_quotes_the_home_directory_of_a_domain_user() {
    let inventory = three_servers();
    let node = inventory.slave_node(SlaveId(0)).unwrap();
    let config = render::node_config(&inventory, &node).unwrap();
    let host = crate::lab::unit_host((ServiceManager::SystemdUser, true));
    let text = render::unit_text(&node, r"/home/CORP\joe e", "joe", host, &config).unwrap();
    for part in [
        r#"ExecStart=/usr/bin/env "/home/CORP\\joe e/dkcd" run --dir "/home/CORP\\joe e""#,
        r#"ReadWritePaths="/home/CORP\\joe e""#,
    ] {
        assert!(text.contains(part), "{part} is not in\n{text}");
    }
}

#[test]
fn a_backup_node_may_write_to_its_directory_and_starts_after_its_disk() {
    let (inventory, host) = (three_servers(), crate::lab::unit_host((ServiceManager::SystemdSystem, true)));
    let node = inventory.slave_node(SlaveId(0)).unwrap();
    let config = render::node_config(&inventory, &node).unwrap();
    let plain = render::unit_text(&node, "/node", "dkc", host, &config).unwrap();
    for (to, line) in [
        ("s3://backups", "OOMPolicy=continue"),
        ("s3://backups", "ReadWritePaths=/node"),
        ("/mnt/my disk", r#"ReadWritePaths="-/mnt/my disk" /node"#),
        ("/mnt/a-b/", r"After=network-online.target remote-fs.target mnt.mount mnt-a\x2db.mount"),
        ("/mnt/a", "PrivateTmp=yes"),
        ("/var/tmp/a", "PrivateTmp=no"),
    ] {
        let unit = render::unit_with_backups(&plain, to);
        assert!(unit.lines().any(|found| found == line), "{line}: {unit}");
        assert_eq!(render::is_unit_as_written(&unit), Some(true));
    }
}
