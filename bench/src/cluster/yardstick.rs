//! The least work with which three processes can keep synced copies: a measure of the machine.
//!
//! Each process has one thread. The first one takes `SET`, `MSET` and `GET` in Redis' protocol, and has one
//! batch of writes under way, which it answers when its own disk and one other have it. There are no
//! elections and no recovery, and reads ask nobody.

use std::collections::HashMap;
use std::fs::File;
use std::io::{BufReader, Read as _, Write as _};
use std::net::SocketAddr;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use mio::net::{TcpListener, TcpStream};
use mio::{Events, Interest, Poll, Token};

/// Size of the log, which is written in circles.
const LOG_BYTES: usize = 64 << 20;

/// Length and checksum of a batch.
const HEADER_BYTES: usize = 8;

const LISTENER: Token = Token(usize::MAX);

/// One process.
#[derive(clap::Args, Debug)]
pub struct Args {
    dir: PathBuf,
    /// Its place among the addresses.
    at: usize,
    addresses: Vec<SocketAddr>,
}

struct Replica {
    log: File,
    position: usize,
    values: HashMap<Vec<u8>, Vec<u8>>,
}

impl Replica {
    fn sync(&mut self, batch: &[u8]) -> Result<()> {
        let start = if self.position + batch.len() > LOG_BYTES { 0 } else { self.position };
        self.position = start + batch.len();
        self.log.write_all_at(batch, start as u64)?;
        Ok(self.log.sync_data()?)
    }

    fn apply(&mut self, mut commands: &[u8]) {
        while let Some((words, rest)) = command(commands) {
            self.values.extend(words[1..].chunks(2).map(|pair| (pair[0].into(), pair[1].into())));
            commands = rest;
        }
    }
}

/// The words of the first command and what follows it, if it is whole.
fn command(bytes: &[u8]) -> Option<(Vec<&[u8]>, &[u8])> {
    fn number(bytes: &[u8]) -> Option<(usize, &[u8])> {
        let end = bytes.iter().position(|byte| *byte == b'\r')?;
        Some((str::from_utf8(bytes.get(1..end)?).ok()?.parse().ok()?, bytes.get(end + 2..)?))
    }
    let (count, mut rest) = number(bytes)?;
    let mut words = Vec::with_capacity(count);
    for _ in 0..count {
        let (length, word) = number(rest)?;
        rest = word.get(length + 2..)?;
        words.push(&word[..length]);
    }
    Some((words, rest))
}

/// Runs until it is killed.
pub fn run(args: &Args) -> Result<()> {
    std::fs::create_dir_all(&args.dir)?;
    let mut log = File::create(args.dir.join("log"))?;
    // Page by page: the system would keep larger pieces together, and go through them at each sync.
    (0..LOG_BYTES / 4096).try_for_each(|_| log.write_all(&[0; 4096]))?;
    log.sync_all()?;
    let replica = Replica { log, position: 0, values: HashMap::new() };
    if args.at == 0 {
        lead(replica, &args.addresses)
    } else {
        follow(replica, args.addresses[args.at])
    }
}

fn follow(mut replica: Replica, address: SocketAddr) -> Result<()> {
    let (leader, _) = std::net::TcpListener::bind(address)?.accept()?;
    leader.set_nodelay(true)?;
    let (mut leader, mut batch) = (BufReader::with_capacity(1 << 20, leader), Vec::<u8>::new());
    loop {
        let mut header = [0; HEADER_BYTES];
        leader.read_exact(&mut header)?;
        let header = u64::from_le_bytes(header);
        batch.resize((header >> 32) as usize, 0);
        leader.read_exact(&mut batch)?;
        ensure!(crc32c::crc32c(&batch) == header as u32, "a batch is damaged");
        replica.sync(&batch)?;
        leader.get_mut().write_all(b"+")?;
        replica.apply(&batch);
    }
}

/// Commands behind room for the header, and the clients that wait for them.
type Batch = (Vec<u8>, Vec<usize>);

fn lead(mut replica: Replica, addresses: &[SocketAddr]) -> Result<()> {
    let (mut poll, mut events) = (Poll::new()?, Events::with_capacity(1_024));
    // The followers come first. Each has sent a byte for each batch.
    let mut streams: Vec<(TcpStream, Vec<u8>)> = Vec::new();
    for address in &addresses[1..] {
        let mut stream = loop {
            match std::net::TcpStream::connect(address) {
                Ok(stream) => break TcpStream::from_std(stream),
                Err(_) => std::thread::sleep(Duration::from_millis(20)),
            }
        };
        stream.set_nodelay(true)?;
        poll.registry().register(&mut stream, Token(streams.len()), Interest::READABLE)?;
        streams.push((stream, Vec::new()));
    }
    let (followers, mut listener) = (streams.len(), TcpListener::bind(addresses[0])?);
    poll.registry().register(&mut listener, LISTENER, Interest::READABLE)?;
    let [mut gathered, mut sent]: [Batch; 2] =
        [(); 2].map(|()| (vec![0; HEADER_BYTES], Vec::new()));
    let (mut batch_count, mut chunk) = (0, vec![0; 1 << 16]);
    loop {
        poll.poll(&mut events, None)?;
        for Token(at) in events.iter().map(|event| event.token()) {
            let Some((stream, received)) = streams.get_mut(at) else {
                while let Ok((mut stream, _)) = listener.accept() {
                    stream.set_nodelay(true)?;
                    poll.registry().register(
                        &mut stream,
                        Token(streams.len()),
                        Interest::READABLE,
                    )?;
                    streams.push((stream, Vec::new()));
                }
                continue;
            };
            let count = stream.read(&mut chunk).unwrap_or(0);
            received.extend_from_slice(&chunk[..count]);
            // A client has one command under way.
            if at >= followers
                && let Some((words, _)) = command(received)
            {
                if let [b"GET", key] = words[..] {
                    let value = replica.values.get(key).map_or(&[][..], Vec::as_slice);
                    let head = format!("${}\r\n", value.len());
                    let _ = stream.write_all(&[head.as_bytes(), value, b"\r\n"].concat());
                } else {
                    gathered.0.extend_from_slice(received);
                    gathered.1.push(at);
                }
                received.clear();
            }
        }
        if streams[..followers].iter().any(|(_, answers)| answers.len() == batch_count) {
            replica.apply(&sent.0[HEADER_BYTES..]);
            sent.0.truncate(HEADER_BYTES);
            sent.1.drain(..).for_each(|at| _ = streams[at].0.write_all(b"+OK\r\n"));
        }
        if sent.1.is_empty() && !gathered.1.is_empty() {
            std::mem::swap(&mut sent, &mut gathered);
            batch_count += 1;
            let (header, body) = sent.0.split_at_mut(HEADER_BYTES);
            let fields = (body.len() as u64) << 32 | u64::from(crc32c::crc32c(body));
            header.copy_from_slice(&fields.to_le_bytes());
            streams[..followers]
                .iter_mut()
                .try_for_each(|(stream, _)| stream.write_all(&sent.0))?;
            replica.sync(&sent.0)?;
        }
    }
}
