//! Objects in S3. It needs only the calls that every provider has: GET, PUT and DELETE of whole objects, and listings.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use object_store::aws::{AmazonS3, AmazonS3ConfigKey, Checksum};
use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::path::Path as Name;
use object_store::{ListResult, ObjectStore, ObjectStoreExt, PutMode, RetryConfig};

use super::failure::{Failure, FailureKind};
use super::requests::{Attempt, Requests, Stake};
use super::transport::Transports;
use super::variables::Variables;
use super::{Objects, refused};
use crate::Error;

const DELETIONS_AT_ONCE: usize = 32;
/// An object of this size is probably one of many: a part of a base, or of a backlog.
const LARGE_BYTES: usize = 256 << 10;

pub(super) struct Bucket {
    name: String,
    prefix: Name,
    variables: Variables,
    requests: Requests,
    /// Object Lock requires a checksum, which other servers refuse. So puts have one only after the server has asked for it.
    needs_checksum: AtomicBool,
    /// Each is made by the first request that needs it.
    plain: OnceLock<AmazonS3>,
    with_checksum: OnceLock<AmazonS3>,
}

impl Bucket {
    /// `text` is `BUCKET/PREFIX`.
    pub fn new(text: &str, variables: Variables, requests: Requests) -> Result<Bucket, Error> {
        let (name, prefix) = text.split_once('/').unwrap_or((text, ""));
        if name.starts_with("arn:") {
            return Err(refused(
                "write the location as s3://BUCKET/PREFIX, with the alias of an access point in place of its ARN",
            ));
        }
        // The text is not repeated: it may have credentials in it.
        let invalid = || {
            refused(
                "write the location as s3://BUCKET/PREFIX, and set credentials and endpoint in AWS_* variables",
            )
        };
        if name.is_empty() || name.contains(['@', ':']) || text.contains(['?', '#']) {
            return Err(invalid());
        }
        variables.endpoint().map_err(Error::Refused)?;
        Ok(Bucket {
            name: name.to_owned(),
            prefix: Name::parse(prefix).map_err(|_| invalid())?,
            variables,
            requests,
            needs_checksum: AtomicBool::new(false),
            plain: OnceLock::new(),
            with_checksum: OnceLock::new(),
        })
    }

    fn store(&self) -> Result<AmazonS3, Failure> {
        let needs_checksum = self.needs_checksum.load(Ordering::Relaxed);
        let cached = if needs_checksum {
            &self.with_checksum
        } else {
            &self.plain
        };
        if let Some(store) = cached.get() {
            return Ok(store.clone());
        }
        let mut builder = self
            .variables
            .builder(&self.name)
            .map_err(|why| FailureKind::Permanent.because(why))?;
        if needs_checksum && builder.get_config_value(&AmazonS3ConfigKey::Checksum).is_none() {
            builder = builder.with_checksum_algorithm(Checksum::SHA256);
        }
        // The library would log each repetition, and resume downloads with ranges.
        let once = RetryConfig {
            max_retries: 0,
            ..RetryConfig::default()
        };
        let store = builder
            .with_retry(once)
            .with_config(AmazonS3ConfigKey::DisableBulkDelete, "true")
            .with_http_connector(Transports(self.variables.clone()))
            .build()
            .map_err(|error| {
                FailureKind::Permanent
                    .because(format!("{} (check the variables AWS_*)", Failure::from(error)))
            })?;
        Ok(cached.get_or_init(|| store).clone())
    }

    fn send<T: Send + 'static>(
        &self,
        name: &str,
        stake: Stake,
        request: &dyn Fn(AmazonS3, Name) -> Attempt<T>,
    ) -> Result<T, Failure> {
        self.requests
            .send(stake, &|| Ok(request(self.store()?, self.full_name(name))))
    }

    fn full_name(&self, name: &str) -> Name {
        self.prefix.parts().chain(Name::from(name).parts()).collect()
    }

    fn put_as(&self, name: &str, bytes: &Bytes, mode: &PutMode) -> Result<(), Failure> {
        let stake = if bytes.len() < LARGE_BYTES {
            Stake::Request
        } else {
            Stake::Series
        };
        let put = || {
            self.send(name, stake, &|store, name| {
                let payload = bytes.clone().into();
                let options = mode.clone().into();
                Box::pin(async move { store.put_opts(&name, payload, options).await.map(drop) })
            })
        };
        match put() {
            Err(failure) if failure.kind == FailureKind::NeedsChecksum => {
                self.needs_checksum.store(true, Ordering::Relaxed);
                put().inspect_err(|_| self.needs_checksum.store(false, Ordering::Relaxed))
            }
            result => result,
        }
    }

    fn pages(
        &self,
        folder: &str,
        mut options: PaginatedListOptions,
        take: &mut dyn FnMut(ListResult),
    ) -> Result<(), Failure> {
        let mut stake = Stake::Request;
        loop {
            let page = self.send(folder, stake, &|store, folder| {
                let prefix = (!folder.as_ref().is_empty()).then(|| format!("{folder}/"));
                let options = options.clone();
                Box::pin(async move { store.list_paginated(prefix.as_deref(), options).await })
            })?;
            take(page.result);
            let Some(token) = page.page_token.filter(|token| !token.is_empty()) else {
                return Ok(());
            };
            if options.page_token.as_ref() == Some(&token) {
                return Err(FailureKind::Permanent
                    .because("the server repeats a page of a listing; it must support ListObjectsV2"));
            }
            options.page_token = Some(token);
            options.offset = None;
            stake = Stake::Series;
        }
    }

    fn listing(&self, folder: &str, offset: Option<String>) -> Result<Vec<(String, u64)>, Failure> {
        let prefix = self.full_name(folder);
        let mut found = Vec::new();
        let options = PaginatedListOptions {
            offset,
            ..Default::default()
        };
        self.pages(folder, options, &mut |page| {
            // A listing of one page is no long step, however often it is repeated.
            let is_long = !found.is_empty();
            for object in page.objects {
                if let Some(name) = object.location.as_ref().strip_prefix(prefix.as_ref()) {
                    found.push((name.trim_start_matches('/').to_owned(), object.size));
                }
            }
            if is_long {
                self.requests
                    .report(&format!("listing the backup: {} objects", found.len()));
            }
        })?;
        Ok(found)
    }

    /// Stops once any thread has set `failed`.
    fn delete_each(&self, names: &[String], failed: &OnceLock<Failure>) {
        for name in names.iter().take_while(|_| failed.get().is_none()) {
            let deleted = self.send(name, Stake::Series, &|store, name| {
                Box::pin(async move { store.delete(&name).await })
            });
            if let Err(failure) = deleted
                && failure.kind != FailureKind::Missing
            {
                failed.get_or_init(|| failure);
            }
        }
    }
}

impl Objects for Bucket {
    fn is_busy(&self) -> bool {
        self.requests.is_busy()
    }

    fn get(&self, name: &str) -> Result<Option<Bytes>, Error> {
        let found = self.send(name, Stake::Request, &|store, name| {
            Box::pin(async move { store.get(&name).await?.bytes().await })
        });
        match found {
            Err(failure) if failure.kind == FailureKind::Missing => Ok(None),
            found => Ok(Some(found?)),
        }
    }

    fn put(&self, name: &str, bytes: Bytes) -> Result<(), Error> {
        Ok(self.put_as(name, &bytes, &PutMode::Overwrite)?)
    }

    fn create(&self, name: &str, bytes: Bytes) -> Result<(), Error> {
        // Some servers have no conditional put, and each refuses it in its own way.
        if self.put_as(name, &bytes, &PutMode::Create).is_err() && self.get(name)?.is_none() {
            self.put(name, bytes)?;
        }
        Ok(())
    }

    fn list(&self, folder: &str) -> Result<Vec<(String, u64)>, Error> {
        Ok(self.listing(folder, None)?)
    }

    fn list_after(&self, folder: &str, after: &str) -> Result<Vec<(String, u64)>, Error> {
        match self.listing(folder, Some(format!("{}/{after}", self.full_name(folder)))) {
            // Not every server has `start-after`.
            Err(failure) if failure.kind == FailureKind::Permanent => self.list(folder),
            listing => Ok(listing?),
        }
    }

    fn folders(&self) -> Result<Vec<String>, Error> {
        let mut found = Vec::new();
        let options = PaginatedListOptions {
            delimiter: Some("/".into()),
            ..Default::default()
        };
        self.pages("", options, &mut |page| {
            // A server that ignores the delimiter lists the objects in the folders.
            let nested = page.objects.iter().map(|object| &object.location);
            let nested = nested.filter(|name| name.parts().count() > self.prefix.parts().count() + 1);
            for name in page.common_prefixes.iter().chain(nested) {
                let first = name.prefix_match(&self.prefix).and_then(|mut parts| parts.next());
                found.extend(first.map(|part| part.as_ref().to_owned()));
            }
        })?;
        found.sort();
        found.dedup();
        Ok(found)
    }

    fn delete(&self, names: Vec<String>) -> Result<(), Error> {
        let failed = OnceLock::new();
        std::thread::scope(|scope| {
            for share in names.chunks(names.len().div_ceil(DELETIONS_AT_ONCE).max(1)) {
                let failed = &failed;
                let delete = move || self.delete_each(share, failed);
                if std::thread::Builder::new().spawn_scoped(scope, delete).is_err() {
                    delete();
                }
            }
        });
        failed.into_inner().map_or(Ok(()), |failure| Err(failure.into()))
    }
}
