//! A broker in its own process, on a free port and with an empty directory, and raw connections to it.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;

/// A test that waits longer than this has failed.
pub(crate) const PATIENCE: Duration = Duration::from_secs(30);

/// Runs a `klamm` command for a broker, with this standard input.
pub(crate) fn klamm(broker: &Broker, words: &str, input: &str) {
    let mut child = Command::new(env!("CARGO_BIN_EXE_klamm"))
        .env_clear()
        .env("KLAMM_BOOTSTRAP", broker.address.to_string())
        .args(words.split(' '))
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .spawn()
        .expect("klamm starts");
    let mut stdin = child.stdin.take().expect("it is piped");
    stdin.write_all(input.as_bytes()).expect("klamm reads");
    drop(stdin);
    assert!(child.wait().expect("klamm ends").success(), "{words}");
}

/// The lines that a process prints. All of them are read, or it would block once the pipe is full.
pub(crate) fn lines(pipe: impl Read + Send + 'static) -> mpsc::Receiver<String> {
    let (sender, received) = mpsc::channel();
    std::thread::spawn(move || {
        let lines = BufReader::new(pipe).lines();
        lines
            .map_while(Result::ok)
            .for_each(|line| drop(sender.send(line)))
    });
    received
}

/// The next line that contains this text.
pub(crate) fn next_with(lines: &mpsc::Receiver<String>, part: &str) -> String {
    loop {
        let line = lines.recv_timeout(PATIENCE);
        let line = line.unwrap_or_else(|_| panic!("it says {part:?}"));
        if line.contains(part) {
            return line;
        }
    }
}

pub(crate) struct Broker {
    child: Child,
    pub address: SocketAddr,
    /// The log lines before it was listening.
    pub log: Vec<String>,
    /// Later log lines.
    later: mpsc::Receiver<String>,
    pub data: tempfile::TempDir,
}

impl Broker {
    pub(crate) fn start(overrides: &[&str]) -> Broker {
        let data = tempfile::tempdir().expect("a temporary directory");
        Broker::start_in(data, overrides)
    }

    pub(crate) fn start_in(data: tempfile::TempDir, overrides: &[&str]) -> Broker {
        Broker::start_by(Command::new(env!("CARGO_BIN_EXE_klamm")), data, overrides)
    }

    /// Starts it with a command that takes the arguments of the binary and then becomes it.
    pub(crate) fn start_by(mut command: Command, data: tempfile::TempDir, overrides: &[&str]) -> Broker {
        command.env_clear().stderr(Stdio::piped());
        command.args(["--override", "listeners=PLAINTEXT://127.0.0.1:0"]);
        command
            .arg("--override")
            .arg(format!("log.dirs={}", data.path().join("data").display()));
        for one in overrides {
            command.args(["--override", one]);
        }
        let mut child = command.spawn().expect("the binary starts");
        let received = lines(child.stderr.take().expect("it is piped"));
        let mut log = Vec::new();
        let address = loop {
            let line = received
                .recv_timeout(PATIENCE)
                .unwrap_or_else(|_| panic!("it listens; it said {log:?}"));
            let address = line.split("listening on PLAINTEXT://").nth(1);
            let address = address.map(|address| address.trim().parse().expect("an address"));
            log.push(line);
            if let Some(address) = address {
                break address;
            }
        };
        Broker {
            child,
            address,
            log,
            later: received,
            data,
        }
    }

    /// The next log line that contains this text.
    pub(crate) fn next_line_with(&self, part: &str) -> String {
        next_with(&self.later, part)
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    pub(crate) fn connect(&self) -> TcpStream {
        let stream = TcpStream::connect(self.address).expect("the broker accepts");
        stream
            .set_read_timeout(Some(PATIENCE))
            .expect("a socket takes a timeout");
        stream
            .set_write_timeout(Some(PATIENCE))
            .expect("a socket takes a timeout");
        stream
    }

    /// Anonymous memory of the process, in bytes.
    pub(crate) fn anonymous_bytes(&self) -> u64 {
        self.bytes_in("smaps_rollup", "Anonymous:")
    }

    /// The most resident memory that the process has had, in bytes.
    pub(crate) fn peak_bytes(&self) -> u64 {
        self.bytes_in("status", "VmHWM:")
    }

    fn bytes_in(&self, file: &str, name: &str) -> u64 {
        let path = format!("/proc/{}/{file}", self.pid());
        let text = std::fs::read_to_string(path).expect("the process runs");
        let line = text
            .lines()
            .find(|line| line.starts_with(name))
            .expect("the kernel tells");
        line.split_whitespace()
            .nth(1)
            .and_then(|kib| kib.parse::<u64>().ok())
            .expect("a number")
            * 1024
    }

    /// Takes the directory, so that it outlives this process.
    pub(crate) fn take_data(&mut self) -> tempfile::TempDir {
        std::mem::replace(
            &mut self.data,
            tempfile::tempdir().expect("a temporary directory"),
        )
    }

    /// Asks it to stop cleanly.
    pub(crate) fn terminate(&self) {
        self.signal(rustix::process::Signal::TERM);
    }

    pub(crate) fn signal(&self, signal: rustix::process::Signal) {
        let pid = i32::try_from(self.pid())
            .ok()
            .and_then(rustix::process::Pid::from_raw)
            .expect("a pid");
        rustix::process::kill_process(pid, signal).expect("it runs");
    }

    /// Waits for its end; returns the exit code.
    pub(crate) fn ended(&mut self) -> Option<i32> {
        self.child.wait().expect("it ends").code()
    }

    /// Fails unless an ordinary client gets quick responses.
    pub(crate) fn serves(&self) {
        let mut stream = self.connect();
        stream.write_all(&api_versions(7)).expect("the broker reads");
        assert_eq!(correlation_id(&read_frame(&mut stream).expect("an answer")), 7);
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A frame: the length, and what is in it.
pub(crate) fn framed(body: &[u8]) -> Vec<u8> {
    let length = i32::try_from(body.len()).expect("frames are short");
    [&length.to_be_bytes(), body].concat()
}

/// Key, version, correlation id and the client id "t".
pub(crate) fn header(key: i16, version: i16, correlation_id: i32) -> Vec<u8> {
    let mut header = [key.to_be_bytes(), version.to_be_bytes()].concat();
    header.extend(correlation_id.to_be_bytes());
    header.extend([0, 1, b't']);
    header
}

/// A whole ApiVersions request in version 0.
pub(crate) fn api_versions(correlation_id: i32) -> Vec<u8> {
    framed(&header(18, 0, correlation_id))
}

/// The next response without its length; `None` when the broker closed the connection.
pub(crate) fn read_frame(stream: &mut TcpStream) -> Option<Vec<u8>> {
    let mut length = [0; 4];
    stream.read_exact(&mut length).ok()?;
    let mut frame = vec![0; usize::try_from(i32::from_be_bytes(length)).expect("no negative length")];
    stream.read_exact(&mut frame).ok()?;
    Some(frame)
}

pub(crate) fn correlation_id(frame: &[u8]) -> i32 {
    i32::from_be_bytes(frame[..4].try_into().expect("four bytes"))
}

/// Whether the broker closes the connection; ignores any data before that.
pub(crate) fn is_closed(stream: &mut TcpStream) -> bool {
    let mut rest = [0; 4096];
    loop {
        match stream.read(&mut rest) {
            Ok(0) => return true,
            Ok(_) => {}
            Err(error) => return error.kind() == std::io::ErrorKind::ConnectionReset,
        }
    }
}
