//! The group of the workers. [`ClusterState::assignments`](super::state::ClusterState::assignments) divides the work among its members.

use bytes::Bytes;
use klamm_client::group::{GroupProtocol, JoinedMember};
use klamm_client::{Cluster, Error};
use klamm_protocol::Str;

/// A worker as a member of its group. The leader sends the list of all members to each of them.
#[derive(Debug)]
pub(crate) struct WorkerMember {
    /// A unique name.
    pub worker: String,
}

impl GroupProtocol for WorkerMember {
    type Share = Vec<String>;
    const KIND: Str = Str::from_static("connect");
    // The name of the assignor. Workers written in Java use other ones, and get an error when they try to join.
    const PROTOCOL: Str = Str::from_static("klamm");

    fn introduction(&self) -> Bytes {
        Bytes::copy_from_slice(self.worker.as_bytes())
    }

    async fn assign(&self, _: &Cluster, members: Vec<JoinedMember>) -> Result<Vec<(Str, Bytes)>, Error> {
        let worker = |member: &JoinedMember| String::from_utf8_lossy(&member.introduction).into_owned();
        let mut workers: Vec<String> = members.iter().map(worker).collect();
        workers.sort_unstable();
        workers.dedup();
        let workers = Bytes::from(workers.join("\n"));
        Ok(members
            .into_iter()
            .map(|member| (member.member, workers.clone()))
            .collect())
    }

    fn share(bytes: Bytes) -> Option<Vec<String>> {
        let text = std::str::from_utf8(&bytes).ok()?;
        Some(text.lines().map(str::to_owned).collect())
    }
}
