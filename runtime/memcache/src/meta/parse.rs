//! Parses the flags of a meta command, and builds the corresponding key-value command.

use bytes::Bytes;
use dkc_base::ids::Namespace;
use dkc_cluster::control::Blob;
use dkc_kv::{Adjustment, Command, Delta, Expiry, Initial, Key, Read, StoreMode, Write, number};

use super::recache::{Renewal, get_command};
use super::{Meta, Verb};
use crate::expiry::expiry;
use crate::line::next_word;
use crate::{BAD_FORMAT, KEY_MAX_BYTES};

/// memcached's maximum length of an opaque token, including the letter `O`.
const OPAQUE_MAX_BYTES: usize = 32;

const BAD_KEY: &[u8] = b"CLIENT_ERROR error decoding key\r\n";
const BAD_TOKEN: &[u8] = b"CLIENT_ERROR bad token in command line format\r\n";
const BAD_MODE_LENGTH: &[u8] = b"CLIENT_ERROR incorrect length for M token\r\n";
const BAD_SET_MODE: &[u8] = b"CLIENT_ERROR invalid mode for ms M token\r\n";
const BAD_ARITHMETIC_MODE: &[u8] = b"CLIENT_ERROR invalid mode for ma M token\r\n";
const BAD_DELTA: &[u8] = b"CLIENT_ERROR invalid numeric delta value\r\n";
const BAD_INITIAL: &[u8] = b"CLIENT_ERROR invalid numeric initial value\r\n";
const BAD_FLAG: &[u8] = b"CLIENT_ERROR invalid flag\r\n";
const DUPLICATE_FLAG: &[u8] = b"CLIENT_ERROR duplicate flag\r\n";
const OPAQUE_TOO_LONG: &[u8] = b"CLIENT_ERROR opaque token too long\r\n";
/// The error that `md` and `ma` return for any invalid flag.
const BAD_OR_DUPLICATE_FLAG: &[u8] = b"CLIENT_ERROR invalid or duplicate flag\r\n";

/// The parsed flags of a meta command.
#[derive(Debug, Default)]
struct Flags {
    is_base64: bool,
    is_quiet: bool,
    wants_value: bool,
    skips_access_time: bool,
    is_invalidation: bool,
    is_opaque_too_long: bool,
    client_flags: u32,
    mode: Option<u8>,
    expiry: Option<Expiry>,
    vivify: Option<Expiry>,
    recache: Option<Expiry>,
    /// The value of `T` or `N`, whichever came last. A record that the command creates gets this expiry.
    last_expiry: Option<Expiry>,
    version: Option<u64>,
    delta: Option<u64>,
    initial: Option<u64>,
}

/// The line of a meta command, split into its key and its flags.
pub(crate) struct MetaLine {
    pub verb: Verb,
    pub key: Bytes,
    pub flags: Bytes,
}

/// The parsed line of an `ms`, without its value.
pub(crate) struct SetHead {
    pub key: Key,
    pub mode: StoreMode,
    pub flags: u32,
    pub expiry: Expiry,
    pub meta: Meta,
}

impl MetaLine {
    /// Builds the command for any verb except `ms`.
    pub(crate) fn command(self, namespace: &Namespace) -> Result<(Command, Meta), &'static [u8]> {
        let (verb, flags, key) = self.read(namespace)?;
        let command = match verb {
            Verb::Get => get_command(key, flags.expiry),
            Verb::Delete if flags.is_invalidation => {
                Command::Write(Write::Invalidate { key, version: flags.version, expiry: flags.expiry })
            }
            Verb::Delete => Command::Write(Write::Delete { key, version: flags.version }),
            Verb::Arithmetic => Command::Write(arithmetic_write(key, &flags)?),
            Verb::Debug | Verb::Set => Command::Read(Read::Get { key }),
        };
        Ok((command, self.meta(&flags)))
    }

    pub(crate) fn set(self, namespace: &Namespace) -> Result<SetHead, &'static [u8]> {
        let (_, flags, key) = self.read(namespace)?;
        Ok(SetHead {
            key,
            mode: set_mode(&flags)?,
            flags: flags.client_flags,
            expiry: flags.expiry.unwrap_or(Expiry::Never),
            meta: self.meta(&flags),
        })
    }

    fn read(&self, namespace: &Namespace) -> Result<(Verb, Flags, Key), &'static [u8]> {
        if self.key.len() > KEY_MAX_BYTES {
            return Err(BAD_FORMAT);
        }
        let mut key = Key { namespace: namespace.clone(), bytes: self.key.clone() };
        let flags = Flags::read(&self.flags, &mut key).map_err(|error| match self.verb {
            Verb::Get | Verb::Set => error,
            Verb::Delete | Verb::Arithmetic => BAD_OR_DUPLICATE_FLAG,
            Verb::Debug => BAD_FORMAT,
        })?;
        if flags.is_opaque_too_long {
            return Err(OPAQUE_TOO_LONG);
        }
        Ok((self.verb, flags, key))
    }

    fn meta(self, flags: &Flags) -> Meta {
        let Flags {
            is_base64, is_quiet, wants_value, skips_access_time, expiry: touch, vivify, recache, ..
        } = *flags;
        let is_renewal = self.verb == Verb::Get && (vivify.is_some() || recache.is_some());
        let renewal =
            is_renewal.then(|| Box::new(Renewal { touch, vivify: vivify.and(flags.last_expiry), recache }));
        let MetaLine { verb, key, flags } = self;
        Meta { verb, key, is_base64, is_quiet, wants_value, skips_access_time, renewal, flags }
    }
}

impl Flags {
    /// Parses the flags, and decodes `key` if it is in base64. As in memcached, an unknown or duplicate flag
    /// fails immediately, and otherwise the last error is reported.
    fn read(words: &[u8], key: &mut Key) -> Result<Flags, &'static [u8]> {
        let (mut flags, mut seen, mut at) = (Flags::default(), 0u128, 0);
        let mut error = None;
        while let Some(word) = next_word(words, at) {
            at = word.end;
            let (letter, token) = (words[word.start], &words[word.start + 1..word.end]);
            let bit = 1u128.checked_shl(u32::from(letter)).ok_or(BAD_FLAG)?;
            if seen & bit != 0 {
                return Err(DUPLICATE_FLAG);
            }
            seen |= bit;
            let read = match letter {
                b'b' => decode_base64_key(key),
                _ => flags.flag(letter, token),
            };
            match read {
                Err(BAD_FLAG) => return Err(BAD_FLAG),
                Err(other) => error = Some(other),
                Ok(()) => flags.is_base64 |= letter == b'b',
            }
        }
        error.map_or(Ok(flags), Err)
    }

    fn flag(&mut self, letter: u8, token: &[u8]) -> Result<(), &'static [u8]> {
        let number = || number::parse(token);
        match letter {
            b'q' => self.is_quiet = true,
            b'v' => self.wants_value = true,
            b'u' => self.skips_access_time = true,
            b'I' => self.is_invalidation = true,
            b'T' => {
                self.expiry = Some(expiry(token).ok_or(BAD_TOKEN)?);
                self.last_expiry = self.expiry;
            }
            b'N' => {
                self.vivify = Some(expiry(token).ok_or(BAD_TOKEN)?);
                self.last_expiry = self.vivify;
            }
            b'R' => self.recache = Some(expiry(token).ok_or(BAD_TOKEN)?),
            b'C' => self.version = Some(number().ok_or(BAD_TOKEN)?),
            b'F' => {
                self.client_flags = number().and_then(|flags| u32::try_from(flags).ok()).ok_or(BAD_FORMAT)?;
            }
            b'D' => self.delta = Some(number().ok_or(BAD_DELTA)?),
            b'J' => self.initial = Some(number().ok_or(BAD_INITIAL)?),
            b'M' => match token {
                [mode] => self.mode = Some(*mode),
                _ => return Err(BAD_MODE_LENGTH),
            },
            b'O' => self.is_opaque_too_long = token.len() >= OPAQUE_MAX_BYTES,
            b'P' | b'L' | b'k' | b's' | b't' | b'c' | b'f' | b'h' | b'l' => {}
            _ => return Err(BAD_FLAG),
        }
        Ok(())
    }
}

fn decode_base64_key(key: &mut Key) -> Result<(), &'static [u8]> {
    let text = std::str::from_utf8(&key.bytes).map_err(|_| BAD_KEY)?;
    key.bytes = Blob::Base64(text.to_owned()).to_bytes().map_err(|_| BAD_KEY)?.into();
    Ok(())
}

fn set_mode(flags: &Flags) -> Result<StoreMode, &'static [u8]> {
    Ok(match (flags.mode.unwrap_or(b'S'), flags.version) {
        (b'E', _) => StoreMode::Add,
        (b'A', None) => StoreMode::Append,
        (b'A', Some(version)) => StoreMode::AppendIf(version),
        (b'P', None) => StoreMode::Prepend,
        (b'P', Some(version)) => StoreMode::PrependIf(version),
        (b'S' | b'R', Some(version)) if flags.is_invalidation => StoreMode::CasOrStale(version),
        (b'S' | b'R', Some(version)) => StoreMode::Cas(version),
        (b'S', None) => StoreMode::Set,
        (b'R', None) => StoreMode::Replace,
        _ => return Err(BAD_SET_MODE),
    })
}

fn arithmetic_write(key: Key, flags: &Flags) -> Result<Write, &'static [u8]> {
    let is_decrement = match flags.mode.unwrap_or(b'I') {
        b'I' | b'+' => false,
        b'D' | b'-' => true,
        _ => return Err(BAD_ARITHMETIC_MODE),
    };
    let initial = flags.vivify.and(flags.last_expiry).map(|expiry| {
        let value = flags.initial.unwrap_or(0).to_string().into_bytes().into();
        Initial { value, expiry }
    });
    let delta = Delta::Unsigned { by: flags.delta.unwrap_or(1), is_decrement };
    let adjustment = Adjustment { delta, initial, version: flags.version, expiry: flags.expiry };
    Ok(Write::Adjust { key, adjustment: Box::new(adjustment) })
}
