//! Backups in an S3-compatible bucket.
//!
//! Backups are read and written through blocking interfaces, often from async code. So requests run on a thread of
//! their own, and the caller waits on a plain channel.

mod errors;
mod settings;
mod transport;

use std::io::{self, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::time::{Duration, Instant};
use std::{mem, thread};

use bytes::{Buf as _, Bytes};
use errors::{EXISTS, TRANSIENT, explain, response_of};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use kv_transfer::{Files, Storage, Upload};
use object_store::aws::{AmazonS3, AmazonS3ConfigKey};
use object_store::multipart::{MultipartStore as _, PartId};
use object_store::path::Path as ObjectPath;
use object_store::{
    GetOptions, MultipartId, ObjectMeta, ObjectStore as _, ObjectStoreExt as _, PutMode,
};
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;
use transport::Connector;

/// The time for the first attempt of a request, and the slowest upload that it allows for beyond that. Each attempt
/// that times out gives the next twice as long.
const TIMEOUT: Duration = Duration::from_secs(30);
const BYTES_PER_SECOND_MIN: u64 = 200_000;
/// The retry time until the server has answered once, so that a wrong endpoint shows soon.
const FIRST_CONTACT: Duration = Duration::from_secs(5);
const PAUSES: std::ops::Range<Duration> = Duration::from_millis(100)..Duration::from_secs(10);
/// The most objects of one `DeleteObjects` request.
const DELETES_MAX: usize = 1_000;
/// Some servers, such as Cloudflare R2, accept only parts of one size. So it changes only after 100 GB, where the
/// 10,000 parts that S3 allows would soon be used up. They then add up to more than 800 GB.
const PART_BYTES: usize = 16 << 20;
const EQUAL_PARTS: usize = 6_000;
const LATE_PART_BYTES: usize = 168 << 20;
/// The first read is small, because often only the header is needed.
const READ_BYTES: std::ops::Range<u64> = 64 << 10..4 << 20;

#[derive(Clone)]
pub(crate) struct Bucket {
    /// The client, and the content of the credentials file from which it was made.
    client: Arc<Mutex<(AmazonS3, Option<String>)>>,
    name: String,
    connector: Connector,
    /// False for a client that deletes each object with a request of its own.
    deletes_in_bulk: bool,
    retry_time: Duration,
    has_answered: Arc<AtomicBool>,
    /// `s3://BUCKET`.
    root: PathBuf,
    runtime: Handle,
    /// Ends the thread when it is dropped.
    _running: Arc<oneshot::Sender<()>>,
}

fn invalid(text: impl Into<String>) -> io::Error {
    io::Error::new(ErrorKind::InvalidInput, text.into())
}

fn connect(
    name: &str,
    credentials: Option<&str>,
    (connector, deletes_in_bulk): (&Connector, bool),
) -> io::Result<AmazonS3> {
    settings::configuration(credentials)?
        .with_bucket_name(name)
        .with_http_connector(connector.clone())
        .with_config(AmazonS3ConfigKey::DisableBulkDelete, (!deletes_in_bulk).to_string())
        .build()
        .map_err(|error| invalid(explain(error).to_string()))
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
        let credentials: Option<String> = settings::credentials_file()?;
        let connector = Connector::default();
        let store: AmazonS3 = connect(name, credentials.as_deref(), (&connector, true))?;
        let (runtime, (running, stopped)) =
            (Builder::new_current_thread().enable_all().build()?, oneshot::channel::<()>());
        let bucket = Self {
            client: Mutex::new((store, credentials)).into(),
            name: name.into(),
            connector,
            deletes_in_bulk: true,
            retry_time: settings::retry_time()?,
            has_answered: Arc::default(),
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

    /// The client with the newest credentials. A file that is being replaced may be unusable for a moment.
    fn store(&self) -> AmazonS3 {
        let mut client = self.client.lock().unwrap_or_else(PoisonError::into_inner);
        if let Ok(credentials) = settings::credentials_file()
            && credentials != client.1
            && let Ok(store) =
                connect(&self.name, credentials.as_deref(), (&self.connector, self.deletes_in_bulk))
        {
            *client = (store, credentials);
        }
        client.0.clone()
    }

    /// Runs a request about an object, which sends so many bytes, and repeats it while its error may pass.
    fn request<T: Send + 'static, F: Future<Output = object_store::Result<T>> + Send + 'static>(
        &self,
        (url, bytes): (&Path, usize),
        request: impl Fn(AmazonS3, ObjectPath) -> F,
    ) -> io::Result<T> {
        let mut timeout: Duration =
            TIMEOUT + Duration::from_secs(bytes as u64 / BYTES_PER_SECOND_MIN);
        let (mut pause, mut failed_at): (Duration, Option<Instant>) = (PAUSES.start, None);
        loop {
            let ((sender, receiver), attempt) =
                (mpsc::channel(), request(self.store(), self.object(url)?));
            self.runtime.spawn(async move {
                _ = sender.send(tokio::time::timeout(timeout, attempt).await)
            });
            let result: io::Result<T> = match receiver.recv().map_err(io::Error::other)? {
                Ok(result) => {
                    let is_answered: bool =
                        result.as_ref().err().is_none_or(|it| response_of(it).is_some());
                    self.has_answered.fetch_or(is_answered, Ordering::Relaxed);
                    result.map_err(explain)
                }
                Err(_) => {
                    timeout *= 2;
                    Err(io::Error::new(
                        TRANSIENT,
                        "the S3 request timed out; check the server and the network",
                    ))
                }
            };
            let has_answered: bool = self.has_answered.load(Ordering::Relaxed);
            let patience: Duration =
                if has_answered { self.retry_time } else { self.retry_time.min(FIRST_CONTACT) };
            if !result.as_ref().is_err_and(|error| error.kind() == TRANSIENT)
                || failed_at.get_or_insert_with(Instant::now).elapsed() >= patience
            {
                return result;
            }
            thread::sleep(pause);
            pause = PAUSES.end.min(2 * pause);
        }
    }

    /// The size of an object; none if it does not exist.
    fn size_of(&self, url: &Path) -> io::Result<Option<u64>> {
        match self.request((url, 0), |store, object| async move { store.head(&object).await }) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            result => result.map(|object| Some(object.size)),
        }
    }

    fn check_absent(&self, url: &Path) -> io::Result<()> {
        self.size_of(url)?.map_or(Ok(()), |_| Err(io::Error::new(ErrorKind::AlreadyExists, EXISTS)))
    }

    fn delete_each(&self, urls: &[PathBuf]) -> io::Result<()> {
        let credentials: Option<String> = settings::credentials_file()?;
        let store: AmazonS3 =
            connect(&self.name, credentials.as_deref(), (&self.connector, false))?;
        let client = Arc::new(Mutex::new((store, credentials)));
        let single = Self { client, deletes_in_bulk: false, ..self.clone() };
        urls.iter().try_for_each(|url| {
            match single
                .request((url, 0), |store, object| async move { store.delete(&object).await })
            {
                Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
                result => result,
            }
        })
    }

    /// Stores a small object unless it exists.
    fn put_new(&self, url: &Path, content: &Bytes) -> io::Result<()> {
        let put = |mode: PutMode| {
            self.request((url, content.len()), |store, object| {
                let (content, options) = (content.clone(), mode.clone().into());
                async move { store.put_opts(&object, content.into(), options).await.map(drop) }
            })
        };
        match put(PutMode::Create) {
            // Not every server supports conditional writes.
            Err(error) if error.kind() == ErrorKind::Unsupported => {
                self.check_absent(url).and_then(|()| put(PutMode::Overwrite))
            }
            // An earlier attempt may have succeeded without a response.
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                let mut stored: Vec<u8> = Vec::new();
                Files::open(self, url)?.take(content.len() as u64 + 1).read_to_end(&mut stored)?;
                if stored == *content { Ok(()) } else { Err(error) }
            }
            result => result,
        }
    }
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
        let listing = self.request((directory, 0), |store, prefix| async move {
            store.list_with_delimiter(Some(&prefix)).await
        })?;
        Ok(self.urls(listing.objects))
    }

    fn list_after(&self, directory: &Path, name: &str) -> io::Result<Vec<PathBuf>> {
        let start: ObjectPath = self.object(&directory.join(name))?;
        Ok(self.urls(self.request((directory, 0), |store, prefix| {
            store.list_with_offset(Some(&prefix), &start).try_collect()
        })?))
    }
}

impl Storage for Bucket {
    fn create(&self, path: &Path) -> io::Result<Box<dyn Upload>> {
        // A full backup can take hours, so it is worth a request to find out now.
        if path.extension().is_some_and(|it| it == kv_transfer::EXTENSION) {
            self.check_absent(path)?;
        }
        let (buffer, id, parts) = Default::default();
        Ok(Box::new(Multipart {
            bucket: self.clone(),
            url: path.into(),
            buffer,
            id,
            parts,
            size: 0,
        }))
    }

    fn delete(&self, path: &Path) -> io::Result<()> {
        self.delete_all(&[path.into()])
    }

    fn delete_all(&self, paths: &[PathBuf]) -> io::Result<()> {
        for paths in paths.chunks(DELETES_MAX) {
            let objects: Vec<ObjectPath> =
                paths.iter().map(|path| self.object(path)).collect::<io::Result<_>>()?;
            let deleted = self.request((&paths[0], 0), |store, _| {
                store
                    .delete_stream(stream::iter(objects.clone()).map(Ok).boxed())
                    .try_collect::<Vec<ObjectPath>>()
            });
            match deleted {
                // Not every server has `DeleteObjects`, and that gives no status for the objects that it fails on.
                Err(error) if error.kind() != TRANSIENT => self.delete_each(paths)?,
                result => drop(result?),
            }
        }
        Ok(())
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
            (self.size, self.buffer) = self.bucket.request((&self.url, 0), |store, object| {
                let options: GetOptions = GetOptions::new().with_range(Some(self.offset..end));
                async move {
                    let response = store.get_opts(&object, options).await?;
                    Ok((response.meta.size, response.bytes().await?))
                }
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
            None => self.bucket.request((&self.url, 0), |store, object| async move {
                store.create_multipart(&object).await
            })?,
        };
        self.id = Some(id.clone());
        let (index, part): (usize, Bytes) = (self.parts.len(), mem::take(&mut self.buffer).into());
        let stored: PartId = self.bucket.request((&self.url, part.len()), |store, object| {
            let (id, part) = (id.clone(), part.clone());
            async move { store.put_part(&object, &id, index, part.into()).await }
        })?;
        self.parts.push(stored);
        Ok(())
    }

    fn room(&self) -> usize {
        let size: usize = if self.parts.len() < EQUAL_PARTS { PART_BYTES } else { LATE_PART_BYTES };
        size - self.buffer.len()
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
        let Some(id) = self.id.clone() else {
            let content: Bytes = mem::take(&mut self.buffer).into();
            return self.bucket.put_new(&self.url, &content).map(|()| self.size);
        };
        self.send_part()?;
        let complete = || {
            // A server may ignore the condition of the request.
            self.bucket.check_absent(&self.url)?;
            Ok::<_, io::Error>(self.bucket.request((&self.url, 0), |store, object| {
                let (id, parts) = (id.clone(), self.parts.clone());
                async move { store.complete_multipart(&object, &id, parts).await }
            }))
        };
        let mut completed = complete()?;
        if completed.as_ref().is_err_and(|error| error.kind() == ErrorKind::Unsupported) {
            self.bucket.connector.is_unconditional.store(true, Ordering::Relaxed);
            completed = complete()?;
        }
        // If the response to an earlier attempt was lost, the upload is unknown by now.
        if completed.is_err() && self.bucket.size_of(&self.url).ok().flatten() != Some(self.size) {
            completed?;
        }
        self.id = None;
        Ok(self.size)
    }
}

impl Drop for Multipart {
    /// The parts of an unfinished upload are invisible, but take space until it is aborted.
    fn drop(&mut self) {
        if let Some(id) = self.id.take() {
            // The upload has failed, probably after minutes of retries, so this gets only one attempt.
            self.bucket.retry_time = Duration::ZERO;
            _ = self.bucket.request((&self.url, 0), |store, object| {
                let id: MultipartId = id.clone();
                async move { store.abort_multipart(&object, &id).await }
            });
        }
    }
}
