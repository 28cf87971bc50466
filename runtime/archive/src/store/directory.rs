//! Implements a [`Store`] in a directory on this machine.

use std::fs::{self, File};
use std::io::{self, BufWriter, Read, Write};
use std::path::{Path, PathBuf};

use dkc_platform::durable_file;

use super::super::{ArchiveError, FILE_MODE};
use super::{NewFile, Store, join_path, shared};

pub(crate) struct DirectoryStore {
    path: PathBuf,
}

impl DirectoryStore {
    pub(crate) fn new(path: &Path) -> DirectoryStore {
        DirectoryStore { path: path.into() }
    }

    fn create_directory(&self) -> Result<(), ArchiveError> {
        durable_file::create_private_directory(&self.path)
            .and_then(|()| shared::open_entry(&self.path))
            .map_err(ArchiveError::file("create", &self.path))
    }
}

struct OpenFile(BufWriter<File>);

impl Write for OpenFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

impl NewFile for OpenFile {
    fn finish(self: Box<Self>) -> io::Result<()> {
        self.0.into_inner().map_err(io::IntoInnerError::into_error)?.sync_all()
    }
}

impl Store for DirectoryStore {
    fn path(&self, file: &str) -> PathBuf {
        join_path(&self.path, file)
    }

    fn read(&self, file: &str) -> Result<Option<Box<dyn Read + Send>>, ArchiveError> {
        let path = self.path(file);
        match File::open(&path) {
            Ok(file) => Ok(Some(Box::new(file))),
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
                Ok(None)
            }
            Err(error) => Err(ArchiveError::file("read", &path)(error)),
        }
    }

    fn create(&self, file: &str) -> Result<Box<dyn NewFile>, ArchiveError> {
        self.create_directory()?;
        let path = self.path(file);
        let opened = durable_file::create_new(&path, FILE_MODE)
            .and_then(|file| shared::open_entry(&path).map(|()| file));
        Ok(Box::new(OpenFile(BufWriter::new(opened.map_err(ArchiveError::file("create", &path))?))))
    }

    fn replace(&self, file: &str, bytes: &[u8]) -> Result<(), ArchiveError> {
        self.create_directory()?;
        let path = self.path(file);
        let written = if shared::contains(&self.path) {
            shared::replace(&path, bytes)
        } else {
            durable_file::replace_in_backup(&path, bytes, FILE_MODE)
        };
        written.map_err(ArchiveError::file("write", &path))
    }

    fn sizes(&self) -> Result<Vec<(String, Option<u64>)>, ArchiveError> {
        let with_size = |name: String| {
            let bytes = fs::metadata(self.path.join(&name)).ok().map(|found| found.len());
            (name, bytes)
        };
        Ok(self.names()?.into_iter().map(with_size).collect())
    }

    fn names(&self) -> Result<Vec<String>, ArchiveError> {
        let failed = || ArchiveError::file("read", &self.path);
        let mut names = Vec::new();
        for entry in
            durable_file::if_exists(fs::read_dir(&self.path)).map_err(failed())?.into_iter().flatten()
        {
            let entry = entry.map_err(failed())?;
            let name = entry.file_name().to_string_lossy().into_owned();
            // Follow symlinks, because an operator may link to another disk.
            let is_directory = entry.path().is_dir();
            names.push(if is_directory { name + "/" } else { name });
        }
        Ok(names)
    }

    fn remove(&self, file: &str) -> Result<(), ArchiveError> {
        let path = self.path(file);
        fs::remove_file(&path).map_err(ArchiveError::file("remove", &path))
    }

    fn sync(&self) -> Result<(), ArchiveError> {
        durable_file::sync_backup_directory(&self.path).map_err(ArchiveError::file("sync", &self.path))
    }
}
