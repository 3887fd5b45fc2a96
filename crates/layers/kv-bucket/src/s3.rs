//! Backups in an S3-compatible bucket.
//!
//! Backups are read and written through blocking interfaces, often from async code. So requests run on a thread of
//! their own, and the caller waits on a plain channel.

use std::error::Error;
use std::io::{self, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use std::time::Duration;
use std::{env, iter, mem, thread};

use bytes::{Buf as _, Bytes};
use futures_util::TryStreamExt as _;
use kv_transfer::{Files, Storage, Upload};
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as ConfigKey};
use object_store::multipart::{MultipartStore as _, PartId};
use object_store::path::Path as ObjectPath;
use object_store::{
    ClientConfigKey, GetOptions, MultipartId, ObjectMeta, ObjectStore as _, ObjectStoreExt as _,
    RetryConfig,
};
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

/// Allows credentials from the cloud's metadata or token service.
const ROLE_VARIABLE: &str = "KV_S3_USE_IAM_ROLE";
/// The size of the first parts of an upload. It grows, because S3 allows only 10,000 parts: these add up to 800 GB.
const PART_BYTES: usize = 8 << 20;
const PARTS_PER_SIZE: usize = 500;
/// The first read is small, because often only the header is needed.
const READ_BYTES: std::ops::Range<u64> = 64 << 10..4 << 20;

#[derive(Clone)]
pub(crate) struct Bucket {
    store: AmazonS3,
    /// `s3://BUCKET`.
    root: PathBuf,
    runtime: Handle,
    /// Ends the thread when it is dropped.
    _running: Arc<oneshot::Sender<()>>,
}

fn invalid(text: impl Into<String>) -> io::Error {
    io::Error::new(ErrorKind::InvalidInput, text.into())
}

impl Bucket {
    pub(crate) fn open(url: &Path) -> io::Result<Self> {
        let is_name = |name: &&str| {
            !name.is_empty()
                && name.chars().all(|it| it.is_ascii_alphanumeric() || "._-".contains(it))
        };
        let rest: Option<&str> =
            url.to_str().filter(|it| !it.contains('?')).and_then(|it| it.strip_prefix("s3://"));
        let name: &str = rest.and_then(|rest| rest.split('/').next()).filter(is_name).ok_or_else(|| {
            invalid("a remote location must have the form s3://BUCKET/PREFIX; the endpoint and keys go \
             into AWS_ENDPOINT_URL, AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")
        })?;
        // This fails only if a provider is installed already.
        #[expect(deprecated, reason = "the alternative is a second cryptography library")]
        let _ = rustls::crypto::ring::default_provider().install_default();
        let store: AmazonS3 = configuration()?.with_bucket_name(name).build().map_err(explain)?;
        let (runtime, (running, stopped)) =
            (Builder::new_current_thread().enable_all().build()?, oneshot::channel::<()>());
        let bucket = Self {
            store,
            root: format!("s3://{name}").into(),
            runtime: runtime.handle().clone(),
            _running: running.into(),
        };
        thread::Builder::new().name("s3".into()).spawn(move || runtime.block_on(stopped))?;
        bucket.object(url).map(|_| bucket)
    }

    fn object(&self, url: &Path) -> io::Result<ObjectPath> {
        let name: Option<&str> = url.strip_prefix(&self.root).ok().and_then(Path::to_str);
        name.and_then(|name| ObjectPath::parse(name).ok()).ok_or_else(|| {
            invalid("the prefix of a backup URL must not contain '//', '..' or control characters")
        })
    }

    fn urls(&self, objects: Vec<ObjectMeta>) -> Vec<PathBuf> {
        objects.iter().map(|object| self.root.join(object.location.as_ref())).collect()
    }

    /// Runs a request about an object, and waits for it.
    fn request<T: Send + 'static, F: Future<Output = object_store::Result<T>> + Send + 'static>(
        &self,
        url: &Path,
        request: impl FnOnce(AmazonS3, ObjectPath) -> F,
    ) -> io::Result<T> {
        let ((sender, result), request) =
            (mpsc::channel(), request(self.store.clone(), self.object(url)?));
        self.runtime.spawn(async move { _ = sender.send(request.await) });
        result.recv().map_err(io::Error::other)?.map_err(explain)
    }
}

/// The settings in the environment. They are checked here, because the library panics on some invalid ones.
fn configuration() -> io::Result<AmazonS3Builder> {
    let builder: AmazonS3Builder = AmazonS3Builder::from_env();
    let value = |key: ConfigKey| builder.get_config_value(&key);
    let has_keys: bool = [ConfigKey::AccessKeyId, ConfigKey::SecretAccessKey]
        .map(value)
        .iter()
        .all(|it| it.as_ref().is_some_and(|key| !key.is_empty()));
    // Without keys, the library would contact the metadata service.
    if !has_keys && !env::var(ROLE_VARIABLE).is_ok_and(|it| it == "true") {
        return Err(invalid(format!(
            "S3 credentials are missing: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or \
             {ROLE_VARIABLE}=true to use the IAM role of this machine or pod"
        )));
    }
    for key in [
        ConfigKey::AccessKeyId,
        ConfigKey::SecretAccessKey,
        ConfigKey::Token,
        ConfigKey::Region,
        ConfigKey::Endpoint,
        ConfigKey::S3Endpoint,
    ] {
        if value(key).is_some_and(|text| !text.bytes().all(|it| it.is_ascii_graphic())) {
            return Err(invalid(format!(
                "{} contains a space, a line break or a non-ASCII character",
                key.as_ref().to_uppercase()
            )));
        }
    }
    let region: String = value(ConfigKey::Region).unwrap_or_default();
    if !region.chars().all(|it| it.is_ascii_alphanumeric() || "._-".contains(it)) {
        return Err(invalid("AWS_REGION must be a name such as eu-west-1"));
    }
    let endpoint: Option<String> =
        value(ConfigKey::S3Endpoint).or_else(|| value(ConfigKey::Endpoint));
    let is_valid = |url: &String| {
        (url.starts_with("http://") || url.starts_with("https://"))
            && url.chars().all(|it| it.is_ascii_alphanumeric() || ":/._-[]".contains(it))
            && reqwest::Url::parse(url).is_ok()
    };
    if !endpoint.iter().all(is_valid) {
        return Err(invalid(
            "AWS_ENDPOINT_URL must be a URL without credentials, such as https://s3.example.com:9000",
        ));
    }
    let is_plain: bool = endpoint.is_some_and(|url| url.starts_with("http://"));
    // The default of three minutes would hide a wrong endpoint for that long.
    let retry = RetryConfig { retry_timeout: Duration::from_secs(20), ..RetryConfig::default() };
    // A machine without root certificates can still use plain HTTP.
    let no_roots = ConfigKey::Client(ClientConfigKey::NoSystemCertificates);
    Ok(builder
        .with_allow_http(is_plain)
        .with_config(no_roots, (is_plain && has_keys).to_string())
        .with_retry(retry))
}

/// Describes a failure. Of a response it keeps only the error code, because servers echo keys and session tokens.
fn explain(error: object_store::Error) -> io::Error {
    let text: String = error.to_string();
    let word_after = |start: &str| {
        text.split_once(start)?.1.split(|it: char| !it.is_ascii_alphanumeric()).next()
    };
    let Some(code) = word_after("<Code>").or_else(|| word_after("status code: ")) else {
        let causes = iter::successors(Some(&error as &dyn Error), |error| (*error).source());
        let cause: String = causes.last().map(ToString::to_string).unwrap_or_default();
        return io::Error::other(format!(
            "the S3 request failed: {cause:.200}; check AWS_ENDPOINT_URL and the network"
        ));
    };
    let (kind, advice): (ErrorKind, &str) = match code {
        "NoSuchBucket" => (ErrorKind::Other, "the bucket does not exist; create it first"),
        "NoSuchKey" | "404" => (ErrorKind::NotFound, "the object does not exist"),
        "InvalidRange" | "416" => (ErrorKind::UnexpectedEof, "the object is truncated"),
        "InvalidAccessKeyId"
        | "SignatureDoesNotMatch"
        | "ExpiredToken"
        | "InvalidToken"
        | "AccessDenied"
        | "401"
        | "403" => (
            ErrorKind::PermissionDenied,
            "access was denied; check AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and their permissions",
        ),
        _ => (
            ErrorKind::Other,
            "the S3 server rejected the request; check its health and AWS_REGION",
        ),
    };
    io::Error::new(kind, format!("{advice} ({code:.40})"))
}

impl Files for Bucket {
    fn open(&self, path: &Path) -> io::Result<Box<dyn Read + Send>> {
        Ok(Box::new(Download {
            bucket: self.clone(),
            url: path.into(),
            buffer: Bytes::new(),
            offset: 0,
            size: u64::MAX,
        }))
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        let listing = self.request(directory, |store, prefix| async move {
            store.list_with_delimiter(Some(&prefix)).await
        })?;
        Ok(self.urls(listing.objects))
    }

    fn list_after(&self, directory: &Path, name: &str) -> io::Result<Vec<PathBuf>> {
        let start: ObjectPath = self.object(&directory.join(name))?;
        Ok(self.urls(self.request(directory, |store, prefix| {
            store.list_with_offset(Some(&prefix), &start).try_collect()
        })?))
    }
}

impl Storage for Bucket {
    fn create(&self, path: &Path) -> io::Result<Box<dyn Upload>> {
        // Not every server supports conditional writes. Generated names differ anyway, unless their
        // content is the same.
        match self.request(path, |store, object| async move { store.head(&object).await }) {
            Ok(_) => Err(io::Error::new(
                ErrorKind::AlreadyExists,
                "it exists, and backups are never overwritten",
            )),
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            Err(_) => Ok(Box::new(Multipart {
                bucket: self.clone(),
                url: path.into(),
                buffer: Vec::new(),
                id: None,
                parts: Vec::new(),
                size: 0,
            })),
        }
    }

    fn delete(&self, path: &Path) -> io::Result<()> {
        self.request(path, |store, object| async move { store.delete(&object).await })
    }
}

/// An object that is read range by range, so that a slow reader holds no connection, and a retry repeats little.
struct Download {
    bucket: Bucket,
    url: PathBuf,
    buffer: Bytes,
    /// The end of the buffer in the object.
    offset: u64,
    size: u64,
}

impl Read for Download {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.buffer.is_empty() && self.offset < self.size {
            let end: u64 =
                self.size.min(self.offset + self.offset.clamp(READ_BYTES.start, READ_BYTES.end));
            let options: GetOptions = GetOptions::new().with_range(Some(self.offset..end));
            (self.size, self.buffer) =
                self.bucket.request(&self.url, |store, object| async move {
                    let response = store.get_opts(&object, options).await?;
                    Ok((response.meta.size, response.bytes().await?))
                })?;
            self.offset += self.buffer.len() as u64;
        }
        (&mut self.buffer).reader().read(out)
    }
}

/// An upload that keeps one part in memory. A small object takes a single request.
struct Multipart {
    bucket: Bucket,
    url: PathBuf,
    buffer: Vec<u8>,
    /// Set from the first part until the upload is complete.
    id: Option<MultipartId>,
    parts: Vec<PartId>,
    size: u64,
}

impl Multipart {
    fn send_part(&mut self) -> io::Result<()> {
        let id: MultipartId = match self.id.take() {
            Some(id) => id,
            None => self.bucket.request(&self.url, |store, object| async move {
                store.create_multipart(&object).await
            })?,
        };
        self.id = Some(id.clone());
        let (index, part): (usize, Vec<u8>) = (self.parts.len(), mem::take(&mut self.buffer));
        self.parts.push(self.bucket.request(&self.url, |store, object| async move {
            store.put_part(&object, &id, index, part.into()).await
        })?);
        Ok(())
    }

    fn room(&self) -> usize {
        PART_BYTES * (1 + self.parts.len() / PARTS_PER_SIZE) - self.buffer.len()
    }
}

impl Write for Multipart {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.room() == 0 {
            self.send_part()?;
        }
        let count: usize = bytes.len().min(self.room());
        self.buffer.extend_from_slice(&bytes[..count]);
        self.size += count as u64;
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Upload for Multipart {
    fn finish(mut self: Box<Self>) -> io::Result<u64> {
        if let Some(id) = self.id.clone() {
            self.send_part()?;
            let parts: Vec<PartId> = mem::take(&mut self.parts);
            self.bucket.request(&self.url, |store, object| async move {
                store.complete_multipart(&object, &id, parts).await
            })?;
            self.id = None;
        } else {
            let content: Vec<u8> = mem::take(&mut self.buffer);
            self.bucket.request(&self.url, |store, object| async move {
                store.put(&object, content.into()).await
            })?;
        }
        Ok(self.size)
    }
}

impl Drop for Multipart {
    /// The parts of an unfinished upload are invisible, but take space until it is aborted.
    fn drop(&mut self) {
        if let Some(id) = self.id.take() {
            _ = self.bucket.request(&self.url, |store, object| async move {
                store.abort_multipart(&object, &id).await
            });
        }
    }
}
