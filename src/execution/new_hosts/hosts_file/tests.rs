use proptest::prelude::*;

use super::*;

fn parse_file(bytes: Vec<u8>) -> Result<Vec<Destination>, String> {
    parse(bytes)?.destinations(None)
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
        "db1:2222 ansible_user=ann zone=a ansible_python_interpreter=/usr/bin/python3\nann@db2 zone=b",
        "host,user,port,zone,note\r\ndb1,ann,2222,a,\"big, \"\"new\"\"\r\ndisk\"\r\n,,,,\r\ndb2,ann,,b\r\n",
        "Our servers,,,\n,,,\nName,User,Port,Zone\ndb1,ann,2222,a\ndb2,ann,,b\n",
        "NAME  LOGIN  ZONE  PORT\ndb1   ann    a     2222\ndb2   ann    b\n",
        "sep=;\n\"Availability Zone\";Name;SSH port;User name\na;db1;2222;ann\nb; db2 ;-;ann\n",
        "NAME  LOGIN  PORT  ZONE\ndb1   ann    2222  a\ndb2   ann    -     b\n",
        "[a]\ndb1:2222 http_port=80\n[b]\ndb2 ; new\n[a:vars]\nzone = a\n[db:children]\na\nb\n[db:vars]\nzone=b\n\
         [all:vars]\nansible_user='ann'\nuser=www\nzone=c\n",
        "---\ndb:\n  vars: {ansible_user: ann, zone: b}\n  hosts:\n    db1:\n      ansible_port: 2222\n  children:\n    \
         a: {hosts: db1, vars: {zone: a}}\n    b: {hosts: [db2]}\n",
    ] {
        let catalogue = parse(text.into()).unwrap();
        assert!(catalogue.is_one_group(), "{text}");
        assert_eq!(summary(catalogue.destinations(None).unwrap()), ["db1 ann 2222 a", "db2 ann b"], "{text}");
    }
}

#[test]
fn a_common_parent_does_not_make_servers_of_all_its_hosts() {
    assert!(!parse("[db]\ndb1\n[web]\nweb1\n[prod:children]\ndb\nweb\n".into()).unwrap().is_one_group());
    assert!(parse("[db]\ndb1\ndb2\n[first]\ndb1\n".into()).unwrap().is_one_group());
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
fn separate_groups_need_a_choice_and_get_the_variables_beside_the_file() {
    let directory = tempfile::tempdir().unwrap();
    for (name, text) in [
        ("hosts", "[db]\ndb[1:2]\n[web]\nweb1\n[db:vars]\nansible_user=bob\n"),
        ("group_vars/all.yml", "ansible_user: ann\nport: 80\n"),
        ("group_vars/db/vault.yml", "$ANSIBLE_VAULT;1.1;AES256\n6161\n"),
        ("host_vars/db2/ssh/login.yml", "ansible_port: 2222\n"),
        ("host_vars/db2/ssh/login.yml.bak", "ansible_port: 1\n"),
        ("host_vars/db2/ssh/old~", "ansible_port: 2\n"),
    ] {
        let path = directory.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    }
    let read = |group| read_hosts_file(&directory.path().join("hosts"), group);
    assert_eq!(read(None).unwrap_err().cause, ["its groups are db, web, all"]);
    assert!(read(Some("cache")).unwrap_err().what.ends_with("has no group cache with hosts"));
    assert_eq!(summary(read(Some("db")).unwrap()), ["db1 ann", "db2 ann 2222"]);
    assert_eq!(read(Some("all")).unwrap().len(), 3);
}

#[test]
fn a_file_is_read_as_editors_and_spreadsheets_save_it() {
    let text = "\u{feff}# servers\r\n\r\nann@h[1-2]\tZone=a\r\n,,\r\n\"h3\";ansible_host='192.0.2.3' # new\r";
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
        (&format!("a: {}", "[".repeat(100)), "line 1: brackets are nested"),
        ("host,user\n,ann", "line 2: the row names no host"),
        ("host,ip,Public IP\n", "line 1: two columns could be the ssh_address"),
        (
            "[db]\ndb1\n[db:vars]\nport=5432",
            "line 4: port may be meant for a playbook; also set ansible_port",
        ),
        ("[db]\ndb1 ansible_user='{{ admin }}'", "line 2: ansible_user is a template"),
        ("db1 ansible_connection=docker", "line 1: ansible_connection is docker"),
        ("db1 ansible_ssh_common_args='-J gate'", "line 1: dkc does not use ansible_ssh_common_args"),
        ("db:\n  host:\n    db1:", "line 2: the group db can have hosts, vars and children"),
        ("db:\n  hosts:\n    db1: {ansible_port: ssh}", "line 3: 'ssh' is not a port"),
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
