//! [`OpenRequests`]: the [requests about single keys](crate::server::key_requests) that a worker's tasks have yet to carry out.

use std::sync::Arc;

use klamm_client::{Cluster, Error};
use tokio::sync::watch;

use super::assignment::TaskId;
use crate::metastore::Metastore;
use crate::server::key_requests::{self, OpenRequest};

pub(super) struct OpenRequests {
    metastore: watch::Receiver<Arc<Metastore>>,
    query: String,
    /// The sub-topology that writes the result.
    part: usize,
    /// The last command that had announced a request when they were read.
    last_read: Option<i64>,
    open: Vec<OpenRequest>,
}

impl OpenRequests {
    pub(super) fn new(metastore: watch::Receiver<Arc<Metastore>>, query: &str, part: usize) -> OpenRequests {
        OpenRequests {
            metastore,
            query: query.to_owned(),
            part,
            last_read: None,
            open: Vec::new(),
        }
    }

    /// Call it for a new assignment, since other workers may have carried out some requests.
    pub(super) fn forget(&mut self) {
        self.last_read = None;
        self.open.clear();
    }

    fn last_announced(&self) -> Option<i64> {
        let metastore = self.metastore.borrow();
        let requests = &metastore.queries.get(&self.query)?.key_requests;
        requests.keys().next_back().copied()
    }

    pub(super) fn has_unread(&self) -> bool {
        self.last_announced() > self.last_read
    }

    /// Waits until [`OpenRequests::has_unread`].
    pub(super) async fn announced(&mut self) {
        while !self.has_unread() {
            if self.metastore.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    /// The worker's last transaction must have ended.
    pub(super) async fn read(&mut self, cluster: &Cluster) -> Result<(), Error> {
        self.last_read = self.last_announced();
        let metastore = Arc::clone(&self.metastore.borrow());
        let query = metastore.queries.get(&self.query).into_iter();
        let announced = query
            .flat_map(|query| query.key_requests.values().copied())
            .collect();
        self.open = key_requests::load(cluster, &self.query, &announced).await?;
        Ok(())
    }

    pub(super) fn has_any_of(&self, task: TaskId) -> bool {
        task.part == self.part && self.open.iter().any(|open| open.partition == task.partition)
    }

    /// Takes the oldest request of a task.
    pub(super) fn take(&mut self, task: TaskId) -> Option<OpenRequest> {
        let is_its = |open: &OpenRequest| task.part == self.part && open.partition == task.partition;
        let at = self.open.iter().position(is_its)?;
        Some(self.open.remove(at))
    }
}
