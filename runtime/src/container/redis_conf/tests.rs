//! Tests the reading of a `redis.conf` and of the options of `redis-server`.

use fastrand::Rng;

use super::*;

fn file(text: &[u8]) -> Result<RedisConf, String> {
    RedisConf::from_directives(&syntax::parse_file("f", text)?)
}

/// Reads arguments that are separated by `|`.
fn options(line: &str) -> Result<RedisConf, String> {
    RedisConf::read(&line.split('|').map(String::from).collect::<Vec<_>>(), None)
}

/// Reads variables of the form `NAME=VALUE` in the image, beside these options.
fn in_image(variables: &[&str], options: &[&str]) -> Result<RedisConf, String> {
    let read =
        |name: &str| variables.iter().find_map(|it| it.strip_prefix(&format!("{name}="))).map(String::from);
    RedisConf::read(&Vec::from_iter(options.iter().map(|word| word.to_string())), Some(&read))
}

#[test]
fn the_variables_of_other_images_are_applied_or_refused() {
    let secret = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(secret.path(), "s e\n").unwrap();
    let from_file = format!("REDIS_PASSWORD_FILE={}", secret.path().display());
    for variable in [
        "REDIS_PASSWORD=s e",
        "VALKEY_PASSWORD=s e",
        &from_file,
        "REDIS_ARGS=--save 60 1 --requirepass 's e'",
        "VALKEY_EXTRA_FLAGS=--requirepass \"s e\"",
    ] {
        assert_eq!(
            in_image(&[variable], &[]).unwrap().password,
            Some(PasswordHash::of(b"s e")),
            "{variable}"
        );
    }
    let overridden = in_image(&["REDIS_PASSWORD=unused"], &["--requirepass", "p"]).unwrap();
    assert_eq!(overridden.password, Some(PasswordHash::of(b"p")));
    let variables = [
        "REDIS_DISABLE_COMMANDS=FLUSHDB, FLUSHALL",
        "REDIS_ALLOW_REMOTE_CONNECTIONS=no",
        "REDIS_PORT_NUMBER=7000",
        "REDIS_TLS_ENABLED=no",
        "ALLOW_EMPTY_PASSWORD=no",
    ];
    let conf = in_image(&variables, &[]).unwrap();
    assert_eq!(conf.disabled_commands, ["flushdb", "flushall"]);
    assert!(conf.port == Some(7000) && conf.bind[0].ip.is_loopback() && conf.requires_password, "{conf:?}");
    for variable in [
        "REDIS_TLS_ENABLED=yes",
        "VALKEY_ACLFILE=/users.acl",
        "REDIS_REPLICATION_MODE=slave",
        "REDIS_DATA_DIR=/elsewhere",
        "REDIS_PASSWORD_FILE=/no/such/file",
        "REDIS_ARGS=--user hunter2 on",
        "REDIS_ARGS=hunter2",
    ] {
        let (error, name) = (in_image(&[variable], &[]).unwrap_err(), variable.split('=').next().unwrap());
        assert!(error.contains(name) && !error.contains("hunter2"), "{error}");
    }
}

#[test]
fn a_mount_of_another_image_must_be_in_use() {
    let root = tempfile::tempdir().unwrap();
    assert_eq!(check_mounts(root.path(), &[]), Ok(()));
    std::fs::create_dir(root.path().join("bitnami")).unwrap();
    assert!(check_mounts(root.path(), &["/data".as_ref()]).unwrap_err().contains("/bitnami"));
    assert_eq!(check_mounts(root.path(), &["/bitnami/redis/data".as_ref()]), Ok(()));

    let [volume, store] = ["bitnami", "data"].map(|name| root.path().join(name));
    assert!(check_dir(&volume, &store).unwrap_err().contains("set DKC_DIR="));
    assert_eq!(
        [check_dir(&volume, &volume), check_dir(&root.path().join("absent"), &store)],
        [Ok(()), Ok(())]
    );
}

#[test]
fn appendonly_chooses_between_the_data_files_of_redis() {
    let directory = tempfile::tempdir().unwrap();
    let chosen = |line: &str| options(line).unwrap().data_file_in(directory.path());
    let [log, snapshot] = ["appendonly.aof", "own.rdb"].map(|name| directory.path().join(name));
    std::fs::write(&log, "").unwrap();
    assert_eq!(chosen("--dbfilename|own.rdb"), Ok(Some(log.clone())));
    std::fs::write(&snapshot, "").unwrap();
    assert!(chosen("--dbfilename|own.rdb").unwrap_err().contains("--appendonly yes"));
    assert_eq!(chosen("--dbfilename|own.rdb|--appendonly|no"), Ok(Some(snapshot)));
    assert_eq!(chosen("--dbfilename|own.rdb|--appendonly|yes"), Ok(Some(log)));
}

#[test]
fn the_file_of_debian_is_accepted_and_options_override_it() {
    let stock = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(stock.path(), include_bytes!("debian.conf")).unwrap();
    let conf = options(&format!("{}|--port|7000", stock.path().display())).unwrap();
    assert_eq!((conf.port, conf.password, conf.is_protected, conf.quota()), (Some(7000), None, true, None));
    let bound: Vec<_> = conf.bind.iter().map(|item| format!("{} {}", item.ip, item.is_optional)).collect();
    assert_eq!(bound, ["127.0.0.1 false", "::1 true"]);
    assert_eq!(conf.dir, Some(PathBuf::from("/var/lib/redis")));
}

#[test]
fn the_stock_settings_of_newer_releases_are_accepted() {
    for line in [
        "dual-channel-replication-enabled no",
        "hide-user-data-from-log yes",
        "array-slice-size 4096",
        "commandlog-execution-slower-than 10000",
        "log-format logfmt",
        "server_cpulist 0-7:2",
        "import-mode no",
        "loadmodule ./modules/redisjson/rejson.so",
    ] {
        assert_eq!(file(line.as_bytes()).map(|conf| conf.notes().len()), Ok(1), "{line}");
    }
}

#[test]
fn the_defaults_of_valkey_9_are_accepted() {
    let conf = file(include_bytes!("valkey.conf")).unwrap();
    assert_eq!((conf.password, conf.is_protected, conf.quota()), (None, true, None));
    assert!(file(b"user default on nopass ~* &* db=0 +@all").is_err());
}

#[test]
fn an_included_file_takes_effect_at_the_place_of_its_include() {
    let directory = tempfile::tempdir().unwrap();
    let at = directory.path().display().to_string();
    for (name, text) in [("a.conf", "port 1\nrequirepass p"), ("b.conf", "port 2"), ("c.old", "port 3")] {
        std::fs::write(format!("{at}/{name}"), text).unwrap();
    }
    std::fs::write(format!("{at}/main"), format!("port 4\ninclude '{at}/*.conf'")).unwrap();
    std::fs::write(format!("{at}/loop"), format!("include '{at}/loop'")).unwrap();
    let conf = options(&format!("{at}/main")).unwrap();
    assert_eq!((conf.port, conf.password), (Some(2), Some(PasswordHash::of(b"p"))));
    let conf = options(&format!("--include|{at}/b.conf|--port|5|--include|{at}/none/*.conf")).unwrap();
    assert_eq!(conf.port, Some(5));
    for (name, want) in [("loop", "too many levels"), ("none", "cannot read"), ("*/a.conf", "wildcard")] {
        let error = options(&format!("--include|{at}/{name}")).unwrap_err();
        assert!(error.contains(want), "{error}");
    }
}

#[test]
fn options_are_read_in_their_usual_spellings() {
    for save in ["--save|", "--save", "--save|60|1", "--save|60 1", "--save 60 1", "--save \"\"", "--save|''"]
    {
        let conf = options(&format!("{save}|--PORT=7|--hz|10")).unwrap();
        assert_eq!(conf.port, Some(7), "{save}");
        assert_eq!(conf.notes()[1], "these settings have no effect: hz");
    }
    assert_eq!(options("--requirepass=--A b").unwrap().password, Some(PasswordHash::of(b"--A b")));
    assert_eq!(options("--requirepass|a|--requirepass|").unwrap().password, None);
    for (policy, want) in [("noeviction", "refuse"), ("ALLKEYS-LFU", "lru"), ("volatile-lru", "ttl")] {
        let conf = options(&format!("--maxmemory-policy|{policy}|--maxmemory|2m")).unwrap();
        assert_eq!(conf.quota(), Some(format!("2000000:{want}")));
    }
    // An unset variable in a Compose file leaves the option without its value.
    assert!(options("--requirepass").is_err() && options("--requirepass|--appendonly|yes").is_err());
    assert!(options("--requirepass|--hz=10").is_err());
}

#[test]
fn overridden_settings_and_the_default_user_of_a_rewritten_file_are_accepted() {
    assert!(file(b"unixsocket x\nunixsocket ''\nuser default on nopass ~* &* +@all").is_ok());
    assert!(file(b"user other on\nuser default on nopass ~* &* +@all").is_err());
}

#[test]
fn a_rewritten_file_may_repeat_its_password_as_the_default_user() {
    let password = PasswordHash::of(b"pw");
    let user = format!("user default on sanitize-payload #{} ~* &* +@all", String::from(password));
    for text in [format!("requirepass pw\n{user}"), format!("{user}\nrequirepass pw"), user.clone()] {
        assert_eq!(file(text.as_bytes()).unwrap().password, Some(password), "{text}");
    }
    assert!(
        file(format!("requirepass other\n{user}").as_bytes()).unwrap_err().contains("different passwords")
    );
    assert!(file(user.replace("+@all", "+get").as_bytes()).is_err());
}

#[test]
fn a_refusal_names_the_line_and_the_equivalent_but_no_value() {
    for (line, want) in [
        ("user default on >s3cret", "ACL SETUSER"),
        ("rename-command FLUSHALL s3cret", "ACL SETUSER"),
        ("rename-command FLUSHAL \"\"", "name of a command"),
        ("tls-port 6380", "--password"),
        ("replicaof other 6379", "data migrate"),
        ("min-replicas-to-write 1", "launch cluster"),
        ("cluster-enabled yes", "--emulate cluster"),
        ("loadmodule /lib/libvalkey_ldap.so s3cret", "no modules"),
        ("import-mode yes", "set it to no"),
        ("rdma-port 6379", "TCP port"),
        ("databases 17", "16 databases"),
        ("maxmemory 256", "at least 1mb"),
        ("maxmemory 99999999999gb", "a size"),
        ("maxclients 15", "from 16"),
        ("maxclients 1000001", "to 1000000"),
        ("save 60", "pairs of numbers"),
        ("requirepass s3cret # remark", "one value"),
        ("requirepass \"s3cret", "unbalanced"),
        ("requirepass=s3cret", "unknown setting"),
        ("# remark\rrequirepass s3cret", "CRLF"),
    ] {
        let error = file(format!("port 1\n{line}").as_bytes()).unwrap_err();
        assert!(error.starts_with("f:2: ") && error.contains(want) && !error.contains("s3cret"), "{error}");
    }
}

#[test]
fn an_unknown_setting_is_named_unless_it_may_be_a_password() {
    let error = file(b"port 1\nmaxmemroy-policy hunter").unwrap_err();
    assert!(
        error.starts_with("f:2: unknown setting maxmemroy-policy;") && !error.contains("hunter"),
        "{error}"
    );
    for text in
        ["hunter", "hunter # old", "hunter2 x", ">hunter ~*", "requirepasshunter x", "masterauth\nhunter x"]
    {
        let error = file(text.as_bytes()).unwrap_err();
        assert!(error.contains("unknown setting;") && !error.contains("hunter"), "{error}");
    }
}

fn pick<T: Copy>(random: &mut Rng, choices: &[T]) -> T {
    choices[random.usize(..choices.len())]
}

fn quoted(random: &mut Rng, value: &str) -> String {
    match random.usize(..4) {
        0 if !value.contains([' ', '"', '\'']) => value.to_owned(),
        1 if !value.contains('\\') => format!("'{}'", value.replace('\'', "\\'")),
        2 => format!("\"{}\"", value.as_bytes().escape_ascii()),
        _ => format!("\"{}\"", value.replace('\\', "\\\\").replace('"', "\\\"")),
    }
}

#[test]
fn every_spelling_gives_the_same_settings_and_damage_reveals_no_password() {
    for seed in 0..2000 {
        let random = &mut Rng::with_seed(seed);
        let mut password = String::from("s3cret");
        password.extend((0..4).map(|_| pick(random, &['A', 'n', ' ', '#', '"', '\'', '\\', '=', '-', 'é'])));
        let (port, count) = (random.u16(1..), random.u64(1000..2000));
        let (unit, factor) =
            pick(random, &[("k", 1000_u64), ("Kb", 1 << 10), ("MB", 1 << 20), ("gb", 1 << 30)]);
        let mut settings = [
            ("port", port.to_string()),
            ("requirepass", password.clone()),
            ("maxmemory", format!("{count}{unit}")),
        ];
        settings.rotate_left(random.usize(..3));
        let (mut text, mut words) = (pick(random, &["", "\u{feff}"]).to_owned(), Vec::new());
        for (name, value) in settings {
            let name = if random.bool() { name.to_uppercase() } else { name.to_owned() };
            let line = format!("{name}{}{}", pick(random, &[" ", "\t", "  "]), quoted(random, &value));
            text += pick(random, &["", "\t", "\r\n", " # it's port 1\n"]);
            text += &line;
            text += pick(random, &["\n", "\r\n", " \n"]);
            words.push(match random.usize(..3) {
                0 => format!("--{line}"),
                1 => format!("--{name}={value}"),
                _ => format!("--{name}|{value}"),
            });
        }
        let want = Ok(RedisConf {
            is_given: true,
            port: Some(port),
            password: Some(PasswordHash::of(password.as_bytes())),
            maxmemory_bytes: count * factor,
            ..RedisConf::default()
        });
        assert_eq!(file(text.as_bytes()), want, "seed {seed}: {text}");
        let want = want.map(|conf| RedisConf { is_protected: true, ..conf });
        assert_eq!(options(&words.join("|")), want, "seed {seed}: {words:?}");

        let at = random.usize(..text.len());
        let mut damaged = text.into_bytes();
        damaged[at] = pick(random, b"\0\n\r \"'\\#x\xff");
        let printed = file(&damaged).map_or_else(|error| error, |conf| conf.notes().concat());
        assert!(!printed.contains("s3cret"), "seed {seed}: {printed}");
    }
}
