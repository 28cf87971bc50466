//! Translates the variables and mounts with which the images of Redis, Redis Stack, Valkey and Bitnami are
//! configured.
//!
//! *Invariant:* a setting that concerns access or the place of data is applied or refused.

use std::path::Path;

use dkc_base::saved_text;

use super::syntax::{self, Directive};

const CONFIGURATION: &str = "give the file as the container's command";
const PREFIXES: [&str; 2] = ["REDIS_", "VALKEY_"];
/// Each row has a variable without its prefix, its harmless values, and the advice for any other value.
const REFUSED: [(&str, &[&str], &str); 6] = [
    ("ACLFILE", &[], "create the users with ACL SETUSER, which dkc stores"),
    ("TLS_ENABLED", &["no", "false", "0"], "for TLS, use a cluster and dkc register pair --password"),
    ("REPLICATION_MODE", &["master", "primary"], "to follow a Redis, use a cluster and dkc data migrate"),
    ("DATA_DIR", &["/data"], "mount the volume at /data, or set DKC_DIR"),
    ("OVERRIDES_FILE", &[], CONFIGURATION),
    ("CONF_FILE", &[], CONFIGURATION),
];
/// The paths at which other images look for data or settings, each with the way to use it here.
const MOUNTS: [(&str, &str); 6] = [
    ("/bitnami", "mount the volume at /data, or set DKC_DIR to the directory that has the data"),
    ("/opt/bitnami/redis/etc", CONFIGURATION),
    ("/opt/bitnami/redis/mounted-etc", CONFIGURATION),
    ("/opt/bitnami/valkey/etc", CONFIGURATION),
    ("/opt/bitnami/valkey/mounted-etc", CONFIGURATION),
    ("/redis-stack.conf", CONFIGURATION),
];

/// Looks up a variable of the environment.
pub(crate) type Variables<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Returns the directives that the variables stand for.
pub(super) fn directives(variables: Variables<'_>) -> Result<Vec<Directive>, String> {
    let mut all = Vec::new();
    for prefix in PREFIXES {
        let read = |suffix: &str| {
            let name = format!("{prefix}{suffix}");
            value(variables, &name).map(|value| value.map(|value| (name, value)))
        };
        for (suffix, harmless, equivalent) in REFUSED {
            if let Some((name, _)) = read(suffix)?.filter(|(_, it)| !harmless.contains(&&*it.to_lowercase()))
            {
                return Err(format!("serve does not support {name}; {equivalent}"));
            }
        }
        let mut add = |place: &str, name: &str, values: &[&str]| {
            let values = values.iter().map(|value| value.as_bytes().to_vec()).collect();
            all.push(Directive { place: place.into(), name: name.into(), values });
        };
        for (suffix, directive) in [("PASSWORD", "requirepass"), ("PORT_NUMBER", "port")] {
            read(suffix)?.inspect(|(name, value)| add(name, directive, &[value]));
        }
        if let Some((name, commands)) = read("DISABLE_COMMANDS")? {
            commands.split(',').for_each(|command| add(&name, "rename-command", &[command.trim(), ""]));
        }
        if let Some((name, _)) = read("ALLOW_REMOTE_CONNECTIONS")?.filter(|(_, value)| !is_yes(value)) {
            add(&name, "bind", &["127.0.0.1"]);
        }
        for (name, options) in [read("EXTRA_FLAGS")?, read("ARGS")?].into_iter().flatten() {
            all.extend(syntax::parse_variable(&name, &options)?);
        }
    }
    Ok(all)
}

/// Returns whether the variables forbid a store without a password.
pub(super) fn requires_password(variables: Variables<'_>) -> bool {
    variables("ALLOW_EMPTY_PASSWORD").is_some_and(|value| !value.is_empty() && !is_yes(&value))
}

/// Refuses a path that another image would use, unless one of the `used` paths is inside it. `root` is the
/// container's root.
pub(crate) fn check_mounts(root: &Path, used: &[&Path]) -> Result<(), String> {
    let is_ignored =
        |mount: &str| root.join(&mount[1..]).exists() && !used.iter().any(|path| path.starts_with(mount));
    match MOUNTS.into_iter().find(|(mount, _)| is_ignored(mount)) {
        Some((mount, advice)) => Err(format!("serve would ignore {mount}; {advice}")),
        None => Ok(()),
    }
}

/// Refuses a setting `dir` that names a volume outside the store's directory, which may not be kept. In the
/// image, only a mount makes such a directory exist.
pub(crate) fn check_dir(dir: &Path, store: &Path) -> Result<(), String> {
    let (Ok(dir), store) = (dir.canonicalize(), store.canonicalize().unwrap_or(store.into())) else {
        return Ok(());
    };
    if dir.starts_with(&store) || store.starts_with(&dir) {
        return Ok(());
    }
    let (dir, store) = (dir.display(), store.display());
    Err(format!(
        "the setting dir names {dir}, but the data would be in {store}; set DKC_DIR={dir}, or remove dir"
    ))
}

/// Returns a variable's value. As in Bitnami's images, `NAME_FILE` names a file that has it.
fn value(variables: Variables<'_>, name: &str) -> Result<Option<String>, String> {
    let read = |name: &str| variables(name).filter(|value| !value.is_empty());
    let Some(path) = read(&format!("{name}_FILE")) else { return Ok(read(name)) };
    let text =
        std::fs::read(&path).and_then(|bytes| saved_text::decode(&bytes).map_err(std::io::Error::other));
    match text.map(|text| text.trim_end_matches('\n').to_owned()) {
        Ok(text) if text.is_empty() => Err(format!("{name}_FILE: {path} is empty")),
        Ok(text) => Ok(Some(text)),
        Err(error) => Err(format!("{name}_FILE: cannot read {path}: {error}")),
    }
}

fn is_yes(value: &str) -> bool {
    matches!(&*value.to_lowercase(), "yes" | "true" | "1")
}
