//! Prepares the program for deployment by stripping this executable. A node needs only the loaded segments.
//! The symbols and line tables after them stay on this machine, for `dkc symbolize`.
//!
//! *Invariant:* the digest covers the bytes that run on a host, regardless of how they were transferred.
//!
//! *Invariant:* stripping is idempotent.

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::path::Path;
use std::sync::{Arc, OnceLock};

use flate2::Compression;
use flate2::write::GzEncoder;
use object::elf::{EM_AARCH64, EM_RISCV, EM_X86_64, FileHeader64, Machine, PT_INTERP, PT_LOAD};
use object::read::elf::{FileHeader, ProgramHeader};
use object::{LittleEndian, pod};
use parking_lot::Mutex;

use super::HostError;
use super::digest::digest_of;

/// Number of bytes at the start of an ELF file that are read to find its program headers.
const HEADERS_BYTES: u64 = 64 * 1024;
const COMPRESSED: Compression = Compression::new(6);
/// Debug builds are not compressed. They are four times as large and go to nearby hosts, so compressing would
/// take longer than sending.
const COMPRESSION_LEVEL: Compression = if cfg!(debug_assertions) { Compression::none() } else { COMPRESSED };
/// Number of hex digits of the digest that form the name of a program's directory.
pub(crate) const SHORT_DIGEST: usize = 16;
/// The supported ELF machine types, with the names that `uname -m` prints.
pub(crate) const ARCHITECTURES: [(Machine, &str); 3] =
    [(EM_X86_64, "x86_64"), (EM_AARCH64, "aarch64"), (EM_RISCV, "riscv64")];

/// The running executable, even if its file has been replaced.
pub(super) const OWN_EXE_PATH: &str = "/proc/self/exe";

static OWN_PROGRAM: OnceLock<Program> = OnceLock::new();

/// A program as deployed, with its digest.
#[derive(Debug)]
pub struct Program {
    /// SHA-256 of `bytes`, 64 hex digits.
    pub digest: String,
    pub bytes: Vec<u8>,
    packed: OnceLock<Vec<u8>>,
}

impl Program {
    pub fn read(path: &Path) -> Result<Self, HostError> {
        let local_error = |source| HostError::Here { what: format!("read {}", path.display()), source };
        let bytes = read_stripped(path).map_err(local_error)?;
        Ok(Program { digest: digest_of(&bytes), bytes, packed: OnceLock::new() })
    }

    /// Returns the running executable, which is also the program to deploy. It is read only once.
    pub fn own() -> Result<&'static Self, HostError> {
        if let Some(program) = OWN_PROGRAM.get() {
            return Ok(program);
        }
        let program = Program::read(Path::new(OWN_EXE_PATH))?;
        Ok(OWN_PROGRAM.get_or_init(|| program))
    }

    /// Returns whether an upload should use gzip. A debug build sends itself as it is, because it would not
    /// be compressed anyway (see `COMPRESSION_LEVEL`).
    pub(super) fn should_gzip_upload(&self) -> bool {
        !(cfg!(debug_assertions) && OWN_PROGRAM.get().is_some_and(|own| std::ptr::eq(own, self)))
    }

    /// Returns the cached program with this digest, or else reads the file. The file's digest is not checked
    /// here. The last program of each architecture is cached, because many hosts receive the same one.
    pub fn in_file(path: &Path, short_digest: &str) -> Result<Arc<Self>, HostError> {
        static RECENT_PROGRAMS: Mutex<Vec<Arc<Program>>> = Mutex::new(Vec::new());
        let mut last = RECENT_PROGRAMS.lock();
        if let Some(program) = last.iter().find(|program| program.short_digest() == short_digest) {
            return Ok(program.clone());
        }
        let program = Arc::new(Program::read(path)?);
        last.retain(|other| other.architecture() != program.architecture());
        last.push(program.clone());
        Ok(program)
    }

    /// Returns the architecture as `uname -m` prints it, or `None` if the file is not an ELF program for a
    /// supported architecture.
    pub fn architecture(&self) -> Option<&'static str> {
        let header = FileHeader64::<LittleEndian>::parse(self.bytes.as_slice()).ok()?;
        ARCHITECTURES
            .iter()
            .find(|(machine, _)| *machine == header.e_machine.get(LittleEndian))
            .map(|(_, name)| *name)
    }

    /// Returns the newest glibc version that the program's symbols require, or `None` if it is statically
    /// linked.
    pub fn glibc(&self) -> Option<(u32, u32)> {
        let bytes = self.bytes.as_slice();
        let segments =
            FileHeader64::<LittleEndian>::parse(bytes).ok()?.program_headers(LittleEndian, bytes).ok()?;
        segments.iter().find(|segment| segment.p_type(LittleEndian) == PT_INTERP)?;
        // Linkers put the version names into the first loaded segment.
        let first = segments
            .iter()
            .find(|segment| segment.p_type(LittleEndian) == PT_LOAD)?
            .data(LittleEndian, bytes)
            .ok()?;
        let version = |name: &[u8]| {
            let mut numbers = str::from_utf8(name.strip_prefix(b"GLIBC_")?).ok()?.split('.');
            Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
        };
        first.split(|byte| *byte == 0).filter_map(version).max()
    }

    /// Returns the prefix of the digest that names the program's directory below `bin/`.
    pub fn short_digest(&self) -> &str {
        &self.digest[..SHORT_DIGEST]
    }

    /// Returns the program compressed with gzip. The result is cached.
    pub fn packed(&self) -> &[u8] {
        self.packed.get_or_init(|| gzip(&self.bytes, COMPRESSION_LEVEL))
    }
}

fn gzip(bytes: &[u8], level: Compression) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), level);
    // Writing into memory cannot fail.
    let _ = encoder.write_all(bytes);
    encoder.finish().unwrap_or_default()
}

/// Reads only the loaded part of a program, because symbols and line tables make up most of the file.
fn read_stripped(path: &Path) -> io::Result<Vec<u8>> {
    let file = File::open(path)?;
    let mut bytes = Vec::new();
    (&file).take(HEADERS_BYTES).read_to_end(&mut bytes)?;
    let end = loaded_bytes(&bytes).map_or(u64::MAX, |end| end as u64);
    file.take(end.saturating_sub(bytes.len() as u64)).read_to_end(&mut bytes)?;
    Ok(strip(bytes))
}

/// Truncates an ELF program to its loaded part and clears the header's references to sections. Any other file
/// is returned unchanged.
fn strip(mut file: Vec<u8>) -> Vec<u8> {
    let Some(end) = loaded_bytes(&file).filter(|end| *end < file.len()) else { return file };
    file.truncate(end);
    if let Ok((header, _)) = pod::from_bytes_mut::<FileHeader64<LittleEndian>>(&mut file) {
        header.e_shoff = Default::default();
        header.e_shentsize = Default::default();
        header.e_shnum = Default::default();
        header.e_shstrndx = Default::default();
    }
    file
}

fn loaded_bytes(file: &[u8]) -> Option<usize> {
    let header = FileHeader64::<LittleEndian>::parse(file).ok()?;
    let endian = header.endian().ok()?;
    let segments = header.program_headers(endian, file).ok()?;
    let loaded = segments.iter().filter(|segment| segment.p_type(endian) == PT_LOAD);
    let ends = loaded.map(|segment| segment.p_offset(endian).saturating_add(segment.p_filesz(endian)));
    usize::try_from(ends.max()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_dynamic_program_needs_a_c_library() {
        assert_eq!(Program::own().unwrap().glibc(), None);
        let needed = Program::read(Path::new("/bin/ls")).unwrap().glibc().unwrap();
        assert!(((2, 17)..(3, 0)).contains(&needed), "{needed:?}");
    }

    #[test]
    fn a_stripped_program_is_small_runs_and_is_not_stripped_again() {
        let own = std::env::current_exe().unwrap();
        let unstripped = std::fs::read(&own).unwrap();
        let small = strip(unstripped.clone());
        assert!(small.len() < unstripped.len() / 2, "{} of {} bytes", small.len(), unstripped.len());
        assert_eq!(strip(small.clone()), small);
        let program = Program { digest: String::new(), bytes: small.clone(), packed: OnceLock::new() };
        assert_eq!(program.architecture(), Some(std::env::consts::ARCH));

        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("small");
        std::fs::write(&path, &small).unwrap();
        std::fs::set_permissions(&path, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
        let output = std::process::Command::new(&path).arg("--list").output().unwrap();
        assert!(output.status.success());
        assert!(String::from_utf8_lossy(&output.stdout).contains("is_not_stripped_again: test"));
    }

    #[test]
    fn a_file_that_is_not_elf_is_left_unchanged() {
        for text in [
            "",
            "#!/bin/sh\n",
            "\x7fELF",
            "\x7fELF\x02\x01\x01 and then nothing that makes sense at all........",
        ] {
            assert_eq!(strip(text.as_bytes().to_vec()), text.as_bytes());
            let program =
                Program { digest: String::new(), bytes: text.as_bytes().to_vec(), packed: OnceLock::new() };
            assert_eq!(program.architecture(), None);
        }
    }

    #[test]
    fn the_packed_program_unpacks_to_the_original() {
        let program = Program { digest: String::new(), bytes: vec![7; 100_000], packed: OnceLock::new() };
        let small = gzip(&program.bytes, COMPRESSED);
        assert!(small.len() < 1000);
        for packed in [program.packed(), &small] {
            let mut unpacked = Vec::new();
            std::io::Read::read_to_end(&mut flate2::read::GzDecoder::new(packed), &mut unpacked).unwrap();
            assert_eq!(unpacked, program.bytes);
        }
    }
}
