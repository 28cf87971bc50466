//! Reads a line that gives the path of a backup, or only its place, instead of its name.

use std::path::Path;

use crate::errors::CommandError;
use crate::words::applications;
use crate::words::spellings::{FILLERS, has};
use crate::words::syntax::{Context, Outline, slots};
use dkc_archive::{BackupLocation, Manifest};
use dkc_base::ids::ClusterName;

/// Reads the path for a command whose argument is the backup.
pub(super) fn existing(mut outline: Outline, context: &Context) -> Result<Vec<Outline>, CommandError> {
    let is_filler = |word: &String| has(FILLERS, word);
    if outline.bare.iter().all(|word| word.contains('/') || is_filler(word))
        && let Some(name) = take_backup(&mut outline, !context.is_script)
    {
        outline.bare.retain(|word| !is_filler(word));
        outline.bare.push(name);
    }
    Ok(vec![outline])
}

/// Reads the path for `backup test`. That command takes a target too, so a name such as `c0/1` is no path.
pub(super) fn to_test(outline: Outline, context: &Context) -> Result<Vec<Outline>, CommandError> {
    let has_target = outline.bare.iter().any(|word| context.resolver().is_name(word));
    if has_target { Ok(vec![outline]) } else { existing(outline, context) }
}

/// Reads the path for `restore`, whose first name is the cluster's.
pub(crate) fn to_restore(outline: Outline, context: &Context) -> Result<Vec<Outline>, CommandError> {
    let mut outline = outline.without_noun("backup", context);
    if !outline.has("backup") && take_flag(&mut outline, "--latest --last") {
        outline.set("backup", "latest");
    }
    let of_application = cluster_of_application(&outline, context);
    if (outline.has("at") || outline.has("backup")) && (of_application.is_some() || !outline.has("name")) {
        // Without these options, a script may have a new cluster and its hosts in the same places.
        if !context.is_script || outline.has("key") || outline.has("into-live") {
            select_live_keys(&mut outline, of_application.as_ref().or(context.cluster.as_ref()), context)?;
        } else if let [name, _, ..] = &outline.bare[..]
            && of_application.is_none()
            && !context.resolver().is_name(name)
            && !applications::named(&context.inventory, None, name).is_empty()
        {
            outline
                .notes
                .push(format!("{name} is a new cluster here; for a key of that application, use --key"));
        }
    }
    if !outline.has("backup") && !outline.has("at") {
        let is_name = |word: &&String| !word.contains(['/', ':']) && !has(FILLERS, word);
        let names = outline.bare.iter().filter(is_name).count() + usize::from(outline.has("name"));
        if let Some(name) = take_backup(&mut outline, names == 1 && !context.is_script) {
            outline.set("backup", name);
        }
    }
    Ok(vec![outline])
}

/// Reads `--daily` as `--every daily`.
pub(super) fn with_period(mut outline: Outline, _: &Context) -> Result<Vec<Outline>, CommandError> {
    for period in ["hourly", "daily", "weekly"] {
        if !outline.has("every") && take_flag(&mut outline, &format!("--{period}")) {
            outline.set("every", period);
        }
    }
    Ok(vec![outline])
}

/// Removes a flag that the command lacks. The word that followed it becomes a bare word again.
fn take_flag(outline: &mut Outline, names: &str) -> bool {
    let Some(at) = outline.unknown.iter().position(|(name, _)| has(names, name)) else { return false };
    outline.bare.extend(outline.unknown.remove(at).1);
    true
}

/// Returns the cluster of `-n`, if the line's words begin with one of its applications.
pub(crate) fn cluster_of_application(outline: &Outline, context: &Context) -> Option<ClusterName> {
    let cluster = outline.value(slots::option(outline.command(), "name")?)?.parse().ok()?;
    let name = outline.bare.iter().find(|word| *word != "app")?;
    let found = applications::named(&context.inventory, Some(&cluster), name);
    (!context.resolver().is_name(name) && found.iter().any(|app| app.cluster == cluster)).then_some(cluster)
}

/// Reads `restore KEY`, `restore APP` and `restore APP KEY…` as a restore into the chosen cluster. Several
/// other words are a new cluster and its servers.
fn select_live_keys(
    outline: &mut Outline,
    chosen: Option<&ClusterName>,
    context: &Context,
) -> Result<(), CommandError> {
    let (inventory, mut words) = (&context.inventory, outline.bare.clone());
    let noun = (words.len() > 1 && has("key keys app", &words[0])).then(|| words.remove(0));
    let is_key = noun.as_ref().is_some_and(|noun| noun != "app");
    let Some(first) = words.first().filter(|word| is_key || !context.resolver().is_name(word)) else {
        return Ok(());
    };
    let apps = if is_key { Vec::new() } else { applications::named(inventory, chosen, first) };
    if !words.iter().any(|word| context.resolver().is_name(word)) {
        applications::check_one_cluster(first, &apps)?;
    }
    let only = inventory.clusters.keys().next().filter(|_| inventory.clusters.len() == 1);
    let (cluster, namespace, keys) = match (&apps[..], chosen.or(only)) {
        ([app], _) if !words.iter().skip(1).any(|word| context.resolver().is_name(word)) => {
            (&app.cluster, Some(&app.namespace), &words[1..])
        }
        ([], _) if context.is_script || outline.has("key") => return Ok(()),
        ([], Some(cluster)) if is_key || noun.is_none() && is_lone_key(&words, outline, cluster.as_str()) => {
            (cluster, context.namespace.as_ref(), &words[..])
        }
        _ => return Ok(()),
    };
    outline.bare.clear();
    if !outline.has("name") {
        outline.set("name", cluster);
    }
    if !outline.has("into-live") {
        outline.options.extend(slots::option(outline.command(), "into-live").map(|arg| (arg, Vec::new())));
    }
    if let Some(namespace) = namespace.filter(|_| !outline.has("namespace")) {
        outline.set("namespace", namespace);
    }
    keys.iter().for_each(|key| outline.set("key", key));
    Ok(())
}

/// Returns whether the only word is a key. With `--backup` or `--from` it is more likely a new or misspelt
/// cluster, and so is `c1` beside `c0`.
fn is_lone_key(words: &[String], outline: &Outline, cluster: &str) -> bool {
    let stem = |name: &str| name.trim_end_matches(|letter: char| letter.is_ascii_digit()).to_owned();
    matches!(words, [word] if stem(word) != stem(cluster)) && outline.has("at") && !outline.has("from")
}

/// Returns the backup that the line's path means, and leaves its place in `--from`. With `takes_latest`, a
/// place means its newest backup. A script must not get that, because it may have an empty variable.
fn take_backup(outline: &mut Outline, takes_latest: bool) -> Option<String> {
    let from = slots::option(outline.command(), "from")?;
    let path = outline.value(from).into_iter().chain(&outline.bare).find(|word| word.contains('/'))?.clone();
    let latest = || takes_latest.then(|| (path.clone(), super::latest::LATEST.to_owned()));
    let (place, name) = place_and_name(Path::new(&path)).or_else(latest)?;
    outline.bare.retain(|word| *word != path);
    outline.bare.pop_if(|word| *word == "from");
    outline.options.retain(|(arg, values)| *arg != from || !values.contains(&path));
    outline.set("from", place);
    Some(name)
}

/// Splits the path of a backup on this machine. Reading a line must not wait for the network.
fn place_and_name(path: &Path) -> Option<(String, String)> {
    let store = path.is_dir().then(|| BackupLocation::Directory(path.into()))?.open().ok()?;
    // A damaged backup is a backup too.
    if matches!(Manifest::read(&*store), Err(dkc_archive::ArchiveError::NoBackup { .. })) {
        return None;
    }
    let path = std::path::absolute(path).ok()?;
    Some((path.parent()?.to_str()?.into(), path.file_name()?.to_str()?.into()))
}
