//! `raftkv probe`: the health check of a container, which has no HTTP client.

use super::setting;
use crate::commands::Failure;
use anyhow::{Context, anyhow};
use replica::errors::exit::USAGE;
use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream};
use std::time::Duration;

const VARIABLE: &str = "RAFTKV_NODE_LISTEN_HTTP";
const DEFAULT_ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 7422);
const TIMEOUT: Duration = Duration::from_secs(3);
const RESPONSE_BYTES_MAX: u64 = 16 << 10;

#[derive(clap::Args)]
#[command(after_help = "It exits with code 0 if a write through the node can succeed, and otherwise with code 1.

Example:
  raftkv probe")]
pub(crate) struct Arguments {
    /// The address of the node's status page [default: RAFTKV_NODE_LISTEN_HTTP, or 127.0.0.1:7422]
    #[arg(long, value_name = "IP:PORT")]
    address: Option<SocketAddr>,
}

pub(crate) fn run(Arguments { address }: &Arguments) -> Result<(), Failure> {
    let address = address.map_or_else(|| setting(VARIABLE), |address| Ok(Some(address)));
    let address = address.map_err(|error| Failure::new(USAGE, error))?.unwrap_or(DEFAULT_ADDRESS);
    let response = health(address).with_context(|| {
        format!("the status page at {address} does not respond; if the node uses another address, set {VARIABLE}")
    })?;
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
