//! Keeps the private key of a joining machine in a temporary file until the join is complete.

use std::path::{Path, PathBuf};
use std::{fs, io};

use dkc_platform::durable_file::{self, PRIVATE_MODE};
use rcgen::{CertificateParams, KeyPair, PKCS_ECDSA_P256_SHA256};

use super::JoinError;

/// A private key that is already durable on disk.
pub struct StagedKey {
    key: KeyPair,
}

impl StagedKey {
    /// Reads the key from `path`. If the file does not exist, generates a key and writes it there.
    pub fn at(path: &Path) -> Result<StagedKey, JoinError> {
        let bad = |why: String| JoinError::Key { path: path.to_owned(), why };
        match fs::read_to_string(path) {
            Ok(text) => {
                Ok(StagedKey { key: KeyPair::from_pem(&text).map_err(|error| bad(error.to_string()))? })
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let key =
                    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(|error| bad(error.to_string()))?;
                durable_file::replace(path, key.serialize_pem().as_bytes(), PRIVATE_MODE)
                    .map_err(JoinError::file("write", path))?;
                Ok(StagedKey { key })
            }
            Err(error) => Err(JoinError::file("read", path)(error)),
        }
    }

    /// Returns a certificate signing request in DER encoding.
    pub fn request(&self) -> Result<Vec<u8>, JoinError> {
        let request = CertificateParams::default().serialize_request(&self.key);
        let request =
            request.map_err(|error| JoinError::Key { path: PathBuf::new(), why: error.to_string() })?;
        Ok(request.der().to_vec())
    }

    /// Returns the private key in PEM encoding. The result is secret.
    pub fn pem(&self) -> String {
        self.key.serialize_pem()
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_key_is_private_and_stays_the_same() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("key.pem");
        let first = StagedKey::at(&path).expect("made").pem();
        assert_eq!(StagedKey::at(&path).expect("read").pem(), first);
        assert_eq!(fs::metadata(&path).expect("a file").permissions().mode() & 0o777, PRIVATE_MODE);
        fs::write(&path, "torn").expect("written");
        let error = StagedKey::at(&path).err().expect("refused").to_string();
        assert!(error.contains("remove the file"), "{error}");
    }
}
