//! Lists other spellings of dkc's verbs, nouns and options, as users of similar tools type them. `grammar`
//! reads them, and `help` finds them.
//!
//! In each table, the first column holds alternatives that are separated by spaces.
//!
//! *Invariant:* every synonym maps to an existing command, which is no more destructive than the synonym
//! suggests. For example, `remove cluster` only unregisters the cluster.

/// The spellings of each noun. The first one is dkc's own. A final `s` may be added to any.
const NOUNS: &[&str] = &[
    "cluster css",
    "server node member instance",
    "slave memcache proxy proxies",
    "host machine",
    "group",
    "pair listener endpoint",
    "config configuration parameter param setting conf",
    "namespace ns db database quota",
    "backup snapshot",
    "token",
    "tls cert certificate",
    "authority ca",
    "user",
    "key",
    "tablet shard leader range slot replica",
    "ring topology",
    "standby",
    "plan",
    "lock",
    "audit",
    "log",
    "event",
    "metric",
    "status health",
    "history",
    "maintenance",
    "schedule",
];

/// The commands about nouns that `register` and `show` do not know, so that `list backups` and `rotate certs`
/// find them.
pub const OBJECTS: &[(&str, &str)] = &[
    ("backup", "backup"),
    ("token", "token"),
    ("tls", "tls"),
    ("authority", "authority"),
    ("user", "data user"),
    ("key", "data"),
    ("tablet", "ring"),
    ("ring", "ring"),
    ("standby", "standby"),
    ("plan", "plan"),
    ("lock", "lock"),
    ("audit", "audit"),
    ("log", "logs"),
    ("event", "events"),
    ("metric", "metrics"),
    ("status", "status"),
    ("history", "history"),
    ("maintenance", "maintenance"),
    ("schedule", "backup schedule"),
];

/// The verbs that only look at something.
pub const READ_ONLY_VERBS: &str = "show list ls get describe inspect view info status display cat tail ps";
const ADD_VERBS: &str = "add create new";
const REMOVE_VERBS: &str = "remove rm del delete drop";

/// Verbs whose command depends on the noun: verbs, noun, command.
pub const VERBS_WITH_NOUN: &[(&str, &str, &str)] = &[
    (ADD_VERBS, "server", "grow"),
    ("register launch scale-out", "server", "grow"),
    (ADD_VERBS, "cluster", "launch cluster"),
    ("init bootstrap", "cluster", "launch cluster"),
    (ADD_VERBS, "host", "register host"),
    (ADD_VERBS, "slave", "register slave"),
    (ADD_VERBS, "pair", "register pair"),
    (ADD_VERBS, "config", "register config"),
    (REMOVE_VERBS, "server", "shrink"),
    ("unregister destroy", "server", "shrink"),
    ("remove rm", "cluster", "unregister cluster"),
    ("del delete drop", "cluster", "destroy cluster"),
    (REMOVE_VERBS, "host", "unregister host"),
    (REMOVE_VERBS, "slave", "destroy slave"),
    (REMOVE_VERBS, "pair", "unregister pair"),
    (REMOVE_VERBS, "config", "unregister config"),
    ("set", "config", "modify config"),
    ("unset reset", "config", "modify config --reset"),
    ("reload", "config", "apply config"),
    ("set", "cluster", "use cluster"),
    ("set", "namespace", "use namespace"),
    ("list ls", "server", "show instance"),
    ("list ls show get", "group", "show host"),
    ("restore", "backup", "restore"),
    ("export", "cluster", "show cluster --spec"),
];

/// Verbs that are other names of a command.
pub const VERBS: &[(&str, &str)] = &[
    ("get describe inspect view display cat", "show"),
    ("ls", "list"),
    ("ps health info state stat stats overview whoami", "status"),
    ("edit update change configure label tag", "modify"),
    ("forget deregister", "unregister"),
    ("up", "start"),
    ("down shutdown halt", "stop"),
    ("rollout rolling-restart", "restart --rolling"),
    ("reload", "apply config"),
    ("expand scale-out scaleout scale-up", "grow"),
    ("decommission scale-in scalein scale-down", "shrink"),
    ("swap", "replace"),
    ("init bootstrap", "launch"),
    ("install", "deploy"),
    ("drain cordon", "maintenance enter"),
    ("undrain uncordon", "maintenance exit"),
    ("reboot", "maintenance reboot"),
    ("log tail journal journalctl", "logs"),
    ("follow", "logs --follow"),
    ("watch", "top"),
    ("ping doctor preflight validate verify test", "check"),
    ("benchmark", "bench"),
    ("ui", "web"),
    ("ssh run", "exec"),
    ("upload", "push"),
    ("download", "pull"),
    ("snapshot", "backup"),
    ("promote failover", "standby promote"),
    ("unlock", "lock break"),
    ("continue retry", "resume"),
    ("revert", "undo"),
    ("switch connect select", "use"),
    ("rebalance", "ring merge"),
    ("locate where which whereis", "data locate"),
    ("put", "data set"),
    ("print", "data print"),
    ("keys", "data keys"),
    ("count", "data count"),
    ("export", "data export"),
    ("import load", "data import"),
    ("migrate", "data migrate"),
    ("redis redis-cli", "data run"),
    ("cli", "data"),
    ("diagnose diag bundle support", "report"),
    ("man", "help"),
    ("bye logout", "quit"),
];

/// Other names of subcommands, with the candidates in order of preference.
pub const SUBCOMMANDS: &[(&str, &str)] = &[
    ("list ls", "list keys show status"),
    ("show get describe inspect view display", "show status print list"),
    ("info status", "show status list"),
    ("add create new make take now generate", "create issue set"),
    ("put edit modify update", "set"),
    (REMOVE_VERBS, "delete rm remove revoke discard"),
    ("check test validate", "verify"),
    ("renew", "rotate"),
    ("cleanup clean gc", "prune"),
    ("abort cancel", "discard"),
    ("release unlock", "break"),
    ("failover switchover", "promote"),
    ("start begin on enable drain", "enter"),
    ("stop end off disable leave done finish", "exit"),
    ("exec rolling", "run"),
    ("backup save", "export"),
    ("restore load", "import"),
    ("accept add refresh", "update"),
    ("where which whereis owner", "locate"),
    ("scan", "keys"),
    ("continuous", "follow"),
    ("server", "instance cluster"),
];

/// The subcommand that applies if a line names neither a subcommand nor a target that implies one.
pub const DEFAULTS: &[(&str, &str)] = &[
    ("start stop restart destroy launch show list use", "cluster"),
    ("diff", "config"),
    ("adopt", "slave"),
    ("plan trust tls lock", "show"),
    ("token audit backup user", "list"),
    ("standby", "status"),
    ("maintenance", "enter"),
];

/// Other names of options, with the candidates in order of preference.
pub const OPTIONS: &[(&str, &str)] = &[
    ("tail lines limit last", "lines last limit"),
    ("ttl expires expire expiry ex", "expires ttl"),
    ("set param parameter", "config"),
    ("binary program path file dir directory dest destination out output-file", "to from"),
    ("count nodes size", "servers"),
    ("follow watch w f", "follow watch"),
    ("format", "output"),
    ("wide verbose v l details", "long"),
    ("ssh-user login username", "user"),
    ("ssh-port", "port"),
    ("rack az", "zone"),
    ("label tag groups", "group"),
    ("apps app clients", "slaves"),
    ("with to new by", "address"),
    ("time timestamp until", "at seconds"),
    ("snapshot", "backup"),
    ("keep", "keep-last"),
    ("duration", "seconds"),
    ("interval cron", "every"),
    ("ns db", "namespace"),
    ("dry dryrun plan preview", "dry-run"),
];

/// Options whose value is a target or a remaining word, if the command has no such option: names, noun.
pub const TARGET_OPTIONS: &[(&str, &str)] = &[
    ("cluster name c n", "cluster"),
    ("server servers node nodes member instance no N", "server"),
    ("slave id", "slave"),
    ("host hosts address", ""),
    ("group g pool", "group"),
    ("from to with on file filename f set", ""),
];

/// Options that say what the command does anyway, if the command has no such option: names, commands.
pub const IMPLIED_OPTIONS: &[(&str, &str)] = &[
    ("all a A", "status show list start restart logs check events metrics deploy"),
    ("rolling", "upgrade apply maintenance"),
    ("wait graceful", "start stop restart launch grow shrink replace upgrade maintenance"),
];

/// Options that another command stands for: command, options, advice.
pub const OPTION_REDIRECTS: &[(&str, &str, &str)] = &[
    ("backup delete", "--older-than --before --keep --keep-last", "help backup prune"),
    ("logs", "--grep --filter --level", "logs | grep -i error"),
    ("audit list", "--since", "audit list --last 100"),
];

/// Words that join the others into a sentence, as in `replace h2 with h5`.
pub const FILLERS: &str = "with by to on in of from for and into";

/// Requests that no command fulfils: words, what dkc cannot do, and the closest help.
pub const UNSUPPORTED_REQUESTS: &[(&str, &str, &str)] = &[
    ("rename", "rename a cluster; restore its backup under a new name", "help restore"),
    ("scale resize", "choose a size by itself; name the hosts to add or the servers to remove", "help grow"),
    (
        "move transfer",
        "move one tablet or leader by hand; maintenance moves all off a host",
        "help maintenance",
    ),
    ("compact vacuum defrag", "compact on request; servers reclaim space automatically", "status"),
    ("enable disable", "change the start at boot alone; start enables it and stop disables it", "help start"),
    ("save bgsave", "save on request; every acknowledged write is on disk", "help backup create"),
    ("kill", "kill a node; stop also ends one that hangs", "help stop"),
    ("rollback", "tell what to roll back: a program, the inventory or data", "help rollback"),
];

/// Returns whether `word` is one of the alternatives.
pub fn has(alternatives: &str, word: &str) -> bool {
    alternatives.split(' ').any(|alternative| alternative == word)
}

/// Returns the second column of every row whose first column has the word.
pub fn rows<'t>(table: &'t [(&str, &'t str)], word: &str) -> impl Iterator<Item = &'t str> {
    table.iter().filter(move |(words, _)| has(words, word)).map(|(_, canonical)| *canonical)
}

/// Returns dkc's own spelling of a noun.
pub fn noun(word: &str) -> Option<&'static str> {
    let word = word.to_lowercase();
    let is_match = |spellings: &&&str| {
        has(spellings, &word) || word.strip_suffix('s').is_some_and(|singular| has(spellings, singular))
    };
    NOUNS.iter().find(is_match)?.split(' ').next()
}
