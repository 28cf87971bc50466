//! Writes an export to a new file or to standard output.

use std::fs::{self, File, OpenOptions};
use std::io::{BufWriter, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use dkc_platform::durable_file;

use crate::errors::{CommandError, codes};
use crate::execution::session::Session;
use crate::ui::numbers;

/// Only the owner may read the file, because it contains the cluster's values.
const FILE_MODE: u32 = 0o600;

/// Fails if records have lost memcached's client flags, without which clients misread their values.
pub(crate) fn check_flags(records: u64) -> Result<(), CommandError> {
    if records == 0 {
        return Ok(());
    }
    let records = numbers::count(records, "record");
    Err(CommandError::new(
        &codes::DATA_REFUSED,
        format!("Redis has no client flags, so the flags of {records} are not exported"),
    )
    .now("all keys and values are exported")
    .next("data export --format json     (has the flags)"))
}

/// The destination of an export. A file gets its final name only when it is complete and synced.
pub(crate) enum Sink<'s> {
    Output(&'s Session),
    File { file: BufWriter<File>, part: PartFile, path: PathBuf },
}

impl Sink<'_> {
    pub(crate) fn open<'s>(session: &'s Session, path: Option<&Path>) -> Result<Sink<'s>, CommandError> {
        let Some(path) = path else { return Ok(Sink::Output(session)) };
        if path.symlink_metadata().is_ok() {
            let message = format!("{} exists", path.display());
            let error = CommandError::unchanged(&codes::EXPORT_FILE, message);
            return Err(error.next("name another file with --to, or remove this one"));
        }
        let mut part = path.as_os_str().to_owned();
        part.push(".part");
        let part = PathBuf::from(part);
        let file = OpenOptions::new().write(true).create_new(true).mode(FILE_MODE).open(&part);
        let file = BufWriter::new(file.map_err(|error| file_error("create", &part, &error))?);
        Ok(Sink::File { file, part: PartFile(part), path: path.into() })
    }

    pub(crate) fn write(&mut self, bytes: &[u8]) -> Result<(), CommandError> {
        match self {
            Sink::Output(session) => {
                session.ui.data_bytes(bytes);
                Ok(())
            }
            Sink::File { file, part, .. } => {
                file.write_all(bytes).map_err(|error| file_error("write", &part.0, &error))
            }
        }
    }

    pub(crate) fn finish(self) -> Result<(), CommandError> {
        let Sink::File { mut file, part, path } = self else { return Ok(()) };
        let synced = file.flush().and_then(|()| file.get_ref().sync_all());
        synced.map_err(|error| file_error("write", &part.0, &error))?;
        // Unlike a rename, a hard link fails if another process has created the file meanwhile.
        fs::hard_link(&part.0, &path)
            .and_then(|()| durable_file::sync_directory_of(&path))
            .map_err(|error| file_error("create", &path, &error))
    }
}

/// The temporary `.part` file. It is deleted on drop, whether or not the export succeeded.
pub(crate) struct PartFile(PathBuf);

impl Drop for PartFile {
    fn drop(&mut self) {
        // There is no way to recover from an error here.
        let _ = fs::remove_file(&self.0);
    }
}

fn file_error(message: &str, path: &Path, error: &std::io::Error) -> CommandError {
    CommandError::unchanged(&codes::EXPORT_FILE, format!("cannot {message} {}", path.display()))
        .cause(error.to_string())
}
