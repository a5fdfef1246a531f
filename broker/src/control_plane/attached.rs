//! Runs the shards inside [`ControlPlane::handle`], one after the other, if the driver has not
//! [detached](ControlPlane::detach_shards) them.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::connection::{Metadata, Splitter};
use crate::control_plane::ControlPlane;
use crate::control_plane::shard::Shard;
use crate::event::{Effect, Event};
use crate::event_router::{EventQueue, EventRouter, RoutingDriver};
use crate::{ConnectionId, Now, ShardId, Sharding};

/// The shards and splitters of a control plane that runs them itself. The control plane holds all partitions.
pub(super) struct AttachedShards {
    pub shards: Vec<Shard>,
    splitters: BTreeMap<ConnectionId, Splitter>,
    router: EventRouter,
}

/// The state machines during one call of [`ControlPlane::handle`].
struct AttachedDriver<'a> {
    control_plane: &'a mut ControlPlane,
    shards: &'a mut [Shard],
    splitters: &'a mut BTreeMap<ConnectionId, Splitter>,
    now: Now,
    /// The effects for the caller.
    effects: &'a mut Vec<Effect>,
}

impl AttachedShards {
    pub(crate) fn new(shards: Vec<Shard>) -> AttachedShards {
        AttachedShards {
            shards,
            splitters: BTreeMap::new(),
            router: EventRouter::default(),
        }
    }

    pub(crate) fn next_deadline_ms(&self, control_plane: &ControlPlane) -> Option<u64> {
        let shards = self.shards.iter().zip(control_plane.replicas.shards().shards());
        shards
            .filter_map(|(shard, replicas)| shard.next_deadline_with(replicas))
            .min()
    }

    pub(crate) fn handle(
        &mut self,
        control_plane: &mut ControlPlane,
        now: Now,
        event: Event,
        effects: &mut Vec<Effect>,
    ) {
        match &event {
            Event::Connected(id, info) => {
                let splitter = Splitter::new(*id, info.clone(), control_plane.sharding());
                self.splitters.insert(*id, splitter);
            }
            Event::Disconnected(id) => drop(self.splitters.remove(id)),
            _ => {}
        }
        let mut driver = AttachedDriver {
            control_plane,
            shards: &mut self.shards,
            splitters: &mut self.splitters,
            now,
            effects,
        };
        self.router.submit(event, &mut driver);
        while self.router.call_next(&mut driver) {
            self.router.route_effects(&mut driver);
        }
    }
}

impl RoutingDriver for AttachedDriver<'_> {
    fn sharding(&self) -> Sharding {
        self.control_plane.sharding()
    }

    fn call_shard(
        &mut self,
        shard: ShardId,
        first: Event,
        later: &mut dyn Iterator<Item = Event>,
        effects: &mut Vec<Effect>,
    ) {
        let replicas = self.control_plane.replicas.shards_mut().shard_mut(shard);
        let mut events = std::iter::once(first).chain(later);
        self.shards[shard.index()].handle_with(replicas, self.now, &mut events, effects);
    }

    fn call_control_plane(&mut self, event: Event, _: &mut Vec<Effect>, queue: &mut EventQueue) {
        // The caller carries out all effects of the control plane.
        self.control_plane.handle_own(self.now, event, self.effects);
        let all = self.control_plane.replicas.shards_mut().shards_mut();
        for (shard, replicas) in self.shards.iter_mut().zip(all) {
            shard.catch_up(replicas);
            queue.tick_if_due(replicas.id(), shard.next_deadline_with(replicas), self.now);
        }
    }

    fn call_splitter(
        &mut self,
        connection: ConnectionId,
        call: impl FnOnce(&mut Splitter, Metadata<'_>),
    ) -> bool {
        let Some(splitter) = self.splitters.get_mut(&connection) else {
            return false;
        };
        let image = || Arc::clone(self.control_plane.image());
        call(splitter, (self.control_plane.metadata_index(), &image));
        true
    }

    fn execute(&mut self, effect: Effect) {
        self.effects.push(effect);
    }
}
