//! The part of Redis's protocol that is needed for writing: commands as arrays of bulk strings, replies in RESP2.
//!
//! ```text
//! command  *COUNT\r\n, each: $LENGTH\r\nBYTES\r\n
//! reply    +text · -error · :number · $LENGTH\r\nBYTES (-1: null) · *COUNT, each a reply
//! ```

use std::time::Duration;

use bytes::{Buf, BytesMut};
use klamm_connect_runtime::ConnectError;
use klamm_support::{Dial, Stream};
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

/// The largest accepted reply, in bytes. The longest is the reply to EXEC, with a line for each command of a batch.
const RESPONSE_BYTES_MAX: usize = 16 << 20;

/// The longest line of a response: an error's text.
const LINE_BYTES_MAX: usize = 64 << 10;

/// How deeply the arrays of a reply may be nested. That to CLUSTER SLOTS has four levels.
const DEPTH_MAX: usize = 8;

/// A machine that is off refuses no connection, and a failover may have replaced it by then.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs commands unless the list `KEYS[1]` has the id `ARGV[1]`. Each command is its number of words, then
/// the words. MULTI cannot do this: it continues after an error, and would note the id of a batch that was
/// refused. Redis undoes nothing after an error, so the list then notes where the batch has to resume.
const ONCE: &str = "\
if redis.call('LPOS', KEYS[1], ARGV[1]) then
  -- WAIT counts only what its own connection has written.
  redis.call('LPUSH', KEYS[1], '')
  redis.call('LPOP', KEYS[1])
  return 0
end
local begun = redis.call('LPOS', KEYS[1], ARGV[1] .. '+')
local first = begun and tonumber(redis.call('LINDEX', KEYS[1], begun + 1)) or 2
local at = first
while at <= #ARGV do
  local last = at + tonumber(ARGV[at])
  local answer = redis.pcall(unpack(ARGV, at + 1, last))
  if type(answer) == 'table' and answer.err then
    if at > first then redis.call('LPUSH', KEYS[1], at, ARGV[1] .. '+') end
    return answer
  end
  at = last + 1
end
redis.call('LPUSH', KEYS[1], ARGV[1])
redis.call('LTRIM', KEYS[1], 0, 999)
return 1";

/// Lua's `unpack` fails near 8000 values, which would end the script in the middle of a batch.
const SCRIPT_WORDS_MAX: usize = 7000;

/// Several commands, encoded.
#[derive(Debug, Default)]
pub(crate) struct Pipeline {
    bytes: Vec<u8>,
    /// For each command, the number of its words and their range in `bytes`.
    words: Vec<(usize, std::ops::Range<usize>)>,
}

fn put_word(word: &[u8], out: &mut Vec<u8>) {
    out.extend(format!("${}\r\n", word.len()).as_bytes());
    out.extend(word);
    out.extend(b"\r\n");
}

impl Pipeline {
    pub(crate) fn add<'a>(&mut self, parts: impl IntoIterator<Item = &'a [u8]>) {
        let parts: Vec<&[u8]> = parts.into_iter().collect();
        self.bytes.extend(format!("*{}\r\n", parts.len()).as_bytes());
        let begin = self.bytes.len();
        for part in &parts {
            put_word(part, &mut self.bytes);
        }
        self.words.push((parts.len(), begin..self.bytes.len()));
    }

    /// Adds some commands of another pipeline.
    pub(crate) fn copy_from(&mut self, other: &Pipeline, commands: std::ops::Range<usize>) {
        for (count, range) in &other.words[commands] {
            self.bytes.extend(format!("*{count}\r\n").as_bytes());
            let begin = self.bytes.len();
            self.bytes.extend(&other.bytes[range.clone()]);
            self.words.push((*count, begin..self.bytes.len()));
        }
    }

    /// One script that runs these commands, unless it has run with this `id` before. The key `log` keeps the ids.
    ///
    /// # Errors
    /// [`ConnectError::Record`] for a command that is too long for a script.
    pub(crate) fn once(&self, log: &str, id: &str) -> Result<Pipeline, ConnectError> {
        let head = ["EVAL", ONCE, "1", log, id];
        let total = head.len() + self.words.iter().map(|(count, _)| 1 + count).sum::<usize>();
        let mut bytes = format!("*{total}\r\n").into_bytes();
        let begin = bytes.len();
        for word in head {
            put_word(word.as_bytes(), &mut bytes);
        }
        for (count, range) in &self.words {
            if *count > SCRIPT_WORDS_MAX {
                return Err(ConnectError::Record(
                    "the row has too many fields for redis.exactly.once".to_owned(),
                ));
            }
            put_word(count.to_string().as_bytes(), &mut bytes);
            bytes.extend(&self.bytes[range.clone()]);
        }
        let words = vec![(total, begin..bytes.len())];
        Ok(Pipeline { bytes, words })
    }

    /// A single command of text.
    pub(crate) fn single(words: &[&str]) -> Pipeline {
        let mut commands = Pipeline::default();
        commands.add(words.iter().map(|word| word.as_bytes()));
        commands
    }

    pub(crate) fn len(&self) -> usize {
        self.words.len()
    }
}

/// A response, or the first error in it.
pub(crate) type Reply = Result<RespValue, String>;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum RespValue {
    #[default]
    Null,
    /// A string or a number.
    Text(String),
    Array(Vec<RespValue>),
}

impl RespValue {
    /// Empty unless it is a string or a number.
    pub(crate) fn text(&self) -> &str {
        match self {
            RespValue::Text(text) => text,
            _ => "",
        }
    }

    /// Empty unless it is an array.
    pub(crate) fn items(&self) -> &[RespValue] {
        match self {
            RespValue::Array(items) => items,
            _ => &[],
        }
    }

    /// A value in an array of names and values; empty if the name is missing.
    pub(crate) fn field(&self, name: &str) -> &str {
        let (pairs, _) = self.items().as_chunks::<2>();
        pairs
            .iter()
            .find(|[key, _]| key.text() == name)
            .map_or("", |[_, value]| value.text())
    }
}

enum ParseError {
    Incomplete,
    Malformed,
}

/// Takes one complete reply; `None` if it is incomplete.
fn take(received: &mut BytesMut) -> Result<Option<Reply>, ConnectError> {
    let mut rest = &received[..];
    match parse(&mut rest, 0) {
        Ok(reply) => {
            let length = received.len() - rest.len();
            received.advance(length);
            Ok(Some(reply))
        }
        Err(ParseError::Incomplete) if received.len() <= RESPONSE_BYTES_MAX => Ok(None),
        Err(_) => Err(ConnectError::Refused("the answer is not Redis's".to_owned())),
    }
}

/// Reads a reply, and moves `rest` past it.
fn parse(rest: &mut &[u8], depth: usize) -> Result<Reply, ParseError> {
    let line = &rest[..rest.len().min(LINE_BYTES_MAX)];
    let Some(end) = line.windows(2).position(|pair| pair == b"\r\n") else {
        return Err(if line.len() < LINE_BYTES_MAX {
            ParseError::Incomplete
        } else {
            ParseError::Malformed
        });
    };
    let (&kind, text) = line[..end].split_first().ok_or(ParseError::Malformed)?;
    let text = String::from_utf8_lossy(text);
    *rest = &rest[end + 2..];
    let length = || {
        text.parse::<usize>()
            .ok()
            .filter(|length| *length <= RESPONSE_BYTES_MAX)
            .ok_or(ParseError::Malformed)
    };
    Ok(match kind {
        b'+' | b':' => Ok(RespValue::Text(text.into_owned())),
        b'-' => Err(text.into_owned()),
        b'$' | b'*' if text == "-1" => Ok(RespValue::Null),
        b'$' => {
            let length = length()?;
            let word = rest.split_off(..length + 2).ok_or(ParseError::Incomplete)?;
            Ok(RespValue::Text(
                String::from_utf8_lossy(&word[..length]).into_owned(),
            ))
        }
        b'*' if depth < DEPTH_MAX => {
            let items: Vec<Reply> = (0..length()?)
                .map(|_| parse(rest, depth + 1))
                .collect::<Result<_, _>>()?;
            items.into_iter().collect::<Result<_, _>>().map(RespValue::Array)
        }
        _ => return Err(ParseError::Malformed),
    })
}

/// A connection.
pub(crate) struct Client {
    stream: Box<dyn Stream>,
    received: BytesMut,
    time_limit: Duration,
    host_port: String,
}

impl Client {
    /// Connects to `HOST:PORT`. `time_limit` limits that, and the wait for each response.
    ///
    /// # Errors
    /// [`ConnectError::Unavailable`].
    pub(crate) async fn open(
        dial: &dyn Dial,
        host_port: &str,
        time_limit: Duration,
    ) -> Result<Client, ConnectError> {
        let away = |reason: String| {
            ConnectError::Unavailable(format!("Redis at {host_port} cannot be reached: {reason}"))
        };
        let connect_limit = time_limit.min(CONNECT_TIMEOUT);
        let stream = match timeout(connect_limit, dial.dial(host_port)).await {
            Ok(stream) => stream.map_err(|error| away(error.to_string()))?,
            Err(_) => return Err(away(format!("no answer within {connect_limit:?}"))),
        };
        Ok(Client {
            stream,
            received: BytesMut::new(),
            time_limit,
            host_port: host_port.to_owned(),
        })
    }

    /// Sends one command.
    ///
    /// # Errors
    /// As [`Client::run`].
    pub(crate) async fn request(&mut self, words: &[&str]) -> Result<Reply, ConnectError> {
        Ok(self.run(&Pipeline::single(words)).await?.remove(0))
    }

    /// Sends commands, and returns the response to each.
    ///
    /// # Errors
    /// If the connection breaks. It is useless then.
    pub(crate) async fn run(&mut self, commands: &Pipeline) -> Result<Vec<Reply>, ConnectError> {
        let time_limit = self.time_limit;
        match timeout(time_limit, self.exchange(commands)).await {
            Ok(responses) => responses,
            Err(_) => Err(self.lost(&format!("no answer within {time_limit:?}"))),
        }
    }

    async fn exchange(&mut self, commands: &Pipeline) -> Result<Vec<Reply>, ConnectError> {
        let mut responses = Vec::with_capacity(commands.len());
        let (mut unsent, mut is_sent) = (&commands.bytes[..], false);
        // Read during the write: the server stops reading if its responses are not read.
        while responses.len() < commands.len() {
            if let Some(reply) = take(&mut self.received)? {
                responses.push(reply);
                continue;
            }
            self.received.reserve(16 << 10);
            let (mut reader, mut writer) = tokio::io::split(&mut self.stream);
            let moved = tokio::select! {
                read = reader.read_buf(&mut self.received) => match read {
                    Ok(0) => Err("the server closed it".to_owned()),
                    read => read.map(drop).map_err(|error| error.to_string()),
                },
                written = send(&mut writer, unsent), if !is_sent => match written {
                    Ok(count) => {
                        is_sent = unsent.is_empty();
                        unsent = &unsent[count..];
                        Ok(())
                    }
                    Err(error) => Err(error.to_string()),
                },
            };
            moved.map_err(|reason| self.lost(&reason))?;
        }
        Ok(responses)
    }

    fn lost(&self, reason: &str) -> ConnectError {
        ConnectError::Unavailable(format!(
            "the connection to Redis at {} is lost: {reason}",
            self.host_port
        ))
    }
}

/// Writes a part of the bytes, or flushes a TLS stream if there are none.
async fn send(writer: &mut (impl AsyncWrite + Unpin), unsent: &[u8]) -> std::io::Result<usize> {
    match unsent.is_empty() {
        true => writer.flush().await.map(|()| 0),
        false => writer.write(unsent).await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_are_parsed_whole_and_errors_found_in_them() {
        let mut received = BytesMut::from(&b"+OK\r\n*2\r\n$3\r\nabc\r\n-ERR no\r\n$-1\r\n:1"[..]);
        assert_eq!(
            take(&mut received).unwrap(),
            Some(Ok(RespValue::Text("OK".into())))
        );
        assert_eq!(take(&mut received).unwrap(), Some(Err("ERR no".into())));
        assert_eq!(take(&mut received).unwrap(), Some(Ok(RespValue::Null)));
        assert_eq!(take(&mut received).unwrap(), None);
        assert_eq!(&received[..], b":1");
        let endless = format!("+{}", "a".repeat(LINE_BYTES_MAX));
        for bad in [
            "HTTP/1.1 400\r\n",
            "$99999999999\r\n",
            "*999999999\r\n",
            &endless,
            &"*1\r\n".repeat(100),
        ] {
            assert!(take(&mut BytesMut::from(bad)).is_err(), "{bad:.20}");
        }
    }

    #[test]
    fn commands_carry_any_bytes() {
        let mut commands = Pipeline::default();
        commands.add([&b"SET"[..], b"k", b"a\r\nb"]);
        assert_eq!(commands.bytes, b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$4\r\na\r\nb\r\n");
    }
}
