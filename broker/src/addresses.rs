//! Chooses the address of a controller. The metadata has one and `controller.quorum.voters` has one, and either may be
//! outdated.
//!
//! A controller that has moved tells the leader, so the metadata is right as long as there is a quorum, and comes
//! first. A node that has missed the move gets the metadata only from the leader, which may be the one that has moved.
//! So nodes also tell each other the leader's address. When an address does not respond, the next one is tried.

use std::collections::BTreeMap;

use klamm_consensus::MetadataImage;
use klamm_protocol::ids::BrokerId;
use klamm_protocol::{ErrorCode, Str};

use crate::config::BrokerConfig;
use crate::peers::{Peer, PeerReply, PeerResponse};

/// What one state machine has learnt about the addresses of controllers.
pub(crate) struct Addresses {
    /// The addresses in the metadata at the start, if this node itself has moved. They are not tried where the settings
    /// have another one: this may be a copy of a cluster that still runs there.
    left: Vec<Peer>,
    /// The leader's address, as another node has last told it.
    reported: Option<Peer>,
    /// The voters that a node without a vote has known before its start.
    pub remembered: Vec<Peer>,
    /// The address of each controller that has failed last.
    failed: BTreeMap<BrokerId, Peer>,
}

impl Addresses {
    pub(crate) fn new(config: &BrokerConfig, image: &MetadataImage) -> Addresses {
        let own = BrokerId(config.node_id);
        let both = stored(image, own).zip(configured(config, own));
        let has_moved = both.is_some_and(|(stored, configured)| stored != configured);
        let voters = image.voters.iter().filter(|_| has_moved);
        Addresses {
            left: voters.filter_map(|voter| stored(image, voter.node_id)).collect(),
            reported: None,
            remembered: Vec::new(),
            failed: BTreeMap::new(),
        }
    }

    /// The address for the next request to a controller.
    pub(crate) fn of(&self, config: &BrokerConfig, image: &MetadataImage, id: BrokerId) -> Option<Peer> {
        let configured = configured(config, id);
        let reported = self.reported.clone().filter(|reported| reported.id == id);
        let learnt = stored(image, id).into_iter().chain(reported);
        let learnt = learnt.filter(|peer| configured.is_none() || !self.left.contains(peer));
        let remembered = self.remembered.iter().filter(|peer| peer.id == id).cloned();
        let all: Vec<Peer> = learnt.chain(configured.clone()).chain(remembered).collect();
        let failed = self.failed.get(&id);
        // An address that is listed twice is tried once, at its first position.
        let turns = all
            .iter()
            .enumerate()
            .filter(|(at, peer)| !all[..*at].contains(peer));
        let mut from_failed = turns
            .map(|(_, peer)| peer)
            .skip_while(|peer| Some(*peer) != failed);
        from_failed.nth(1).or(all.first()).cloned()
    }

    /// Notes the leader's address from a message of another node. It is empty if that node does not name it.
    pub(crate) fn on_leader(&mut self, id: BrokerId, host: &Str, port: u16) {
        if !host.is_empty() {
            let host = host.detached();
            self.reported = Some(Peer { id, host, port });
        }
    }

    /// Notes the result of a request to a controller at this address.
    pub(crate) fn on_reply(&mut self, image: &MetadataImage, to: Peer, reply: &PeerReply) {
        if let Ok(PeerResponse::FollowMetadata(response)) = &reply.response {
            self.on_leader(
                BrokerId(response.leader_id),
                &response.leader_host,
                response.leader_port,
            );
        }
        let has_failed = match &reply.response {
            // Another node may listen at an outdated address of the settings.
            Ok(response) => is_from_another(response) && stored(image, to.id).as_ref() != Some(&to),
            Err(_) => true,
        };
        if has_failed {
            self.failed.insert(to.id, to);
        }
    }
}

fn stored(image: &MetadataImage, id: BrokerId) -> Option<Peer> {
    let mut voters = image.voters.iter();
    let voter = voters.find(|voter| voter.node_id == id && !voter.host.is_empty())?;
    let (host, port) = (voter.host.clone(), voter.port);
    Some(Peer { id, host, port })
}

fn configured(config: &BrokerConfig, id: BrokerId) -> Option<Peer> {
    let voter = config.cluster.voters.iter().find(|voter| voter.id == id.0)?;
    let (host, port) = (voter.host.as_str().into(), voter.port);
    Some(Peer { id, host, port })
}

/// Whether a response may come from another node than the one that was meant.
fn is_from_another(response: &PeerResponse) -> bool {
    let code = match response {
        PeerResponse::QuorumMessages(response) => response.error_code,
        PeerResponse::FollowMetadata(response) => response.error_code,
        PeerResponse::FetchImage(response) => response.error_code,
        PeerResponse::JoinQuorum(response) => response.error_code,
        PeerResponse::BrokerRegistration(response) => response.error_code,
        PeerResponse::BrokerHeartbeat(response) => response.error_code,
        PeerResponse::Forward(response) => response.error_code,
        _ => ErrorCode::NONE,
    };
    matches!(
        code,
        ErrorCode::NOT_CONTROLLER | ErrorCode::INVALID_VOTER_KEY | ErrorCode::INCONSISTENT_CLUSTER_ID
    )
}
