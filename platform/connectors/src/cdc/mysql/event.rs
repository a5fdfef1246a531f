//! Turns the frames of a dump into events, and knows their position. Pure.
//!
//! ```text
//! event   seconds 4 · kind 1 · server 4 · size 4 · the position after it 4 · flags 2 · body · checksum 0 or 4
//! ```
//!
//! A compressed transaction is one event with further events inside. It is unpacked while its frames arrive, so neither
//! form is whole in memory.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::collections::VecDeque;
use std::fmt;

use bytes::{Buf, Bytes, BytesMut};
use klamm_protocol::Str;
use zstd::stream::raw::{Decoder, Operation};

use super::byte_reader::{BYTES_MAX, ByteReader, ParseResult, inflated, text};

/// The kinds of events. Those from 160 on are MariaDB's.
pub(crate) mod kind {
    pub(crate) const QUERY: u8 = 2;
    pub(crate) const ROTATE: u8 = 4;
    pub(crate) const FORMAT: u8 = 15;
    pub(crate) const XID: u8 = 16;
    pub(crate) const LOAD: u8 = 18;
    pub(crate) const TABLE_MAP: u8 = 19;
    pub(crate) const INCIDENT: u8 = 26;
    pub(crate) const HEARTBEAT: u8 = 27;
    pub(crate) const ROWS_QUERY: u8 = 29;
    pub(crate) const GTID: u8 = 33;
    pub(crate) const ANONYMOUS: u8 = 34;
    pub(crate) const PREVIOUS_GTIDS: u8 = 35;
    pub(crate) const XA_PREPARE: u8 = 38;
    pub(crate) const PARTIAL_UPDATE: u8 = 39;
    pub(crate) const PAYLOAD: u8 = 40;
    pub(crate) const TAGGED_GTID: u8 = 42;
    pub(crate) const ANNOTATION: u8 = 160;
    pub(crate) const MARIADB_GTID: u8 = 162;
    pub(crate) const COMPRESSED_QUERY: u8 = 165;

    pub(crate) fn is_statement(kind: u8) -> bool {
        matches!(kind, QUERY | LOAD | COMPRESSED_QUERY)
    }

    pub(crate) fn has_rows(kind: u8) -> bool {
        matches!(kind, 23..=25 | 30..=32 | PARTIAL_UPDATE | 166..=171)
    }

    /// Variables and files for the statement that follows, and the notes of group replication.
    pub(crate) fn is_context(kind: u8) -> bool {
        matches!(kind, 5 | 9 | 11 | 13 | 14 | 17 | 36 | 37)
    }

    /// Whether it is about the log itself: a server's stop, a checkpoint, MariaDB's list of GTIDs, the start of encryption.
    pub(crate) fn is_maintenance(kind: u8) -> bool {
        matches!(kind, 3 | ROTATE | FORMAT | HEARTBEAT | 28 | 161 | 163 | 164)
    }
}

const HEADER_BYTES: usize = 19;
const CHECKSUM_BYTES: usize = 4;

/// The flag of an event that is in no file.
const ARTIFICIAL: u16 = 0x20;

/// How much is unpacked at a time.
const UNPACKED_BYTES: usize = 16 << 10;

/// With fewer compressed bytes to come, a transaction's last event may be complete before its checksum has arrived.
const TAIL_BYTES: usize = 64;

/// A file and an offset in one server's binlog.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct BinlogCoordinates {
    pub file: Str,
    pub pos: u64,
}

impl BinlogCoordinates {
    /// The number that a file's name ends with. It goes on from 999999 to 1000000.
    fn number(&self) -> Option<u64> {
        self.file.rsplit('.').next()?.parse().ok()
    }
}

impl Ord for BinlogCoordinates {
    fn cmp(&self, other: &BinlogCoordinates) -> Ordering {
        match self.file == other.file {
            true => self.pos.cmp(&other.pos),
            false => (self.number(), &self.file).cmp(&(other.number(), &other.file)),
        }
    }
}

impl PartialOrd for BinlogCoordinates {
    fn partial_cmp(&self, other: &BinlogCoordinates) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl fmt::Display for BinlogCoordinates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.file, self.pos)
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Event {
    pub kind: u8,
    pub flags: u16,
    pub seconds: u32,
    pub server_id: u32,
    /// The offset at which the event begins, or at which its compressed transaction begins.
    pub pos: u64,
    pub body: Bytes,
}

impl Event {
    /// Reads a header. Also returns the event's size, and the position after it.
    fn begin(bytes: &[u8]) -> ParseResult<(Event, usize, u32)> {
        let mut input = ByteReader(bytes);
        let (seconds, kind, server_id) = (input.uint_le(4)? as u32, input.byte()?, input.uint_le(4)? as u32);
        let (size, behind, flags) = (
            input.uint_le(4)? as usize,
            input.uint_le(4)? as u32,
            input.uint_le(2)? as u16,
        );
        if !(HEADER_BYTES..=BYTES_MAX).contains(&size) {
            return Err(format!("an event claims {size} bytes"));
        }
        Ok((
            Event {
                kind,
                flags,
                seconds,
                server_id,
                ..Event::default()
            },
            size,
            behind,
        ))
    }

    /// Whether the server says that a reader which does not know its kind may skip it.
    pub(crate) fn is_ignorable(&self) -> bool {
        self.flags & 0x80 != 0
    }

    /// Whether it depends on its session, as a statement about a temporary table does. In a stored procedure, all
    /// statements after the first such one have this flag too.
    pub(crate) fn is_of_session(&self) -> bool {
        self.flags & 0x04 != 0
    }
}

/// The body of an event with a statement.
#[derive(Default)]
pub(crate) struct QueryEvent<'a> {
    pub thread: u32,
    /// Whether the statement failed after it had changed something.
    pub has_failed: bool,
    pub sql_mode: u64,
    /// The ids of the client's collation, which the statement is written in, and of the server's.
    pub collations: (u16, u16),
    pub database: &'a [u8],
    pub sql: Cow<'a, [u8]>,
}

impl QueryEvent<'_> {
    pub(crate) fn parse(event: &Event) -> ParseResult<QueryEvent<'_>> {
        let mut input = ByteReader(&event.body);
        let (thread, _seconds, database) = (input.uint_le(4)? as u32, input.take(4)?, input.byte()?);
        let (error, variables) = (input.uint_le(2)?, input.uint_le(2)?);
        input.take(if event.kind == kind::LOAD { 13 } else { 0 })?;
        let mut variables = ByteReader(input.take(variables as usize)?);
        let mut query = QueryEvent {
            thread,
            has_failed: error != 0,
            database: input.take(database.into())?,
            ..QueryEvent::default()
        };
        // Servers write these first. A variable has no length, so an unknown one ends the list.
        while let Ok(variable) = variables.byte() {
            match variable {
                0 | 3 => drop(variables.take(4)?),
                1 => query.sql_mode = variables.uint_le(8)?,
                4 => {
                    let all = variables.uint_le(6)?;
                    query.collations = (all as u16, (all >> 32) as u16);
                }
                6 => drop(variables.counted(1)?),
                _ => break,
            }
        }
        input.byte()?;
        query.sql = match event.kind {
            kind::COMPRESSED_QUERY => inflated(input.0)?.into(),
            _ => input.0.into(),
        };
        Ok(query)
    }
}

/// A compressed transaction that is being unpacked.
struct CompressedTransaction {
    pos: u64,
    is_compressed: bool,
    /// What has arrived and is not unpacked, and how much is still to arrive.
    packed: VecDeque<Bytes>,
    missing: usize,
    is_whole: bool,
    sum: crc32fast::Hasher,
    checksum: Vec<u8>,
}

/// Decodes the frames of a binlog dump into events. Events about the binlog itself only advance the position.
#[derive(Default)]
pub(crate) struct EventDecoder {
    /// The coordinates after the last event.
    pub at: BinlogCoordinates,
    /// When the current file was created, in seconds since 1970; 0 until its first event has come.
    pub created: u32,
    has_checksums: bool,
    /// The frames of an event whose last frame is missing.
    joined: BytesMut,
    ready: Option<Event>,
    payload: Option<CompressedTransaction>,
    unpacked: BytesMut,
    decoder: Option<Decoder<'static>>,
}

impl EventDecoder {
    /// Takes a frame, once [`EventDecoder::next`] has no more events. The first frame of an event begins with a zero.
    pub(crate) fn push(&mut self, mut frame: Bytes, is_last: bool) -> ParseResult<()> {
        if self.payload.is_none() && self.joined.is_empty() {
            frame
                .try_get_u8()
                .ok()
                .filter(|first| *first == 0)
                .ok_or("a packet is no event")?;
            if frame.get(4) == Some(&kind::PAYLOAD) {
                self.begin_payload(&mut frame)?;
            }
        }
        if let Some(payload) = &mut self.payload {
            let packed = frame.split_to(payload.missing.min(frame.len()));
            payload.missing -= packed.len();
            payload.sum.update(&packed);
            payload.packed.push_back(packed);
            payload.checksum.extend(frame.iter().take(CHECKSUM_BYTES + 1));
            payload.is_whole = is_last;
            let is_right =
                !self.has_checksums || payload.checksum == payload.sum.clone().finalize().to_le_bytes();
            return match is_last && (payload.missing > 0 || !is_right) {
                true => Err("the checksum of a compressed transaction is wrong".to_owned()),
                false => Ok(()),
            };
        }
        if !is_last || !self.joined.is_empty() {
            self.joined.extend_from_slice(&frame);
            if self.joined.len() > BYTES_MAX {
                return Err("an event has more than 1 GiB".to_owned());
            }
            if !is_last {
                return Ok(());
            }
            frame = std::mem::take(&mut self.joined).freeze();
        }
        self.whole(&frame)
    }

    fn whole(&mut self, bytes: &Bytes) -> ParseResult<()> {
        let (mut event, size, behind) = Event::begin(bytes)?;
        if size != bytes.len() {
            return Err(format!("an event of {} bytes claims {size}", bytes.len()));
        }
        let (summed, checksum) = bytes.split_at(size.saturating_sub(CHECKSUM_BYTES).max(HEADER_BYTES));
        let is_right = || crc32fast::hash(summed).to_le_bytes() == checksum;
        let has_checksum = match event.kind {
            kind::FORMAT => true,
            // The server generates these between two files, with the checksum setting of either file.
            kind::ROTATE | kind::HEARTBEAT => is_right(),
            _ if self.has_checksums && !is_right() => return Err("an event's checksum is wrong".to_owned()),
            _ => self.has_checksums,
        };
        event.body = bytes.slice(HEADER_BYTES..if has_checksum { summed.len() } else { size });
        match event.kind {
            kind::ROTATE => {
                let mut input = ByteReader(&event.body);
                let (pos, file) = (input.uint_le(8)?, text(input.0).into());
                (self.at, self.created) = (BinlogCoordinates { file, pos }, 0);
            }
            // A heartbeat has the position after the transactions that the server has left out.
            kind::HEARTBEAT if event.body == self.at.file.as_bytes() && self.at.pos <= u32::MAX.into() => {
                self.at.pos = self.at.pos.max(behind.into());
            }
            kind::HEARTBEAT => {}
            kind::FORMAT => {
                (self.has_checksums, self.created) = (event.body.last() == Some(&1), event.seconds.max(1));
                self.at.pos = self.at.pos.max(behind.into());
            }
            upkeep if kind::is_maintenance(upkeep) => self.at.pos = self.at.pos.max(behind.into()),
            _ => {
                event.pos = self.pass(&event, size, behind);
                self.ready = Some(event);
            }
        }
        Ok(())
    }

    /// Advances past an event, and returns the offset at which it begins. Headers have only the lower 32 bits of a
    /// position, and MariaDB since 11.4 omits it within transactions.
    fn pass(&mut self, event: &Event, size: usize, behind: u32) -> u64 {
        self.at.pos += match behind {
            0 if event.flags & ARTIFICIAL != 0 => 0,
            0 => size as u64,
            _ => behind.wrapping_sub(self.at.pos as u32).into(),
        };
        self.at.pos.saturating_sub(size as u64)
    }

    /// Takes the header and the fields of a compressed transaction from its first frame. A field has a number and a
    /// length; number 2 is the compression, and 0 ends the list.
    fn begin_payload(&mut self, frame: &mut Bytes) -> ParseResult<()> {
        let (event, size, behind) = Event::begin(frame)?;
        let (mut input, mut compression) = (ByteReader(&frame[HEADER_BYTES..]), 0);
        loop {
            match input.packed()? {
                0 => break,
                2 => compression = ByteReader(input.sized()?).packed()?,
                _ => drop(input.sized()?),
            }
        }
        if compression != 0 && compression != 255 {
            return Err(format!("a transaction has the unknown compression {compression}"));
        }
        let head = frame.len() - input.0.len();
        let mut sum = crc32fast::Hasher::new();
        sum.update(&frame.split_to(head));
        let decoder = match &mut self.decoder {
            Some(decoder) => decoder,
            none => none.insert(Decoder::new().map_err(|error| error.to_string())?),
        };
        decoder.reinit().map_err(|error| error.to_string())?;
        let checksum = if self.has_checksums { CHECKSUM_BYTES } else { 0 };
        self.payload = Some(CompressedTransaction {
            pos: self.pass(&event, size, behind),
            is_compressed: compression == 0,
            packed: VecDeque::new(),
            missing: size.saturating_sub(head + checksum),
            is_whole: false,
            sum,
            checksum: Vec::new(),
        });
        Ok(())
    }

    /// The next event; `None` if it needs another frame.
    pub(crate) fn next(&mut self) -> ParseResult<Option<Event>> {
        let (Some(payload), Some(decoder)) = (&mut self.payload, &mut self.decoder) else {
            return Ok(self.ready.take());
        };
        if !payload.is_whole && payload.missing < TAIL_BYTES {
            return Ok(None);
        }
        loop {
            if self.unpacked.len() >= HEADER_BYTES
                && let (event, size, _) = Event::begin(&self.unpacked)?
                && size <= self.unpacked.len()
            {
                let body = self.unpacked.split_to(size).freeze().slice(HEADER_BYTES..);
                return Ok(Some(Event {
                    pos: payload.pos,
                    body,
                    ..event
                }));
            }
            if payload.unpack(decoder, &mut self.unpacked)? {
                continue;
            }
            if payload.is_whole {
                if !self.unpacked.is_empty() {
                    return Err("a compressed transaction ends within an event".to_owned());
                }
                self.payload = None;
            }
            return Ok(None);
        }
    }
}

impl CompressedTransaction {
    /// Unpacks some more, and returns whether there was any.
    fn unpack(&mut self, decoder: &mut Decoder<'static>, unpacked: &mut BytesMut) -> ParseResult<bool> {
        let is_dry = self.packed.is_empty();
        let mut packed = self.packed.pop_front().unwrap_or_default();
        let before = unpacked.len();
        if self.is_compressed {
            unpacked.resize(before + UNPACKED_BYTES, 0);
            let status = decoder.run_on_buffers(&packed, &mut unpacked[before..]);
            let status = status.map_err(|error| format!("a transaction cannot be unpacked: {error}"))?;
            unpacked.truncate(before + status.bytes_written);
            packed.advance(status.bytes_read);
            if status.remaining == 0 && packed.is_empty() && self.missing == 0 {
                // The decoder takes no empty input behind the end.
                self.is_compressed = !self.packed.iter().all(Bytes::is_empty);
            }
        } else {
            unpacked.extend_from_slice(&packed.split_to(packed.len().min(UNPACKED_BYTES)));
        }
        if !packed.is_empty() {
            self.packed.push_front(packed);
        }
        Ok(!is_dry || unpacked.len() > before)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bare(kind: u8, behind: u32, body: &[u8], more: usize) -> Vec<u8> {
        let size = (HEADER_BYTES + body.len() + more) as u32;
        [
            &[9, 0, 0, 0, kind, 1, 0, 0, 0][..],
            &size.to_le_bytes(),
            &behind.to_le_bytes(),
            &[0, 0],
            body,
        ]
        .concat()
    }

    fn packet(kind: u8, behind: u32, body: &[u8]) -> Bytes {
        let event = bare(kind, behind, body, CHECKSUM_BYTES);
        [&[0][..], &event, &crc32fast::hash(&event).to_le_bytes()]
            .concat()
            .into()
    }

    fn event_decoder(pos: u64) -> EventDecoder {
        let mut event_decoder = EventDecoder::default();
        event_decoder
            .push(
                packet(kind::ROTATE, 0, &[&pos.to_le_bytes()[..], b"log.1"].concat()),
                true,
            )
            .unwrap();
        event_decoder.push(packet(kind::FORMAT, 0, &[1]), true).unwrap();
        event_decoder
    }

    #[test]
    fn positions_pass_4_gib_and_are_counted_where_the_header_has_none() {
        let start = u64::from(u32::MAX) - 9;
        let mut event_decoder = event_decoder(start);
        for (behind, pos) in [(13, start), (0, start + 23), (59, start + 46)] {
            event_decoder.push(packet(kind::XID, behind, &[]), true).unwrap();
            assert_eq!(event_decoder.next().unwrap().unwrap().pos, pos);
        }
        let at = |file: &str| BinlogCoordinates {
            file: file.into(),
            pos: 4,
        };
        assert!(at("log.999999") < at("log.1000000"));
    }

    #[test]
    fn a_compressed_transaction_is_unpacked_wherever_its_frames_end_and_a_flipped_bit_is_found() {
        let inner = [bare(30, 0, &[7; 100_000], 0), bare(kind::XID, 0, &[0; 8], 0)].concat();
        let body = [&[2, 1, 0, 0][..], &zstd::encode_all(&inner[..], 1).unwrap()].concat();
        let whole = packet(kind::PAYLOAD, 0, &body);
        let kinds = |bytes: Bytes, cut: usize| {
            let (mut event_decoder, mut kinds) = (event_decoder(4), Vec::new());
            for (frame, is_last) in [(bytes.slice(..cut), false), (bytes.slice(cut..), true)] {
                event_decoder.push(frame, is_last)?;
                while let Some(event) = event_decoder.next()? {
                    assert!(is_last || event.kind != kind::XID);
                    kinds.push((event.kind, event.body.len()));
                }
            }
            Ok::<_, String>(kinds)
        };
        for cut in 24..=whole.len() {
            assert_eq!(kinds(whole.clone(), cut), Ok(vec![(30, 100_000), (kind::XID, 8)]));
        }
        for whole in [whole, packet(kind::XID, 0, &[0; 8])] {
            let mut flipped = whole.to_vec();
            flipped[26] ^= 1;
            assert!(kinds(flipped.into(), 24).unwrap_err().contains("checksum"));
        }
    }
}
