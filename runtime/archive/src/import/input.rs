//! Opens a file or a pipe for an import, decompresses it, and recognises its format by its first bytes.
//!
//! *Invariant:* every pass over a file reads the same bytes, even if Redis appends to it or replaces it.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Cursor, Read, Seek as _};
use std::path::Path;

use dkc_kv::rdb::file;
use dkc_kv::rdb::file::{Purpose, SaveFile};

use super::ImportError;

/// Number of bytes read to detect the format. They cover the auxiliary fields at the start of an RDB file,
/// and the header of a tar archive.
const HEAD_BYTES: u64 = 1024;

/// Unsupported formats. Each entry has an offset, the magic bytes at that offset, and advice for the
/// operator.
const UNSUPPORTED_FORMATS: &[(usize, &[u8], &str)] = &[
    (0, b"\xfd7zXZ", "it is compressed with xz; decompress it first"),
    (0, b"BZh", "it is compressed with bzip2; decompress it first"),
    (0, b"\x04\x22\x4d\x18", "it is compressed with lz4; decompress it first"),
    (0, b"\x1f\x8b", "it is compressed twice; decompress it first"),
    (0, b"PK\x03\x04", "it is a zip archive; unpack it first"),
    (0, b"age-encryption.org/", "it is encrypted; decrypt it with `age -d` first"),
    (0, b"\xff\xfe", "it is encoded as UTF-16; save it as UTF-8"),
    (0, b"\xfe\xff", "it is encoded as UTF-16; save it as UTF-8"),
    (257, b"ustar", "it is a tar archive; unpack it first"),
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    Json,
    /// An RDB file. Commands may follow it.
    Snapshot(Purpose),
    /// An append-only file without an RDB preamble.
    Commands,
}

pub(crate) struct Input {
    /// The path, for messages.
    pub name: String,
    pub format: Format,
    /// The file and its length when it was opened. `None` for a pipe, which can be read only once.
    file: Option<(File, u64)>,
    unread: Option<Box<dyn BufRead>>,
}

impl Input {
    pub(crate) fn open(path: &Path) -> Result<Input, ImportError> {
        if path == Path::new("-") {
            return Input::new("standard input".into(), Box::new(io::stdin()), None);
        }
        let name = path.display().to_string();
        let opened = File::open(path).and_then(|file| Ok((file.metadata()?, file)));
        let (metadata, file) = opened.map_err(|error| cannot_read(&name, &error))?;
        if !metadata.is_file() {
            return Input::new(name, Box::new(file), None);
        }
        let from = read_from_start(&file, metadata.len()).map_err(|error| cannot_read(&name, &error))?;
        Input::new(name, from, Some((file, metadata.len())))
    }

    pub(crate) fn new(
        name: String,
        from: Box<dyn Read>,
        file: Option<(File, u64)>,
    ) -> Result<Input, ImportError> {
        let (head, from) = decompress(from).and_then(peek_head).map_err(|error| read_error(&name, &error))?;
        let format = format_of(&head).map_err(|reason| invalid(&name, reason))?;
        Ok(Input { name, format, file, unread: Some(Box::new(BufReader::new(from))) })
    }

    pub(crate) fn is_file(&self) -> bool {
        self.file.is_some()
    }

    /// Starts a pass over the decompressed bytes. The previous pass must have ended.
    pub(crate) fn read(&mut self) -> Result<Box<dyn BufRead>, ImportError> {
        match (self.unread.take(), &self.file) {
            (Some(unread), _) => Ok(unread),
            (None, Some((file, length))) => match read_from_start(file, *length).and_then(decompress) {
                Ok(from) => Ok(Box::new(BufReader::new(from))),
                Err(error) => Err(read_error(&self.name, &error)),
            },
            (None, None) => Ok(Box::new(io::empty())),
        }
    }
}

fn read_from_start(file: &File, length: u64) -> io::Result<Box<dyn Read>> {
    let mut file = file.try_clone()?;
    file.rewind()?;
    Ok(Box::new(file.take(length)))
}

/// Returns the first bytes, and a reader that still starts with them.
fn peek_head(mut from: Box<dyn Read>) -> io::Result<(Vec<u8>, Box<dyn Read>)> {
    let mut head = Vec::new();
    from.by_ref().take(HEAD_BYTES).read_to_end(&mut head)?;
    Ok((head.clone(), Box::new(Cursor::new(head).chain(from))))
}

fn decompress(from: Box<dyn Read>) -> io::Result<Box<dyn Read>> {
    let (head, from) = peek_head(from)?;
    Ok(match head[..] {
        [0x1f, 0x8b, ..] => Box::new(flate2::read::MultiGzDecoder::new(from)),
        // pzstd begins with a skippable frame.
        [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => {
            Box::new(zstd::Decoder::new(from)?)
        }
        _ => from,
    })
}

fn format_of(mut head: &[u8]) -> Result<Format, String> {
    if file::is_one(head) {
        let mut file = SaveFile::new(&mut head);
        // The head usually ends inside a key. Damage is reported when the whole file is read.
        let _ = file.next_key();
        return Ok(Format::Snapshot(file.purpose()));
    }
    if head.starts_with(b"*") || head.starts_with(b"#TS:") {
        return Ok(Format::Commands);
    }
    if head.starts_with(b"{") {
        return Ok(Format::Json);
    }
    let has = |at: usize, magic: &[u8]| head.get(at..).is_some_and(|rest| rest.starts_with(magic));
    match UNSUPPORTED_FORMATS.iter().find(|(at, magic, _)| has(*at, magic)) {
        Some((.., advice)) => Err((*advice).into()),
        None => Ok(Format::Json),
    }
}

/// Describes the cause of a failed read, which may come from a decompressor.
pub(crate) fn read_failure(error: &io::Error) -> String {
    if error.kind() == io::ErrorKind::UnexpectedEof { "it is cut short".into() } else { error.to_string() }
}

/// Converts a read error, distinguishing an OS error from damaged compressed data.
fn read_error(name: &str, error: &io::Error) -> ImportError {
    if error.raw_os_error().is_some() { cannot_read(name, error) } else { invalid(name, read_failure(error)) }
}

pub(crate) fn invalid(name: &str, why: String) -> ImportError {
    ImportError::Invalid { name: name.into(), why }
}

pub(crate) fn cannot_read(name: &str, error: &io::Error) -> ImportError {
    ImportError::Unreadable { name: name.into(), why: error.to_string() }
}
