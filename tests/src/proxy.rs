//! TCP proxies that delay the traffic between nodes, without root or the kernel's netem.
//!
//! Each node advertises the address of its proxy and listens on another one. Clients are never delayed.
//! The benchmarks include this file too, so it uses nothing else from this crate.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock, Weak, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use kv_types::wire::{Frame, FrameReader};

const CHUNK_BYTES: usize = 256 * 1024;
/// The chunks in flight in one direction, beyond which the sender gets backpressure.
const CHUNKS_MAX: usize = 4_096;

/// The side that opened a connection.
#[derive(Clone, Copy, Debug)]
pub enum Caller {
    /// The node with this index.
    Node(usize),
    /// Anything else.
    Client,
}

/// Recognizes a caller from the advertised addresses and a chunk that it sent. Tried on each chunk until it succeeds.
pub type Identify = fn(&[String], &[u8]) -> Option<Caller>;

/// Reads the handshake of the native protocol, which is small enough to arrive in one chunk. Node ids start at 1.
pub fn identify_by_hello(_: &[String], chunk: &[u8]) -> Option<Caller> {
    let mut frames = FrameReader::new();
    frames.push(chunk);
    let Ok(Some(Frame::Hello(hello))) = frames.next_frame() else { return None };
    Some(hello.peer.map_or(Caller::Client, |peer| Caller::Node(peer.node.0 as usize - 1)))
}

/// One proxy for each node. They stop accepting connections when this is dropped.
#[derive(Debug)]
pub struct Proxies {
    advertised: Vec<String>,
    delay_micros: Arc<[AtomicU64]>,
    /// The accepting threads hold weak references to this.
    running: Option<Arc<()>>,
}

impl Proxies {
    /// Forwards each advertised address to the listening address with the same index, at first without delay.
    pub fn start(
        advertised: &[String],
        listening: &[String],
        identify: Identify,
    ) -> io::Result<Self> {
        let delay_micros: Arc<[AtomicU64]> = advertised.iter().map(|_| AtomicU64::new(0)).collect();
        let running: Arc<()> = Arc::default();
        for (node, target) in listening.iter().enumerate() {
            let listener = TcpListener::bind(&advertised[node])?;
            let route = Route {
                node,
                target: target.clone(),
                advertised: advertised.to_vec(),
                delay_micros: Arc::clone(&delay_micros),
                identify,
            };
            let running: Weak<()> = Arc::downgrade(&running);
            thread::spawn(move || {
                for stream in
                    listener.incoming().take_while(|_| running.strong_count() > 0).flatten()
                {
                    let route: Route = route.clone();
                    // If the node is down, the caller sees its connection close.
                    thread::spawn(move || route.serve(&stream));
                }
            });
        }
        Ok(Self { advertised: advertised.to_vec(), delay_micros, running: Some(running) })
    }

    /// Sets the delay in each direction between a node and its peers. A link has the larger delay of its two ends.
    pub fn set_delay(&self, node: usize, delay: Duration) {
        self.delay_micros[node].store(delay.as_micros() as u64, Relaxed);
    }
}

impl Drop for Proxies {
    fn drop(&mut self) {
        drop(self.running.take());
        // Only a connection wakes a thread that is blocked in `accept`.
        for address in &self.advertised {
            _ = TcpStream::connect(address);
        }
    }
}

/// The way to one node.
#[derive(Clone)]
struct Route {
    node: usize,
    target: String,
    advertised: Vec<String>,
    delay_micros: Arc<[AtomicU64]>,
    identify: Identify,
}

impl Route {
    fn serve(&self, incoming: &TcpStream) -> io::Result<()> {
        let outgoing = TcpStream::connect(&self.target)?;
        incoming.set_nodelay(true)?;
        outgoing.set_nodelay(true)?;
        let caller: OnceLock<Caller> = OnceLock::new();
        thread::scope(|scope| {
            scope.spawn(|| forward(&outgoing, incoming, |_| self.delay(caller.get())));
            forward(incoming, &outgoing, |chunk| {
                if caller.get().is_none()
                    && let Some(identified) = (self.identify)(&self.advertised, chunk)
                {
                    _ = caller.set(identified);
                }
                self.delay(caller.get())
            });
        });
        Ok(())
    }

    fn delay(&self, caller: Option<&Caller>) -> Duration {
        let Some(Caller::Node(peer)) = caller else { return Duration::ZERO };
        let micros = |node: usize| self.delay_micros[node].load(Relaxed);
        Duration::from_micros(micros(*peer).max(micros(self.node)))
    }
}

/// Copies one direction until it closes. Reading continues while chunks wait, so a delay does not limit bandwidth.
fn forward(mut from: &TcpStream, mut to: &TcpStream, delay: impl Fn(&[u8]) -> Duration) {
    let (sender, receiver) = mpsc::sync_channel::<(Instant, Vec<u8>)>(CHUNKS_MAX);
    thread::scope(move |scope| {
        scope.spawn(move || {
            _ = receiver.into_iter().try_for_each(|(due, chunk)| {
                thread::sleep(due.saturating_duration_since(Instant::now()));
                to.write_all(&chunk)
            });
            _ = to.shutdown(Shutdown::Both);
        });
        let mut buffer: Vec<u8> = vec![0; CHUNK_BYTES];
        while let Ok(count @ 1..) = from.read(&mut buffer) {
            let chunk: &[u8] = &buffer[..count];
            if sender.send((Instant::now() + delay(chunk), chunk.to_vec())).is_err() {
                break;
            }
        }
    });
}
