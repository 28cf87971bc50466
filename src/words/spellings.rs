//! Lists the spellings that all commands share: nouns, common actions and options, as users of similar tools
//! type them. The synonyms of a single command are in its own declaration (see `syntax`).
//!
//! In each table, the first column holds alternatives that are separated by spaces.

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

/// Things that people try to add, and that `add` and `register` must not take for the first of several hosts.
pub(crate) const OTHER_NOUNS: &str = "account admin alert app application certificate client disk group key namespace \
    operator password quota replica region role schedule shard standby tablet tenant token user volume webhook zone";

/// The verbs that only look at something.
pub(crate) const READ_ONLY_VERBS: &str =
    "show list ls get describe inspect view info status display cat tail ps";
pub(crate) const ADD_VERBS: &str = "add create new";
/// The verbs that take any word for a new host.
pub(crate) const VERBS_WITH_NEW_HOSTS: &str = "add register";
pub(crate) const REGISTER_VERB: &str = "register";
/// dkc's verbs that Redis has too, with a key as their first word.
pub(crate) const VERBS_WITH_KEY: &str = "set";
pub(crate) const REMOVE_VERBS: &str = "remove rm del delete drop";

/// Other names of common subcommands, with the candidates in order of preference.
pub(crate) const SUBCOMMANDS: &[(&str, &str)] = &[
    ("list ls", "list keys show status"),
    ("show get describe inspect view display", "show status print list"),
    ("info status", "show status list"),
    ("add create new make take now generate", "create issue set"),
    ("put edit modify update", "set"),
    (REMOVE_VERBS, "delete rm remove revoke discard"),
    ("check test validate", "verify"),
    ("server", "instance cluster"),
];

/// Other names of options, with the candidates in order of preference.
pub(crate) const OPTIONS: &[(&str, &str)] = &[
    ("tail lines limit last", "lines last limit"),
    ("ttl expires expire expiry ex", "expires ttl"),
    ("set param parameter", "config"),
    ("binary program path file dir directory dest destination out output-file", "to from"),
    ("count nodes size", "servers"),
    ("follow watch w f", "follow watch"),
    ("format write-out", "output"),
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
pub(crate) const TARGET_OPTIONS: &[(&str, &str)] = &[
    ("cluster name c n", "cluster"),
    ("server servers node nodes member instance no N", "server"),
    ("slave id", "slave"),
    ("host hosts address", ""),
    ("group g pool", "group"),
    ("from to with on file filename f set", ""),
];

/// The options that can lose data or skip a question.
pub(crate) const DANGEROUS_OPTIONS: &str =
    "--yes --confirm --force --forget --keep-none --into-live --rollback";

/// Words that join the others into a sentence, as in `replace h2 with h5`.
pub(crate) const FILLERS: &str = "with by to on in of from for and into";

/// Words that add nothing between a verb and its noun, as in `add a new server`.
pub(crate) const ARTICLES: &str = "the a an my new another";

/// The words of a question that say nothing about its topic, besides [`READ_ONLY_VERBS`] and [`FILLERS`].
pub(crate) const QUESTION_WORDS: &str = "who what whats which when why how is are was were has have do does \
    did many much the a an my me i we it there any all every each per current currently now please \
    tell check test verify count number total usage use used using state stats statistics summary details \
    health system";

/// Programs whose name people type before a command out of habit.
pub(crate) const OTHER_TOOLS: &str = "kubectl etcdctl docker tiup systemctl";

/// Returns whether the word is among the known ones. `#server` stands for every spelling of that noun, and
/// `#show`, `#add` and `#remove` for the common verbs.
pub(crate) fn is_one_of<'k>(mut known: impl Iterator<Item = &'k str>, word: &str) -> bool {
    known.any(|known| match known.strip_prefix('#') {
        Some("show") => has(READ_ONLY_VERBS, word),
        Some("add") => has(ADD_VERBS, word),
        Some("remove") => has(REMOVE_VERBS, word),
        Some(name) => NOUNS.iter().any(|row| row.split(' ').next() == Some(name) && is_spelling(row, word)),
        None => !word.is_empty() && known == word,
    })
}

fn is_spelling(spellings: &str, word: &str) -> bool {
    has(spellings, word) || word.strip_suffix('s').is_some_and(|singular| has(spellings, singular))
}

/// Returns whether `word` is one of the alternatives.
pub(crate) fn has(alternatives: &str, word: &str) -> bool {
    !word.is_empty() && alternatives.split(' ').any(|alternative| alternative == word)
}

/// Returns the second column of every row whose first column has the word.
pub(crate) fn rows<'t>(table: &'t [(&str, &'t str)], word: &str) -> impl Iterator<Item = &'t str> {
    table.iter().filter(move |(words, _)| has(words, word)).map(|(_, canonical)| *canonical)
}

/// Returns dkc's own spelling of a noun.
pub(crate) fn noun(word: &str) -> Option<&'static str> {
    let word = word.to_lowercase();
    NOUNS.iter().find(|spellings| is_spelling(spellings, &word))?.split(' ').next()
}
