//! Stores backups in an S3-compatible bucket.
//!
//! The library's defaults suit a fast link to Amazon's S3. A backup runs unattended, often over a
//! slow link to another vendor's server, so it waits longer and uses only the core of the S3 API.

mod multipart;
mod retry;

pub(super) use multipart::Multipart;
pub(super) use retry::is_wrong_key;

use super::destination::wait;
use anyhow::{anyhow, ensure};
use bytes::{Buf, Bytes};
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::path::Path as ObjectPath;
use object_store::{ClientConfigKey, ObjectStoreExt, RetryConfig};
use retry::retrying;
use std::env;
use std::io::{self, Read};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// The limits for one attempt at a request, unless the variable is set. Two parts share the link,
/// so ten minutes are enough at 150 kbit/s. TCP detects a dead connection much earlier. The limit
/// for connecting includes the DNS lookup.
const TIMEOUTS: [(&str, ClientConfigKey, &str); 2] =
    [("AWS_TIMEOUT", ClientConfigKey::Timeout, "10m"), ("AWS_CONNECT_TIMEOUT", ClientConfigKey::ConnectTimeout, "30s")];
/// A backup is read back in pieces of this size.
const READ_BYTES: u64 = 5 << 20;
/// The first piece of a larger object, which is all that the catalog needs.
const FIRST_READ_BYTES: u64 = 64 << 10;
/// The failure that has switched the checksums off may have had another cause.
const WITHOUT_CHECKSUMS_FOR: Duration = Duration::from_secs(600);
/// A request for changes gets this time, and more if it is large, so that one that hangs is soon repeated.
const SMALL_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const BYTES_PER_SECOND_MIN: u64 = 100_000;

/// A prefix in a bucket. Its methods block, and must be called in the context of a Tokio runtime.
pub(in crate::commands) struct Bucket {
    store: AmazonS3,
    prefix: ObjectPath,
    /// The same settings without checksums, unless the operator has chosen whether to send them.
    without_checksums: Option<AmazonS3>,
    rejected_at: Option<Instant>,
    /// Whether the server has accepted a checksum.
    has_accepted: AtomicBool,
}

impl Bucket {
    pub(super) fn open(name: &str, prefix: &str, with_role: bool) -> anyhow::Result<Bucket> {
        let builder = with_settings(AmazonS3Builder::from_env().with_bucket_name(name), |name| env::var(name).ok());
        let setting = |key| builder.get_config_value(&key);
        // Without access keys, the library would query the cloud's metadata service, and would hang
        // on machines that have no such service.
        ensure!(
            with_role || setting(AmazonS3ConfigKey::AccessKeyId).is_some(),
            "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or pass --instance-role"
        );
        let endpoint = setting(AmazonS3ConfigKey::S3Endpoint).or_else(|| setting(AmazonS3ConfigKey::Endpoint));
        ensure!(
            !endpoint.is_some_and(|it| it.starts_with("http://")) || env::var_os("AWS_ALLOW_HTTP").is_some(),
            "the S3 endpoint does not use TLS; use https://, or set AWS_ALLOW_HTTP=true"
        );
        let is_chosen = setting(AmazonS3ConfigKey::Checksum).is_some()
            || env::var("AWS_REQUEST_CHECKSUM_CALCULATION").is_ok_and(|it| it.eq_ignore_ascii_case("when_required"));
        let (prefix, store) = (ObjectPath::parse(prefix)?, build(builder.clone())?);
        let (store, without_checksums) = if is_chosen {
            (store, None)
        } else {
            (build(builder.with_checksum_algorithm(Checksum::SHA256))?, Some(store))
        };
        Ok(Bucket { store, prefix, without_checksums, rejected_at: None, has_accepted: AtomicBool::new(false) })
    }

    /// Stops sending checksums if they may have caused `error`, and returns whether it did so.
    /// Servers without checksums reject them at different steps and with different messages.
    pub(super) fn drop_checksums_after(&mut self, error: &anyhow::Error) -> bool {
        if self.without_checksums.is_some() && !*self.has_accepted.get_mut() && retry::is_not_understood(error) {
            // A bucket with Object Lock rejects requests without a checksum in the same way.
            self.rejected_at = (!self.omits_checksums()).then(Instant::now);
            return self.rejected_at.is_some();
        }
        false
    }

    fn omits_checksums(&self) -> bool {
        self.rejected_at.is_some_and(|at| at.elapsed() < WITHOUT_CHECKSUMS_FOR)
    }

    fn uploader(&self) -> &AmazonS3 {
        self.without_checksums.as_ref().filter(|_| self.omits_checksums()).unwrap_or(&self.store)
    }

    /// Starts writing an object whose length is approximately `bytes`.
    pub(super) fn create(&self, name: &str, bytes: u64) -> anyhow::Result<Multipart> {
        Multipart::begin(self.uploader().clone(), self.object(name), bytes)
    }

    /// Makes one attempt to store a small object. Its caller repeats a failure with newer contents.
    pub(super) fn put(&self, name: &str, contents: Vec<u8>) -> anyhow::Result<()> {
        let time_max = SMALL_REQUEST_TIMEOUT + Duration::from_secs(contents.len() as u64 / BYTES_PER_SECOND_MIN);
        let has_checksum = !self.omits_checksums();
        within(time_max, self.uploader().put(&self.object(name), contents.into()))??;
        self.has_accepted.fetch_or(has_checksum, Ordering::Relaxed);
        Ok(())
    }

    pub(super) fn has(&self, name: &str) -> anyhow::Result<bool> {
        match within(SMALL_REQUEST_TIMEOUT, self.store.head(&self.object(name)))? {
            Err(object_store::Error::NotFound { .. }) => Ok(false),
            // Only the response to a GET request says whether the access keys are wrong.
            Err(object_store::Error::PermissionDenied { .. }) => {
                Ok(within(SMALL_REQUEST_TIMEOUT, self.store.get_range(&self.object(name), 0..1))?.map(|_| true)?)
            }
            found => Ok(found.map(|_| true)?),
        }
    }

    pub(super) fn reader(&self, name: &str) -> io::Result<ObjectReader> {
        let (store, object) = (self.store.clone(), self.object(name));
        let bytes = wait(retrying(|| store.head(&object))).map_err(io::Error::other)?.size;
        Ok(ObjectReader { store, object, unread: 0..bytes, piece: Bytes::new() })
    }

    /// Repeats only the page that has failed, because a week of changes fills hundreds of pages.
    pub(super) fn list(&self, start: &str) -> anyhow::Result<Vec<String>> {
        let prefix =
            if self.prefix.as_ref().is_empty() { start.to_owned() } else { format!("{}/{start}", self.prefix) };
        let mut options = PaginatedListOptions { delimiter: Some("/".into()), ..PaginatedListOptions::default() };
        let mut names = Vec::new();
        loop {
            let page = wait(retrying(|| {
                self.store.list_paginated(Some(&*prefix).filter(|it| !it.is_empty()), options.clone())
            }))?;
            names.extend(page.result.objects.iter().filter_map(|object| object.location.filename()).map(str::to_owned));
            options.page_token = page.page_token.filter(|token| !token.is_empty());
            if options.page_token.is_none() {
                return Ok(names);
            }
        }
    }

    pub(super) fn remove(&self, name: &str) -> anyhow::Result<()> {
        let object = self.object(name);
        match wait(retrying(|| self.store.delete(&object))) {
            // An earlier attempt, or the backup of another node, has removed the object.
            Err(object_store::Error::NotFound { .. }) => Ok(()),
            removed => Ok(removed?),
        }
    }

    fn object(&self, name: &str) -> ObjectPath {
        self.prefix.parts().chain([name.into()]).collect()
    }
}

/// Reads an object in pieces.
pub(super) struct ObjectReader {
    store: AmazonS3,
    object: ObjectPath,
    unread: Range<u64>,
    piece: Bytes,
}

impl Read for ObjectReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.piece.is_empty() && !self.unread.is_empty() {
            let bytes =
                if self.unread.start == 0 && self.unread.end > READ_BYTES { FIRST_READ_BYTES } else { READ_BYTES };
            let range = self.unread.start..self.unread.end.min(self.unread.start + bytes);
            self.piece =
                wait(retrying(|| self.store.get_range(&self.object, range.clone()))).map_err(io::Error::other)?;
            self.unread.start += self.piece.len() as u64;
        }
        (&mut self.piece).reader().read(buffer)
    }
}

fn within<T>(time_max: Duration, request: impl Future<Output = T>) -> anyhow::Result<T> {
    let outcome = wait(async { tokio::time::timeout(time_max, request).await });
    outcome.map_err(|_| anyhow!("the S3 server has not responded within {} s", time_max.as_secs()))
}

fn with_settings(mut builder: AmazonS3Builder, variable: impl Fn(&str) -> Option<String>) -> AmazonS3Builder {
    for (name, key, default) in TIMEOUTS {
        builder = builder.with_config(AmazonS3ConfigKey::Client(key), variable(name).unwrap_or_else(|| default.into()));
    }
    // Many servers lack the request that deletes several objects.
    builder.with_disable_bulk_delete(true).with_retry(RetryConfig { max_retries: 0, ..RetryConfig::default() })
}

fn build(builder: AmazonS3Builder) -> anyhow::Result<AmazonS3> {
    builder.build().map_err(|error| {
        let error = anyhow::Error::from(error);
        if format!("{error:#}").contains("No CA certificates") {
            anyhow!("this machine has no CA certificates; install the package ca-certificates, or set SSL_CERT_FILE")
        } else {
            error
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_may_take_ten_minutes_unless_the_operator_sets_a_limit() {
        let timeout = |set: Option<&str>| {
            with_settings(AmazonS3Builder::new(), |_| set.map(str::to_owned))
                .get_config_value(&AmazonS3ConfigKey::Client(ClientConfigKey::Timeout))
        };
        assert_eq!(timeout(None).as_deref(), Some("10m"));
        assert_eq!(timeout(Some("1h")).as_deref(), Some("1h"));
    }
}
