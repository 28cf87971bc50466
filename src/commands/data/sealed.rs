//! Encrypts ("seals") values with a passphrase on the client side. The cluster, its backups and other clients
//! see only ciphertext. The passphrase and the derived key never leave this process.
//!
//! ```text
//! sealed value  "dkc-enc1", u32 iterations, 16 bytes salt, 12 bytes nonce, ciphertext, 16 bytes tag
//! ```
//!
//! The key is derived from the passphrase, salt and iterations with PBKDF2-HMAC-SHA256. The cipher is
//! AES-256-GCM, with everything before the nonce as associated data. The record's name is not authenticated,
//! so that a renamed value can still be read. As a result, anyone who may write to the cluster can swap one
//! sealed value for another.
//!
//! *Invariant:* a sealed value that was modified, or sealed with another passphrase, is rejected, and none of
//! its plaintext is returned.

use std::collections::HashMap;
use std::num::NonZeroU32;
use std::path::PathBuf;

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::pbkdf2;
use ring::rand::{SecureRandom as _, SystemRandom};
use zeroize::Zeroizing;

use crate::errors::{CommandError, codes};
use crate::execution::passphrase;
use crate::execution::session::Session;
use crate::hosts::fleet::Secret;

const MAGIC: &[u8; 8] = b"dkc-enc1";
/// PBKDF2 iterations. One guess of the passphrase costs about a third of a second on one core.
const ITERATIONS: u32 = 600_000;
/// Maximum iterations accepted when decrypting. The stored value is untrusted, and could otherwise tie up
/// this machine.
const ITERATIONS_MAX: u32 = 10_000_000;
const SALT_BYTES: usize = 16;
const HEAD_BYTES: usize = MAGIC.len() + 4 + SALT_BYTES;

// The options of commands that store a value.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct EncryptArgs {
    /// Encrypt the value with a passphrase, which is asked for and never leaves this machine
    #[arg(long)]
    pub encrypt: bool,
    /// Encrypt the value with the passphrase in the first line of this file
    #[arg(long, value_name = "FILE")]
    pub passphrase_file: Option<PathBuf>,
}

// The options of commands that print values.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct DecryptArgs {
    /// Decrypt values with their passphrase, which is asked for and never leaves this machine
    #[arg(long)]
    pub decrypt: bool,
    /// Decrypt values with the passphrase in the first line of this file
    #[arg(long, value_name = "FILE")]
    pub passphrase_file: Option<PathBuf>,
}

impl EncryptArgs {
    /// Encrypts the values if the options ask for it. Otherwise returns them unchanged.
    pub(crate) fn seal_all(
        &self,
        session: &Session,
        values: Vec<Vec<u8>>,
    ) -> Result<Vec<Vec<u8>>, CommandError> {
        if self.passphrase_file.is_none() && !self.encrypt {
            return Ok(values);
        }
        let passphrase = passphrase::new(session, self.passphrase_file.as_deref())?;
        let sealer = Sealer::new(&passphrase, ITERATIONS)?;
        values.iter().map(|value| sealer.seal(value)).collect()
    }
}

impl DecryptArgs {
    pub(crate) fn new_opener(&self, session: &Session) -> Result<Option<Opener>, CommandError> {
        if self.passphrase_file.is_none() && !self.decrypt {
            return Ok(None);
        }
        let passphrases = passphrase::known(session, self.passphrase_file.as_deref())?;
        Ok(Some(Opener { passphrases, keys: HashMap::new() }))
    }
}

/// Returns the name of the value's cipher for `data attr`, or `None` if the value is not encrypted.
pub(crate) fn cipher_of(value: &[u8]) -> Option<&'static str> {
    is_sealed(value).then_some("AES-256-GCM, PBKDF2-HMAC-SHA256")
}

pub(crate) fn is_sealed(value: &[u8]) -> bool {
    value.starts_with(MAGIC) && value.len() >= HEAD_BYTES + NONCE_LEN + AES_256_GCM.tag_len()
}

fn derive_key(passphrase: &Secret, iterations: NonZeroU32, salt: &[u8]) -> LessSafeKey {
    let mut key = Zeroizing::new([0_u8; 32]);
    let secret = passphrase.reveal().as_bytes();
    pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, iterations, salt, secret, &mut key[..]);
    LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &key[..]).expect("a key of this cipher has 32 bytes"))
}

/// Encrypts the values of one command. They share a salt, and each gets a random nonce.
struct Sealer {
    head: Vec<u8>,
    key: LessSafeKey,
}

impl Sealer {
    fn new(passphrase: &Secret, iterations: u32) -> Result<Sealer, CommandError> {
        let salt: [u8; SALT_BYTES] = random_bytes()?;
        let iterations = NonZeroU32::new(iterations).unwrap_or(NonZeroU32::MIN);
        let head = [&MAGIC[..], &iterations.get().to_be_bytes(), &salt].concat();
        Ok(Sealer { head, key: derive_key(passphrase, iterations, &salt) })
    }

    fn seal(&self, value: &[u8]) -> Result<Vec<u8>, CommandError> {
        let nonce: [u8; NONCE_LEN] = random_bytes()?;
        let mut text = value.to_vec();
        self.key
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::from(&self.head), &mut text)
            .map_err(|_| CommandError::new(&codes::BAD_VALUE, "the value is too large to be encrypted"))?;
        Ok([&self.head[..], &nonce, &text].concat())
    }
}

fn random_bytes<const N: usize>() -> Result<[u8; N], CommandError> {
    let mut bytes = [0; N];
    let filled = SystemRandom::new().fill(&mut bytes);
    filled.map_err(|_| CommandError::bug("the system's random source failed"))?;
    Ok(bytes)
}

/// Decrypts values. It tries each reading of the operator's passphrase that `passphrase::known`
/// returns.
pub(crate) struct Opener {
    passphrases: Vec<Secret>,
    /// Cache of derived keys, by passphrase index and header (the bytes before the nonce). Values that one
    /// command stored share a header.
    keys: HashMap<(usize, Vec<u8>), LessSafeKey>,
}

impl Opener {
    /// Decrypts a sealed value. Any other value is returned unchanged.
    pub(crate) fn decrypt(&mut self, value: Vec<u8>) -> Result<Vec<u8>, CommandError> {
        if !is_sealed(&value) {
            return Ok(value);
        }
        let (head, rest) = value.split_at(HEAD_BYTES);
        let (nonce, text) = rest.split_at(NONCE_LEN);
        let number = head[MAGIC.len()..].first_chunk::<4>().map_or(0, |bytes| u32::from_be_bytes(*bytes));
        let iterations = NonZeroU32::new(number).filter(|number| number.get() <= ITERATIONS_MAX);
        let Some(iterations) = iterations else { return Err(wrong_passphrase()) };
        let salt = &head[MAGIC.len() + 4..];
        for (index, passphrase) in self.passphrases.iter().enumerate() {
            let key = self.keys.entry((index, head.to_vec()));
            let key = key.or_insert_with(|| derive_key(passphrase, iterations, salt));
            let nonce = Nonce::try_assume_unique_for_key(nonce).map_err(|_| wrong_passphrase())?;
            let mut text = text.to_vec();
            if let Ok(opened) = key.open_in_place(nonce, Aad::from(head), &mut text) {
                return Ok(opened.to_vec());
            }
        }
        Err(wrong_passphrase())
    }
}

fn wrong_passphrase() -> CommandError {
    CommandError::new(&codes::WRONG_PASSPHRASE, "wrong passphrase, or the stored value was changed")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A low iteration count, so that the tests are fast.
    const TEST_ITERATIONS: u32 = 10;

    fn opener(passphrase: &str) -> Opener {
        Opener { passphrases: vec![Secret::new(passphrase.into())], keys: HashMap::new() }
    }

    fn seal_value(passphrase: &str, value: &[u8]) -> Vec<u8> {
        Sealer::new(&Secret::new(passphrase.into()), TEST_ITERATIONS).unwrap().seal(value).unwrap()
    }

    #[test]
    fn a_sealed_value_is_read_with_its_passphrase_only() {
        for value in [&b""[..], b"v", &[0xff; 100_000]] {
            let stored = seal_value("right", value);
            assert!(is_sealed(&stored));
            assert_eq!(opener("right").decrypt(stored.clone()).unwrap(), value);
            assert_eq!(
                opener("wrong").decrypt(stored).unwrap_err().code.number,
                codes::WRONG_PASSPHRASE.number
            );
        }
        assert_ne!(seal_value("right", b"v"), seal_value("right", b"v"));
        assert_eq!(opener("any").decrypt(b"plain".to_vec()).unwrap(), b"plain");
    }

    #[test]
    fn a_changed_or_shortened_value_is_refused() {
        let stored = seal_value("right", b"value");
        for at in MAGIC.len()..stored.len() {
            let mut changed = stored.clone();
            changed[at] ^= 1;
            assert!(opener("right").decrypt(changed).is_err(), "{at}");
        }
        // Shorter values are not recognised as sealed, so start at the minimum length.
        for length in HEAD_BYTES + NONCE_LEN + AES_256_GCM.tag_len()..stored.len() {
            assert!(opener("right").decrypt(stored[..length].to_vec()).is_err(), "{length}");
        }
    }

    #[test]
    fn a_value_with_an_excessive_key_derivation_cost_is_refused_at_once() {
        let mut stored = seal_value("right", b"value");
        for number in [0, ITERATIONS_MAX + 1, u32::MAX] {
            stored[MAGIC.len()..MAGIC.len() + 4].copy_from_slice(&number.to_be_bytes());
            assert!(opener("right").decrypt(stored.clone()).is_err());
        }
    }

    #[test]
    fn the_format_never_changes() {
        // Generated independently, with PBKDF2 from Python's `hashlib` and AES from its `cryptography`
        // package.
        let stored = hex::decode(GOLDEN).unwrap();
        assert_eq!(opener("correct horse").decrypt(stored).unwrap(), b"battery staple");
    }

    const GOLDEN: &str = "646b632d656e6331000003e8000102030405060708090a0b0c0d0e0f000102030405060708090a0b3768e05599753e90418e6f672fe241c0122d8eb69fc0c9be67d4a372a519";
}
