//! Encrypts and decrypts the chunks of a backup, in the `age` format (<https://age-encryption.org/v1>).
//!
//! A chunk is encrypted to one or more public keys, called recipients, so writing a backup needs no secret.
//! Reading needs the private key of one recipient, called an identity, which the operator keeps in a file.
//!
//! *Invariant:* an identity never appears in a backup, a plan, an argument, a journal or a message.

#![expect(deprecated, reason = "0.5.0 and the `age` of Debian 12 cannot read the post-quantum keys")]

use std::io::{self, BufRead, BufReader, Read, Write};
use std::path::Path;

use age::secrecy::ExposeSecret as _;
use age::x25519::{Identity, Recipient};
use age::{DecryptError, Decryptor, Encryptor};
use dkc_platform::secrets;
use zeroize::Zeroizing;

use super::ArchiveError;

/// The first bytes of a file in the `age` format.
const AGE_MAGIC: &[u8] = b"age-encryption.org/";
/// Maximum number of recipients. Each adds about 100 bytes to every chunk.
pub const RECIPIENTS_MAX: usize = 64;
/// Maximum size of a file of recipients or identities.
const KEY_FILE_MAX_BYTES: u64 = 64 * 1024;
const KEY_FILE_MODE: u32 = 0o600;

/// Validates a public key of the form `age1…`.
pub fn parse_recipient(word: &str) -> Result<String, String> {
    match word.to_ascii_lowercase().parse::<Recipient>() {
        Ok(recipient) => Ok(recipient.to_string()),
        Err(_) if word.starts_with("AGE-SECRET-KEY-") => {
            Err("that is a secret key, which may now be exposed; a recipient begins with age1".into())
        }
        Err(reason) => {
            Err(format!("not an age X25519 recipient ({reason}): it begins with age1 and has 62 characters"))
        }
    }
}

/// Reads a file of recipients in the format of `age -R`: one key per line, ignoring empty lines and `#`
/// comments.
pub fn read_recipients(path: &Path) -> Result<Vec<String>, ArchiveError> {
    let text = read_key_file(path, path)?;
    let bad = |why: String| ArchiveError::BadKeys { path: path.into(), why };
    let lines = content_lines(&text);
    let recipients: Vec<String> = lines
        .map(|(number, line)| parse_recipient(line).map_err(|why| bad(format!("line {number}: {why}"))))
        .collect::<Result<_, _>>()?;
    match recipients.len() {
        0 => Err(bad("it names no recipient".into())),
        1..=RECIPIENTS_MAX => Ok(recipients),
        count => Err(bad(format!("it names {count} recipients; the limit is {RECIPIENTS_MAX}"))),
    }
}

/// Reads a file of keys. An error calls the file `shown`.
fn read_key_file(path: &Path, shown: &Path) -> Result<Zeroizing<String>, ArchiveError> {
    let bad = |reason: &str| ArchiveError::BadKeys { path: shown.into(), why: reason.into() };
    let read = secrets::read_file(path, KEY_FILE_MAX_BYTES as usize);
    let text = Zeroizing::new(read.map_err(|error| bad(&error.to_string()))?);
    if text.as_bytes().starts_with(AGE_MAGIC) {
        return Err(bad("it is encrypted itself: decrypt it with age -d into a private directory"));
    }
    if text.len() as u64 > KEY_FILE_MAX_BYTES {
        return Err(bad("it is too large"));
    }
    Ok(text)
}

/// Returns the lines that are neither empty nor comments, with their line numbers.
fn content_lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let lines = text.lines().enumerate().map(|(index, line)| (index + 1, line.trim()));
    lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
}

/// The secret keys of an operator.
pub struct Identities {
    keys: Vec<Identity>,
}

impl Identities {
    /// Reads an identity file, as written by `age-keygen` or `backup key`.
    pub fn read(path: &Path) -> Result<Identities, ArchiveError> {
        let text = read_key_file(path, Path::new(&secrets::file_name(path)))?;
        let bad = |why: String| ArchiveError::BadKeys { path: path.into(), why };
        let parsed = content_lines(&text).map(|(number, line)| {
            // Never show the line, because it may be a secret key with a typo.
            Zeroizing::new(line.to_ascii_uppercase())
                .parse::<Identity>()
                .map_err(|why| bad(format!("line {number} is not an age identity: {why}")))
        });
        let keys: Vec<Identity> = parsed.collect::<Result<_, _>>()?;
        if keys.is_empty() { Err(bad("it has no identity".into())) } else { Ok(Identities { keys }) }
    }

    pub fn recipients(&self) -> Vec<String> {
        self.keys.iter().map(|key| key.to_public().to_string()).collect()
    }

    /// Returns a reader that decrypts `from`, or `Ok(None)` if it is not encrypted to any of these keys.
    pub fn open<R: BufRead>(&self, from: R) -> Result<Option<impl Read + use<R>>, DecryptError> {
        let decryptor = Decryptor::new_buffered(from)?;
        match decryptor.decrypt(self.keys.iter().map(|key| key as &dyn age::Identity)) {
            Ok(reader) => Ok(Some(reader)),
            Err(DecryptError::NoMatchingKeys) => Ok(None),
            Err(error) => Err(error),
        }
    }
}

/// Generates an identity, writes it to a new private file, and returns its public key.
pub fn make_identity(path: &Path) -> Result<String, ArchiveError> {
    if path.symlink_metadata().is_ok() {
        return Err(ArchiveError::Exists { path: path.into() });
    }
    let identity = Identity::generate();
    let recipient = identity.to_public().to_string();
    let secret = identity.to_string();
    let text = Zeroizing::new(format!("# public key: {recipient}\n{}\n", secret.expose_secret()));
    dkc_platform::durable_file::replace(path, text.as_bytes(), KEY_FILE_MODE)
        .map_err(ArchiveError::file("write", path))?;
    Ok(recipient)
}

/// A writer that either encrypts its input or passes it through.
pub enum EncryptingWriter<W: Write> {
    Plain(W),
    Age(age::stream::StreamWriter<W>),
}

impl<W: Write> EncryptingWriter<W> {
    /// Wraps `out` to encrypt to these recipients. With an empty list, nothing is encrypted.
    pub fn to(recipients: &[String], out: W) -> io::Result<EncryptingWriter<W>> {
        if recipients.is_empty() {
            return Ok(EncryptingWriter::Plain(out));
        }
        let parsed = recipients.iter().map(|word| word.parse::<Recipient>().map_err(io::Error::other));
        let parsed: Vec<Recipient> = parsed.collect::<Result<_, _>>()?;
        let each = parsed.iter().map(|recipient| recipient as &dyn age::Recipient);
        let encryptor = Encryptor::with_recipients(each).map_err(io::Error::other)?;
        Ok(EncryptingWriter::Age(encryptor.wrap_output(out)?))
    }

    pub fn finish(self) -> io::Result<W> {
        match self {
            EncryptingWriter::Plain(out) => Ok(out),
            EncryptingWriter::Age(out) => out.finish(),
        }
    }
}

impl<W: Write> Write for EncryptingWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            EncryptingWriter::Plain(out) => out.write(bytes),
            EncryptingWriter::Age(out) => out.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            EncryptingWriter::Plain(out) => out.flush(),
            EncryptingWriter::Age(out) => out.flush(),
        }
    }
}

/// A reader of an encrypted or a plain chunk.
pub type PlaintextReader = Box<dyn Read + Send>;

/// Opens a chunk, decrypting it if identities are given. Returns `None` if none of them matches.
pub fn open(
    from: impl Read + Send + 'static,
    identities: Option<&Identities>,
) -> io::Result<Option<PlaintextReader>> {
    let Some(identities) = identities else { return Ok(Some(Box::new(from))) };
    match identities.open(BufReader::new(from)) {
        Ok(reader) => Ok(reader.map(|reader| Box::new(reader) as PlaintextReader)),
        Err(DecryptError::Io(error)) => Err(error),
        Err(error) => Err(io::Error::other(error.to_string())),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn keys_are_read_in_either_case() {
        let (identity, file) = (Identity::generate(), tempfile::NamedTempFile::new().unwrap());
        let recipient = identity.to_public().to_string();
        assert_eq!(parse_recipient(&recipient.to_ascii_uppercase()), Ok(recipient.clone()));
        fs::write(&file, identity.to_string().expose_secret().to_ascii_lowercase()).unwrap();
        assert_eq!(Identities::read(file.path()).unwrap().recipients(), [recipient]);
    }

    #[test]
    fn only_recipients_can_decrypt_and_any_changed_byte_is_detected() {
        let (one, other) = (Identity::generate(), Identity::generate());
        let recipients = [one.to_public().to_string()];
        let mut out = EncryptingWriter::to(&recipients, Vec::new()).unwrap();
        out.write_all(b"what nobody else may read").unwrap();
        let sealed = out.finish().unwrap();
        assert!(!sealed.windows(6).any(|part| part == b"nobody"));
        let read = |bytes: &[u8], key: &Identity| -> io::Result<Option<Vec<u8>>> {
            let identities = Identities { keys: vec![key.clone()] };
            let Some(mut reader) = open(io::Cursor::new(bytes.to_vec()), Some(&identities))? else {
                return Ok(None);
            };
            let mut text = Vec::new();
            reader.read_to_end(&mut text)?;
            Ok(Some(text))
        };
        assert_eq!(read(&sealed, &one).unwrap().unwrap(), b"what nobody else may read");
        assert!(read(&sealed, &other).unwrap().is_none());
        for length in [0, 10, sealed.len() / 2, sealed.len() - 1] {
            assert!(read(&sealed[..length], &one).is_err(), "cut at {length}");
        }
        let mut longer = sealed.clone();
        longer.push(0);
        assert!(read(&longer, &one).is_err());
        for at in 0..sealed.len() {
            let mut changed = sealed.clone();
            changed[at] ^= 1;
            // A changed recipient stanza matches no identity. Any other change is an error.
            assert!(!matches!(read(&changed, &one), Ok(Some(_))), "byte {at}");
        }
    }

    #[test]
    fn key_files_are_parsed_like_age_does_and_secrets_are_not_shown() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("key");
        let recipient = make_identity(&path).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert!(
            matches!(make_identity(&path), Err(ArchiveError::Exists { .. })),
            "a key is never overwritten"
        );
        assert_eq!(Identities::read(&path).unwrap().recipients(), [recipient.as_str()]);
        let secret = fs::read_to_string(&path).unwrap().lines().nth(1).unwrap().to_owned();
        assert!(parse_recipient(&secret).unwrap_err().contains("secret key"));

        let misplaced = Identities::read(Path::new(&secret)).err().expect("no such file").to_string();
        assert!(!misplaced.contains(&secret[20..30]), "{misplaced}");

        let check = |text: &str, want: &str| {
            fs::write(&path, text).unwrap();
            for error in [Identities::read(&path).err(), read_recipients(&path).err()] {
                let error = error.expect("it is refused").to_string();
                assert!(error.contains(want) && !error.contains(&secret[20..30]), "{error}");
            }
        };
        check("", "it ");
        check("# nothing\n\n", "it ");
        check(&format!("\n{}x\n", secret), "line 2");
        check("age-encryption.org/v1\n-> scrypt", "encrypted itself");
        check(&" ".repeat(70_000), "too large");
        fs::write(&path, format!("\u{feff}{secret}\r\n")).unwrap();
        assert_eq!(Identities::read(&path).unwrap().recipients(), [recipient.as_str()]);
        fs::write(&path, format!("# team\n{recipient}\n\n  {recipient}  \n")).unwrap();
        assert_eq!(read_recipients(&path).unwrap(), [recipient.clone(), recipient]);
    }
}
