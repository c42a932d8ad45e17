//! `raftkv probe`: the health check of a container, which has no HTTP client.

use crate::commands::Failure;
use anyhow::{Context, anyhow};
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(3);
const RESPONSE_BYTES_MAX: u64 = 16 << 10;

#[derive(clap::Args)]
#[command(after_help = "It exits with code 0 if a write through the node can succeed, and otherwise with code 1.

Example:
  raftkv probe")]
pub(crate) struct Arguments {
    /// The address of the node's status page, which is the setting node.listen_http
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:7422", env = "RAFTKV_NODE_LISTEN_HTTP")]
    address: SocketAddr,
}

pub(crate) fn run(Arguments { address }: &Arguments) -> Result<(), Failure> {
    let response = health(*address).with_context(|| format!("the status page at {address} does not respond"))?;
    let (head, body) = response.split_once("\r\n\r\n").unwrap_or_default();
    if head.split(' ').nth(1) != Some("200") {
        return Err(anyhow!("the node is not healthy: {}", body.trim().escape_debug()).into());
    }
    Ok(writeln!(io::stdout(), "ok")?)
}

fn health(address: SocketAddr) -> io::Result<String> {
    let mut stream = TcpStream::connect_timeout(&address, TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(b"GET /health HTTP/1.0\r\nhost: localhost\r\n\r\n")?;
    io::read_to_string(stream.take(RESPONSE_BYTES_MAX))
}
