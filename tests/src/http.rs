//! An HTTP/1.0 client: a response ends when the server closes the connection.

use std::io::{self, Write as _};
use std::net::{TcpStream, ToSocketAddrs};

/// Sends a request such as `GET /path`, and returns the connection to read the response from.
/// Each line of `headers` ends with CRLF. `Host` defaults to the server's address.
pub fn send(
    address: impl ToSocketAddrs,
    request: &str,
    headers: &str,
    body: &[u8],
) -> io::Result<TcpStream> {
    let mut stream = TcpStream::connect(address)?;
    let mut head: String = format!("{request} HTTP/1.0\r\n{headers}");
    if !head.contains("\nHost:") {
        head += &format!("Host: {}\r\n", stream.peer_addr()?);
    }
    head += &format!("Content-Length: {}\r\n\r\n", body.len());
    stream.write_all(&[head.as_bytes(), body].concat()).map(|()| stream)
}
