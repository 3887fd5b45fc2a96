//! As much of a client of Redis as the measurements take.

use std::io::Write as _;

use anyhow::{Result, ensure};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

/// A client with one connection.
pub struct Resp {
    address: String,
    stream: Option<BufReader<TcpStream>>,
    buffer: Vec<u8>,
}

impl Resp {
    /// A client that connects at its first command.
    pub fn new(address: &str) -> Self {
        Self { address: address.into(), stream: None, buffer: Vec::new() }
    }

    /// Runs a command. Returns the number that answers it, or the length of the string.
    pub async fn ask(&mut self, words: &[&[u8]]) -> Result<Option<usize>> {
        let stream = match &mut self.stream {
            Some(stream) => stream,
            empty => {
                let stream = TcpStream::connect(&self.address).await?;
                stream.set_nodelay(true)?;
                empty.insert(BufReader::new(stream))
            }
        };
        self.buffer.clear();
        write!(self.buffer, "*{}\r\n", words.len())?;
        for word in words {
            write!(self.buffer, "${}\r\n", word.len())?;
            self.buffer.extend_from_slice(word);
            self.buffer.extend_from_slice(b"\r\n");
        }
        stream.write_all(&self.buffer).await?;
        self.buffer.clear();
        stream.read_until(b'\n', &mut self.buffer).await?;
        let line = str::from_utf8(&self.buffer)?.trim_end();
        ensure!(line.starts_with(['+', ':', '$']), "the server says {line:?}");
        let number: Option<usize> = line[1..].parse().ok();
        if let Some(length) = number.filter(|_| line.starts_with('$')) {
            self.buffer.resize(length + 2, 0);
            stream.read_exact(&mut self.buffer).await?;
        }
        Ok(number)
    }
}
