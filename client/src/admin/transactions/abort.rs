//! Aborts a transaction: through its coordinator if it has one, and otherwise with a marker in each of its partitions.

use klamm_protocol::ids::TopicPartition;
use klamm_protocol::messages::init_producer_id::InitProducerIdRequest;
use klamm_protocol::messages::write_txn_markers::{
    WritableTxnMarker, WritableTxnMarkerTopic, WriteTxnMarkersRequest,
};
use klamm_protocol::{ErrorCode, Str};
use klamm_security::acl::Operation;

use super::coordinators;
use super::status::{AbortError, OpenPartition, TransactionReport, TransactionState, TransactionStatus};
use crate::Error;
use crate::admin::Admin;
use crate::step::CallFuture;

impl TransactionReport {
    /// The transactions of one producer's report that [`Admin::abort_transactions`] can end.
    ///
    /// # Errors
    /// Why there is none.
    pub fn abortable(&self) -> Result<Vec<TransactionStatus>, AbortError> {
        let mut abortable = Vec::new();
        let mut refusal = AbortError::NotFound;
        for transaction in &self.transactions {
            match &transaction.state {
                TransactionState::Coordinated(state) if **state != *TransactionState::ONGOING => {
                    refusal = AbortError::NotOngoing(state.clone());
                }
                TransactionState::Coordinated(_) | TransactionState::Hanging => {
                    abortable.push(transaction.clone())
                }
                TransactionState::Mirrored => refusal = AbortError::Mirrored,
                TransactionState::Unknown => refusal = AbortError::Unverified,
            }
        }
        if abortable.is_empty() {
            return Err(refusal);
        }
        Ok(abortable)
    }
}

impl Admin {
    /// Aborts the result of [`TransactionReport::abortable`], and fences its producer. It returns once the markers are written.
    ///
    /// # Errors
    /// [`AbortError::NotOngoing`] if the producer was committing meanwhile; [`AbortError::Superseded`]; [`AbortError::Cluster`].
    pub fn abort_transactions<'a>(
        &'a self,
        transactions: &'a [TransactionStatus],
    ) -> CallFuture<'a, (), AbortError> {
        Box::pin(async move {
            let is_hanging = |one: &&TransactionStatus| one.state == TransactionState::Hanging;
            let hanging = Vec::from_iter(transactions.iter().filter(is_hanging));
            if !hanging.is_empty() {
                self.check_right_to_markers().await?;
            }
            for transaction in transactions {
                self.check_still_open(transaction).await?;
            }
            // The producer is fenced for a hanging transaction too. It could commit its other partitions otherwise.
            let owner = transactions
                .iter()
                .find_map(|one| one.id.as_ref().zip(one.timeout_ms));
            if let Some((id, timeout_ms)) = owner
                && let Some(state) = self.fence(id, timeout_ms).await?
            {
                return Err(AbortError::NotOngoing(state));
            }
            for transaction in hanging {
                for (partition, open) in &transaction.partitions {
                    if let Some(open) = open {
                        self.write_abort_marker(transaction.producer_id, partition, open)
                            .await?;
                    }
                }
            }
            Ok(())
        })
    }

    /// A fence succeeds whatever the producer has done since the report, and would then hit its next transaction.
    async fn check_still_open(&self, transaction: &TransactionStatus) -> Result<(), AbortError> {
        let (TransactionState::Coordinated(_), Some(id)) = (&transaction.state, &transaction.id) else {
            return Ok(());
        };
        let latest = coordinators::describe(&self.cluster, id).await?;
        let latest = latest.ok_or(AbortError::NotFound)?;
        if latest.state != transaction.state {
            return Err(AbortError::NotOngoing(latest.state.name().into()));
        }
        if latest.producer_epoch != transaction.producer_epoch || latest.started_ms != transaction.started_ms
        {
            return Err(AbortError::Superseded);
        }
        Ok(())
    }

    /// The producer must not be fenced for an abort that then fails.
    async fn check_right_to_markers(&self) -> Result<(), Error> {
        let rights = self.cluster_operations().await?;
        if rights.contains(Operation::Alter) || rights.contains(Operation::ClusterAction) {
            return Ok(());
        }
        Error::check(
            || "aborting a hanging transaction".to_owned(),
            ErrorCode::CLUSTER_AUTHORIZATION_FAILED,
            Some(&Str::from_static(
                "The principal lacks the right ALTER on the cluster",
            )),
        )
    }

    /// Starts a new epoch of the id, which aborts its transaction. If that is being committed instead, this stops, and
    /// returns its state.
    async fn fence(&self, id: &Str, transaction_timeout_ms: i32) -> Result<Option<Str>, Error> {
        let request = InitProducerIdRequest {
            transactional_id: Some(id.clone()),
            transaction_timeout_ms,
            ..Default::default()
        };
        let attempt = || async {
            let coordinator = self.cluster.transaction_coordinator(id).await?;
            let code = self.cluster.call(coordinator, &request).await?.error_code;
            if code == ErrorCode::CONCURRENT_TRANSACTIONS
                && let Some(latest) = coordinators::describe(&self.cluster, id).await?
                && matches!(latest.state.name(), "PrepareCommit" | "CompleteCommit")
            {
                return Ok(Some(latest.state.name().into()));
            }
            Error::check_coordinator(|| format!("aborting the transaction of {id}"), code)?;
            Ok(None)
        };
        self.cluster.retrying(attempt).await
    }

    /// The marker has the next epoch. That fences the producer in the partition, and makes a retry safe: a later
    /// transaction has a higher epoch still, and the partition then refuses the marker.
    async fn write_abort_marker(
        &self,
        producer_id: i64,
        (topic, partition): &TopicPartition,
        open: &OpenPartition,
    ) -> Result<(), Error> {
        let marker = WritableTxnMarker {
            producer_id,
            producer_epoch: open.producer_epoch.saturating_add(1),
            transaction_result: false,
            topics: vec![WritableTxnMarkerTopic {
                name: topic.clone(),
                partition_indexes: vec![*partition],
            }],
            coordinator_epoch: open.coordinator_epoch.max(0),
            ..Default::default()
        };
        let request = WriteTxnMarkersRequest {
            markers: vec![marker],
        };
        let attempt = || async {
            let leader = self.cluster.leader(topic, *partition).await?;
            let response = self.cluster.call(leader, &request).await?;
            let topics = response.markers.into_iter().flat_map(|marker| marker.topics);
            let code = topics.flat_map(|topic| topic.partitions).next();
            let code = code.map_or(ErrorCode::UNKNOWN_SERVER_ERROR, |result| result.error_code);
            let what = || format!("aborting the transaction in {topic}-{partition}");
            self.check_leader(topic, Error::check_coordinator(what, code))
                .await
        };
        self.cluster.retrying(attempt).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn abortable(states: &[TransactionState]) -> Result<Vec<TransactionState>, AbortError> {
        let status = |state: &TransactionState| TransactionStatus {
            id: None,
            producer_id: 1,
            producer_epoch: 0,
            state: state.clone(),
            coordinator: None,
            started_ms: None,
            timeout_ms: None,
            partitions: Default::default(),
        };
        let report = TransactionReport {
            transactions: states.iter().map(status).collect(),
            unseen: Vec::new(),
        };
        Ok(report.abortable()?.into_iter().map(|one| one.state).collect())
    }

    #[test]
    fn only_an_ongoing_or_a_hanging_transaction_is_aborted() {
        use TransactionState::{Coordinated, Hanging, Mirrored, Unknown};
        let both = [Coordinated("Ongoing".into()), Hanging];
        assert_eq!(abortable(&both).unwrap(), both);
        let committed = Coordinated("CompleteCommit".into());
        assert_eq!(
            abortable(&[committed.clone(), Hanging, Mirrored]).unwrap(),
            [Hanging]
        );
        assert!(matches!(abortable(&[]), Err(AbortError::NotFound)));
        let committing = abortable(&[Coordinated("PrepareCommit".into())]);
        assert!(matches!(committing, Err(AbortError::NotOngoing(_))));
        assert!(matches!(abortable(&[Mirrored]), Err(AbortError::Mirrored)));
        assert!(matches!(
            abortable(&[committed, Unknown]),
            Err(AbortError::Unverified)
        ));
    }
}
