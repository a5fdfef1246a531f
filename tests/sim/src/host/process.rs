//! The start of the broker's process, and its end.

use std::collections::{BTreeMap, VecDeque};

use klamm_broker::{ControlPlane, StateMachines};
use klamm_storage::log_dir::set_aside;
use klamm_storage::sys::memory::MemoryFs;

use super::{Host, ProcessEnd, RunningBroker, SHARDS_MAX};
use crate::event::{Event, HostEvent, Segment, StateMachineId};
use crate::peers::Peers;
use crate::shards::Shards;

impl Host {
    pub(super) fn start(&mut self) {
        let (seed, unix_ms) = {
            let mut world = self.shared.borrow();
            (world.random.draw(), world.unix_ms() + self.skew_ms)
        };
        let mut config = self.config.clone();
        config.shards = 1 + (seed % SHARDS_MAX) as usize;
        if std::mem::take(&mut self.wants_empty_disk) {
            self.fs = MemoryFs::new();
        }
        self.fs.set_now_ms(unix_ms);
        self.struck = self.fs.struck();
        let fs = self.fs.shared();
        let opened = set_aside::carry_out(&*fs, &self.config.metadata_log_dir, &self.config.log_dirs)
            .map_err(Into::into)
            .and_then(|()| ControlPlane::open(&fs, config, seed, unix_ms));
        let started_us = self.shared.borrow().now_us;
        match opened {
            Ok(StateMachines {
                node: mut control_plane,
                quorum,
            }) => {
                if let Some(store) = &self.shared.borrow().store {
                    control_plane.set_bucket(store.bucket.clone());
                }
                let (shards, calls) = (control_plane.sharding().count(), self.fs.calls());
                self.note(format_args!(
                    "starts with {shards} shards, {calls} disk calls so far"
                ));
                self.running = Some(RunningBroker {
                    shards: Shards::detach(&mut control_plane),
                    node: control_plane,
                    quorum,
                    passed: Default::default(),
                    threads: Default::default(),
                    freed: VecDeque::new(),
                    stalled: None,
                    fs,
                    started_us,
                    servers: BTreeMap::new(),
                    io_queues: BTreeMap::new(),
                    peers: Peers::default(),
                    tick_at_us: None,
                    listening: false,
                    stopping: false,
                    stopped: false,
                    gave_up: false,
                });
                if !self.died() {
                    self.tick();
                }
            }
            Err(_) if self.fs.is_stopped() => self.end_while_starting(),
            // Like a supervisor, start it again.
            Err(error) if self.disk_failed() || self.full => {
                self.note(format_args!("does not start: {error}"));
                self.armed = ProcessEnd::Kill;
                self.end_while_starting();
            }
            Err(error) => self.fail(format!("the broker does not start: {error}")),
        }
    }

    /// Stops the broker cleanly, and starts it again.
    pub fn restart(&mut self) {
        if self.running.as_ref().is_some_and(|running| !running.stopping) {
            self.note(format_args!("is asked to stop"));
            self.running.as_mut().expect("just seen").stopping = true;
            self.schedule(super::SHUTDOWN_US, HostEvent::ShutdownOverdue);
            self.deliver(StateMachineId::Broker, klamm_broker::Event::Shutdown);
        }
    }

    /// Ends the broker at once.
    pub fn end(&mut self, how: ProcessEnd) {
        let Some(running) = self.running.take() else {
            return;
        };
        self.boot += 1;
        self.hung = None;
        let mut world = self.shared.borrow();
        world.note(format_args!("broker {}: {how:?}", self.id));
        self.is_doomed = false;
        world.checker.ended();
        if self.disk_failed() {
            world.checker.disk_failed();
        }
        for link in running.servers.into_keys() {
            world.send_to_client(link, Segment::Close);
        }
        for link in running.peers.links() {
            world.hang_up(link);
        }
        self.fs = match how {
            ProcessEnd::Kill => self.fs.kill(),
            ProcessEnd::PowerCut | ProcessEnd::PowerCutAfterStop => self.fs.power_cut(world.random.draw()),
        };
        if how == ProcessEnd::PowerCut {
            world.checker.power_cut();
        }
        let down_us = world.random.between(1_000, 2_000_000);
        world.schedule(
            down_us,
            Event::Host(self.id, self.boot, Box::new(HostEvent::Boot)),
        );
    }

    fn end_while_starting(&mut self) {
        let mut world = self.shared.borrow();
        world.note(format_args!(
            "broker {}: {:?} while it starts",
            self.id, self.armed
        ));
        self.is_doomed = false;
        self.boot += 1;
        self.fs = match self.armed {
            ProcessEnd::Kill => self.fs.kill(),
            _ => {
                world.checker.power_cut();
                self.fs.power_cut(world.random.draw())
            }
        };
        let down_us = world.random.between(1_000, 2_000_000);
        world.schedule(
            down_us,
            Event::Host(self.id, self.boot, Box::new(HostEvent::Boot)),
        );
    }
}
