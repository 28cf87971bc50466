//! Manages each cluster's certificate authority, without any network access. The authority signs the leaf
//! certificate of every node. It also gives each server an issuer, which is an intermediate authority.
//!
//! The key is stored next to the inventory (`authority/<cluster>/ca.key`, mode 0600) and is never sent to a
//! host.
//!
//! *Invariant:* a leaf names its role, cluster and node in a URI. Authorisation uses that URI, never the
//! common name.
//!
//! *Invariant:* an opened authority is always between two steps of a rotation. Opening completes an
//! interrupted step.

mod copy;
mod read;
mod revoked;
mod rotation;
mod sign;
mod token;

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

pub(crate) use copy::{AuthorityCopy, COPY_MAX_BYTES, CopyError, DecryptWith, EncryptWith};
use dkc_base::ids::{ClusterId, ClusterName};
use dkc_base::ordering::Order;
use dkc_inventory::observed::CertificateView;
use dkc_inventory::planning::AuthorityView;
use dkc_inventory::render;
use dkc_net::certificates::params::params;
use dkc_platform::durable_file;
use rcgen::{BasicConstraints, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256};
pub(crate) use revoked::{save_revocations, saved_revocations};
pub(crate) use rotation::{begin_rotation, end_rotation, is_prepared, replace_lost, retire, switch};
pub(crate) use sign::Subject;
pub(crate) use token::new_token;

use crate::hosts::observe::certificates::{days_left, view};

use crate::errors::{Advice, CommandError, codes, remedy};

/// File names of the certificate and the key in an authority's directory.
const CERTIFICATE: &str = "ca.pem";
const KEY: &str = "ca.key";
/// Prefix of an authority's common name. The cluster's id follows it.
const COMMON_NAME_PREFIX: &str = "dkc authority ";
const AUTHORITY_DAYS: i64 = 3650;
/// The X.509 path length constraint. It lets the authority sign issuers, which sign leaves. Earlier releases
/// used 0, which allows only leaves.
const PATH_LENGTH: u8 = 1;

#[derive(Debug, thiserror::Error)]
pub enum AuthorityError {
    #[error("cannot {what} {path}: {source}")]
    File { what: &'static str, path: PathBuf, source: std::io::Error },
    #[error("the authority of cluster {cluster} is missing: no ca.key in {dir}")]
    Missing { cluster: ClusterName, dir: PathBuf },
    #[error("the authority of cluster {cluster} in {dir} is incomplete: it needs both ca.pem and ca.key")]
    Incomplete { cluster: ClusterName, dir: PathBuf },
    #[error(
        "the authority of cluster {cluster} is missing from {dir}; its nodes trust that one only, so it cannot be created again"
    )]
    Founded { cluster: ClusterName, dir: PathBuf },
    #[error(
        "the authority of cluster {cluster} belongs to another cluster id ({found}, the inventory says {wanted})"
    )]
    Foreign { cluster: ClusterName, found: String, wanted: ClusterId },
    #[error(
        "another authority of cluster {cluster} is in {dir}, and the servers do not show that it was replaced"
    )]
    Present { cluster: ClusterName, dir: PathBuf },
    #[error("the authority of cluster {cluster} is being replaced")]
    Rotating { cluster: ClusterName },
    #[error("other users can read the key {path}")]
    Exposed { path: PathBuf },
    #[error("certificate of {what}: {source}")]
    Certificate { what: String, source: rcgen::Error },
    #[error("the slave has more namespaces than fit into its certificate; move some pairs to another slave")]
    TooManyNamespaces,
    #[error("invalid certificate {path}: {reason}")]
    Unreadable { path: PathBuf, reason: String },
}

impl From<AuthorityError> for CommandError {
    fn from(error: AuthorityError) -> CommandError {
        let (code, next) = match &error {
            AuthorityError::Missing { cluster, .. } | AuthorityError::Founded { cluster, .. } => (
                &codes::AUTHORITY,
                format!(
                    "authority import --from FILE, with the file that authority export wrote\n\
                     if there is none: tls rotate -n {cluster} --ca"
                )
                .into(),
            ),
            AuthorityError::Present { dir, .. } => (
                &codes::AUTHORITY_FOREIGN,
                format!("move {} away if its key is useless", dir.display()).into(),
            ),
            AuthorityError::Exposed { path } => (
                &codes::AUTHORITY,
                format!(
                    "chmod 600 {}; if it may have been copied: tls rotate --ca",
                    crate::ui::word(&path.to_string_lossy())
                )
                .into(),
            ),
            AuthorityError::Rotating { cluster } => (
                &codes::REFUSED,
                remedy::repeat(format!("tls rotate -n {cluster} --ca ends that; then run the command again")),
            ),
            _ => (&codes::AUTHORITY, Advice::default()),
        };
        CommandError::unchanged(code, error.to_string()).next(next)
    }
}

pub(crate) struct Authority {
    /// The certificates that nodes trust. There are two during a rotation.
    anchors_pem: String,
    /// Expiry, in seconds since the Unix epoch.
    until_s: i64,
    is_delegating: bool,
    key_id: String,
    issuer: Issuer<'static, KeyPair>,
}

/// Remaining lifetime of one cluster's authority, for `check`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct AuthorityAge {
    pub cluster: String,
    pub days_left: i64,
    /// Whether it signs issuers for servers.
    pub is_delegating: bool,
}

impl Authority {
    /// Opens the cluster's authority below `root` (`<root>/<cluster>/`). Never creates anything.
    pub(crate) fn open(root: &Path, cluster: &ClusterName, id: ClusterId) -> Result<Self, AuthorityError> {
        let dir = root.join(cluster.as_str());
        rotation::complete_switch(&dir)?;
        let (certificate, key) = (dir.join(CERTIFICATE), dir.join(KEY));
        match (certificate.exists(), key.exists()) {
            (true, true) => {}
            // The key is written last, so a certificate alone is the remainder of an interrupted creation or
            // of a lost authority.
            (_, false) => return Err(AuthorityError::Missing { cluster: cluster.clone(), dir }),
            (false, true) => return Err(AuthorityError::Incomplete { cluster: cluster.clone(), dir }),
        }
        if is_exposed(&key) {
            return Err(AuthorityError::Exposed { path: key });
        }
        let own_pem = read(&certificate)?;
        let found = read::authority(&certificate, &own_pem)?;
        if found.name != authority_name(id) {
            let found = found.name;
            return Err(AuthorityError::Foreign { cluster: cluster.clone(), found, wanted: id });
        }
        let certificate_error =
            |source| AuthorityError::Certificate { what: format!("authority {cluster}"), source };
        let key = KeyPair::from_pem(&read(&key)?).map_err(certificate_error)?;
        let issuer = Issuer::from_ca_cert_pem(&own_pem, key).map_err(certificate_error)?;
        let anchors_pem = own_pem.clone() + &rotation::other_anchor(&dir, &own_pem)?;
        let (until_s, key_id) = (found.until_s, found.key_id);
        Ok(Authority { anchors_pem, until_s, is_delegating: found.is_delegating, key_id, issuer })
    }

    /// Returns the certificates that nodes trust, as PEM.
    pub(crate) fn anchors_pem(&self) -> &str {
        &self.anchors_pem
    }

    /// Returns the facts about the authority that a plan needs.
    pub(crate) fn view(&self) -> AuthorityView {
        AuthorityView {
            anchors: render::digest(&self.anchors_pem),
            key_id: self.key_id.clone(),
            is_delegating: self.is_delegating,
        }
    }

    /// Opens the cluster's authority, creating it if it is missing. Refuses to create one for a cluster that
    /// has already been bootstrapped (`is_bootstrapped`).
    pub(crate) fn make(
        root: &Path,
        cluster: &ClusterName,
        id: ClusterId,
        is_bootstrapped: bool,
    ) -> Result<Self, AuthorityError> {
        let dir = root.join(cluster.as_str());
        match Self::open(root, cluster, id) {
            Err(AuthorityError::Missing { .. }) if is_bootstrapped => {
                Err(AuthorityError::Founded { cluster: cluster.clone(), dir })
            }
            Err(AuthorityError::Missing { .. }) => {
                create_authority_files(&dir, id, CERTIFICATE, KEY)?;
                Self::open(root, cluster, id)
            }
            existing => existing,
        }
    }
}

/// Returns whether all users can read the key, as happens after cloning a repository. Group access is
/// allowed, so that operators can share an inventory.
fn is_exposed(key: &Path) -> bool {
    let allows = |path: &Path, bit| path.metadata().is_ok_and(|file| file.permissions().mode() & bit != 0);
    allows(key, 0o004) && key.parent().is_some_and(|dir| allows(dir, 0o001))
}

/// Returns the id of an earlier cluster with the same name, if its authority is still in the directory.
pub(crate) fn predecessor(root: &Path, cluster: &ClusterName, id: ClusterId) -> Option<ClusterId> {
    match Authority::open(root, cluster, id) {
        Err(AuthorityError::Foreign { found, .. }) => found.strip_prefix(COMMON_NAME_PREFIX)?.parse().ok(),
        _ => None,
    }
}

/// Moves the authority of an earlier cluster with the same name to `<cluster>.<id>`. Its files are kept, but
/// it no longer signs anything. This is idempotent.
pub(crate) fn archive_previous(
    root: &Path,
    cluster: &ClusterName,
    old: ClusterId,
) -> Result<(), AuthorityError> {
    let dir = root.join(cluster.as_str());
    let certificate = dir.join(CERTIFICATE);
    if !certificate.exists() {
        return Ok(());
    }
    if read::authority(&certificate, &read(&certificate)?)?.name != authority_name(old) {
        return Ok(());
    }
    let archived = root.join(format!("{cluster}.{old}"));
    std::fs::rename(&dir, &archived).map_err(cannot("rename", &dir))?;
    durable_file::sync_directory_of(&archived).map_err(cannot("rename", &dir))
}

/// Creates an authority's files. The certificate is written first: it is useless without the key, so an
/// interruption does no harm.
fn create_authority_files(
    dir: &Path,
    id: ClusterId,
    certificate: &str,
    key: &str,
) -> Result<(), AuthorityError> {
    let certificate_error = |source| AuthorityError::Certificate { what: authority_name(id), source };
    let pair = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(certificate_error)?;
    let mut params = params(sign::validity(AUTHORITY_DAYS, i64::MAX)).map_err(certificate_error)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(PATH_LENGTH));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params.distinguished_name.push(DnType::CommonName, authority_name(id));
    let pem = params.self_signed(&pair).map_err(certificate_error)?.pem();
    make_directory(dir)?;
    write_atomically(&dir.join(certificate), &pem, 0o644)?;
    write_atomically(&dir.join(key), &pair.serialize_pem(), 0o600)
}

fn make_directory(dir: &Path) -> Result<(), AuthorityError> {
    durable_file::create_private_directory(dir).map_err(cannot("make", dir))?;
    // The inventory may be in a Git repository, and keys must never be committed.
    match dir.parent().map(|root| root.join(".gitignore")).filter(|ignored| !ignored.exists()) {
        Some(ignored) => write_atomically(&ignored, "*\n", 0o600),
        None => Ok(()),
    }
}

/// Lists every authority below `root` with its remaining days.
pub(crate) fn ages(root: &Path) -> Result<Vec<AuthorityAge>, AuthorityError> {
    let Ok(entries) = std::fs::read_dir(root) else { return Ok(Vec::new()) };
    let mut ages = Vec::new();
    for entry in entries.flatten() {
        let path = entry.path().join(CERTIFICATE);
        if !path.exists() {
            continue;
        }
        let pem = read(&path)?;
        let found = read::authority(&path, &pem)?;
        let days_left = days_left(&pem)
            .ok_or_else(|| AuthorityError::Unreadable { path, reason: "no certificate in it".into() })?;
        let cluster = entry.file_name().to_string_lossy().into_owned();
        ages.push(AuthorityAge { cluster, days_left, is_delegating: found.is_delegating });
    }
    ages.order_by(|a, b| a.cluster.cmp(&b.cluster));
    Ok(ages)
}

/// Returns a summary of the certificate of a cluster's authority, if the file exists.
pub(crate) fn certificate(
    root: &Path,
    cluster: &ClusterName,
) -> Result<Option<CertificateView>, AuthorityError> {
    let path = root.join(cluster.as_str()).join(CERTIFICATE);
    if path.exists() { Ok(view(&read(&path)?)) } else { Ok(None) }
}

/// Returns the facts that a plan needs about a cluster's authority, or `None` if it is missing.
pub(crate) fn view_if_present(
    root: &Path,
    cluster: &ClusterName,
    id: ClusterId,
) -> Result<Option<AuthorityView>, AuthorityError> {
    match Authority::open(root, cluster, id) {
        Ok(authority) => Ok(Some(authority.view())),
        Err(AuthorityError::Missing { .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

fn authority_name(id: ClusterId) -> String {
    format!("{COMMON_NAME_PREFIX}{id}")
}

fn cannot(what: &'static str, path: &Path) -> impl FnOnce(std::io::Error) -> AuthorityError {
    move |source| AuthorityError::File { what, path: path.to_owned(), source }
}

fn read(path: &Path) -> Result<String, AuthorityError> {
    // The operator may have restored the file from a password manager, through an editor.
    let text = std::fs::read(path)
        .and_then(|bytes| dkc_base::saved_text::decode(&bytes).map_err(std::io::Error::other));
    text.map_err(cannot("read", path))
}

/// Writes a file atomically and durably. The file is created with its final mode, so other users can never
/// read a key.
fn write_atomically(path: &Path, text: &str, mode: u32) -> Result<(), AuthorityError> {
    durable_file::replace(path, text.as_bytes(), mode).map_err(cannot("write", path))
}

fn sync_directory_of(path: &Path) -> Result<(), AuthorityError> {
    durable_file::sync_directory_of(path).map_err(cannot("sync", path))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use dkc_base::ids::NodeUuid;

    use super::*;

    fn id(end: u8) -> ClusterId {
        format!("0b1e7c1c-6f0f-4f0e-9d55-3f2b8d0c7a{end:02x}").parse().unwrap()
    }

    #[test]
    fn an_authority_is_created_once_and_its_key_is_private() {
        let root = tempfile::tempdir().unwrap();
        let name: ClusterName = "c0".parse().unwrap();
        assert_eq!(view_if_present(root.path(), &name, id(1)).unwrap(), None);
        let first = Authority::make(root.path(), &name, id(1), false).unwrap();
        let again = Authority::make(root.path(), &name, id(1), false).unwrap();
        assert_eq!(view_if_present(root.path(), &name, id(1)).unwrap(), Some(first.view()));
        assert!(first.view().is_delegating);
        assert_eq!(first.anchors_pem, again.anchors_pem);
        let key = root.path().join("c0/ca.key");
        assert_eq!(key.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(
            ages(root.path()).unwrap(),
            [AuthorityAge { cluster: "c0".into(), days_left: 3649, is_delegating: true }]
        );
    }

    fn subject(is_server: bool, namespaces: &[&str]) -> Subject {
        let node: NodeUuid = "11111111-2222-4333-8444-555555555555".parse().unwrap();
        let namespaces = namespaces.iter().map(|name| name.parse().unwrap()).collect();
        Subject { cluster_id: id(1), is_server, node, namespaces, addresses: Vec::new() }
    }

    fn uris(pem: &str) -> Vec<String> {
        let (_, pem) = x509_parser::pem::parse_x509_pem(pem.as_bytes()).unwrap();
        let certificate = pem.parse_x509().unwrap();
        let names = certificate.subject_alternative_name().unwrap().unwrap();
        names.value.general_names.iter().map(|name| name.to_string()).collect()
    }

    #[test]
    fn no_certificate_is_issued_that_is_too_large_for_a_handshake() {
        let root = tempfile::tempdir().unwrap();
        let authority = Authority::make(root.path(), &"c0".parse().unwrap(), id(1), false).unwrap();
        let names = Vec::from_iter((0..3_000).map(|number| format!("application{number}")));
        let issued = authority.issue(&subject(false, &Vec::from_iter(names.iter().map(String::as_str))));
        assert!(matches!(issued, Err(AuthorityError::TooManyNamespaces)));
    }

    #[test]
    fn a_leaf_names_role_cluster_node_and_a_slaves_namespaces() {
        let root = tempfile::tempdir().unwrap();
        let authority = Authority::make(root.path(), &"c0".parse().unwrap(), id(1), false).unwrap();
        let files = authority.issue(&subject(false, &["default", "sessions"])).unwrap();
        assert!(files.issuer_pem.is_none() && files.node_pem.starts_with("-----BEGIN PRIVATE KEY-----"));
        let leaf = &files.node_pem[files.node_pem.find("-----BEGIN CERTIFICATE").unwrap()..];
        assert_eq!(days_left(leaf), Some(89));
        let view = view(leaf).unwrap();
        let namespaces = ["default", "sessions"].map(|name| name.parse().unwrap()).into();
        assert_eq!((view.namespaces, view.issuer), (Some(namespaces), None));
        assert_eq!(view.authority, authority.key_id);
        let node = "11111111-2222-4333-8444-555555555555";
        let mut want = vec!["DNSName(dkc)".to_owned(), format!("URI(dkc://{}/slave/{node})", id(1))];
        want.extend(["default", "sessions"].map(|name| format!("URI(dkc-namespace:{name})")));
        let (access, others): (Vec<String>, Vec<String>) =
            uris(leaf).into_iter().partition(|name| name.starts_with("URI(dkc-access:"));
        assert_eq!(others, want);
        assert_eq!(access.len(), 1, "what it may use can be taken back: {access:?}");
    }

    #[test]
    fn a_slaves_leaf_names_its_listen_addresses() {
        let root = tempfile::tempdir().unwrap();
        let authority = Authority::make(root.path(), &"c0".parse().unwrap(), id(1), false).unwrap();
        let addresses = ["10.0.0.5", "app.example", "fd00::1"].map(|address| address.parse().unwrap());
        let subject = Subject { addresses: addresses.to_vec(), ..subject(false, &["default"]) };
        let files = authority.issue(&subject).unwrap();
        let leaf = &files.node_pem[files.node_pem.find("-----BEGIN CERTIFICATE").unwrap()..];
        assert_eq!(view(leaf).unwrap().addresses, addresses.into());
        assert!(uris(leaf).contains(&"DNSName(app.example)".to_owned()));
    }

    #[test]
    fn a_server_gets_an_issuer_of_its_own_unless_the_authority_is_of_an_earlier_release() {
        let root = tempfile::tempdir().unwrap();
        let mut authority = Authority::make(root.path(), &"c0".parse().unwrap(), id(1), false).unwrap();
        let issuer = authority.issue(&subject(true, &[])).unwrap().issuer_pem.unwrap();
        let certificate = &issuer[issuer.find("-----BEGIN CERTIFICATE").unwrap()..];
        assert_eq!(days_left(certificate), Some(3 * 365 - 1));
        let node = "11111111-2222-4333-8444-555555555555";
        assert_eq!(uris(certificate), [format!("URI(dkc://{}/issuer/{node})", id(1))]);
        authority.is_delegating = false;
        assert!(authority.issue(&subject(true, &[])).unwrap().issuer_pem.is_none());
    }

    #[test]
    fn an_issuer_never_outlives_its_authority() {
        let root = tempfile::tempdir().unwrap();
        let mut authority = Authority::make(root.path(), &"c0".parse().unwrap(), id(1), false).unwrap();
        authority.until_s = jiff::Timestamp::now().as_second() + 10 * 86_400 + 60;
        let issuer = authority.issue(&subject(true, &[])).unwrap().issuer_pem.unwrap();
        let certificate = &issuer[issuer.find("-----BEGIN CERTIFICATE").unwrap()..];
        assert_eq!(days_left(certificate), Some(10));
    }

    #[test]
    fn a_foreign_or_incomplete_authority_is_refused() {
        let root = tempfile::tempdir().unwrap();
        let name: ClusterName = "c0".parse().unwrap();
        Authority::make(root.path(), &name, id(1), false).unwrap();
        let check = |want: &str| {
            let error = Authority::make(root.path(), &name, id(2), false).err().unwrap().to_string();
            assert!(error.contains(want), "{error}");
        };
        check("belongs to another cluster id");
        std::fs::remove_file(root.path().join("c0/ca.pem")).unwrap();
        check("is incomplete");
    }

    #[test]
    fn a_lost_key_is_recreated_only_before_the_cluster_is_bootstrapped() {
        let root = tempfile::tempdir().unwrap();
        let name: ClusterName = "c0".parse().unwrap();
        let first = Authority::make(root.path(), &name, id(1), false).unwrap();
        std::fs::remove_file(root.path().join("c0/ca.key")).unwrap();
        let refused = Authority::make(root.path(), &name, id(1), true).err().unwrap().to_string();
        assert!(refused.contains("cannot be created again"), "{refused}");
        assert!(
            Authority::open(root.path(), &name, id(1)).err().unwrap().to_string().contains("no ca.key in")
        );
        assert!(!root.path().join("c0/ca.key").exists());
        assert_eq!(std::fs::read_to_string(root.path().join("c0/ca.pem")).unwrap(), first.anchors_pem);
        let second = Authority::make(root.path(), &name, id(1), false).unwrap();
        assert_ne!(first.anchors_pem, second.anchors_pem);
    }
}
