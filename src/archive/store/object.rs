//! One object of a bucket as a stream. *Invariants:* memory is bounded by one part, whatever the size; an
//! object has its name only when all of it was taken; a connection that breaks while an object is read is
//! continued at the byte where it broke.

use std::io::{self, Read, Write};
use std::sync::Arc;

use ureq::BodyReader;

use super::NewFile;
use super::remote::{ATTEMPTS_MAX, Remote, element, good, refusal, text_of, unexpected};

/// Of an upload in parts; S3 takes 10,000 of at least 5 MiB.
const PART_BYTES: usize = 16 * 1024 * 1024;
const PARTS_MAX: usize = 10_000;

pub struct ObjectWriter {
    remote: Arc<Remote>,
    key: String,
    buffer: Vec<u8>,
    /// The id of an upload in parts, once there is more than one.
    upload: Option<String>,
    etags: Vec<String>,
}

impl ObjectWriter {
    pub fn new(remote: Arc<Remote>, key: String) -> ObjectWriter {
        ObjectWriter { remote, key, buffer: Vec::new(), upload: None, etags: Vec::new() }
    }

    fn send_part(&mut self) -> io::Result<()> {
        let Remote { bucket, credentials, .. } = &*self.remote;
        if self.etags.len() == PARTS_MAX {
            return Err(io::Error::other(format!("the object would have more than {PARTS_MAX} parts")));
        }
        let upload = match &self.upload {
            Some(upload) => upload.clone(),
            None => {
                let create = bucket.create_multipart_upload(Some(credentials), &self.key);
                let text = text_of(self.remote.post(&create, &[])?)?;
                let begun =
                    element(&text, "UploadId").ok_or_else(|| unexpected("an upload without an id"))?;
                self.upload.insert(begun.to_owned()).clone()
            }
        };
        let number = self.etags.len() as u16 + 1;
        let part = bucket.upload_part(Some(credentials), &self.key, number, &upload);
        let answer = good(self.remote.put(part, &self.buffer)?)?;
        let etag = answer.headers().get("etag").and_then(|etag| etag.to_str().ok());
        self.etags.push(etag.ok_or_else(|| unexpected("a part without an etag"))?.to_owned());
        self.buffer.clear();
        Ok(())
    }

    fn send_whole(&mut self) -> io::Result<()> {
        let Remote { bucket, credentials, .. } = &*self.remote;
        let put = bucket.put_object(Some(credentials), &self.key);
        good(self.remote.put(put, &self.buffer)?).map(drop)
    }

    fn complete(&mut self, upload: &str) -> io::Result<()> {
        let Remote { bucket, credentials, .. } = &*self.remote;
        let etags = || self.etags.iter().map(String::as_str);
        let complete = || bucket.complete_multipart_upload(Some(credentials), &self.key, upload, etags());
        let text = text_of(self.remote.post(&complete(), complete().body().as_bytes())?)?;
        // An error after the beginning of the answer has status 200.
        if element(&text, "ETag").is_none() {
            return Err(unexpected(element(&text, "Message").unwrap_or("an upload that did not end")));
        }
        self.upload = None;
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
        if self.upload.is_none() {
            return self.send_whole();
        }
        if !self.buffer.is_empty() {
            self.send_part()?;
        }
        let upload = self.upload.clone().unwrap_or_default();
        self.complete(&upload)
    }
}

impl Drop for ObjectWriter {
    /// Parts of an upload that nobody ends cost money.
    fn drop(&mut self) {
        if let Some(upload) = self.upload.take() {
            let Remote { bucket, credentials, .. } = &*self.remote;
            let abort = bucket.abort_multipart_upload(Some(credentials), &self.key, &upload);
            let _ = self.remote.delete(&abort);
        }
    }
}

pub struct ObjectReader {
    remote: Arc<Remote>,
    key: String,
    body: BodyReader<'static>,
    /// Not every server says it for an empty object.
    bytes: Option<u64>,
    read: u64,
}

impl ObjectReader {
    /// `None` if there is no such object.
    pub fn open(remote: Arc<Remote>, key: String) -> io::Result<Option<ObjectReader>> {
        let answer = remote.get(&remote.bucket.get_object(Some(&remote.credentials), &key), 0)?;
        if !answer.status().is_success() {
            let (code, error) = refusal(answer);
            return if code == "NoSuchKey" { Ok(None) } else { Err(error) };
        }
        let bytes = answer.body().content_length();
        let body = answer.into_body().into_reader();
        Ok(Some(ObjectReader { remote, key, body, bytes, read: 0 }))
    }

    fn go_on(&mut self) -> io::Result<()> {
        let get = self.remote.bucket.get_object(Some(&self.remote.credentials), &self.key);
        let answer = good(self.remote.get(&get, self.read)?)?;
        if self.read > 0 && answer.status().as_u16() != 206 {
            return Err(unexpected("the server does not continue in the middle of an object"));
        }
        self.body = answer.into_body().into_reader();
        Ok(())
    }
}

impl Read for ObjectReader {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        for attempt in 1.. {
            let why = match self.body.read(into) {
                // The end, or nothing was wanted.
                Ok(0) if self.bytes.is_none_or(|bytes| bytes == self.read) || into.is_empty() => {
                    return Ok(0);
                }
                Ok(0) => unexpected("the object ended early"),
                Ok(read) => {
                    self.read += read as u64;
                    return Ok(read);
                }
                Err(error) => error,
            };
            if attempt == ATTEMPTS_MAX {
                return Err(why);
            }
            self.go_on()?;
        }
        unreachable!("the last attempt returns")
    }
}
