//! Handles the passwords of pairs. A password is stored only as a digest.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::token::{Secret, SecretHash};

/// The SHA-256 of a password, written as hex in files. A generated password has 256 random bits, so it needs
/// neither a salt nor a slow hash. The shell refuses a short one from the operator.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct PasswordHash(SecretHash);

/// Returns the password that applications send for this secret. It has 43 characters of URL-safe base64.
pub fn password_text(secret: &Secret) -> String {
    URL_SAFE_NO_PAD.encode(secret.0)
}

impl PasswordHash {
    /// Computes the digest of a password.
    pub fn of(password: &[u8]) -> PasswordHash {
        PasswordHash(SecretHash(Sha256::digest(password).into()))
    }

    /// Returns whether `password` has this digest. The comparison takes constant time.
    pub fn is_of(&self, password: &[u8]) -> bool {
        self.0.is_equal(&PasswordHash::of(password).0)
    }
}

impl TryFrom<String> for PasswordHash {
    type Error = &'static str;
    fn try_from(text: String) -> Result<PasswordHash, Self::Error> {
        let mut digest = [0; 32];
        hex::decode_to_slice(text, &mut digest).map_err(|_| "not a SHA-256: 64 hex digits")?;
        Ok(PasswordHash(SecretHash(digest)))
    }
}

impl From<PasswordHash> for String {
    fn from(hash: PasswordHash) -> String {
        hex::encode(hash.0.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_hash_is_stored_as_sha256_hex_and_hidden_from_debug_output() {
        let hash = PasswordHash::of(b"abc");
        let text = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        assert_eq!(serde_yaml::to_string(&hash).expect("text").trim(), text);
        assert_eq!(serde_yaml::from_str::<PasswordHash>(text).expect("a digest"), hash);
        assert!(serde_yaml::from_str::<PasswordHash>(&text[1..]).is_err());
        assert!(!format!("{hash:?}").contains("186"), "{hash:?}");
    }

    #[test]
    fn only_the_exact_password_matches() {
        let password = password_text(&Secret([0x0b; 32]));
        assert_eq!(password.len(), 43);
        assert!(password.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte)));
        let hash = PasswordHash::of(password.as_bytes());
        assert!(hash.is_of(password.as_bytes()));
        for other in ["", &password[1..], &password.to_lowercase()] {
            assert!(!hash.is_of(other.as_bytes()), "{other}");
        }
    }
}
