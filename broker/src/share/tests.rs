//! A share group on one partition, with members that join, leave, forget and contradict each other, and a leader that
//! crashes. A random model with a seed checks the invariants at every step.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use klamm_protocol::{ErrorCode, Str};
use klamm_storage::LogKey;

use super::window::{
    ARCHIVING, AVAILABLE, AcknowledgeType, AcknowledgementBatch, AcquireRequest, AcquiredRange, ShareWindow,
};
use super::{SharePartitionManager, SharedLog, WindowUnavailable};
use crate::Now;
use crate::base::random::Random;
use crate::config::{ShareHolds, ShareReset, ShareRules};
use crate::context::Context;
use crate::coordinator::share::{ShareState, StateBatch, StateChange, StateRequest};
use crate::job::labels::{Label, Labels};
use crate::job::share_batches::FetchedBatch;

/// Records of the log, and how many the window may hold.
const RECORDS: i64 = 300;
const WINDOW: i64 = 60;
const DELIVERIES: i16 = 4;

const RULES: ShareRules = ShareRules {
    lock_ms: 100,
    deliveries_max: DELIVERIES,
    records_max: WINDOW,
    renews: true,
    reads_committed: false,
    reset: ShareReset::Earliest,
    has_dead_letters: false,
    holds: ShareHolds {
        delays: false,
        orders_keys: false,
    },
};

/// The expected state of a record.
#[derive(Clone, Debug, Default)]
struct Record {
    /// The member that has it, and until when.
    held: Option<(usize, u64)>,
    deliveries: i16,
    /// Whether a member got the response that it is accepted or rejected.
    done: bool,
    accepted: u32,
    /// How many dead letters it has.
    dead_letters: u32,
    label: Label,
}

struct Model {
    rules: ShareRules,
    random: Random,
    now_ms: u64,
    /// The batches of the log. Compaction has removed records between some of them.
    log: Vec<FetchedBatch>,
    window: ShareWindow,
    /// The state at the share coordinator.
    stored: ShareState,
    records: BTreeMap<i64, Record>,
    /// Acknowledgements that are not stored yet, and so have no response.
    unanswered: BTreeSet<i64>,
    /// Records whose dead letters are written, while that is not stored.
    unstored: BTreeSet<i64>,
}

impl Model {
    fn new(seed: u64, holds: ShareHolds) -> Model {
        let mut random = Random::new(seed);
        let mut log = Vec::new();
        let mut at = 0;
        while at < RECORDS {
            let last = (at + (random.next() % 20) as i64).clamp(at, RECORDS - 1);
            log.push(FetchedBatch {
                first: at,
                last,
                counts: !random.next().is_multiple_of(8),
                is_continuation: false,
            });
            at = last + 1 + i64::from(random.next().is_multiple_of(6)) * 3;
        }
        let there = log.iter().filter(|batch| batch.counts);
        let offsets = there.flat_map(|batch| batch.first..=batch.last);
        let record = |offset| {
            let label = Label {
                key: holds
                    .orders_keys
                    .then(|| random.next() % 12)
                    .filter(|key| *key > 0),
                due_ms: holds
                    .delays
                    .then(|| (random.next() % 3_000) as i64)
                    .filter(|due_ms| *due_ms < 1_000),
                ..Label::default()
            };
            (
                offset,
                Record {
                    label,
                    ..Record::default()
                },
            )
        };
        let records = offsets.map(record).collect();
        Model {
            rules: ShareRules {
                has_dead_letters: seed.is_multiple_of(2),
                holds,
                ..RULES
            },
            random,
            now_ms: 0,
            records,
            log,
            window: ShareWindow::begin(0).with_holds(holds),
            stored: ShareState::default(),
            unanswered: BTreeSet::new(),
            unstored: BTreeSet::new(),
        }
    }

    fn chance(&mut self, of: u64) -> bool {
        self.random.next().is_multiple_of(of)
    }

    fn name(member: usize) -> Str {
        format!("m{member}").into()
    }

    /// A job reads some of the labels that the window needs.
    fn label(&mut self, from: i64, batches: &[FetchedBatch]) {
        let Some(wanted) = self.window.unlabelled(&self.rules) else {
            return;
        };
        let offsets = wanted.first..wanted.first + wanted.count.min((self.random.next() % 40) as i64);
        let records = self.records.range(offsets.clone());
        let labels = Labels {
            holds: wanted.holds,
            offsets,
            labels: records.map(|(offset, record)| (*offset, record.label)).collect(),
            invalid_times: Vec::new(),
        };
        self.window
            .label(&self.rules, (from, batches), &labels, self.now_ms as i64);
    }

    /// A delivered record is due, and no leader can deliver an earlier one with its key again.
    fn check_turn(&self, offset: i64) {
        let label = self.records[&offset].label;
        assert!(label.due_ms <= Some(self.now_ms as i64), "{offset} is not due");
        let earlier = self.records.range(self.stored.start_offset..offset);
        for (earlier, _) in earlier.filter(|(_, record)| label.key.is_some() && record.label.key == label.key)
        {
            let stored = self.stored.batches.range(..=*earlier).next_back();
            let is_finished =
                stored.is_some_and(|(_, batch)| batch.last >= *earlier && batch.state != AVAILABLE);
            assert!(is_finished, "{offset} overtakes {earlier}");
        }
    }

    /// A member fetches records.
    fn fetch(&mut self, member: usize) {
        let Some(from) = self.window.next_offset(&self.rules) else {
            return;
        };
        let batches = self.log.iter().filter(|batch| batch.last >= from);
        let count = 1 + self.random.next() as usize % 4;
        let found: Vec<FetchedBatch> = batches.take(count).copied().collect();
        self.label(from, &found);
        let (is_strict, records_max) = (self.chance(2), 1 + (self.random.next() % 30) as i64);
        let acquire_request = AcquireRequest {
            member: &Model::name(member),
            now_ms: self.now_ms,
            records_max,
            is_strict,
            range_size: 10,
        };
        let acquired = self.window.acquire(&acquire_request, &self.rules, from, &found);
        let total: i64 = acquired.iter().map(|one| one.last - one.first + 1).sum();
        assert!(!is_strict || total <= records_max, "no more than asked for");
        for AcquiredRange {
            first,
            last,
            deliveries,
        } in acquired
        {
            for offset in first..=last {
                self.check_turn(offset);
                let record = self
                    .records
                    .get_mut(&offset)
                    .expect("only what counts is given out");
                assert_eq!(record.held, None, "{offset} is with somebody else");
                assert!(!record.done, "{offset} is done with");
                assert!(deliveries <= DELIVERIES, "{offset} was delivered too often");
                assert!(deliveries > record.deliveries, "deliveries are counted");
                record.deliveries = deliveries;
                record.held = Some((member, self.now_ms + self.rules.lock_ms));
            }
        }
    }

    /// A member acknowledges some of its records.
    fn acknowledge(&mut self, member: usize) {
        let held = |record: &Record| record.held.is_some_and(|(owner, _)| owner == member);
        let held = self.records.iter().filter(|(_, record)| held(record));
        let held: Vec<i64> = held.map(|(offset, _)| *offset).collect();
        if held.is_empty() {
            return;
        }
        let begin = self.random.next() as usize % held.len();
        let length = 1 + self.random.next() as usize % 8;
        let mut acknowledgements = Vec::new();
        for offset in held.into_iter().skip(begin).take(length) {
            let ack_type = match self.random.next() % 8 {
                0..4 => AcknowledgeType::Accept,
                4 | 5 => AcknowledgeType::Release,
                6 => AcknowledgeType::Reject,
                _ => AcknowledgeType::Renew,
            };
            acknowledgements.push(AcknowledgementBatch {
                first: offset,
                last: offset,
                ack_type,
            });
        }
        let name = Model::name(member);
        self.window
            .acknowledge(&name, &acknowledgements, &self.rules, self.now_ms)
            .unwrap();
        for one in acknowledgements {
            let record = self.records.get_mut(&one.first).unwrap();
            match one.ack_type {
                AcknowledgeType::Renew => record.held = Some((member, self.now_ms + self.rules.lock_ms)),
                AcknowledgeType::Release => record.held = None,
                _ => {
                    record.held = None;
                    record.done = true;
                    record.accepted += u32::from(one.ack_type == AcknowledgeType::Accept);
                    self.unanswered.insert(one.first);
                }
            }
        }
        // A member cannot acknowledge the records of others.
        if let Some((offset, _)) = self
            .records
            .iter()
            .find(|(_, record)| record.held.is_some_and(|(owner, _)| owner != member))
        {
            let acknowledgements = [AcknowledgementBatch {
                first: *offset,
                last: *offset,
                ack_type: AcknowledgeType::Accept,
            }];
            assert!(
                self.window
                    .acknowledge(&name, &acknowledgements, &self.rules, self.now_ms)
                    .is_err()
            );
        }
    }

    /// Stores the changes.
    fn store(&mut self) {
        if let Some(unsaved) = self.window.take_unsaved() {
            self.stored.add(&StateChange {
                state_epoch: 0,
                leader_epoch: 0,
                start_offset: unsaved.start_offset,
                complete: unsaved.complete,
                batches: unsaved.batches,
            });
            self.window.stored();
        }
        self.unanswered.clear();
        self.unstored.clear();
    }

    /// Writes dead letters.
    fn write_dead_letters(&mut self, most: usize) {
        let dead_letters = self.window.dead_letters(most);
        for offset in dead_letters
            .iter()
            .flat_map(|dead_letters| dead_letters.first..=dead_letters.last)
        {
            self.records.get_mut(&offset).unwrap().dead_letters += 1;
            self.unstored.insert(offset);
        }
        self.window.archive_dead_letters(&dead_letters);
    }

    /// Another broker becomes leader, and has only the stored state.
    fn crash(&mut self) {
        let batches: Vec<StateBatch> = self.stored.batches.values().copied().collect();
        self.window = ShareWindow::restore(self.stored.start_offset, &batches, &self.rules)
            .with_holds(self.rules.holds);
        for record in self.records.values_mut() {
            record.held = None;
            // Deliveries that were not stored do not count.
            record.deliveries = 0;
        }
        for offset in std::mem::take(&mut self.unanswered) {
            let record = self.records.get_mut(&offset).unwrap();
            record.done = false;
            record.accepted = 0;
        }
        for offset in std::mem::take(&mut self.unstored) {
            // The new leader writes this dead letter again.
            self.records.get_mut(&offset).unwrap().dead_letters = 0;
        }
    }

    fn advance_clock(&mut self, ms: u64) {
        self.now_ms += ms;
        self.window.advance_clock(self.now_ms as i64);
        self.window.expire(self.now_ms, &self.rules);
        for record in self.records.values_mut() {
            if record.held.is_some_and(|(_, until_ms)| until_ms <= self.now_ms) {
                record.held = None;
            }
        }
    }

    fn step(&mut self) {
        let member = self.random.next() as usize % 3;
        match self.random.next() % 20 {
            0..7 => self.fetch(member),
            7..13 => self.acknowledge(member),
            13..17 => self.store(),
            17 if self.chance(2) => self.write_dead_letters(2),
            17 => self.advance_clock(60),
            18 => {
                self.window.release(&Model::name(member), &self.rules);
                for record in self.records.values_mut() {
                    if record.held.is_some_and(|(owner, _)| owner == member) {
                        record.held = None;
                    }
                }
            }
            _ if self.chance(4) => self.crash(),
            _ => {}
        }
        self.window.check();
    }

    /// One member reads the remaining records, and accepts them.
    fn finish(&mut self) {
        self.advance_clock(1_000);
        let end = self.log.last().map_or(0, |batch| batch.last + 1);
        for _ in 0..10 * RECORDS {
            if self.window.start() == end {
                break;
            }
            self.fetch(0);
            let held = self.records.iter().filter(|(_, record)| record.held.is_some());
            let acknowledgements = held.map(|(offset, _)| AcknowledgementBatch {
                first: *offset,
                last: *offset,
                ack_type: AcknowledgeType::Accept,
            });
            let acknowledgements: Vec<AcknowledgementBatch> = acknowledgements.collect();
            self.window
                .acknowledge(&Model::name(0), &acknowledgements, &self.rules, self.now_ms)
                .unwrap();
            for one in acknowledgements {
                let record = self.records.get_mut(&one.first).unwrap();
                (record.held, record.done) = (None, true);
                record.accepted += 1;
            }
            self.store();
            self.write_dead_letters(usize::MAX);
            self.store();
        }
    }
}

#[test]
fn every_record_is_finished_once_or_reaches_its_delivery_limit() {
    play(0..200, ShareHolds::default());
}

#[test]
fn no_record_is_delivered_before_its_time_or_before_an_earlier_one_of_its_key() {
    for (delays, orders_keys) in [(true, false), (false, true), (true, true)] {
        play(0..50, ShareHolds { delays, orders_keys });
    }
}

fn play(seeds: std::ops::Range<u64>, holds: ShareHolds) {
    let mut discarded_state = 0;
    for seed in seeds {
        println!("seed {seed}, {holds:?}");
        let mut model = Model::new(seed, holds);
        model.store();
        for _ in 0..400 {
            model.step();
        }
        model.finish();
        let end = model.log.last().unwrap().last + 1;
        assert_eq!(
            model.window.start(),
            end,
            "seed {seed}: the group gets to the end"
        );
        assert_eq!(model.stored.start_offset, end, "seed {seed}: and so it is stored");
        assert!(model.stored.batches.is_empty(), "seed {seed}");
        for (offset, record) in &model.records {
            assert!(record.accepted <= 1, "seed {seed}: {offset} is accepted once");
            // Rejected, or archived after the highest number of deliveries.
            discarded_state += usize::from(record.accepted == 0);
            let expected = u32::from(model.rules.has_dead_letters && record.accepted == 0);
            assert_eq!(
                record.dead_letters, expected,
                "seed {seed}: the dead letters of {offset}"
            );
        }
    }
    assert!(discarded_state > 0, "some records are given up");
}

#[test]
fn records_that_fail_again_and_again_are_given_out_by_themselves() {
    let mut window = ShareWindow::begin(0);
    let batches = [(0, 2), (3, 29), (30, 39)].map(|(first, last)| FetchedBatch {
        first,
        last,
        counts: true,
        is_continuation: false,
    });
    let member: Str = "m".into();
    let mut sizes = Vec::new();
    for _ in 0..24 {
        let acquire_request = AcquireRequest {
            member: &member,
            now_ms: 0,
            records_max: 500,
            is_strict: false,
            range_size: 500,
        };
        let from = window.next_offset(&RULES).unwrap();
        let acquired = window.acquire(&acquire_request, &RULES, from, &batches);
        sizes.push(acquired.iter().map(|one| one.last - one.first + 1).sum::<i64>());
        window.release(&member, &RULES);
    }
    // The last delivery of each record is alone. Then the second half comes as a whole.
    assert_eq!(sizes, [&[40, 40, 20][..], &[1; 20], &[20]].concat());
    assert_eq!(window.start(), 20);
}

#[test]
fn a_full_window_delivers_no_more_until_records_are_finished() {
    let mut window = ShareWindow::begin(0);
    let batches = [FetchedBatch {
        first: 0,
        last: 99,
        counts: true,
        is_continuation: false,
    }];
    let member: Str = "m".into();
    let acquire_request = AcquireRequest {
        member: &member,
        now_ms: 0,
        records_max: 500,
        is_strict: false,
        range_size: 500,
    };
    let acquired = window.acquire(&acquire_request, &RULES, 0, &batches);
    let all = |first, last| AcquiredRange {
        first,
        last,
        deliveries: 1,
    };
    assert_eq!(acquired, [all(0, WINDOW - 1)], "in the middle of a batch");
    assert_eq!(window.next_offset(&RULES), None);
    let acknowledgements = [AcknowledgementBatch {
        first: 0,
        last: 9,
        ack_type: AcknowledgeType::Accept,
    }];
    window.acknowledge(&member, &acknowledgements, &RULES, 0).unwrap();
    assert_eq!(window.next_offset(&RULES), Some(WINDOW));
    let acquired = window.acquire(&acquire_request, &RULES, WINDOW, &batches);
    assert_eq!(acquired, [all(WINDOW, WINDOW + 9)]);
}

#[test]
fn what_retention_takes_is_lost_unless_a_member_has_it() {
    let mut window = ShareWindow::begin(0);
    let batches = [FetchedBatch {
        first: 0,
        last: 9,
        counts: true,
        is_continuation: false,
    }];
    let member: Str = "m".into();
    let acquire_request = AcquireRequest {
        member: &member,
        now_ms: 0,
        records_max: 5,
        is_strict: true,
        range_size: 500,
    };
    window.acquire(&acquire_request, &RULES, 0, &batches);
    window.on_log_start_offset(20);
    assert_eq!((window.start(), window.next_offset(&RULES)), (0, Some(20)));
    assert!(window.expire(1_000, &RULES));
    window.on_log_start_offset(20);
    assert_eq!(window.start(), 20);
}

#[test]
fn finished_records_behind_a_waiting_one_take_no_space_and_retention_ends_its_wait() {
    let holds = ShareHolds {
        delays: true,
        orders_keys: false,
    };
    let mut model = Model::new(1, holds);
    let mut records = model.records.iter_mut();
    let (&waiting, record) = records.next().unwrap();
    record.label.due_ms = Some(i64::MAX);
    (0..400).for_each(|_| model.step());
    model.finish();
    let end = model.window.end();
    assert_eq!((model.window.size_in_runs(), model.stored.batches.len()), (2, 1));
    assert_eq!(model.stored.start_offset, waiting);
    assert_eq!(end - waiting - i64::from(model.stored.complete), 1, "the lag");
    model.window.on_log_start_offset(waiting + 1);
    assert_eq!((model.window.start(), model.window.next_due_ms()), (end, None));
}

#[test]
fn a_forged_state_does_not_ask_for_dead_letters_without_end() {
    let archiving = |first, last| StateBatch {
        first,
        last,
        state: ARCHIVING,
        deliveries: 1,
    };
    let window = ShareWindow::restore(0, &[archiving(0, 9), archiving(20, 1 << 62)], &RULES);
    let dead_letters = window.dead_letters(10);
    assert_eq!(
        dead_letters
            .iter()
            .map(|dead_letters| dead_letters.last)
            .collect::<Vec<_>>(),
        [9]
    );
}

#[test]
fn a_dropped_window_is_loaded_again_only_when_its_write_gets_a_response_or_will_be_fenced() {
    let cx = &mut Context::new(Now::default(), Arc::default(), Arc::default(), Random::new(0));
    let key = (LogKey::default(), Str::from("g"));
    let next_offset = |shares: &mut SharePartitionManager, cx: &mut Context, leader_epoch, start| {
        let log = SharedLog {
            leader_epoch,
            start,
            end: 10,
            ..SharedLog::default()
        };
        let plan = shares.plan_read(cx, &key, &log, &"m".into(), 1);
        plan.map(|plan| plan.map(|plan| plan.first))
    };
    for leader_epoch in [0, 1] {
        let mut shares = SharePartitionManager::new(&Default::default());
        assert_eq!(
            next_offset(&mut shares, cx, 0, 0),
            Err(WindowUnavailable::Loading)
        );
        let (read, ..) = shares.unsent.remove(0);
        shares.on_state(cx, read, ErrorCode::NONE.into());
        // A higher log start offset has to be stored.
        assert_eq!(next_offset(&mut shares, cx, 0, 5), Ok(Some(5)));
        let (write, ..) = shares.unsent.remove(0);
        shares.forget_log(cx, key.0);
        assert_eq!(
            next_offset(&mut shares, cx, leader_epoch, 5),
            Err(WindowUnavailable::Loading)
        );
        assert_eq!(shares.unsent.is_empty(), leader_epoch == 0);
        shares.on_state(cx, write, ErrorCode::NONE.into());
        assert_eq!(
            next_offset(&mut shares, cx, leader_epoch, 5),
            Err(WindowUnavailable::Loading)
        );
        let expected: Vec<_> = shares.unsent.iter().map(|(.., request)| request).collect();
        assert_eq!(expected, [&StateRequest::Read { leader_epoch }]);
        assert!(shares.abandoned.is_empty());
    }
}
