//! The bounds on what clients can ask of the broker, with their reasons. Bounds that a setting changes are in `config`,
//! and `state_memory` lowers some under a memory limit.
//!
//! `docs/reference/limits.md` has those that users meet, with the figures from here: each follows a comment with
//! its name.

use std::time::Duration;

macro_rules! limits {
    ($($(#[$reason:meta])* $name:ident: $type:ty = $value:expr;)*) => {
        $($(#[$reason])* pub(crate) const $name: $type = $value;)*

        #[cfg(test)]
        const ALL: &[(&str, &dyn std::fmt::Debug)] = &[$((stringify!($name), &$name)),*];
    };
}

limits! {
    // Time slices
    /// The work that a background task may do before other requests run, in about microseconds. Tasks that need more
    /// share this from their second step on.
    STEP_COST: usize = 2_000;
    /// A task gives up its thread after this time, or after this many rounds of its loop.
    TURN: Duration = Duration::from_millis(1);
    TURN_ROUNDS: usize = 64;
    /// Connections of a listener class that may be ready for a further time slice, or two for each worker if that is
    /// more.
    BUSY_CONNECTIONS_MAX: usize = 8;

    // Requests and responses
    /// Most elements in all lists of a request together. A request that names 100,000 partitions, each of a different
    /// topic, still fits.
    REQUEST_ELEMENTS_MAX: usize = 250_000;
    /// Most requests of one connection without a sent response. At this number the socket is not read any further.
    IN_FLIGHT_MAX: usize = 64;
    /// How many partitions a Fetch, and how many batches a Produce, may have beyond the cluster's partitions: those of
    /// a topic that was just deleted. All batches are appended in one event.
    EXTRA_PARTITIONS_MAX: usize = 10_000;
    /// Most partitions with an error that a fetch session holds beyond the number that a request names. Every response
    /// repeats these errors, however small its request is.
    SESSION_ERRORS_MAX: usize = 100;
    /// Most bytes of a response, records not counted. Common clients refuse longer ones.
    RESPONSE_BYTES_MAX: usize = 100_000_000;
    /// A part of a long response ends with the topic or coordinator partition that brings it to this many elements:
    /// some 2 ms.
    PART_ELEMENTS: usize = 5_000;
    /// The maximum bytes of responses in one write. While more wait, no further request begins.
    GATHERED_BYTES_MAX: usize = 64 << 10;
    /// After this time a long response lets those begin or continue that wait behind it, unless unfinished and unread
    /// responses have this many bytes.
    LONG_RESPONSE_TURN: Duration = Duration::from_secs(1);
    SIDE_BY_SIDE_BYTES: usize = 16 << 20;
    /// Most bytes that are converted for one old Fetch, apart from a single larger batch. The client fetches the
    /// rest next.
    CONVERTED_BYTES_MAX: usize = 4 << 20;
    /// A long conversion begins no further batch after this many inflated bytes.
    CONVERSION_INFLATED_BYTES: usize = 32 << 20;
    /// The memory limit for responses that clients have not read yet.
    UNSENT_BYTES_MAX: usize = 64 << 20;
    /// Most topics that clients' requests are creating at the same time, so that a single request does not fill the
    /// metadata log. For further topics the client gets UNKNOWN_TOPIC_OR_PARTITION, and asks again.
    AUTO_CREATIONS_MAX: usize = 100;
    /// Most requests that wait for a new topic or a new leader. Further ones get their responses at once.
    HELD_REQUESTS_MAX: usize = 10_000;
    /// Most names of deleted topics that a broker remembers, so that a client which asks for one sees it as unknown.
    DELETED_NAMES_MAX: usize = 2_000;

    // Compressed records
    /// Bytes that are inflated before other jobs get their turn: some milliseconds.
    INFLATION_STEP_BYTES: usize = 2 << 20;
    /// An old message set may inflate to this many bytes, or to `max.message.bytes` if that is more. Its conversion
    /// takes four times as much memory.
    MESSAGE_SET_BYTES_MAX: usize = 64 << 20;
    /// Most bytes that the batches of one request may inflate to, one after the other. That takes some seconds.
    REQUEST_INFLATED_BYTES_MAX: usize = 1 << 30;
    /// With another codec, batches could grow a thousandfold. After that work, those of one request may have this many
    /// bytes plus a multiple of what was sent, and never more than a request may have (`socket.request.max.bytes`).
    PREPARED_BYTES_FREE: usize = 4 << 20;
    PREPARED_TIMES_SENT: usize = 32;
    PREPARED_BYTES_MAX: usize = 100 << 20;
    /// The memory that the jobs of a queue may hold together while they wait for their next step.
    WAITING_JOBS_BYTES: usize = 64 << 20;

    // Writes out of proportion
    /// The rate of writes that are far larger than their cause, in bytes a second, and how many may come at once.
    PACED_BYTES: u32 = 1_000_000;
    PACED_BYTES_AT_ONCE: u32 = 16_000_000;
    /// The longest pause after one request that has caused such a write. It is shorter than the session of a group's
    /// member.
    PACED_PAUSE_MS: u64 = 5_000;
    /// Each write may have this many bytes more than its cause justifies.
    WRITE_BYTES_FREE: usize = 16 << 10;
    /// A topic's `compression.type` may make batches grow this many times for free. Few real records compress better.
    RECODED_TIMES_SENT: usize = 100;
    /// A request may make a group write this many times its bytes for free.
    GROUP_WRITES_TIMES_SENT: usize = 16;
    /// Dead letters may be this many times as large as the batches that they come from. Larger ones are paced.
    LETTERS_TIMES_COMPRESSED: usize = 64;

    // Groups, transactions and tokens
    /// Most protocols of a classic member. Each return of a static member reads those of all members.
    PROTOCOLS_MAX: usize = 100;
    /// The static members that miss a rebalance may together have this many bytes, plus a multiple of those that have
    /// joined.
    ABSENT_BYTES_FREE: usize = 64 << 10;
    ABSENT_TIMES_JOINED: usize = 16;
    /// A classic group with more bytes than this switches to KIP-848 only while it is stable.
    SWITCHING_GROUP_BYTES: usize = 64 << 10;
    /// Most bytes of a group id and a member id together. Every record of the member has both, and an assignment writes
    /// records for all members at once.
    MEMBER_IDS_BYTES_MAX: usize = 1_000;
    /// Most different expressions in one group: each is matched with every topic.
    GROUP_PATTERNS_MAX: usize = 100;
    /// Most topics in all different subscriptions of a group together. An assignment looks at all of them while other
    /// requests wait.
    SUBSCRIBED_TOPICS_MAX: usize = 250_000;
    /// A change of one field writes the member's whole record. If its subscription takes more than this, it has to send
    /// that again with each change. Otherwise a request of a few bytes would write a large record.
    OMITTED_SUBSCRIPTION_BYTES_MAX: usize = 16 << 10;
    /// Most topics that the members of a group may name together. A topic counts once for each member that names it,
    /// since the response repeats it.
    DESCRIBED_TOPICS_MAX: usize = 1_000_000;
    /// Most named classes in a pattern, such as `\w` and `\p{L}`. Each may have hundreds of ranges of characters.
    PATTERN_CLASSES_MAX: usize = 256;
    /// Most opening brackets in a pattern. For each nested class, the parser may copy the whole class around it.
    PATTERN_BRACKETS_MAX: usize = 500;
    /// Most memory for a parsed pattern.
    PATTERN_BYTES_MAX: usize = 256 << 10;
    /// Most memory for the states that a search finds.
    SEARCH_BYTES_MAX: usize = 512 << 10;
    /// A group may always have this many bytes, so that a client which fills the limit keeps no ordinary group out.
    SMALL_GROUP_BYTES: usize = 64 << 10;
    /// Most subtopologies and topics that a topology may name together.
    TOPOLOGY_NAMES_MAX: usize = 5_000;
    /// Most bytes of a subtopology's id, which is part of the key of each task. Kafka Streams uses numbers.
    SUBTOPOLOGY_ID_BYTES_MAX: usize = 100;
    /// Most tasks of a streams group. The coordinator keeps each of them several times.
    STREAMS_TASKS_MAX: usize = 20_000;
    /// Most topics that one heartbeat asks the broker to create, and most partitions if it is more than one topic. The
    /// next heartbeat asks for the rest.
    STREAMS_CREATED_MAX: usize = 100;
    STREAMS_CREATED_PARTITIONS_MAX: i64 = 10_000;
    /// Most bytes of the texts that a streams member sends about itself, and most tags. It may repeat them with each
    /// heartbeat, and the coordinator keeps them.
    STREAMS_TEXTS_BYTES_MAX: usize = 4_096;
    STREAMS_TAGS_MAX: usize = 20;
    /// Most offsets of states that are kept of a member.
    STREAMS_OFFSETS_MAX: usize = 1_000;
    /// Most valid tokens of one owner.
    TOKENS_MAX: usize = 1_000;
    /// Most bytes of the principals in a token. Each renewal writes them all again.
    TOKEN_PRINCIPALS_BYTES_MAX: usize = 4_096;

    // Producers
    /// A log keeps this many producers however short memory is. So the only writer of a quiet log, such as the registry,
    /// still fences its predecessors while other logs get new producers by the thousand.
    PRODUCERS_KEPT_MIN: usize = 3;
    /// A producer may retry a batch for this long: librdkafka's default, which is above Java's.
    PRODUCER_RETRY_MS: u64 = 300_000;

    // Share groups
    /// Sessions of one connection. Clients have one; a proxy may combine several.
    SHARE_SESSIONS_OF_CONNECTION_MAX: usize = 100;
    /// Most partitions in all sessions together. A session may always have a few, so that a client which fills the
    /// limit keeps no ordinary member out.
    SHARE_PARTITIONS_MAX: usize = 200_000;
    SHARE_PARTITIONS_FREE: usize = 50;
    /// Partitions in a session that this broker need not know. It may learn of a topic later than the client.
    SHARE_UNKNOWN_MAX: usize = 1_000;
    /// Most bytes read from a partition for one request, if its first batch is not larger. Those from memory are
    /// copied under the control plane's lock.
    SHARE_READ_BYTES_MAX: usize = 4 << 20;
    /// The window does not grow while it has this many unfinished records. The share coordinator stores the finished
    /// ones between them in one record, at 20 bytes for each range.
    UNFINISHED_RECORDS_MAX: i64 = 10_000;
    /// Runs of all windows together, at some 100 bytes each. Beyond that, only small groups grow, into the reserve, and
    /// windows with few runs. The others get only the records that they have already seen.
    RUNS_MAX: usize = 2_000_000;
    RUNS_RESERVE: usize = 1_000_000;
    RUNS_OF_WINDOW: usize = 50;
    /// Most pairs of a group and a partition whose dead and lost records are counted. The older half is then forgotten.
    SHARE_INCIDENTS_MAX: usize = 10_000;
    /// Most windows that are loaded only to report the queues of groups without members.
    SHARE_PREVIEWS_MAX: usize = 10_000;
    /// Runs of those windows together. Beyond that, their records stay unread.
    PREVIEW_RUNS_MAX: usize = 1_000_000;
    /// Most batches of a state: as many as fit into one record.
    STATE_BATCHES_MAX: usize = 50_000;
    /// Most batches in a change that has them out of order or overlapping. Each may cover the whole state.
    STATE_UNORDERED_MAX: usize = 16;
    /// Most dead letters that a stored state can ask for: far more than a window has at a time. Without a bound, one
    /// forged WriteShareGroupState would fill the disk.
    RESTORED_LETTERS_MAX: i64 = 50_000;

    // Connections and memory
    /// The maximum number of guests: connections accepted beyond the limits. A guest may only send the requests that
    /// change a limit. Without guests, a limit that is too low would lock out the operator too. A new guest displaces
    /// the oldest.
    GUESTS_MAX: usize = 8;
    /// The memory of an idle connection. However much is free, a memory limit allows only one connection for each so
    /// many of its bytes.
    CONNECTION_BYTES: usize = 4 << 10;
    LIMIT_BYTES_PER_CONNECTION: usize = 16 << 10;
    /// Most connections of other brokers beyond the limits for clients. In a cluster, clients leave an eighth of the
    /// descriptors for them, up to this number.
    BROKER_CONNECTIONS_MAX: usize = 1024;
    /// The bytes of records that one leader may have on their way to a follower, over all shards. A larger
    /// `replica.fetch.response.max.bytes` raises it.
    REPLICATION_WINDOW_BYTES: usize = 64 << 20;
    /// A memory limit lowers that window and [`IO_QUEUE_BYTES`], but not below this.
    RECORD_BUFFER_BYTES_MIN: usize = 8 << 20;
    /// Most connections on a controller's listeners. One address gets half of them, so that it cannot keep the nodes
    /// out.
    CONTROLLER_CONNECTIONS_MAX: usize = 4096;
    /// The maximum number of over-quota connections that stay open for a while. If the broker closed them at once,
    /// their clients would reconnect at once.
    THROTTLED_CONNECTIONS_MAX: usize = 100;
    /// A connection reads no further request while its requests hold this much of the budget. A Produce whose batches a
    /// job checks holds its part until they are written, and one connection must not take all of it.
    HELD_BYTES_MAX: usize = 4 << 20;
    /// Longer frames need the large slot, which one request of a port has at a time, or several Produce requests.
    LARGE_FRAME_BYTES: usize = 1 << 20;
    /// Frames up to this size may use the reserve of the memory for requests.
    SMALL_FRAME_BYTES: usize = 16 << 10;
    /// Longest pause within an incomplete frame.
    FRAME_PROGRESS: Duration = Duration::from_secs(30);
    /// The longest that other connections wait for a frame's memory or slot. With its default `request.timeout.ms`, its
    /// own client has given up by then.
    LARGE_WAIT: Duration = Duration::from_secs(30);
    /// Longest time in which a client may read nothing of its responses.
    RESPONSE_PROGRESS: Duration = Duration::from_secs(60);
    /// Most shards of a broker (`klamm.shards`).
    SHARDS_MAX: usize = 64;
    /// The bytes of record data that may wait for one I/O queue before the broker stops reading the connections that
    /// write to it. Each shard has an equal part. At twice this amount, all connections with a Produce wait.
    IO_QUEUE_BYTES: usize = 64 << 20;
    /// Most partitions that all Fetches together wait for, at some 200 bytes each. Beyond that, the one with the most
    /// partitions gets its response early, so that a few large requests do not keep all others from waiting.
    WAITING_PARTITIONS_MAX: usize = 400_000;
    /// Longest wait for a relayed response. A JoinGroup may take five minutes with the clients' defaults.
    RELAYED_RESPONSE_TIME: Duration = Duration::from_secs(600);
    /// The first bytes of each relayed frame do not count, so that heartbeats pass while records fill the budget.
    RELAYED_BYTES_FREE: usize = 1 << 10;
    /// Longest time that a relayed response waits for memory.
    RELAYED_MEMORY_WAIT: Duration = Duration::from_secs(30);

    // Logins
    /// Most time for TLS and SASL together.
    LOGIN_TIME: Duration = Duration::from_secs(30);
    /// Bounds for the number of unfinished logins. Between them, logins get half of the broker's connections.
    UNFINISHED_LOGINS_MIN: usize = 64;
    UNFINISHED_LOGINS_MAX: usize = 4096;
    /// Any connection may send login messages up to this size at any time; the broker reads only a few larger ones at a
    /// time.
    SMALL_LOGIN_BYTES: usize = 4 << 10;
    /// The maximum number of large login messages being read at once: in all, and from one address.
    LARGE_LOGINS_MAX: usize = 64;
    LARGE_LOGINS_OF_ADDRESS_MAX: usize = 4;

    // The controller, logs and the tier
    /// Most bytes of requests that wait for the controller. A larger request is admitted if it is the only one.
    BACKLOG_BYTES_MAX: usize = 8 << 20;
    /// Most SCRAM changes of one request. Other clients wait while the keys are computed.
    SCRAM_CHANGES_MAX: usize = 10_000;
    /// Most logs that are being opened at the same time.
    OPENING_MAX: usize = 32;
    /// Most directories that are named for replicas. They may name partitions that never come.
    DIRECTORY_WISHES_MAX: usize = 10_000;
    /// Writes wait at most this long for the last step of a move. Then they go on, and the move tries again.
    MOVE_HOLD_MS: u64 = 5_000;
    /// Most bytes of one step of a move, and of the last one, for which writes wait.
    MOVE_STEP_BYTES: u64 = 8 << 20;
    /// The tier's uploads and other maintenance at the same time. Each upload has an object in memory.
    TIER_WRITES_AT_ONCE: usize = 4;
    /// The tier's downloads at the same time.
    TIER_READS_AT_ONCE: usize = 10;
    /// Most memory for the keys of a compaction. Only one log and one tier are compacted at a time.
    COMPACTION_KEYS_BYTES: usize = 64 << 20;
    /// High watermarks stand still for this long at most. Then the backup is given up.
    BACKUP_HOLD_MS: u64 = 250;
    /// Retention waits for a backup this long at most. Compaction waits until its log is uploaded.
    BACKUP_KEPT_MS: u64 = 300_000;

    // Traces and metrics
    /// Most spans that wait for the exporter.
    SPANS_MAX: usize = 1_024;
    /// Bytes of a batch that are inflated to find the headers of its first record.
    TRACED_RECORD_BYTES: usize = 128 << 10;
    /// Clients whose reported metrics are kept.
    REPORTING_CLIENTS_MAX: usize = 100;
}

const _: () = {
    assert!(SMALL_FRAME_BYTES < LARGE_FRAME_BYTES);
    assert!(
        LARGE_FRAME_BYTES < HELD_BYTES_MAX,
        "a producer keeps several requests underway"
    );
    assert!(
        HELD_BYTES_MAX < RECORD_BUFFER_BYTES_MIN && RECORD_BUFFER_BYTES_MIN < IO_QUEUE_BYTES,
        "one connection does not pause a disk's other producers"
    );
    assert!(GATHERED_BYTES_MAX < SIDE_BY_SIDE_BYTES && SIDE_BY_SIDE_BYTES < UNSENT_BYTES_MAX);
    assert!(
        INFLATION_STEP_BYTES < WAITING_JOBS_BYTES,
        "a batch can wait for its next turn"
    );
    assert!(MESSAGE_SET_BYTES_MAX <= REQUEST_INFLATED_BYTES_MAX);
    assert!(PREPARED_BYTES_FREE <= PREPARED_BYTES_MAX);
    assert!(
        REQUEST_ELEMENTS_MAX <= WAITING_PARTITIONS_MAX,
        "any one Fetch can wait"
    );
    assert!(
        UNFINISHED_RECORDS_MAX <= STATE_BATCHES_MAX as i64,
        "any window can be stored"
    );
    assert!(
        LARGE_LOGINS_OF_ADDRESS_MAX < LARGE_LOGINS_MAX,
        "one address keeps no other out"
    );
    assert!(UNFINISHED_LOGINS_MIN <= UNFINISHED_LOGINS_MAX);
};

#[cfg(test)]
mod tests {
    use std::path::Path;

    use regex_automata::meta::Regex;

    use super::ALL;

    /// A bound as the page writes it. The name tells the unit of a number.
    fn figure(name: &str, value: &str) -> String {
        let number: u64 = value
            .trim_end_matches(['m', 's'])
            .parse()
            .expect("a number, or a whole number of s or ms");
        let (number, units): (u64, &[(u64, &str)]) = match name {
            _ if name.ends_with("_MS") || value.ends_with("ms") => (number, &[(1000, " s"), (1, " ms")]),
            _ if value.ends_with('s') => (number * 1000, &[(1000, " s")]),
            _ if name.contains("BYTES") => (
                number,
                &[
                    (1 << 30, " GiB"),
                    (1 << 20, " MiB"),
                    (1_000_000, " MB"),
                    (1 << 10, " KiB"),
                ],
            ),
            _ => (number, &[]),
        };
        let (size, unit) = match units.iter().find(|(size, _)| number.is_multiple_of(*size)) {
            Some((1000, _)) if number > 60_000 && number.is_multiple_of(60_000) => (60_000, " minutes"),
            found => found.copied().unwrap_or((1, "")),
        };
        let mut digits = (number / size).to_string();
        for at in (1..digits.len()).rev().skip(2).step_by(3) {
            digits.insert(at, ',');
        }
        digits + unit
    }

    #[test]
    fn the_page_about_limits_has_these_figures() {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/limits.md");
        let old = std::fs::read_to_string(&path).unwrap();
        let marked =
            Regex::new(r"<!--([A-Z_]+)-->[0-9]+(?:,[0-9]{3})*(?: (?:[KMG]iB|MB|s|ms|minutes)(?-u:\b))?")
                .unwrap();
        let (mut page, mut end) = (String::new(), 0);
        for found in marked.captures_iter(&old) {
            let (whole, name) = (
                found.get_group(0).unwrap(),
                &old[found.get_group(1).unwrap().range()],
            );
            let (_, value) = ALL.iter().find(|(known, _)| *known == name).expect(name);
            page += &old[end..whole.start];
            page += &format!("<!--{name}-->{}", figure(name, &format!("{value:?}")));
            end = whole.end;
        }
        page += &old[end..];
        if std::env::var_os("KLAMM_UPDATE").is_some() {
            return std::fs::write(&path, page).unwrap();
        }
        for (old, new) in old.lines().zip(page.lines()) {
            assert_eq!(
                old, new,
                "KLAMM_UPDATE=1 cargo test -p klamm -p klamm-broker --lib the_page_about_limits"
            );
        }
    }
}
