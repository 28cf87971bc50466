//! Streams one object to or from a bucket.
//!
//! *Invariant:* memory use is bounded by one part, regardless of the object's size.
//!
//! *Invariant:* an object appears under its name only after the server has accepted all of it.
//!
//! *Invariant:* if the connection breaks during a download, reading resumes at the same byte.

use std::io::{self, Read, Write};
use std::sync::Arc;

use ureq::BodyReader;

use super::NewFile;
use super::remote::{S3Client, Upload, header, unexpected_response};
use super::retry::{Backoff, Failure, FailureKind};

/// Part size of a multipart upload. S3 allows 10,000 parts of at least 5 MiB each.
const PART_BYTES: usize = 16 * 1024 * 1024;
const PARTS_MAX: usize = 10_000;

pub(crate) struct ObjectWriter {
    remote: Arc<S3Client>,
    key: String,
    buffer: Vec<u8>,
    /// The multipart upload, which starts when the object outgrows one part.
    upload: Option<Upload>,
}

impl ObjectWriter {
    pub(crate) fn new(remote: Arc<S3Client>, key: String) -> ObjectWriter {
        ObjectWriter { remote, key, buffer: Vec::new(), upload: None }
    }

    fn send_part(&mut self) -> io::Result<()> {
        let upload = match &mut self.upload {
            Some(upload) => upload,
            none => none.insert(self.remote.begin_upload(&self.key)?),
        };
        if upload.etags.len() == PARTS_MAX {
            return Err(io::Error::other(format!("the object would have more than {PARTS_MAX} parts")));
        }
        self.remote.put_part(&self.key, upload, &self.buffer)?;
        self.buffer.clear();
        Ok(())
    }
}

impl Write for ObjectWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.buffer.len() >= PART_BYTES {
            self.send_part()?;
        }
        let taken = bytes.len().min(PART_BYTES - self.buffer.len());
        self.buffer.extend_from_slice(&bytes[..taken]);
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl NewFile for ObjectWriter {
    fn finish(mut self: Box<Self>) -> io::Result<()> {
        if self.upload.is_some() && !self.buffer.is_empty() {
            self.send_part()?;
        }
        match &self.upload {
            None => self.remote.put(&self.key, &self.buffer)?,
            Some(upload) => self.remote.complete_upload(&self.key, upload)?,
        }
        self.upload = None;
        Ok(())
    }
}

impl Drop for ObjectWriter {
    /// Aborts an unfinished upload, because its parts would keep incurring storage costs.
    fn drop(&mut self) {
        if let Some(upload) = self.upload.take() {
            let _ = self.remote.abort_upload(&self.key, &upload);
        }
    }
}

pub(crate) struct ObjectReader {
    remote: Arc<S3Client>,
    key: String,
    body: BodyReader<'static>,
    /// The object's size. Some servers omit it for an empty object.
    bytes: Option<u64>,
    etag: Option<String>,
    read: u64,
}

impl ObjectReader {
    /// Opens an object. Returns `None` if it does not exist.
    pub(crate) fn open(remote: Arc<S3Client>, key: String) -> io::Result<Option<ObjectReader>> {
        let response = match remote.get(&key, 0) {
            Err(failure) if failure.code == "NoSuchKey" => return Ok(None),
            response => response?,
        };
        let (bytes, etag) = (response.body().content_length(), header(&response, "etag").map(str::to_owned));
        let body = response.into_body().into_reader();
        Ok(Some(ObjectReader { remote, key, body, bytes, etag, read: 0 }))
    }

    fn reconnect(&mut self) -> io::Result<()> {
        let response = self.remote.get(&self.key, self.read)?;
        if self.read > 0 && response.status().as_u16() != 206 {
            return Err(unexpected_response("the server cannot resume a partial download"));
        }
        if header(&response, "etag").zip(self.etag.as_deref()).is_some_and(|(now, before)| now != before) {
            return Err(io::Error::other("the object was replaced while it was read"));
        }
        self.body = response.into_body().into_reader();
        Ok(())
    }
}

impl Read for ObjectReader {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let mut backoff = Backoff::default();
        loop {
            let reason = match self.body.read(into) {
                // The object has ended, or the buffer is empty.
                Ok(0) if self.bytes.is_none_or(|bytes| bytes == self.read) || into.is_empty() => {
                    return Ok(0);
                }
                Ok(0) => unexpected_response("the object ended early"),
                Ok(read) => {
                    self.read += read as u64;
                    return Ok(read);
                }
                Err(error) => error,
            };
            backoff.wait(self.remote.retry, Failure::new(FailureKind::Transient, reason))?;
            self.reconnect()?;
        }
    }
}
