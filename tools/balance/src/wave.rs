//! Which moves run at the same time. The limits hold for each broker, so a large cluster moves more at once.

use std::collections::BTreeMap;

use crate::Move;

/// Most partitions that one broker sends or receives at the same time, and most of their bytes. A larger partition is
/// the only one of its brokers.
const BROKER_PARTITIONS: usize = 100;
const BROKER_BYTES: u64 = 4 << 30;

/// What a broker sends as a leader, and receives as a new replica.
#[derive(Clone, Copy, Default)]
struct BrokerTraffic {
    partitions: usize,
    bytes: u64,
}

/// The moves under way, by broker.
#[derive(Default)]
struct MoveTraffic(BTreeMap<i32, BrokerTraffic>);

impl MoveTraffic {
    fn add(&mut self, one: &Move) {
        for (id, bytes) in bytes_by_broker(one) {
            let traffic = self.0.entry(id).or_default();
            traffic.partitions += 1;
            traffic.bytes += bytes;
        }
    }

    /// Adds a move if each of its brokers has room for it.
    fn admit(&mut self, one: &Move) -> bool {
        let fits = bytes_by_broker(one).all(|(id, bytes)| {
            let has_capacity = |traffic: &BrokerTraffic| {
                traffic.partitions < BROKER_PARTITIONS && traffic.bytes + bytes <= BROKER_BYTES
            };
            self.0.get(&id).is_none_or(has_capacity)
        });
        if fits {
            self.add(one);
        }
        fits
    }
}

fn bytes_by_broker(one: &Move) -> impl Iterator<Item = (i32, u64)> {
    let receivers = one.added().map(|id| (id, one.partition.bytes));
    receivers.chain([(one.partition.leader, one.bytes())])
}

/// Takes the moves out of `waiting` that may begin beside those that are `running`.
pub(crate) fn take_wave<'a>(waiting: &mut Vec<&'a Move>, running: &[&Move]) -> Vec<&'a Move> {
    let mut traffic = MoveTraffic::default();
    running.iter().for_each(|one| traffic.add(one));
    waiting.extract_if(.., |one| traffic.admit(one)).collect()
}

/// The moves of a plan that begin at once.
pub fn first_wave(moves: &[Move]) -> Vec<&Move> {
    take_wave(&mut moves.iter().collect(), &[])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Partition;

    fn copy(leader: i32, to: i32, gib: u64) -> Move {
        Move {
            partition: Partition {
                topic: "t".into(),
                index: 0,
                replicas: vec![leader, 1_000],
                leader,
                bytes: gib << 30,
            },
            to: vec![leader, to],
            reason: "drain",
        }
    }

    #[test]
    fn more_brokers_move_more_at_once() {
        for (gib, for_each_pair) in [(0, 100), (1, 4), (9, 1)] {
            for pairs in [1, 10] {
                let moves = Vec::from_iter((0..pairs * 200).map(|n| copy(n / 200, 500 + n / 200, gib)));
                assert_eq!(first_wave(&moves).len(), pairs as usize * for_each_pair);
            }
        }
    }

    #[test]
    fn a_busy_sender_or_receiver_holds_up_only_its_own_moves() {
        let moves = [copy(1, 3, 1), copy(4, 2, 1), copy(5, 6, 1)];
        let mut waiting = moves.iter().collect();
        let wave = take_wave(&mut waiting, &[&copy(1, 2, 4)]);
        assert_eq!(Vec::from_iter(wave.iter().map(|one| one.to[1])), [6]);
        assert_eq!(take_wave(&mut waiting, &[]).len(), 2);
    }
}
