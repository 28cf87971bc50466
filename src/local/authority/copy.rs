//! Exports an authority to one encrypted file and imports it again, so that losing the inventory does not
//! lose the key.
//!
//! The file uses the `age` format (<https://age-encryption.org/v1>). It contains the cluster's name and the
//! certificate and key as PEM, so `age -d` and `openssl` can read it without dkc. One line for each saved
//! revocation follows the key, where readers of PEM ignore it.
//!
//! *Invariant:* a key leaves the inventory only in encrypted form.
//!
//! *Invariant:* an import never overwrites a key. `retire` must first set a different one aside.

use std::io::{self, Read as _, Write as _};
use std::path::Path;

use age::secrecy::SecretString;
use age::{DecryptError, Decryptor, Encryptor, scrypt};
use dkc_base::ids::{ClusterId, ClusterName, NodeUuid};
use dkc_cluster::meta::RevokedSlave;
use rcgen::{KeyPair, PublicKeyData as _};
use x509_parser::pem::Pem;
use zeroize::Zeroizing;

use super::revoked::{Revocations, save_revocations, saved_revocations};
use super::rotation::{self, Rotation};
use super::{
    Authority, AuthorityError, CERTIFICATE, COMMON_NAME_PREFIX, KEY, make_directory, read, write_atomically,
};
use dkc_archive::seal::{EncryptingWriter, Identities};

const CLUSTER: &str = "cluster: ";
/// Starts the line of a revocation, which continues with the identity and its record as JSON.
const REVOKED: &str = "revoked: ";
const KEY_BEGINS: &str = "-----BEGIN PRIVATE KEY-----";
const CERTIFICATE_ENDS: &str = "-----END CERTIFICATE-----";
/// Maximum size of an exported file. A real one has about two kilobytes, plus a hundred bytes per recipient
/// and per revocation.
pub(crate) const COPY_MAX_BYTES: u64 = 16 * 1024 * 1024;
/// The scrypt work factor, as `age -p` uses it. One guess costs 256 MB and about a second.
const WORK_FACTOR: u8 = 18;
/// The highest work factor accepted on import, so that a file cannot keep this machine busy.
const WORK_FACTOR_MAX: u8 = 22;

#[derive(Debug, thiserror::Error)]
pub(crate) enum CopyError {
    #[error("it is not an exported certificate authority: {0}")]
    NoCopy(&'static str),
    #[error("it is damaged: {0}")]
    Damaged(String),
    #[error("it is encrypted to public keys, and none of them matches these identities")]
    OtherKeys,
    #[error("it is encrypted with a passphrase, and this one does not open it")]
    WrongPassphrase,
}

/// The recipients or the passphrase to encrypt an export with.
pub(crate) enum EncryptWith {
    Recipients(Vec<String>),
    Passphrase(SecretString),
}

/// The private keys or the passphrase to decrypt an export with.
pub(crate) enum DecryptWith {
    Identities(Identities),
    Passphrase(SecretString),
}

/// The certificate and the key of an authority, with the revocations that are saved beside it.
pub(crate) struct AuthorityCopy {
    pub cluster: ClusterName,
    pub id: ClusterId,
    certificate_pem: String,
    key_pem: Zeroizing<String>,
    revoked: Revocations,
}

impl AuthorityCopy {
    /// Reads the signing authority for export. Fails during a rotation, because the authority to keep is not
    /// final yet.
    pub(crate) fn load(
        root: &Path,
        cluster: &ClusterName,
        id: ClusterId,
    ) -> Result<AuthorityCopy, AuthorityError> {
        if rotation::rotation(root, cluster, id)? != Rotation::None {
            return Err(AuthorityError::Rotating { cluster: cluster.clone() });
        }
        let dir = root.join(cluster.as_str());
        let key_pem = Zeroizing::new(read(&dir.join(KEY))?);
        Ok(AuthorityCopy {
            cluster: cluster.clone(),
            id,
            certificate_pem: read(&dir.join(CERTIFICATE))?,
            key_pem,
            revoked: saved_revocations(root, cluster)?,
        })
    }

    fn text(&self) -> Zeroizing<String> {
        let mut revoked = String::new();
        for entry in &self.revoked {
            let json = serde_json::to_string(&entry).expect("a revocation is plain data");
            revoked.extend([REVOKED, json.as_str(), "\n"]);
        }
        let head = format!("{CLUSTER}{}\n{}", self.cluster, self.certificate_pem);
        Zeroizing::new([head.as_str(), self.key_pem.as_str(), revoked.as_str()].concat())
    }

    pub(crate) fn encrypt(&self, readers: &EncryptWith) -> io::Result<Vec<u8>> {
        let text = self.text();
        match readers {
            EncryptWith::Recipients(recipients) => {
                let mut out = EncryptingWriter::to(recipients, Vec::new())?;
                out.write_all(text.as_bytes())?;
                out.finish()
            }
            EncryptWith::Passphrase(passphrase) => {
                let mut recipient = scrypt::Recipient::new(passphrase.clone());
                recipient.set_work_factor(WORK_FACTOR);
                let recipients = std::iter::once(&recipient as &dyn age::Recipient);
                let encryptor = Encryptor::with_recipients(recipients).map_err(io::Error::other)?;
                let mut out = encryptor.wrap_output(Vec::new())?;
                out.write_all(text.as_bytes())?;
                out.finish()
            }
        }
    }

    /// Returns whether the file is encrypted with a passphrase instead of public keys.
    pub(crate) fn wants_passphrase(file: &[u8]) -> Result<bool, CopyError> {
        Ok(Decryptor::new_buffered(file).map_err(|error| decryption_error(&error))?.is_scrypt())
    }

    pub(crate) fn open(file: &[u8], opener: &DecryptWith) -> Result<AuthorityCopy, CopyError> {
        let mut text = Zeroizing::new(String::new());
        let read = match opener {
            DecryptWith::Identities(identities) => {
                let reader = identities.open(file).map_err(|error| decryption_error(&error))?;
                reader.ok_or(CopyError::OtherKeys)?.read_to_string(&mut text)
            }
            DecryptWith::Passphrase(passphrase) => {
                let decryptor = Decryptor::new_buffered(file).map_err(|error| decryption_error(&error))?;
                let mut identity = scrypt::Identity::new(passphrase.clone());
                identity.set_max_work_factor(WORK_FACTOR_MAX);
                let opened = decryptor.decrypt(std::iter::once(&identity as &dyn age::Identity));
                let mut reader = opened.map_err(|error| match error {
                    DecryptError::DecryptionFailed | DecryptError::NoMatchingKeys => {
                        CopyError::WrongPassphrase
                    }
                    error => decryption_error(&error),
                })?;
                reader.read_to_string(&mut text)
            }
        };
        read.map_err(|error| CopyError::Damaged(error.to_string()))?;
        AuthorityCopy::parse(&text)
    }

    fn parse(text: &str) -> Result<AuthorityCopy, CopyError> {
        let missing = CopyError::NoCopy;
        let (first, rest) = text.split_once('\n').ok_or(missing("it has one line"))?;
        let cluster = first.strip_prefix(CLUSTER).and_then(|name| name.parse().ok());
        let cluster: ClusterName = cluster.ok_or(missing("its first line names no cluster"))?;
        let key_at = rest.find(KEY_BEGINS).ok_or(missing("it has no key"))?;
        let (certificate_pem, rest) = rest.split_at(key_at);
        let (key_pem, rest) = rest.split_at(rest.find(REVOKED).unwrap_or(rest.len()));
        let damaged = |error: String| CopyError::Damaged(error);
        let revoked = rest
            .lines()
            .filter_map(|line| line.strip_prefix(REVOKED))
            .map(serde_json::from_str::<(NodeUuid, RevokedSlave)>)
            .collect::<Result<Revocations, _>>()
            .map_err(|error| damaged(error.to_string()))?;
        let path = Path::new(CERTIFICATE);
        let found =
            super::read::authority(path, certificate_pem).map_err(|error| damaged(error.to_string()))?;
        let id = found.name.strip_prefix(COMMON_NAME_PREFIX).and_then(|id| id.trim().parse().ok());
        let key = KeyPair::from_pem(key_pem).map_err(|error| damaged(error.to_string()))?;
        if super::read::public_key(certificate_pem) != Some(key.subject_public_key_info()) {
            return Err(damaged("the key does not match the certificate".into()));
        }
        Ok(AuthorityCopy {
            cluster,
            id: id.ok_or(missing("its certificate has another subject"))?,
            certificate_pem: certificate_pem.to_owned(),
            key_pem: Zeroizing::new(key_pem.to_owned()),
            revoked,
        })
    }

    /// Returns the other authorities in a node's trust anchors (`tls/ca.pem`), or `None` if the anchors do
    /// not include this authority.
    pub(crate) fn other_trusted_authorities(&self, anchors_pem: &str) -> Option<Vec<String>> {
        let own = split_certificates(&self.certificate_pem);
        let (same, others): (Vec<_>, Vec<_>) = split_certificates(anchors_pem)
            .into_iter()
            .partition(|(_, der)| own.iter().any(|(_, own)| own == der));
        (!same.is_empty()).then(|| others.into_iter().map(|(pem, _)| pem).collect())
    }

    /// Returns whether this authority is already stored below `root`. Fails if a different authority is
    /// stored there.
    pub(crate) fn is_stored_in(&self, root: &Path) -> Result<bool, AuthorityError> {
        let dir = root.join(self.cluster.as_str());
        match Authority::open(root, &self.cluster, self.id) {
            Ok(_) if read(&dir.join(CERTIFICATE))? == self.certificate_pem => Ok(true),
            Ok(_) => Err(AuthorityError::Present { cluster: self.cluster.clone(), dir }),
            Err(AuthorityError::Missing { .. }) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Returns whether this copy has a revocation that is not saved below `root`.
    pub(crate) fn adds_revocations(&self, root: &Path) -> Result<bool, AuthorityError> {
        let saved = saved_revocations(root, &self.cluster)?;
        Ok(self.revoked.keys().any(|uuid| !saved.contains_key(uuid)))
    }

    /// Adds the revocations to those below `root`, and stores the authority unless it is already there.
    ///
    /// `other` is the certificate of a second authority that the nodes trust, if the inventory was lost
    /// during a rotation. `tls rotate --ca` finishes that rotation.
    pub(crate) fn place(&self, root: &Path, other: Option<&str>) -> Result<(), AuthorityError> {
        let is_stored = self.is_stored_in(root)?;
        save_revocations(root, self.cluster.as_str(), &self.revoked)?;
        if is_stored {
            return Ok(());
        }
        let dir = root.join(self.cluster.as_str());
        make_directory(&dir)?;
        write_atomically(&dir.join(CERTIFICATE), &self.certificate_pem, 0o644)?;
        if let Some(other) = other {
            rotation::keep_trusting(&dir, other)?;
        }
        // Write the key last, so that the authority still counts as missing after an interruption.
        write_atomically(&dir.join(KEY), &self.key_pem, 0o600)
    }
}

fn decryption_error(error: &DecryptError) -> CopyError {
    match error {
        DecryptError::InvalidHeader | DecryptError::UnknownFormat => {
            CopyError::NoCopy("it is not a valid age file")
        }
        error => CopyError::Damaged(error.to_string()),
    }
}

/// Splits a PEM text into its certificates, each as PEM and as DER.
fn split_certificates(pem: &str) -> Vec<(String, Vec<u8>)> {
    let texts = pem.split_inclusive(CERTIFICATE_ENDS).map(|text| text.trim_start().to_owned() + "\n");
    let contents = Pem::iter_from_buffer(pem.as_bytes()).filter_map(|one| Some(one.ok()?.contents));
    texts.zip(contents).collect()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;
    use dkc_archive::seal;

    const ID: &str = "0b1e7c1c-6f0f-4f0e-9d55-3f2b8d0c7a11";

    /// Creates a directory of authorities that contains one for cluster c0.
    fn create_authority() -> (tempfile::TempDir, ClusterName, ClusterId) {
        let root = tempfile::tempdir().unwrap();
        let (name, id) = ("c0".parse().unwrap(), ID.parse().unwrap());
        Authority::make(root.path(), &name, id, false).unwrap();
        (root, name, id)
    }

    fn identities(dir: &Path, name: &str) -> (EncryptWith, DecryptWith) {
        let recipient = seal::make_identity(&dir.join(name)).unwrap();
        let identities = Identities::read(&dir.join(name)).unwrap();
        (EncryptWith::Recipients(vec![recipient]), DecryptWith::Identities(identities))
    }

    fn files(dir: &Path) -> Vec<(String, String)> {
        let entries = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap());
        let mut files: Vec<_> = entries
            .map(|entry| {
                let text = std::fs::read_to_string(entry.path()).unwrap();
                (entry.file_name().into_string().unwrap(), text)
            })
            .collect();
        files.sort();
        files
    }

    #[test]
    fn a_lost_authority_is_restored_unchanged_from_its_copy_and_only_once() {
        let (root, name, id) = create_authority();
        let before = files(&root.path().join("c0"));
        let (readers, opener) = identities(root.path(), "key");
        let sealed = AuthorityCopy::load(root.path(), &name, id).unwrap().encrypt(&readers).unwrap();
        assert!(!AuthorityCopy::wants_passphrase(&sealed).unwrap());
        let copy = AuthorityCopy::open(&sealed, &opener).unwrap();
        assert_eq!((&copy.cluster, copy.id), (&name, id));
        assert!(copy.is_stored_in(root.path()).unwrap());
        std::fs::remove_dir_all(root.path().join("c0")).unwrap();
        assert!(!copy.is_stored_in(root.path()).unwrap());
        for _ in 0..2 {
            copy.place(root.path(), None).unwrap();
        }
        assert_eq!(files(&root.path().join("c0")), before);
        let mode = |path: &str| root.path().join(path).metadata().unwrap().permissions().mode() & 0o777;
        assert_eq!((mode("c0"), mode("c0/ca.key")), (0o700, 0o600));
    }

    #[test]
    fn a_copy_carries_the_saved_revocations_after_its_key() {
        let (root, name, id) = create_authority();
        let earlier = AuthorityCopy::load(root.path(), &name, id).unwrap();
        let slave = RevokedSlave { id: dkc_base::ids::SlaveId(7), by: "ann@admin1".into() };
        let revoked = Revocations::from([(ID.parse().unwrap(), slave)]);
        save_revocations(root.path(), "c0", &revoked).unwrap();
        let text = AuthorityCopy::load(root.path(), &name, id).unwrap().text();
        // A reader of PEM ignores the revocations after the key.
        KeyPair::from_pem(&text[text.find(KEY_BEGINS).unwrap()..]).unwrap();
        let copy = AuthorityCopy::parse(&text).unwrap();
        assert_eq!(*copy.key_pem, *earlier.key_pem);

        let (empty, shared) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        earlier.place(shared.path(), None).unwrap();
        std::fs::set_permissions(shared.path().join("c0"), std::fs::Permissions::from_mode(0o770)).unwrap();
        for (root, mode) in [(empty.path(), 0o700), (shared.path(), 0o770)] {
            assert!(copy.adds_revocations(root).unwrap());
            copy.place(root, None).unwrap();
            assert!(!copy.adds_revocations(root).unwrap());
            assert_eq!(saved_revocations(root, &name).unwrap(), revoked);
            assert_eq!(root.join("c0/revoked").metadata().unwrap().permissions().mode() & 0o777, mode);
        }
    }

    #[test]
    fn only_the_right_passphrase_decrypts_a_copy() {
        let (root, name, id) = create_authority();
        let readers = EncryptWith::Passphrase("correct horse".to_owned().into());
        let sealed = AuthorityCopy::load(root.path(), &name, id).unwrap().encrypt(&readers).unwrap();
        assert!(AuthorityCopy::wants_passphrase(&sealed).unwrap());
        let open = |passphrase: &str| {
            AuthorityCopy::open(&sealed, &DecryptWith::Passphrase(passphrase.to_owned().into()))
        };
        assert_eq!(open("correct horse").unwrap().id, id);
        assert!(matches!(open("wrong"), Err(CopyError::WrongPassphrase)));
    }

    #[test]
    fn a_damaged_file_a_wrong_key_and_an_unrelated_file_are_refused() {
        let (root, name, id) = create_authority();
        let (readers, opener) = identities(root.path(), "key");
        let (_, other) = identities(root.path(), "other");
        let copy = AuthorityCopy::load(root.path(), &name, id).unwrap();
        let sealed = copy.encrypt(&readers).unwrap();
        assert!(matches!(AuthorityCopy::open(&sealed, &other), Err(CopyError::OtherKeys)));
        for at in 0..sealed.len() {
            let mut changed = sealed.clone();
            changed[at] ^= 1;
            assert!(AuthorityCopy::open(&changed, &opener).is_err(), "byte {at}");
            assert!(AuthorityCopy::open(&sealed[..at], &opener).is_err(), "cut at {at}");
        }
        let refused = |text: &str, want: &str| {
            let error = AuthorityCopy::parse(text).err().expect("it is refused").to_string();
            assert!(error.contains(want), "{error}");
        };
        let text = |copy: &AuthorityCopy, key: &str| format!("cluster: c0\n{}{key}", copy.certificate_pem);
        refused("hello", "not an exported");
        refused("hello\nworld", "names no cluster");
        refused(&text(&copy, ""), "has no key");
        refused("cluster: c0\n-----BEGIN PRIVATE KEY-----", "damaged");
        let (other_root, ..) = create_authority();
        let other_root = AuthorityCopy::load(other_root.path(), &name, id).unwrap();
        refused(&text(&copy, &other_root.key_pem), "does not match the certificate");
    }

    #[test]
    fn another_key_is_never_replaced() {
        let (root, name, id) = create_authority();
        let copy = AuthorityCopy::load(root.path(), &name, id).unwrap();
        let (other, ..) = create_authority();
        let before = files(&other.path().join("c0"));
        assert!(matches!(copy.place(other.path(), None), Err(AuthorityError::Present { .. })));
        assert_eq!(files(&other.path().join("c0")), before);
    }

    #[test]
    fn a_rotation_lost_midway_can_be_finished_with_the_earlier_copy() {
        let (root, name, id) = create_authority();
        let copy = AuthorityCopy::load(root.path(), &name, id).unwrap();
        assert_eq!(copy.other_trusted_authorities(&copy.certificate_pem), Some(Vec::new()));
        rotation::begin_rotation(root.path(), &name, id).unwrap();
        assert!(matches!(AuthorityCopy::load(root.path(), &name, id), Err(AuthorityError::Rotating { .. })));
        // These are the trust anchors that the nodes have.
        let anchors = Authority::open(root.path(), &name, id).unwrap().anchors_pem().to_owned();
        let others = copy.other_trusted_authorities(&anchors).unwrap();
        assert_eq!(others.len(), 1);
        std::fs::remove_dir_all(root.path().join("c0")).unwrap();
        copy.place(root.path(), Some(&others[0])).unwrap();
        assert_eq!(rotation::rotation(root.path(), &name, id).unwrap(), Rotation::Switched);
        let after = Authority::open(root.path(), &name, id).unwrap();
        assert_eq!(after.anchors_pem(), anchors);
        rotation::end_rotation(root.path(), &name, id).unwrap();
        let after = Authority::open(root.path(), &name, id).unwrap();
        assert_eq!(copy.other_trusted_authorities(after.anchors_pem()), Some(Vec::new()));
        let (other, ..) = create_authority();
        let other = AuthorityCopy::load(other.path(), &name, id).unwrap();
        assert_eq!(other.other_trusted_authorities(after.anchors_pem()), None);
    }
}
