//! Replaces an authority so that every node trusts the signing authority at all times. A rotation has three
//! idempotent steps on disk:
//!
//! 1. The next authority is created (`next.pem`, `next.key`), and both are trusted.
//! 2. The next authority starts signing. The previous one stays trusted (`previous.pem`).
//! 3. The previous authority is removed.

use std::path::Path;

use dkc_base::ids::{ClusterId, ClusterName};

use super::{
    Authority, AuthorityError, CERTIFICATE, KEY, cannot, create_authority_files, make_directory, read,
    sync_directory_of, write_atomically,
};

const NEXT_CERTIFICATE: &str = "next.pem";
const NEXT_KEY: &str = "next.key";
const PREVIOUS_CERTIFICATE: &str = "previous.pem";
const RETIRED_CERTIFICATE: &str = "retired.pem";
const RETIRED_KEY: &str = "retired.key";

/// Progress of a rotation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rotation {
    None,
    /// The next authority exists and does not sign yet.
    Started,
    /// The next authority signs; the previous one is still trusted.
    Switched,
}

pub(crate) fn rotation(
    root: &Path,
    cluster: &ClusterName,
    id: ClusterId,
) -> Result<Rotation, AuthorityError> {
    // Completes a switch that was interrupted.
    Authority::open(root, cluster, id)?;
    let dir = root.join(cluster.as_str());
    let has = |name: &str| dir.join(name).exists();
    Ok(match (has(NEXT_CERTIFICATE) && has(NEXT_KEY), has(PREVIOUS_CERTIFICATE)) {
        (true, _) => Rotation::Started,
        (false, true) => Rotation::Switched,
        (false, false) => Rotation::None,
    })
}

/// Returns whether a next authority exists that does not sign yet.
pub(crate) fn is_prepared(root: &Path, cluster: &ClusterName, id: ClusterId) -> bool {
    matches!(rotation(root, cluster, id), Ok(Rotation::Started))
}

/// Creates the next authority, unless a rotation is in progress.
pub(crate) fn begin_rotation(
    root: &Path,
    cluster: &ClusterName,
    id: ClusterId,
) -> Result<(), AuthorityError> {
    match rotation(root, cluster, id)? {
        Rotation::None => {
            create_authority_files(&root.join(cluster.as_str()), id, NEXT_CERTIFICATE, NEXT_KEY)
        }
        Rotation::Started | Rotation::Switched => Ok(()),
    }
}

/// Makes the next authority the signing one.
pub(crate) fn switch(root: &Path, cluster: &ClusterName, id: ClusterId) -> Result<(), AuthorityError> {
    if rotation(root, cluster, id)? != Rotation::Started {
        return Ok(());
    }
    let dir = root.join(cluster.as_str());
    write_atomically(&dir.join(PREVIOUS_CERTIFICATE), &read(&dir.join(CERTIFICATE))?, 0o644)?;
    rename(&dir, NEXT_KEY, KEY)?;
    complete_switch(&dir)
}

/// Removes the previous authority.
pub(crate) fn end_rotation(root: &Path, cluster: &ClusterName, id: ClusterId) -> Result<(), AuthorityError> {
    if rotation(root, cluster, id)? != Rotation::Switched {
        return Ok(());
    }
    let dir = root.join(cluster.as_str());
    let path = dir.join(PREVIOUS_CERTIFICATE);
    std::fs::remove_file(&path).map_err(cannot("remove", &path))?;
    sync_directory_of(&path)
}

/// Sets aside an authority that was replaced from another inventory. It then counts as missing.
pub(crate) fn retire(root: &Path, cluster: &ClusterName, id: ClusterId) -> Result<(), AuthorityError> {
    if rotation(root, cluster, id)? != Rotation::None {
        return Err(AuthorityError::Rotating { cluster: cluster.clone() });
    }
    let dir = root.join(cluster.as_str());
    write_atomically(&dir.join(RETIRED_CERTIFICATE), &read(&dir.join(CERTIFICATE))?, 0o644)?;
    rename(&dir, KEY, RETIRED_KEY)
}

/// Creates an authority whose rotation has reached its second step, with `anchors_pem` as the previous one.
pub(crate) fn replace_lost(
    root: &Path,
    cluster: &ClusterName,
    id: ClusterId,
    anchors_pem: &str,
) -> Result<(), AuthorityError> {
    let dir = root.join(cluster.as_str());
    make_directory(&dir)?;
    for path in [NEXT_KEY, NEXT_CERTIFICATE].map(|name| dir.join(name)) {
        dkc_platform::durable_file::if_exists(std::fs::remove_file(&path))
            .map_err(cannot("remove", &path))?;
    }
    write_atomically(&dir.join(PREVIOUS_CERTIFICATE), anchors_pem, 0o644)?;
    create_authority_files(&dir, id, CERTIFICATE, KEY)
}

/// Keeps trusting an authority whose key is lost, by storing it as the previous authority until the rotation
/// ends. Does nothing if the directory already has the files of a rotation.
pub(super) fn keep_trusting(dir: &Path, certificate_pem: &str) -> Result<(), AuthorityError> {
    let path = dir.join(PREVIOUS_CERTIFICATE);
    if path.exists() || dir.join(NEXT_CERTIFICATE).exists() {
        Ok(())
    } else {
        write_atomically(&path, certificate_pem, 0o644)
    }
}

/// Completes a switch that was interrupted between moving the key and moving the certificate.
pub(super) fn complete_switch(dir: &Path) -> Result<(), AuthorityError> {
    let has = |name: &str| dir.join(name).exists();
    if has(NEXT_CERTIFICATE) && !has(NEXT_KEY) && has(PREVIOUS_CERTIFICATE) {
        rename(dir, NEXT_CERTIFICATE, CERTIFICATE)
    } else {
        Ok(())
    }
}

/// Returns the trusted certificate other than the signing authority's. It is empty outside a rotation.
pub(super) fn other_anchor(dir: &Path, own_pem: &str) -> Result<String, AuthorityError> {
    let is_started = dir.join(NEXT_KEY).exists();
    let path = dir.join(if is_started { NEXT_CERTIFICATE } else { PREVIOUS_CERTIFICATE });
    if !path.exists() {
        return Ok(String::new());
    }
    let other = read(&path)?;
    Ok(if other == own_pem { String::new() } else { other })
}

fn rename(dir: &Path, from: &str, to: &str) -> Result<(), AuthorityError> {
    let path = dir.join(to);
    std::fs::rename(dir.join(from), &path).map_err(cannot("replace", &path))?;
    sync_directory_of(&path)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files(dir: &Path) -> Vec<String> {
        let mut names: Vec<String> = std::fs::read_dir(dir)
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort();
        names
    }

    #[test]
    fn both_authorities_are_trusted_until_the_old_one_is_dropped_and_steps_are_idempotent() {
        let root = tempfile::tempdir().unwrap();
        let (root, name) = (root.path(), "c0".parse().unwrap());
        let id: ClusterId = "0b1e7c1c-6f0f-4f0e-9d55-3f2b8d0c7a11".parse().unwrap();
        let old = Authority::make(root, &name, id, true).err();
        assert!(matches!(old, Some(AuthorityError::Founded { .. })));
        let old = Authority::make(root, &name, id, false).unwrap();
        let check = |want: Rotation, signs_old: bool, anchors: usize| {
            assert_eq!(rotation(root, &name, id).unwrap(), want);
            let now = Authority::open(root, &name, id).unwrap();
            assert_eq!(now.key_id == old.key_id, signs_old);
            assert_eq!(now.anchors_pem.matches("BEGIN").count(), anchors);
            assert!(now.anchors_pem.contains(&old.anchors_pem) || anchors == 1);
        };
        check(Rotation::None, true, 1);
        switch(root, &name, id).unwrap();
        end_rotation(root, &name, id).unwrap();
        check(Rotation::None, true, 1);
        for _ in 0..2 {
            begin_rotation(root, &name, id).unwrap();
            check(Rotation::Started, true, 2);
        }
        for _ in 0..2 {
            switch(root, &name, id).unwrap();
            begin_rotation(root, &name, id).unwrap();
            check(Rotation::Switched, false, 2);
        }
        for _ in 0..2 {
            end_rotation(root, &name, id).unwrap();
            check(Rotation::None, false, 1);
        }
        assert_eq!(files(&root.join("c0")), ["ca.key", "ca.pem"]);
    }

    #[test]
    fn a_switch_that_was_interrupted_anywhere_is_completed_or_begins_again() {
        let id: ClusterId = "0b1e7c1c-6f0f-4f0e-9d55-3f2b8d0c7a11".parse().unwrap();
        let name: ClusterName = "c0".parse().unwrap();
        let check = |interrupt: &dyn Fn(&Path), want: Rotation| {
            let root = tempfile::tempdir().unwrap();
            Authority::make(root.path(), &name, id, false).unwrap();
            begin_rotation(root.path(), &name, id).unwrap();
            interrupt(&root.path().join("c0"));
            assert_eq!(rotation(root.path(), &name, id).unwrap(), want);
            switch(root.path(), &name, id).unwrap();
            assert_eq!(rotation(root.path(), &name, id).unwrap(), Rotation::Switched);
            assert_eq!(files(&root.path().join("c0")), ["ca.key", "ca.pem", "previous.pem"]);
        };
        let copy = |dir: &Path| {
            std::fs::copy(dir.join("ca.pem"), dir.join("previous.pem")).unwrap();
        };
        let rename_key = |dir: &Path| std::fs::rename(dir.join("next.key"), dir.join("ca.key")).unwrap();
        check(&|_| {}, Rotation::Started);
        check(&copy, Rotation::Started);
        check(
            &|dir| [&copy as &dyn Fn(&Path), &rename_key].iter().for_each(|step| step(dir)),
            Rotation::Switched,
        );
    }
}
