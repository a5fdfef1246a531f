//! Random requests from schemas: every field has a value, often an extreme one, and lists may be long. The elements
//! of a long list are equal, or differ in a single field.

use bytes::Bytes;
use klamm_protocol::frame::{encode_request, request_header_version};
use klamm_protocol::messages::consumer_group_heartbeat::ConsumerGroupHeartbeatRequest;
use klamm_protocol::messages::create_topics::{CreatableTopic, CreateTopicsRequest};
use klamm_protocol::messages::find_coordinator::FindCoordinatorRequest;
use klamm_protocol::messages::init_producer_id::InitProducerIdRequest;
use klamm_protocol::messages::join_group::{JoinGroupRequest, JoinGroupRequestProtocol};
use klamm_protocol::messages::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use klamm_protocol::messages::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
use klamm_protocol::messages::share_group_heartbeat::ShareGroupHeartbeatRequest;
use klamm_protocol::messages::streams_group_heartbeat::{
    StreamsGroupHeartbeatRequest, Subtopology, TopicInfo, Topology,
};
use klamm_protocol::messages::{Api, api};
use klamm_protocol::record::{BatchBuilder, Compression};
use klamm_protocol::{Field, Message, StructSchema, Type, Uuid};

use crate::random::Random;

/// Limits for all lists of a request.
#[derive(Clone, Copy)]
struct Size {
    elements: usize,
    bytes: usize,
}

const USUAL: Size = Size {
    elements: 20_000,
    bytes: 2 << 20,
};

/// The broker's own limits. Such requests take much time, so only one in [`GIANT_EVERY`] may be that large.
const GIANT: Size = Size {
    elements: 250_000,
    bytes: 99 << 20,
};
const GIANT_EVERY: usize = 500;

/// The longest text in old versions.
const TEXT_MAX: usize = i16::MAX as usize;

/// Existing names for requests.
pub struct Names {
    pub(super) texts: Vec<String>,
    pub(super) ids: Vec<Uuid>,
    records: Vec<Bytes>,
    /// The topic that the groups read, and its partitions.
    pub(super) read: (&'static str, i32),
    /// Whether lists are short, and most numbers are valid, so that the node serves the request.
    is_modest: bool,
}

impl Names {
    /// Names for small requests that mostly refer to existing resources. The topic that the groups read is
    /// not among them.
    pub(super) fn few(read: &'static str) -> Names {
        let texts = [
            "one",
            "group",
            "transaction",
            "consumer",
            "share",
            "streams",
            "User",
            ".*",
            "",
        ];
        Names {
            texts: texts.map(str::to_owned).into(),
            ids: vec![Uuid::ZERO],
            records: vec![
                batch(Compression::None, false, b"value"),
                batch(Compression::None, true, b"value"),
                batch(Compression::Lz4, false, b"value"),
            ],
            read: (read, 1),
            is_modest: true,
        }
    }
}

fn batch(codec: Compression, transactional: bool, value: &[u8]) -> Bytes {
    let mut batch = BatchBuilder::new(codec);
    if transactional {
        batch.producer(0, 0, 0).transactional();
    }
    batch.append(1_700_000_000_000, Some(b"key"), Some(value));
    batch.finish().to_bytes()
}

impl Default for Names {
    fn default() -> Names {
        let known = [
            "one",
            "wide",
            "group",
            "transaction",
            "consumer",
            "share",
            "streams",
            "range",
            "User",
            "User:alice",
            "*",
            "",
            "1",
            "__consumer_offsets",
            "__transaction_state",
            "retention.ms",
            "cleanup.policy",
            "compact",
            "log.retention.ms",
            "nowhere",
            "a.b",
            "SCRAM-SHA-256",
            "Stable",
            "Ongoing",
            ".*a.*b",
            "/data",
        ];
        let long = ["z".repeat(TEXT_MAX), "a_".repeat(100), "ü".repeat(300)];
        let zeros = vec![0; 4 << 20];
        Names {
            texts: known.into_iter().map(str::to_owned).chain(long).collect(),
            ids: vec![Uuid::ZERO, Uuid([7; 16])],
            read: ("wide", 100),
            is_modest: false,
            records: vec![
                batch(Compression::None, false, b"value"),
                batch(Compression::None, true, b"value"),
                batch(Compression::Gzip, false, &zeros),
                batch(Compression::Snappy, false, &zeros),
                batch(Compression::Zstd, false, &zeros),
                batch(Compression::Lz4, true, &zeros),
                Bytes::from_static(
                    b"no records at all, and long enough to be taken for a batch: what becomes of it?",
                ),
                Bytes::new(),
            ],
        }
    }
}

/// The first requests to a node, which create the names.
pub fn beginning(random: &mut Random, names: &Names) -> Vec<Bytes> {
    let (read, partitions) = names.read;
    let topic = |name: &'static str, num_partitions| CreatableTopic {
        name: name.into(),
        num_partitions,
        replication_factor: 1,
        ..Default::default()
    };
    let create = CreateTopicsRequest {
        topics: vec![topic("one", 1), topic(read, partitions)],
        timeout_ms: 1000,
        ..Default::default()
    };
    let find = |key: &'static str, key_type| FindCoordinatorRequest {
        key: key.into(),
        key_type,
        ..Default::default()
    };
    let commit = OffsetCommitRequest {
        group_id: "group".into(),
        generation_id_or_member_epoch: -1,
        topics: vec![OffsetCommitRequestTopic {
            name: read.into(),
            partitions: (0..partitions)
                .map(|partition_index| OffsetCommitRequestPartition {
                    partition_index,
                    committed_offset: 1,
                    ..Default::default()
                })
                .collect(),
            ..Default::default()
        }],
        ..Default::default()
    };
    let join = JoinGroupRequest {
        group_id: "group".into(),
        session_timeout_ms: 10_000,
        rebalance_timeout_ms: 10_000,
        group_instance_id: Some("instance".into()),
        protocol_type: "consumer".into(),
        protocols: vec![JoinGroupRequestProtocol {
            name: "range".into(),
            metadata: Bytes::from(vec![7; 1000]),
        }],
        ..Default::default()
    };
    let beat = ConsumerGroupHeartbeatRequest {
        group_id: "consumer".into(),
        member_id: "User".into(),
        rebalance_timeout_ms: 10_000,
        subscribed_topic_names: Some(vec![read.into()]),
        subscribed_topic_regex: Some(".*a.*b".into()),
        topic_partitions: Some(Vec::new()),
        ..Default::default()
    };
    let share = ShareGroupHeartbeatRequest {
        group_id: "share".into(),
        member_id: "User".into(),
        subscribed_topic_names: Some(vec![read.into()]),
        ..Default::default()
    };
    let counter = Subtopology {
        subtopology_id: "1".into(),
        source_topics: vec![read.into()],
        state_changelog_topics: vec![TopicInfo {
            name: "log".into(),
            ..Default::default()
        }],
        ..Default::default()
    };
    let streams = StreamsGroupHeartbeatRequest {
        group_id: "streams".into(),
        member_id: "User".into(),
        rebalance_timeout_ms: 10_000,
        topology: Some(Topology {
            epoch: 0,
            subtopologies: vec![counter],
        }),
        active_tasks: Some(Vec::new()),
        standby_tasks: Some(Vec::new()),
        warmup_tasks: Some(Vec::new()),
        ..Default::default()
    };
    let init = InitProducerIdRequest {
        transactional_id: Some("transaction".into()),
        transaction_timeout_ms: 60_000,
        ..Default::default()
    };
    let records = names.records[random.below(2) * 2].clone();
    let (groups, transactions) = (find("group", 0), find("transaction", 1));
    vec![
        encoded(7, &create),
        encoded(2, &groups),
        encoded(2, &transactions),
        encoded(2, &groups),
        encoded(7, &commit),
        encoded(5, &join),
        encoded(1, &beat),
        encoded(1, &share),
        encoded(1, &streams),
        encoded(4, &init),
        produce("one", records),
    ]
}

pub(super) fn produce(topic: &'static str, records: Bytes) -> Bytes {
    let request = ProduceRequest {
        acks: -1,
        timeout_ms: 1000,
        topic_data: vec![TopicProduceData {
            name: topic.into(),
            partition_data: vec![PartitionProduceData {
                index: 0,
                records: Some(records.into()),
            }],
            ..Default::default()
        }],
        ..Default::default()
    };
    encoded(9, &request)
}

pub(super) fn encoded<M: Message>(version: i16, request: &M) -> Bytes {
    let key = M::SCHEMA.key.expect("a request has a key");
    let parts = encode_request(key, version, 1, None, request).expect("it fits its version");
    Bytes::from(parts.concat()).slice(4..)
}

/// Writes a random request.
pub struct Writer<'a> {
    random: &'a mut Random,
    names: &'a Names,
    out: Vec<u8>,
    version: i16,
    flexible: bool,
    size: Size,
    elements: usize,
    /// The number of texts, numbers and ids so far.
    values: usize,
    /// In a list whose elements differ in one field: which of the values that is, and the index of the element.
    varied: Option<(usize, usize)>,
}

impl<'a> Writer<'a> {
    /// A writer with this random source.
    pub fn new(random: &'a mut Random, names: &'a Names) -> Writer<'a> {
        let is_giant = !names.is_modest && random.below(GIANT_EVERY) == 0;
        Writer {
            size: if is_giant { GIANT } else { USUAL },
            values: 0,
            varied: None,
            random,
            names,
            out: Vec::new(),
            version: 0,
            flexible: false,
            elements: 0,
        }
    }

    /// A request for this API, without its length prefix.
    ///
    /// # Panics
    /// If there is no such API.
    pub fn request(mut self, key: i16, version: i16) -> Bytes {
        let Api { request, .. } = api(key).expect("it is served");
        (self.version, self.flexible) = (version, request.flexible.contains(version));
        self.out.extend(key.to_be_bytes());
        self.out.extend(version.to_be_bytes());
        self.out.extend(1i32.to_be_bytes());
        let header = request_header_version(key, version);
        if header >= Some(1) {
            self.out.extend((-1i16).to_be_bytes());
        }
        if header >= Some(2) {
            self.out.push(0);
        }
        self.fields(request.body);
        self.out.into()
    }

    fn fields(&mut self, schema: &StructSchema) {
        let version = self.version;
        for field in schema.fields {
            if field.versions.contains(version) && !field.tagged.contains(version) {
                self.field(field);
            }
        }
        if !self.flexible {
            return;
        }
        let tagged = schema
            .fields
            .iter()
            .filter(|field| field.tagged.contains(version));
        let mut tagged: Vec<&Field> = tagged.filter(|_| self.random.chance(50)).collect();
        tagged.sort_by_key(|field| field.tag);
        self.varint(tagged.len());
        for field in tagged {
            let before = std::mem::take(&mut self.out);
            self.field(field);
            let value = std::mem::replace(&mut self.out, before);
            self.varint(field.tag.map_or(0, |tag| tag as usize));
            self.varint(value.len());
            self.out.extend(value);
        }
    }

    fn field(&mut self, field: &Field) {
        let null_percent = if self.names.is_modest { 50 } else { 15 };
        let is_null = field.nullable.contains(self.version) && self.random.chance(null_percent);
        // New partitions have a lower limit.
        let counts_partitions = ["numpartitions", "count"].contains(&&*field.name.to_ascii_lowercase());
        match &field.ty {
            Type::Int32 if counts_partitions => {
                let count = self.random.between(0, 5) as i32;
                self.out.extend(count.to_be_bytes());
            }
            // A byte before such a struct says whether it is there.
            Type::Struct(_) if is_null => self.out.push(0xff),
            Type::Struct(schema) if field.nullable.contains(self.version) => {
                self.out.push(1);
                self.fields(schema);
            }
            ty => self.value(ty, is_null),
        }
    }

    fn value(&mut self, ty: &Type, is_null: bool) {
        match ty {
            Type::Bool => {
                let bit = self.random.chance(50);
                self.out.push(bit.into());
            }
            Type::Int8 => self.number(1),
            Type::Int16 | Type::Uint16 => self.number(2),
            Type::Int32 | Type::Uint32 => self.number(4),
            Type::Int64 | Type::Float64 => self.number(8),
            Type::Uuid => {
                let mut id = self.names.ids[self.random.below(self.names.ids.len())];
                if let Some(index) = self.variation() {
                    id.0[8..].copy_from_slice(&(index as u64).to_be_bytes());
                }
                self.out.extend(id.0);
            }
            Type::String => {
                let text = self.text();
                self.length(2, (!is_null).then_some(text.len()));
                if !is_null {
                    self.out.extend(text);
                }
            }
            Type::Bytes => {
                let bytes = [0, 1, 100, 100_000][self.random.below(if self.names.is_modest { 3 } else { 4 })];
                self.length(4, (!is_null).then_some(bytes));
                if !is_null {
                    self.out.resize(self.out.len() + bytes, 1);
                }
            }
            Type::Records => {
                let records = &self.names.records[self.random.below(self.names.records.len())];
                self.length(4, (!is_null).then_some(records.len()));
                if !is_null {
                    self.out.extend_from_slice(records);
                }
            }
            Type::Struct(schema) => self.fields(schema),
            Type::Array(_) if is_null => self.length(4, None),
            Type::Array(element) => self.list(element),
        }
    }

    fn list(&mut self, element: &Type) {
        let count = match self.random.below(10) {
            0 => 0,
            _ if self.names.is_modest => self.random.between(1, 3),
            1..=6 => self.random.between(1, 4),
            7 | 8 => self.random.between(5, 100),
            _ => self.random.between(100, 10_000),
        };
        let is_repeated = self.random.chance(50);
        let mut count = usize::try_from(count).expect("it is small");
        if self.size.elements > USUAL.elements && self.random.chance(50) {
            count = self.size.elements - self.elements.min(self.size.elements);
        }
        if self.elements + count > self.size.elements || self.out.len() > self.size.bytes {
            count = count.min(1);
        }
        self.elements += count;
        if !is_repeated && count <= 100 {
            self.length(4, Some(count));
            (0..count).for_each(|_| self.value(element, false));
            return;
        }
        self.alike(element, count);
    }

    /// A list of at most `count` elements that are equal, or differ in one field.
    fn alike(&mut self, element: &Type, count: usize) {
        let (random, elements, values) = (self.random.clone(), self.elements, self.values);
        let before = std::mem::take(&mut self.out);
        self.value(element, false);
        let one = std::mem::replace(&mut self.out, before);
        let inner = self.elements - elements;
        let count = count
            .min(self.size.bytes / one.len().max(1))
            .min(self.size.elements / (1 + inner));
        self.length(4, Some(count));
        // The draws must not depend on the index of an outer element.
        let (varies, field) = (
            self.random.chance(60),
            self.random.below((self.values - values).max(1)),
        );
        if !varies || self.varied.is_some() {
            return (0..count).for_each(|_| self.out.extend_from_slice(&one));
        }
        let (after, mut all) = (self.random.clone(), std::mem::take(&mut self.out));
        for index in 0..count {
            (*self.random, self.elements, self.values) = (random.clone(), elements, values);
            self.varied = Some((values + field, index));
            self.value(element, false);
            all.append(&mut self.out);
        }
        (*self.random, self.out, self.varied) = (after, all, None);
    }

    /// Counts a value. Returns the index of its element if the value has to differ in each.
    fn variation(&mut self) -> Option<usize> {
        self.values += 1;
        let (value, index) = self.varied?;
        (value + 1 == self.values).then_some(index)
    }

    fn text(&mut self) -> Vec<u8> {
        let text = self.names.texts[self.random.below(self.names.texts.len())].as_bytes();
        // Only compact texts can be longer than the broker may store.
        let is_too_long = self.random.chance(10) && self.flexible && text.len() == TEXT_MAX;
        match self.variation() {
            Some(index @ 1..) => [
                &text[..text.len().min(TEXT_MAX - 10)],
                index.to_string().as_bytes(),
            ]
            .concat(),
            _ if is_too_long => [text, b"z"].concat(),
            _ => text.to_vec(),
        }
    }

    /// A number with this many bytes.
    fn number(&mut self, bytes: usize) {
        let number = match self.random.below(12) {
            0..=3 => 0,
            4 => -1,
            _ if self.names.is_modest => [0, 0, -1, -1, 1, 2, 10_000][self.random.below(7)],
            5 => i64::MAX,
            6 => i64::MIN,
            7 => self.random.draw().cast_signed(),
            // Includes type numbers, which are often powers of two.
            _ => [1, 2, 3, 4, 5, 8, 16, 32, 99, 100][self.random.below(10)],
        };
        let number = self.variation().map_or(number, |index| index as i64);
        let number = match (number, bytes) {
            (i64::MAX, 1..8) => (1 << (8 * bytes - 1)) - 1,
            (i64::MIN, 1..8) => 1 << (8 * bytes - 1),
            (number, _) => number,
        };
        self.out.extend(&number.to_be_bytes()[8 - bytes..]);
    }

    /// The length before text, bytes and lists: `bytes` long, except in flexible versions. `None` means null.
    fn length(&mut self, bytes: usize, length: Option<usize>) {
        if self.flexible {
            return self.varint(length.map_or(0, |length| length + 1));
        }
        let length = length.map_or(-1, |length| i64::try_from(length).expect("it is small"));
        self.out.extend(&length.to_be_bytes()[8 - bytes..]);
    }

    fn varint(&mut self, mut value: usize) {
        while value > 127 {
            self.out.push((value & 127) as u8 | 128);
            value >>= 7;
        }
        self.out.push(value as u8);
    }
}
