//! A log with the real threads of an I/O queue, and the index entries that an I/O queue buffers.

use std::path::Path;
use std::sync::mpsc::{self, Receiver};
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use super::tests::{Bench, DIR, batch};
use super::*;
use crate::io_queue::{IoCompletion, IoQueue, THREADS};
use crate::segment::{self, INDEX, TIME_INDEX};
use crate::sys::memory::Fault;
use crate::sys::{self, Fs};

/// Only a test that fails waits this long.
const PATIENCE: Duration = Duration::from_secs(120);

/// The same for the number of appends.
const BATCHES_MAX: i64 = 200_000;

struct Running {
    bench: Bench,
    io_queue: IoQueue,
    dones: Receiver<IoCompletion>,
    stuck: Receiver<()>,
    /// A round of writes does not end while the test holds this.
    gate: Arc<Mutex<()>>,
}

impl Running {
    fn start() -> Running {
        let bench = Bench::new(&LogConfig::default());
        let ((done, dones), (is_stuck, stuck)) = (mpsc::channel(), mpsc::channel());
        let gate = Arc::new(Mutex::new(()));
        let passed = Arc::clone(&gate);
        let report = Box::new(move |dones: Vec<IoCompletion>| {
            drop(passed.lock());
            dones.into_iter().for_each(|one| drop(done.send(one)));
        });
        let is_stuck = Box::new(move || is_stuck.send(()).unwrap_or_default());
        let io_queue = IoQueue::start("test", Arc::clone(&bench.shared), 1 << 20, report, is_stuck).unwrap();
        Running {
            bench,
            io_queue,
            dones,
            stuck,
            gate,
        }
    }

    /// Appends a batch. Returns whether the I/O queue has left it for an inline write.
    fn offer(&mut self, value: &[u8]) -> bool {
        self.bench.append(vec![batch(value, 1000)]);
        self.io_queue.submit_from(&mut self.bench.jobs, true)
    }

    /// Waits until all batches are written. Their reports have to come in order.
    fn settle(&mut self) {
        let log = &mut self.bench.log;
        while log.written_end() < log.log_end_offset() {
            let (before, mut jobs) = (log.written_end(), Vec::new());
            log.on_done(self.dones.recv_timeout(PATIENCE).unwrap(), &mut jobs);
            assert!(
                log.written_end() <= before + 1,
                "a later batch was reported first"
            );
            self.io_queue.submit(jobs);
        }
    }

    /// Appends until the I/O queue leaves a batch for an inline write.
    fn until_left(&mut self) {
        while !self.offer(b"small") {
            assert!(
                self.bench.log.log_end_offset() < BATCHES_MAX,
                "no stand-in may write"
            );
            self.settle();
            std::thread::yield_now();
        }
    }
}

#[test]
fn the_writer_writes_a_batch_whose_inline_write_never_comes() {
    let mut running = Running::start();
    running.until_left();
    running.settle();
}

#[test]
fn a_large_batch_is_never_written_inline() {
    let mut running = Running::start();
    running.until_left();
    assert!(!running.offer(&[0; 600_000]));
    running.settle();
}

#[test]
fn a_stalled_inline_write_is_reported_and_later_batches_wait_for_it() {
    let mut running = Running::start();
    let gate = Arc::clone(&running.gate);
    // On a busy machine, the writer may take the batch before the inline writer's thread runs.
    let mut was_stuck = false;
    while !was_stuck {
        running.until_left();
        let closed = gate.lock().unwrap();
        let Running {
            io_queue,
            bench,
            stuck,
            ..
        } = &mut running;
        let io_queue = &*io_queue;
        std::thread::scope(|scope| {
            let inline_writer = scope.spawn(|| io_queue.write_as_stand_in());
            for _ in 0..PATIENCE.as_millis() {
                was_stuck = stuck.recv_timeout(Duration::from_millis(1)).is_ok();
                if was_stuck || inline_writer.is_finished() {
                    break;
                }
            }
            let is_noticed = was_stuck || inline_writer.is_finished();
            bench.append(vec![batch(b"later", 1000)]);
            io_queue.submit(std::mem::take(&mut bench.jobs));
            drop(closed);
            assert!(is_noticed, "the writer does not watch");
        });
        running.settle();
    }
}

fn index_files(fs: &dyn Fs) -> [Vec<u8>; 2] {
    [INDEX, TIME_INDEX].map(|suffix| {
        let path = Path::new(DIR).join(segment::file_name(0, suffix));
        sys::read_all(fs, &path, 1 << 20).unwrap()
    })
}

/// The index files after 200 batches of 1 KB and a clean close. Before each batch, `meddle` gets its number.
fn indexes_after(mut meddle: impl FnMut(&mut Bench, i64)) -> [Vec<u8>; 2] {
    let mut bench = Bench::new(&LogConfig::default());
    for number in 0..200 {
        meddle(&mut bench, number);
        bench.append(vec![batch(&[7; 1000], 1000 + number)]);
        bench.settle();
    }
    bench.log.close(&mut bench.jobs);
    bench.settle();
    index_files(&*bench.shared)
}

#[test]
fn index_entries_reach_their_files_sixteen_at_a_time() {
    let mut lengths = Vec::new();
    let [index, _] = indexes_after(|bench, number| {
        if number > 0 {
            lengths.push(index_files(&*bench.shared)[0].len());
        }
    });
    lengths.dedup();
    assert_eq!(lengths, [0, 8, 128, 256, 384]);
    assert_eq!(index.len(), 49 * 8, "a close writes the rest");
}

#[test]
fn an_append_that_finds_no_space_leaves_the_indexes_as_if_it_had_not_been_tried() {
    let undisturbed = indexes_after(|_, _| {});
    for call in 0..3 {
        let disturbed = indexes_after(|bench, number| {
            if number != 64 {
                return;
            }
            let end = bench.log.log_end_offset();
            bench.fs.fail_call(bench.fs.calls() + call, Fault::NoSpace);
            // It gets the sixteenth entry, so that its round writes the log and both indexes.
            bench.append(vec![batch(&[9; 1000], 5000)]);
            bench.settle();
            assert_eq!(bench.log.log_end_offset(), end, "call {call} did not fail");
        });
        assert_eq!(disturbed, undisturbed, "call {call}");
    }
}

#[test]
fn after_a_cut_among_unwritten_index_entries_every_record_is_found_by_its_time() {
    let mut bench = Bench::new(&LogConfig::default());
    let fill = |bench: &mut Bench, until: i64, value: &[u8]| {
        for offset in bench.log.log_end_offset()..until {
            bench.append(vec![batch(value, 1000 + offset)]);
            bench.settle();
        }
    };
    fill(&mut bench, 50, &[7; 1000]);
    bench.log.truncate_to(30, &mut bench.jobs);
    bench.settle();
    fill(&mut bench, 200, &[8; 700]);
    for offset in 0..200 {
        let found = bench.log.find_by_timestamp(1000 + offset, 200).unwrap().run();
        assert_eq!(found.unwrap().map(|found| found.offset), Some(offset));
    }
    let [index, _] = index_files(&*bench.shared);
    assert!(
        index.chunks(8).is_sorted_by(|a, b| a < b),
        "no entry of a cut batch is left"
    );
}

#[test]
fn every_thread_of_an_idle_io_queue_runs_an_idle_task_and_goes_on_writing() {
    static RUN: (Mutex<usize>, Condvar) = (Mutex::new(0), Condvar::new());
    let mut running = Running::start();
    running.io_queue.run_when_idle(|| {
        *RUN.0.lock().unwrap() += 1;
        RUN.1.notify_one();
    });
    let waited = RUN
        .1
        .wait_timeout_while(RUN.0.lock().unwrap(), PATIENCE, |count| *count < THREADS);
    assert_eq!(*waited.unwrap().0, THREADS);
    running.bench.append(vec![batch(b"after", 1000)]);
    running.io_queue.submit(std::mem::take(&mut running.bench.jobs));
    running.settle();
}

#[test]
fn a_round_offers_each_finished_write_before_it_begins_the_next() {
    let mut bench = Bench::new(&super::tests::small());
    for _ in 0..3 {
        bench.append(vec![batch(&[0; 1500], 1000)]);
    }
    let mut offered = Vec::new();
    let rest = crate::io_queue::run_all(&bench.fs, &mut bench.jobs, &mut |finished| {
        offered.push(std::mem::take(finished));
    });
    assert_eq!(offered.len(), 2, "three segments are three writes");
    for done in offered.into_iter().flatten().chain(rest) {
        bench.log.on_done(done, &mut bench.jobs);
    }
    assert_eq!(bench.log.written_end(), 3);
}
