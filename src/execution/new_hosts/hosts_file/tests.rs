use proptest::prelude::*;

use super::*;

fn parse_file(bytes: Vec<u8>) -> Result<Vec<Destination>, String> {
    own_format(&text_of(bytes)?)?.destinations()
}

/// Reads the first of these files.
fn read_files(files: &[(&str, &str)], group: Option<&str>) -> Result<Vec<String>, String> {
    let directory = tempfile::tempdir().unwrap();
    for (name, text) in files {
        let path = directory.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    }
    let hosts = read_hosts_file(&directory.path().join(files[0].0), group);
    hosts.map(summary).map_err(|error| error.cause.join("; "))
}

/// Describes each host as `NAME USER SSH_PORT ZONE`.
fn summary(hosts: Vec<Destination>) -> Vec<String> {
    let describe = |Destination { name, settings: own, .. }| {
        let parts = [Some(format!("{name}")), own.user, own.ssh_port.map(|port| port.to_string()), own.zone];
        Vec::from_iter(parts.into_iter().flatten()).join(" ")
    };
    hosts.into_iter().map(describe).collect()
}

#[test]
fn every_format_gives_the_same_hosts() {
    for text in [
        "ann@db1 ssh_port=2222 zone=a\n;db3\nann@db2 zone=b\n",
        "---\n- ann@db1 ssh_port=2222 zone=a\n- 'ann@db2' zone=b\n",
        r#"{"_meta": {"hostvars": {"db1": {"ansible_user": "ann", "ansible_port": 2222, "zone": "a", "port": 80},
            "db2": {"ansible_user": "bob", "ansible_ssh_user": "ann", "zone": "b"}}},
            "all": {"children": ["ungrouped", "db"]}, "db": {"hosts": ["db1", "db2"]}}"#,
        "host,user,port,zone,note\r\ndb1,ann,2222,a,\"big, \"\"new\"\"\r\ndisk\"\r\n,,,,\r\ndb2,ann,,b\r\n",
        "Our servers,,,\n,,,\nName,User,Port,Zone\ndb1,ann,2222,a\ndb2,ann,,b\n",
        "NAME  LOGIN  ZONE  PORT\ndb1   ann    a     2222\ndb2   ann    b\n",
        "sep=;\n\"Availability Zone\";Name;SSH port;User name\na;db1;2222;ann\nb; db2 ;-;ann\n",
        "NAME  LOGIN  PORT  ZONE\ndb1   ann    2222  a\ndb2   ann    -     b\n",
    ] {
        assert_eq!(read_files(&[("hosts", text)], None).unwrap(), ["db1 ann 2222 a", "db2 ann b"], "{text}");
    }
}

#[test]
#[ignore = "needs Ansible"]
fn ansible_reads_its_inventories() {
    for text in [
        "db1:2222 ansible_user=ann zone=a ansible_python_interpreter=/usr/bin/python3\nann@db2 zone=b",
        "\u{feff}[a]\r\ndb1:2222 http_port=80\r\n[b]\ndb2\n[a:vars]\nzone = a\n[db:children]\na\nb\n[db:vars]\nzone=b\n\
         [all:vars]\nansible_user='ann'\nuser=www\nzone=c\nansible_ssh_common_args=-o StrictHostKeyChecking=no\n",
        "---\ndb:\n  vars: {ansible_user: ann, zone: b}\n  hosts:\n    db1:\n      ansible_port: 2222\n  children:\n    \
         a: {hosts: db1, vars: {zone: a}}\n    b: {hosts: {db2: }}\n",
    ] {
        assert_eq!(
            read_files(&[("hosts.txt", text)], None).unwrap(),
            ["db1 ann 2222 a", "db2 ann b"],
            "{text}"
        );
    }
    let read = |text| read_files(&[("hosts", text)], None);
    assert_eq!(
        read("[db]\nh[1:3:2]\n10.0.[0:1].7\n[first]\nh1").unwrap(),
        ["h1", "h3", "10.0.0.7", "10.0.1.7"]
    );
    for (text, wanted) in [
        ("[db]\ndb1\n[web]\nweb1\n[prod:children]\ndb\nweb\n", "its groups are db, prod, web, all"),
        ("[db]\ndb1 ansible_user='{{ admin }}'", "db1: ansible_user is a template"),
        ("[db]\ndb1 db2", "hosts:2"),
        ("db1 ansible_connection=docker", "db1: ansible_connection is docker"),
        ("db1 ansible_ssh_common_args='-J gate'", "db1: dkc does not use ansible_ssh_common_args"),
        ("db1 ansible_ssh_extra_args='-o Port=2'", "db1: dkc does not use ansible_ssh_extra_args"),
        ("db:\n  host:\n    db1:", "unexpected key (host)"),
        ("db:\n  hosts:\n    db1: {ansible_port: ssh}", "db1: 'ssh' is not a port"),
        (
            "db:\n  hosts:\n    db1: {ansible_user: !vault '$ANSIBLE_VAULT;1.1;AES256'}",
            "ansible_user is encrypted",
        ),
    ] {
        let error = read(text).unwrap_err();
        assert!(error.contains(wanted), "{error}");
    }
    assert!(read(&format!("a: {}", "[".repeat(100))).unwrap_err().starts_with("line 1: brackets are nested"));
}

#[test]
fn a_plain_list_keeps_its_meaning() {
    let hosts =
        parse_file("server client\ndb1:9000, db2 data_dir=\"/mnt/big disk\"\n[fd00::1]:8021".into()).unwrap();
    let found =
        hosts.iter().map(|host| (host.name.as_str(), host.node_port, host.settings.data_dir.as_deref()));
    let disk = Some("/mnt/big disk");
    let first =
        [("server", None, None), ("client", None, None), ("db1", Some(9000), disk), ("db2", None, disk)];
    assert_eq!(Vec::from_iter(found), [&first[..], &[("fd00::1", Some(8021), None)]].concat());
}

#[test]
#[ignore = "needs Ansible"]
fn separate_groups_need_a_choice_and_get_the_variables_beside_the_file() {
    let files = [
        ("hosts", "[db]\ndb[1:2]\n[web]\nweb1\n[db:vars]\nansible_user=bob\n"),
        ("group_vars/all.yml", "ansible_user: ann\nport: 80\n"),
        ("host_vars/db2/ssh/login.yml", "ansible_port: 2222\n"),
        ("host_vars/db2/ssh/login.yml.bak", "ansible_port: 1\n"),
        ("host_vars/db2/ssh/old~", "ansible_port: 2\n"),
        ("vars_plugins/own.py", "raise SystemExit(9)\n"),
    ];
    for group in [None, Some("cache")] {
        assert_eq!(read_files(&files, group).unwrap_err(), "its groups are db, web, all");
    }
    assert_eq!(read_files(&files, Some("db")).unwrap(), ["db1 ann", "db2 ann 2222"]);
    assert_eq!(read_files(&files, Some("all")).unwrap().len(), 3);
    let vault = [files[0], ("group_vars/db/vault.yml", "$ANSIBLE_VAULT;1.1;AES256\n6161\n")];
    assert!(read_files(&vault, Some("db")).unwrap_err().contains("vault"));
}

#[test]
fn a_file_is_read_as_editors_and_spreadsheets_save_it() {
    let text = "\u{feff}# servers\r\n\r\nann@h[1-2]\tZone=a\r\n,,\r\n\"h3\";ssh_address='192.0.2.3' # new\r";
    let utf16 = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for bytes in [text.as_bytes().to_vec(), utf16] {
        let hosts = parse_file(bytes).unwrap();
        let found = hosts.iter().map(|host| (host.name.as_str(), host.settings.zone.as_deref()));
        assert_eq!(Vec::from_iter(found), [("h1", Some("a")), ("h2", Some("a")), ("h3", None)]);
        assert_eq!(hosts[2].settings.ssh_address, "192.0.2.3".parse().ok());
    }
}

#[test]
fn an_invalid_file_is_refused_with_its_line() {
    for (text, wanted) in [
        ("db1 user=ann; db2 user=bob", "line 1: cannot tell whether db2 is a host or belongs to db1"),
        ("db1,ubuntu,a", "line 1: cannot tell whether ubuntu is a host"),
        ("db1,rack1\ndb2,rack1", "line 2: cannot tell whether rack1 is a host"),
        ("192.0.2.1 db1", "line 1: cannot tell whether db1 is a host"),
        ("db1 2222", "line 1: cannot tell whether 2222 is a host"),
        ("db1 data_dir=\"/mnt/big disk", "line 1: a quote is not closed"),
        ("db1 zone=a\ndb1 zone=b", "line 2: db1 has another zone in line 1"),
        ("host,user\ndb1,ann,a", "line 2: the row has more cells than the header"),
        ("HOST  ZONE  USER\ndb1   a     ann\ndb2         ann", "line 3: a cell is empty"),
        ("host,note\n\ndb1,\"new\ndb2,old", "line 3: a quote is not closed"),
        ("host,user\n,ann", "line 2: the row names no host"),
        ("host,ip,Public IP\n", "line 1: two columns could be the ssh_address"),
        ("host,Login name\ndb1,ann", "line 1: the column 'Login name' may be the user"),
        ("host,user,SSH port number\ndb1,ann,2", "line 1: the column 'SSH port number' may be the ssh_port"),
        ("h1 rack=a", "line 1: 'rack' is not a setting"),
        ("zone=a", "line 1: the setting zone belongs to no host"),
        ("# none", "the file names no host"),
        ("h[1-1024]\nlast", "line 2: the file has more than 1024 hosts"),
        (&" ".repeat(FILE_MAX_BYTES + 1), "the file is larger than 1 MiB"),
    ] {
        let error = parse_file(text.into()).unwrap_err();
        assert!(error.starts_with(wanted), "{error}");
    }
}

proptest! {
    #[test]
    fn no_name_in_a_file_can_become_an_option_of_ssh(text in "(ssh://|zone=|host,|hosts: |[-h1@:.,;\\[\\] #\"\né]){0,12}") {
        for host in parse_file(text.into()).unwrap_or_default() {
            prop_assert!(!host.name.as_str().starts_with('-'));
        }
    }
}
