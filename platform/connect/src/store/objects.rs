//! Plain calls to a bucket, for the broker's tier.

use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use object_store::ObjectStoreExt;
use object_store::aws::AmazonS3;
use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::path::Path;

use super::{Endpoint, Environment, Failure, Guarded, Place, Source, check_region, is_made_of, keys};
use crate::tls::encrypted_over;

/// What names a bucket, and who uses it.
#[derive(Clone, Copy)]
pub struct Access<'a> {
    /// Its name.
    pub bucket: &'a str,
    /// The store; `None` for that of the process's variables, or else Amazon's.
    pub endpoint: Option<&'a str>,
    /// Its region.
    pub region: &'a str,
    /// An access key and its secret; `None` for those of the process's variables.
    pub keys: Option<(&'a str, &'a str)>,
    /// Whether a process without keys may ask for those of its role.
    pub has_role: bool,
    /// The time limit for one request with its answer.
    pub within: Duration,
}

/// A bucket. Its calls are not retried, and may run at the same time.
pub struct Objects {
    place: Place,
    /// Clients without a call. Each keeps its connection.
    idle: Mutex<Vec<AmazonS3>>,
}

impl Objects {
    /// Sends nothing yet.
    ///
    /// # Errors
    /// What is wrong with `access`.
    pub fn open(access: Access<'_>, environment: Environment) -> Result<Objects, String> {
        let Access { bucket, region, .. } = access;
        check_region(region).map_err(|reason| format!("the region: {reason}"))?;
        if bucket.is_empty() || !is_made_of(bucket, b"-._") {
            return Err(format!("{bucket:?} is no name of a bucket"));
        }
        let endpoint = match access.endpoint {
            Some(url) => Endpoint::parse(url).map_err(|reason| format!("the endpoint: {reason}"))?,
            None => Endpoint::own(region, environment)?,
        };
        let credentials = match access.keys {
            Some((key, secret)) => keys(key, secret, None)?,
            None => {
                let mut allowed = Source::ALL
                    .iter()
                    .filter(|source| access.has_role || **source == Source::Variables);
                let found = allowed.find_map(|source| source.find(region, environment).transpose());
                found.ok_or("there is no access key")??
            }
        };
        let guarded = Arc::new(Guarded::default());
        let place = Place {
            dial: match endpoint.is_secure() {
                true => encrypted_over(guarded, None, "").map_err(|error| error.to_string())?,
                false => guarded,
            },
            endpoint,
            bucket: Some(bucket.to_owned()),
            region: region.to_owned(),
            credentials,
            within: access.within,
        };
        let idle = Mutex::default();
        Ok(Objects { place, idle })
    }

    async fn call<T>(
        &self,
        call: impl AsyncFnOnce(&AmazonS3) -> object_store::Result<T>,
    ) -> Result<T, Failure> {
        let idle = || self.idle.lock().unwrap_or_else(PoisonError::into_inner);
        let kept = idle().pop();
        let client = kept.map_or_else(|| self.place.builder().with_disable_bulk_delete(true).build(), Ok)?;
        let result = call(&client).await;
        idle().push(client);
        Ok(result?)
    }

    /// Stores an object. The signature covers its content, so the store refuses one that was damaged on its way.
    ///
    /// # Errors
    /// [`Failure`], as for every call.
    pub async fn put(&self, name: &str, content: Bytes) -> Result<(), Failure> {
        let put = self.call(async |client| client.put(&Path::from(name), content.into()).await);
        put.await.map(drop)
    }

    /// Reads a part of an object.
    ///
    /// # Errors
    /// [`Failure`].
    pub async fn get(&self, name: &str, range: Range<u64>) -> Result<Bytes, Failure> {
        /// Less than the HTTP client takes in one answer.
        const PIECE_BYTES: u32 = 3 << 20;
        let (path, mut pieces) = (Path::from(name), Vec::new());
        for start in range.clone().step_by(PIECE_BYTES as usize) {
            let piece = start..range.end.min(start + u64::from(PIECE_BYTES));
            pieces.push(
                self.call(async |client| client.get_range(&path, piece).await)
                    .await?,
            );
        }
        Ok(match &pieces[..] {
            [only] => only.clone(),
            _ => pieces.concat().into(),
        })
    }

    /// The first names in a folder after `after`, without the folder; none only if there are no more.
    ///
    /// # Errors
    /// [`Failure`].
    pub async fn list(&self, folder: &str, after: &str, most: usize) -> Result<Vec<String>, Failure> {
        let (prefix, mut page_token) = (format!("{folder}/"), None);
        loop {
            let options = PaginatedListOptions {
                offset: (!after.is_empty()).then(|| format!("{prefix}{after}")),
                max_keys: Some(most),
                page_token,
                ..PaginatedListOptions::default()
            };
            let page = self
                .call(async |client| client.list_paginated(Some(&prefix), options).await)
                .await?;
            let names = page.result.objects.iter();
            let names = names.filter_map(|object| object.location.as_ref().strip_prefix(&prefix));
            let names: Vec<String> = names.filter(|name| *name > after).map(str::to_owned).collect();
            page_token = page.page_token;
            if !names.is_empty() || page_token.is_none() {
                return Ok(names);
            }
        }
    }

    /// Deletes an object, if it exists.
    ///
    /// # Errors
    /// [`Failure`].
    pub async fn delete(&self, name: &str) -> Result<(), Failure> {
        match self
            .call(async |client| client.delete(&Path::from(name)).await)
            .await
        {
            Err(Failure::Answered { code, .. }) if code == "NoSuchKey" => Ok(()),
            result => result,
        }
    }
}
