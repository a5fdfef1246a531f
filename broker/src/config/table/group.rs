//! What a group may set for itself (Kafka: `GroupConfig`).

use crate::config::setting::{Setting, boolean, int, string};

pub(super) const SETTINGS: &[Setting] = &[
    int("consumer.session.timeout.ms", "45000")
        .at_least(1)
        .broker_names(&["group.consumer.session.timeout.ms"])
        .doc(
            "How long a member may be silent, in milliseconds. The broker sets the bounds: \
             `group.consumer.min.session.timeout.ms`, `group.consumer.max.session.timeout.ms`.",
        ),
    int("consumer.heartbeat.interval.ms", "5000")
        .at_least(1)
        .broker_names(&["group.consumer.heartbeat.interval.ms"])
        .doc(
            "How often members send a heartbeat, in milliseconds. The broker sets the bounds: \
             `group.consumer.min.heartbeat.interval.ms`, `group.consumer.max.heartbeat.interval.ms`.",
        ),
    int("consumer.assignment.interval.ms", "1000")
        .at_least(0)
        .broker_names(&["group.consumer.assignment.interval.ms"])
        .doc(
            "Shortest time between two assignments, in milliseconds. The broker sets the bounds: \
             `group.consumer.min.assignment.interval.ms`, `group.consumer.max.assignment.interval.ms`.",
        ),
    int("share.session.timeout.ms", "45000")
        .at_least(1)
        .broker_names(&["group.share.session.timeout.ms"])
        .doc(
            "How long a member of a share group may be silent, in milliseconds. The broker sets the bounds: \
             `group.share.min.session.timeout.ms`, `group.share.max.session.timeout.ms`.",
        ),
    int("share.heartbeat.interval.ms", "5000")
        .at_least(1)
        .broker_names(&["group.share.heartbeat.interval.ms"])
        .doc(
            "How often members of a share group send a heartbeat, in milliseconds. The broker sets the bounds: \
             `group.share.min.heartbeat.interval.ms`, `group.share.max.heartbeat.interval.ms`.",
        ),
    int("share.assignment.interval.ms", "1000")
        .at_least(0)
        .broker_names(&["group.share.assignment.interval.ms"])
        .doc(
            "Shortest time between two assignments of a share group, in milliseconds. The broker sets the bounds: \
             `group.share.min.assignment.interval.ms`, `group.share.max.assignment.interval.ms`.",
        ),
    int("share.record.lock.duration.ms", "30000")
        .at_least(1)
        .broker_names(&["group.share.record.lock.duration.ms"])
        .doc(
            "How long a member may have a record before others get it, in milliseconds. The broker sets the bounds: \
             `group.share.min.record.lock.duration.ms`, `group.share.max.record.lock.duration.ms`.",
        ),
    int("share.delivery.count.limit", "5")
        .at_least(1)
        .broker_names(&["group.share.delivery.count.limit"])
        .doc(
            "How often a record is delivered before it is given up. The broker sets the bounds: \
             `group.share.min.delivery.count.limit`, `group.share.max.delivery.count.limit`.",
        ),
    int("share.partition.max.record.locks", "2000")
        .at_least(1)
        .broker_names(&["group.share.partition.max.record.locks"])
        .doc(
            "Records of one partition that may be on their way at a time. The broker sets the bounds: \
             `group.share.min.partition.max.record.locks`, `group.share.max.partition.max.record.locks`.",
        ),
    string("share.auto.offset.reset", "latest").doc(
        "Where a share group begins in a partition that it has not read yet: `latest`, `earliest`, or \
         `by_duration:` and a duration of ISO 8601, as in `by_duration:PT1H`.",
    ),
    string("errors.deadletterqueue.topic.name", "").doc(
        "The topic for the dead letters of a share group: records that a member rejected, or that were delivered too \
         often. Empty: there are none.",
    ),
    boolean("errors.deadletterqueue.copy.record.enable", "false")
        .doc("Whether a dead letter has the key, the value and the headers of its record."),
    string("share.isolation.level", "read_uncommitted")
        .words(&["read_uncommitted", "read_committed"])
        .doc("Whether records of transactions are delivered only once these are committed."),
    int("streams.session.timeout.ms", "45000")
        .at_least(1)
        .broker_names(&["group.streams.session.timeout.ms"])
        .doc(
            "How long a member of a streams group may be silent, in milliseconds. The broker sets the bounds: \
             `group.streams.min.session.timeout.ms`, `group.streams.max.session.timeout.ms`.",
        ),
    int("streams.heartbeat.interval.ms", "5000")
        .at_least(1)
        .broker_names(&["group.streams.heartbeat.interval.ms"])
        .doc(
            "How often members of a streams group send a heartbeat, in milliseconds. The broker sets the bounds: \
             `group.streams.min.heartbeat.interval.ms`, `group.streams.max.heartbeat.interval.ms`.",
        ),
    int("streams.assignment.interval.ms", "1000")
        .at_least(0)
        .broker_names(&["group.streams.assignment.interval.ms"])
        .doc(
            "Shortest time between two assignments of a streams group, in milliseconds. The broker sets the bounds: \
             `group.streams.min.assignment.interval.ms`, `group.streams.max.assignment.interval.ms`.",
        ),
    int("streams.initial.rebalance.delay.ms", "3000")
        .at_least(0)
        .broker_names(&["group.streams.initial.rebalance.delay.ms"])
        .doc("How long the first assignment of a streams group waits for more members, in milliseconds."),
    int("streams.num.standby.replicas", "0")
        .at_least(0)
        .broker_names(&["group.streams.num.standby.replicas"])
        .doc(
            "Standby replicas of each task with state. The broker sets the upper bound: \
             `group.streams.max.standby.replicas`.",
        ),
    boolean("share.renew.acknowledge.enable", "true").doc("Whether a member may have more time for a record."),
    boolean("klamm.share.delays.enable", "false").doc(
        "Whether a share group delivers a record only at the time that its header `klamm.deliver.at` or \
         `klamm.deliver.after.ms` names.",
    ),
    string("klamm.share.order", "none").words(&["none", "key"]).doc(
        "With `key`, a share group delivers a record only when all earlier records with its key in the partition are \
         finished.",
    ),
];
