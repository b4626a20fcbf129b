//! A target in an S3-compatible store.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};
use object_store::aws::{AmazonS3, AmazonS3ConfigKey};
use object_store::path::Path;
use object_store::{
    BackoffConfig, GetOptions, GetRange, MultipartUpload, ObjectStore as _, ObjectStoreExt as _, PutPayload,
    RetryConfig,
};
use tokio::runtime::Runtime;

use super::store::{Chunks, Failure, ObjectWriter, Store};
use super::{credentials, http};

/// How long a request is retried while the store is unreachable, overloaded or failing.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
const BACKOFF: BackoffConfig =
    BackoffConfig { init_backoff: Duration::from_millis(100), max_backoff: Duration::from_secs(2), base: 3.0 };

/// The size of a part of a large object, in bytes, for uploads and downloads.
const PART_BYTES: u64 = 8 << 20;

/// S3 allows 10,000 parts. This leaves room for an object that is much larger than expected.
const PLANNED_PARTS: u64 = 2_500;

#[derive(Clone)]
pub(super) struct S3 {
    client: Arc<AmazonS3>,
    prefix: String,
    runtime: Arc<BlockingRuntime>,
}

/// Runs requests on the threads that wait for them. Unlike a plain runtime, it can be dropped in async code.
struct BlockingRuntime(Option<Runtime>);

/// Uploads a small object in one request, and a large one in parts.
struct PartWriter {
    s3: S3,
    path: Path,
    part_bytes: usize,
    buffer: Vec<u8>,
    upload: Option<Box<dyn MultipartUpload>>,
}

impl S3 {
    pub(super) fn open(
        bucket: &str,
        prefix: &str,
        endpoint: Option<&str>,
        region: Option<&str>,
        max_retries: usize,
    ) -> Result<Self, String> {
        let builder = credentials::configure(endpoint, region, &|name| std::env::var(name).ok())?;
        let is_plain =
            builder.get_config_value(&AmazonS3ConfigKey::Endpoint).is_some_and(|url| url.starts_with("http:"));
        let client = builder
            .with_bucket_name(bucket)
            .with_retry(RetryConfig { backoff: BACKOFF, max_retries, retry_timeout: RETRY_TIMEOUT })
            // Not every store can delete several objects in one request.
            .with_config(AmazonS3ConfigKey::DisableBulkDelete, "true")
            .with_http_connector(http::Connector::new(!is_plain)?)
            .build();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        Ok(Self {
            client: Arc::new(client.map_err(|error| error.to_string())?),
            prefix: prefix.to_owned(),
            runtime: Arc::new(BlockingRuntime(Some(runtime.map_err(|error| error.to_string())?))),
        })
    }

    fn path(&self, key: &str) -> Path {
        Path::from(format!("{}/{key}", self.prefix))
    }

    fn run<T>(&self, request: impl Future<Output = T>) -> T {
        self.runtime.0.as_ref().expect("it is only taken when it is dropped").block_on(request)
    }

    async fn get(&self, key: &str, max_bytes: u64) -> Result<Bytes, Failure> {
        let object = self.client.get(&self.path(key)).await.map_err(of_object)?;
        if object.meta.size > max_bytes { Err(Failure::TooLarge) } else { object.bytes().await.map_err(failure) }
    }
}

impl Store for S3 {
    fn put(&self, key: &str, bytes: Bytes) -> Result<(), Failure> {
        self.run(self.client.put(&self.path(key), bytes.into())).map(drop).map_err(failure)
    }

    fn upload(&self, key: &str, size_hint_bytes: u64) -> Result<Box<dyn ObjectWriter>, Failure> {
        let part_bytes = PART_BYTES.max(size_hint_bytes / PLANNED_PARTS) as usize;
        Ok(Box::new(PartWriter {
            s3: self.clone(),
            path: self.path(key),
            part_bytes,
            buffer: Vec::new(),
            upload: None,
        }))
    }

    fn get_all(&self, keys: &[String], max_bytes: u64) -> Vec<Result<Bytes, Failure>> {
        self.run(join_all(keys.iter().map(|key| self.get(key, max_bytes))))
    }

    /// Each part is a request of its own, because a reader can pause for longer than a store keeps a response open.
    fn download(&self, key: &str) -> Result<Chunks, Failure> {
        let (s3, path) = (self.clone(), self.path(key));
        let size_bytes = self.run(self.client.head(&path)).map_err(of_object)?.size;
        Ok(Box::new((0..size_bytes).step_by(PART_BYTES as usize).map(move |start| {
            let range = Some(GetRange::Bounded(start..size_bytes.min(start + PART_BYTES)));
            let part =
                async { s3.client.get_opts(&path, GetOptions { range, ..GetOptions::default() }).await?.bytes().await };
            s3.run(part).map_err(of_object)
        })))
    }

    fn list(&self, directory: &str, names: &Range<String>, found: &mut dyn FnMut(&str, u64)) -> Result<(), Failure> {
        let (prefix, offset) = (self.path(directory), self.path(&format!("{directory}/{}", names.start)));
        self.run(async {
            let mut objects = self.client.list_with_offset(Some(&prefix), &offset);
            while let Some(object) = objects.next().await.transpose().map_err(failure)? {
                let name = object.location.filename().unwrap_or_default();
                if object.location.parts().count() != prefix.parts().count() + 1 {
                    continue;
                }
                // S3 lists in the order of the names.
                if *name >= *names.end {
                    break;
                }
                found(name, object.size);
            }
            Ok(())
        })
    }

    fn directories(&self, directory: &str) -> Result<Vec<String>, Failure> {
        let listing = self.run(self.client.list_with_delimiter(Some(&self.path(directory)))).map_err(failure)?;
        Ok(listing.common_prefixes.iter().filter_map(Path::filename).map(str::to_owned).collect())
    }

    fn delete(&self, keys: Vec<String>) -> Result<(), Failure> {
        let paths: Vec<_> = keys.iter().map(|key| Ok(self.path(key))).collect();
        self.run(async {
            let mut results = self.client.delete_stream(stream::iter(paths).boxed());
            while let Some(result) = results.next().await {
                match result.map_err(of_object) {
                    Ok(_) | Err(Failure::Missing) => {}
                    Err(failure) => return Err(failure),
                }
            }
            Ok(())
        })
    }
}

impl PartWriter {
    async fn put_part(&mut self, part: PutPayload) -> object_store::Result<()> {
        let upload = match &mut self.upload {
            Some(upload) => upload,
            None => self.upload.insert(self.s3.client.put_multipart(&self.path).await?),
        };
        upload.put_part(part).await
    }
}

impl ObjectWriter for PartWriter {
    fn write(&mut self, chunk: Bytes) -> Result<(), Failure> {
        self.buffer.extend_from_slice(&chunk);
        // Some stores require all parts but the last to have the same size.
        while self.buffer.len() > self.part_bytes {
            let rest = self.buffer.split_off(self.part_bytes);
            let part = std::mem::replace(&mut self.buffer, rest);
            self.s3.clone().run(self.put_part(part.into())).map_err(failure)?;
        }
        Ok(())
    }

    fn finish(mut self: Box<Self>) -> Result<(), Failure> {
        let (s3, rest) = (self.s3.clone(), PutPayload::from(std::mem::take(&mut self.buffer)));
        match &mut self.upload {
            Some(upload) => s3.run(async {
                upload.put_part(rest).await?;
                upload.complete().await
            }),
            None => s3.run(s3.client.put(&self.path, rest)),
        }
        .map_err(failure)?;
        self.upload = None;
        Ok(())
    }
}

impl Drop for PartWriter {
    fn drop(&mut self) {
        if let Some(mut upload) = self.upload.take() {
            // If that fails too, the parts stay until a lifecycle rule of the bucket removes them.
            let _ = self.s3.run(upload.abort());
        }
    }
}

impl Drop for BlockingRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

/// Like [`failure`], for a request about an object that might not exist.
fn of_object(error: object_store::Error) -> Failure {
    match error {
        object_store::Error::NotFound { .. } if !error.to_string().contains("NoSuchBucket") => Failure::Missing,
        error => failure(error),
    }
}

/// Keeps the innermost cause. The outer ones repeat the URL and the number of attempts.
fn failure(error: object_store::Error) -> Failure {
    let causes = std::iter::successors(Some(&error as &dyn std::error::Error), |error| error.source());
    let cause = causes.last().map(ToString::to_string).unwrap_or_default();
    let cause = cause.trim_start_matches("Server returned non-2xx status code: ").trim_end_matches([':', ' ']);
    if cause.to_ascii_lowercase().contains("content-md5") {
        return Failure::Other(format!("{cause} (a locked bucket needs AWS_CHECKSUM_ALGORITHM=sha256)"));
    }
    Failure::Other(cause.to_owned())
}
