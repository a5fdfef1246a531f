//! Backups while objects are lost, partitions are absent, and deletions are refused.

use super::*;

const HOUR_MS: u64 = 3_600_000;

/// A partition with a tier of 9 MB, and a chunk after it.
fn large(configs: &[(&str, &str)]) -> Harness {
    let mut harness = broker(2, &[configs, &[("segment.bytes", "1048576")]].concat());
    let large = "x".repeat(1_000_000);
    (0..10).for_each(|_| put(&mut harness, 0, "large", Some(&large)));
    put(&mut harness, 1, "other", Some("1"));
    harness.pass_ms(5_000);
    sync(&mut harness);
    harness
}

fn first_object(part: &str) -> String {
    let names = Vec::from_iter(bucket().contents().objects.keys().cloned());
    names.into_iter().find(|name| name.contains(part)).unwrap()
}

fn records(harness: &Harness) -> usize {
    read(&names().pop().unwrap(), key(harness, 0)).unwrap().len()
}

fn verify(harness: &mut Harness) -> Vec<String> {
    let wanted = ask(harness, backup::VERIFY).verifying;
    harness.pass_ms(100);
    let state = ask(harness, backup::DESCRIBE);
    assert_eq!(state.verified, wanted);
    state.findings.iter().map(ToString::to_string).collect()
}

#[test]
fn a_sync_uploads_again_whichever_object_is_lost_and_only_that_log() {
    let mut harness = large(&[]);
    let lost = first_object("/0/0000");
    let other = log_in(&names().pop().unwrap(), key(&harness, 1));
    bucket().contents().objects.remove(&lost);
    sync(&mut harness);
    assert_eq!(records(&harness), 10);
    // Its chunk may have moved to another pack.
    let chunks = |log: LogBackup| Vec::from_iter(log.chunks.iter().map(|chunk| (chunk.start, chunk.crc)));
    assert_eq!(
        chunks(log_in(&names().pop().unwrap(), key(&harness, 1))),
        chunks(other)
    );
    for part in ["/packs/", "backups/"] {
        bucket().contents().objects.retain(|name, _| !name.contains(part));
        // An attempt that cannot load its base fails, and is repeated after a pause.
        ask(&mut harness, backup::SYNC);
        harness.pass_ms(2_000);
        sync(&mut harness);
        assert_eq!((records(&harness), verify(&mut harness)), (10, vec![]), "{part}");
    }
    assert_eq!(ask(&mut harness, backup::DESCRIBE).error_message, None);
}

#[test]
fn a_sync_uploads_again_whichever_object_is_listed_but_cannot_be_read() {
    for (part, skipped) in [("/packs/", 0), ("/0/0000", 0), ("/0/0000", 1)] {
        let mut harness = large(&[]);
        let large = "x".repeat(1_000_000);
        (0..20).for_each(|_| put(&mut harness, 0, "large", Some(&large)));
        (0..2).for_each(|_| sync(&mut harness));
        let mut archived = Vec::from_iter(bucket().contents().objects.keys().cloned());
        archived.retain(|name| name.contains(part));
        if part != "/packs/" {
            archived = vec![archived.remove(skipped)];
        }
        // Every read of an empty object fails, as that of an archived one does.
        let emptied = archived.into_iter().map(|name| (name, bytes::Bytes::new()));
        bucket().contents().objects.extend(emptied);
        sync(&mut harness);
        assert_eq!((records(&harness), verify(&mut harness)), (30, vec![]), "{part}");
    }
}

#[test]
fn a_lost_object_is_found_and_replaced_without_a_client() {
    let mut harness = large(&[]);
    bucket()
        .contents()
        .objects
        .retain(|name, _| !name.contains("/packs/"));
    harness.pass_ms(HOUR_MS + 3 * INTERVAL_MS);
    assert_eq!(records(&harness), 10);
    assert!(ask(&mut harness, backup::DESCRIBE).checked_ms.unsigned_abs() < 3 * INTERVAL_MS);
}

#[test]
fn a_backup_goes_on_after_the_bucket_has_lost_an_object_that_no_manifest_names_yet() {
    let mut harness = broker(1, &[("segment.bytes", "1048576")]);
    sync(&mut harness);
    sync(&mut harness);
    let large = "x".repeat(1_000_000);
    (0..20).for_each(|_| put(&mut harness, 0, "large", Some(&large)));
    cut(&mut harness);
    while objects("/0/0000") == 0 {
        let job = harness.hanging.as_mut().unwrap().remove(0);
        let done = job.run(&harness.fs);
        harness.event(Event::Job(done));
    }
    let lost = first_object("/0/0000");
    bucket().contents().objects.remove(&lost);
    go_on(&mut harness);
    sync(&mut harness);
    assert_eq!((records(&harness), verify(&mut harness)), (20, vec![]));
}

#[test]
fn a_verification_names_a_damaged_object_which_is_then_replaced() {
    let mut harness = large(&[]);
    assert!(verify(&mut harness).is_empty());
    let name = first_object("/0/0000");
    let mut content = bucket().contents().objects[&name].to_vec();
    content[5_000_000] ^= 1;
    bucket().contents().objects.insert(name.clone(), content.into());
    let findings = verify(&mut harness);
    assert!(
        findings[0].starts_with("partition 0 of t") && findings[0].contains(&name),
        "{findings:?}"
    );
    assert_eq!((records(&harness), verify(&mut harness)), (10, vec![]));
}

#[test]
fn no_sync_succeeds_while_the_tier_of_a_topic_lacks_an_object() {
    let mut harness = large(&[("remote.storage.enable", "true")]);
    let name = first_object("/00000000000000000000-");
    let content = bucket().contents().objects.remove(&name).unwrap();
    let begun = ask(&mut harness, backup::SYNC).begun;
    harness.pass_ms(100);
    let state = ask(&mut harness, backup::DESCRIBE);
    assert!(state.finished <= begun && state.checked > begun, "{state:?}");
    assert!(state.defects[0].contains(&name), "{state:?}");
    bucket().contents().objects.insert(name, content);
    sync(&mut harness);
}

#[test]
fn a_partition_that_does_not_serve_is_left_out_with_its_last_records_and_older_backups_stay() {
    let mut harness = broker(1, &[]);
    put(&mut harness, 0, "a", Some("1"));
    sync(&mut harness);
    let (whole, unix_ms) = (names().pop().unwrap(), harness.now.unix_ms);
    let mut harness = harness.restart_slowly();
    harness.now.unix_ms = unix_ms;
    let begun = ask(&mut harness, backup::SYNC).begun;
    harness.pass_ms(RETENTION_MS + 5 * INTERVAL_MS);
    let state = ask(&mut harness, backup::DESCRIBE);
    assert!(state.finished <= begun && state.checked > begun, "{state:?}");
    assert!(
        state.defects[0].starts_with("partition 0 of t: it is left out"),
        "{state:?}"
    );
    assert!(state.lag_ms.unsigned_abs() <= INTERVAL_MS && names().contains(&whole));
    assert!(
        state
            .error_message
            .unwrap()
            .contains("the last complete backup is kept beyond")
    );
    assert_eq!(keys(&harness), ["a"]);
    harness.begin();
    sync(&mut harness);
    assert!(ask(&mut harness, backup::DESCRIBE).defects.is_empty());
}

#[test]
fn refused_deletions_are_reported_until_one_succeeds() {
    let mut harness = broker(1, &[]);
    bucket().contents().is_locked = true;
    put(&mut harness, 0, "a", Some("1"));
    harness.pass_ms(2 * RETENTION_MS);
    let failure = ask(&mut harness, backup::DESCRIBE).error_message.unwrap();
    assert_eq!(&*failure, "old backups cannot be deleted: deletions are denied");
    bucket().contents().is_locked = false;
    harness.pass_ms(RETENTION_MS);
    assert_eq!(
        (ask(&mut harness, backup::DESCRIBE).error_message, names().len()),
        (None, 1)
    );
}

#[test]
fn the_tier_of_a_deleted_topic_goes_although_no_process_lives_as_long_as_a_backup() {
    let mut harness = large(&[("remote.storage.enable", "true")]);
    delete_topic(&mut harness);
    for _ in 0..5 {
        harness = restart(harness);
        harness.pass_ms(RETENTION_MS * 2 / 3);
    }
    assert_eq!(objects(""), objects("backups/"));
}

#[test]
fn older_backups_are_thinned_out_and_each_that_stays_is_whole() {
    use klamm_storage::backup::BackupPruner;

    let mut harness = broker(1, &[]);
    for number in 0..12 {
        put(&mut harness, 0, &format!("{number:02}"), Some("1"));
        sync(&mut harness);
    }
    let log = key(&harness, 0);
    delete_topic(&mut harness);
    sync(&mut harness);
    harness.create_topic("t", 1, &[]);
    put(&mut harness, 0, "new", Some("1"));
    sync(&mut harness);
    let (all, now_ms) = (names(), harness.now.unix_ms);
    let prune = |hours: u64, since_ms: i64| {
        let later_ms = now_ms + (hours * HOUR_MS).cast_signed();
        let mut pruning = BackupPruner::new(bucket(), names().pop().unwrap(), since_ms).thinning(0..later_ms);
        while pruning.horizon().is_none() {
            pruning.step().unwrap();
        }
        names()
    };
    assert_eq!(prune(1, 0), all);
    // The oldest, the last one with the deleted topic, and the last one of the hour.
    let kept = [0, all.len() - 3, all.len() - 1].map(|at| all[at].clone());
    assert_eq!(prune(2, 0), kept);
    assert_eq!(prune(48, 0), kept);
    assert_eq!(
        (read(&kept[1], log).unwrap().len(), keys(&harness).len()),
        (12, 1)
    );
    assert_eq!(objects("/packs/"), log_in(&kept[1], log).chunks.len() + 1);
    assert_eq!(prune(48, kept[1].cut_ms + 1), kept[1..]);
    assert_eq!(read(&kept[1], log).unwrap().len(), 12);
}

#[test]
fn a_backup_names_the_transactions_since_the_last_one_that_had_the_partition() {
    use klamm_protocol::messages::find_coordinator::FindCoordinatorRequest;
    use klamm_storage::sys::Fs;

    use crate::tests::transactions::{NEW, append, end, init};

    // Whether the transaction is complete, open, or not begun at the last whole backup.
    for (synced_after, is_named) in [(2, false), (1, true), (0, true)] {
        let mut harness = broker(2, &[]);
        let find = FindCoordinatorRequest {
            key: "x".into(),
            key_type: 1,
            ..Default::default()
        };
        harness.call(2, &find);
        harness.call(2, &find);
        let producer = init(&mut harness);
        for step in 0..3 {
            match step {
                1 => (0..2).for_each(|at| {
                    assert_eq!(append(&mut harness, NEW, producer, (at, 0), "v"), ErrorCode::NONE)
                }),
                2 => _ = end(&mut harness, NEW, producer, true),
                _ => {}
            }
            if step == synced_after {
                sync(&mut harness);
            }
        }
        put(&mut harness, 1, "last", Some("1"));
        let mut harness = restart(harness);
        let logs = ["/a", "/b"].map(|dir| std::path::Path::new(dir).join("t-1/00000000000000000000.log"));
        let log = logs.iter().find(|log| harness.disk.exists(log).unwrap()).unwrap();
        let size = klamm_storage::sys::read_all(&harness.disk, log, 1 << 20)
            .unwrap()
            .len();
        harness.disk.flip_bit(log, 8 * size - 20).unwrap();
        // The second backup takes the names from the first.
        for _ in 0..2 {
            put(&mut harness, 0, "more", Some("1"));
            harness.pass_ms(INTERVAL_MS);
            let defects = ask(&mut harness, backup::DESCRIBE).defects;
            assert!(
                defects[0].starts_with("partition 1 of t: it is left out"),
                "{defects:?}"
            );
            assert_eq!(
                defects[0].ends_with(r#"transactions of "x""#),
                is_named,
                "{synced_after}: {defects:?}"
            );
        }
    }
}
