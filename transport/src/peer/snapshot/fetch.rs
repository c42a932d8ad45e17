//! The fetching side of a snapshot transfer.
//!
//! Files are written into a directory that the caller provides. An interrupted fetch leaves its
//! files there. The next fetch into the same directory keeps every file with the right length and
//! checksum, and resumes each of the other files from its current end. If a resumed file has the
//! wrong checksum, its beginning may be from another snapshot, so the whole file is fetched once
//! more. If the checksum is wrong again, the fetch fails. Success is reported only when every file
//! has been verified, and files and directory have been fsynced.

use crate::peer::dialler::greet;
use crate::peer::introduction::Introduction;
use crate::peer::kind;
use crate::peer::snapshot::{MANIFEST_BYTES_MAX, PIECE_BYTES, SNAPSHOT_FILES_MAX, checksum, is_file_name};
use crate::quic;
use crate::quic::dial::{self, TimeLimit};
use crate::quic::error::ConnectError;
use crate::quic::frame::{FrameError, FrameReader, put_frame};
use crate::quic::path::{Path as NetworkPath, PathOrder, udp_or_tcp};
use crate::quic::tls::{Credentials, Protocol};
use bytes::{Bytes, BytesMut};
use prost::Message as _;
use protocol::convert;
use protocol::proto::operations::Settings;
use protocol::proto::peer as wire;
use quinn::Connection;
use raft::{LogPosition, NodeId};
use std::collections::BTreeSet;
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Configuration of a fetch.
#[derive(Debug, Clone)]
pub struct FetchConfig {
    /// This node's certificate and key.
    pub credentials: Credentials,
    /// As in [`PeerConfig`](crate::PeerConfig).
    pub settings_digest: u64,
    /// The newest log and state format that this node supports. It is sent to the peers.
    pub format_max: u32,
    /// Software and version, for the other side's log.
    pub agent: String,
    /// The maximum total size of the files, in bytes.
    pub bytes_max: u64,
    /// The rate limit in bytes per second. `None` sets no limit.
    pub bytes_per_second: Option<u64>,
    /// The timeout for dialling, for receiving the manifest, and between two pieces of a file.
    pub timeout: Duration,
    /// The settings behind the digest. With them, the files of two nodes may differ in a setting that the
    /// cluster overrides.
    pub settings: Option<Settings>,
    /// The order in which UDP and TCP are tried.
    pub order: PathOrder,
}

/// A snapshot that is complete, verified and durable in the directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FetchedSnapshot {
    /// The last log entry that it includes.
    pub position: LogPosition,
    /// The names of its files.
    pub files: Vec<String>,
    /// Bytes that were kept from an earlier attempt.
    pub bytes_resumed: u64,
    /// Bytes received over the network.
    pub bytes_received: u64,
}

/// Why a snapshot could not be fetched. Received data stays in the directory.
#[derive(Debug, thiserror::Error)]
pub enum FetchError {
    /// No connection could be established.
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// The other node provides no snapshot.
    #[error("node {peer} did not provide a snapshot: {reason}")]
    Refused {
        /// The other node.
        peer: NodeId,
        /// Its reason.
        reason: String,
    },
    /// The snapshot is too old.
    #[error("node {peer} offers a snapshot that ends at log index {offered}, but index {wanted} is needed")]
    TooOld {
        /// The other node.
        peer: NodeId,
        /// The last entry that its snapshot includes.
        offered: LogPosition,
        /// The position needed.
        wanted: LogPosition,
    },
    /// The snapshot is larger than allowed.
    #[error("the snapshot has {bytes} bytes in {files} files, but the limits are {bytes_max} and {SNAPSHOT_FILES_MAX}")]
    TooLarge {
        /// Its size in bytes.
        bytes: u64,
        /// The number of its files.
        files: usize,
        /// The maximum size in bytes.
        bytes_max: u64,
    },
    /// The other node violated the protocol.
    #[error("node {peer} sent an invalid response: {detail}")]
    Malformed {
        /// The other node.
        peer: NodeId,
        /// The violation.
        detail: String,
    },
    /// The connection broke, or no data arrived within the timeout.
    #[error("the transfer from node {peer} was interrupted: {detail}")]
    Broken {
        /// The other node.
        peer: NodeId,
        /// The cause.
        detail: String,
    },
    /// A file arrived completely, with a wrong checksum.
    #[error("{}: arrived with checksum {found:08x}, but {expected:08x} was expected", path.display())]
    Corrupt {
        /// The file.
        path: PathBuf,
        /// CRC-32C of the received file.
        found: u32,
        /// CRC-32C in the manifest.
        expected: u32,
    },
    /// The local disk failed.
    #[error("{}: {cause}", path.display())]
    Disk {
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error.
        cause: io::Error,
    },
}

/// Fetches snapshots.
#[derive(Debug, Clone)]
pub struct SnapshotClient {
    config: FetchConfig,
}

impl SnapshotClient {
    /// Creates a client. Each fetch has a connection of its own.
    #[must_use]
    pub fn new(config: FetchConfig) -> SnapshotClient {
        SnapshotClient { config }
    }

    /// Fetches a snapshot at least as new as `at_least` from node `peer` into `directory`, which
    /// must exist. Removes files there that are not part of the snapshot.
    ///
    /// # Errors
    /// See [`FetchError`]. A later call with the same directory resumes the transfer. Also fails once
    /// `abandoned` is ready. Unlike dropping the future, that leaves no write to `directory` in progress.
    pub async fn fetch(
        &self,
        peer: NodeId,
        address: &str,
        at_least: LogPosition,
        directory: &Path,
        abandoned: impl Future<Output = ()>,
    ) -> Result<FetchedSnapshot, FetchError> {
        let (path, connection) = self.connect(peer, address).await?;
        let mut transfer = Transfer {
            config: &self.config,
            peer,
            connection: &connection,
            directory: directory.to_owned(),
            rate_limiter: RateLimiter::new(self.config.bytes_per_second),
            resumed: 0,
            received: 0,
        };
        let close = async {
            let reason = tokio::select! {
                () = abandoned => "abandoned".to_owned(),
                reason = self.config.credentials.until_refused(&connection) => reason,
            };
            connection.close(0u32.into(), reason.as_bytes());
            std::future::pending().await
        };
        let outcome = tokio::select! {
            outcome = transfer.run(at_least) => outcome,
            never = close => never,
        };
        connection.close(0u32.into(), b"done");
        drop(connection);
        // Waits briefly for the close to be sent, so that the other node releases its files at
        // once.
        let _notified = tokio::time::timeout(Duration::from_millis(200), path.endpoint().wait_idle()).await;
        outcome
    }

    async fn connect(&self, peer: NodeId, address: &str) -> Result<(NetworkPath, Connection), FetchError> {
        let identity = self.config.credentials.identity();
        let hello = wire::Hello {
            cluster: identity.cluster.as_str().to_owned(),
            node: identity.node_id().map_or(0, |id| id.0),
            settings_digest: self.config.settings_digest,
            format_max: self.config.format_max,
            address: String::new(),
            agent: self.config.agent.clone(),
        };
        let remotes = crate::look_up(address).await?;
        let attempt = |remote| self.dial_address(peer, address, remote, &hello);
        Ok(dial::race_addresses(address, &remotes, TimeLimit::new(self.config.timeout), attempt).await?)
    }

    async fn dial_address(
        &self,
        peer: NodeId,
        address: &str,
        remote: SocketAddr,
        hello: &wire::Hello,
    ) -> Result<(NetworkPath, Connection), ConnectError> {
        let config = &quic::dial_config(Protocol::Peer, &self.config.credentials);
        let handshake =
            |path: NetworkPath| async move { Ok((path.handshake(config.clone(), address, remote).await?, path)) };
        let (connection, path) = udp_or_tcp(address, remote, self.config.order, handshake).await?;
        greet(
            &connection,
            hello,
            Introduction { incarnation: None, settings: self.config.settings.clone() },
            address,
            peer,
        )
        .await?;
        Ok((path, connection))
    }
}

struct Transfer<'a> {
    config: &'a FetchConfig,
    peer: NodeId,
    connection: &'a Connection,
    directory: PathBuf,
    rate_limiter: RateLimiter,
    resumed: u64,
    received: u64,
}

impl Transfer<'_> {
    async fn run(&mut self, at_least: LogPosition) -> Result<FetchedSnapshot, FetchError> {
        let manifest = self.manifest(at_least).await?;
        let position = convert::position(manifest.position, "position").map_err(|cause| self.malformed(cause))?;
        if position < at_least {
            return Err(FetchError::TooOld { peer: self.peer, offered: position, wanted: at_least });
        }
        self.check(&manifest)?;
        let keep: BTreeSet<String> = manifest.files.iter().map(|file| file.name.clone()).collect();
        let directory = self.directory.clone();
        let names = keep.clone();
        self.on_disk(move || remove_others(&directory, &names)).await?;
        for file in &manifest.files {
            self.file(manifest.checkpoint, file).await?;
        }
        let directory = self.directory.clone();
        self.on_disk(move || sync_directory(&directory)).await?;
        Ok(FetchedSnapshot {
            position,
            files: keep.into_iter().collect(),
            bytes_resumed: self.resumed,
            bytes_received: self.received,
        })
    }

    async fn manifest(&self, at_least: LogPosition) -> Result<wire::SnapshotManifest, FetchError> {
        let request = wire::SnapshotRequest { at_least: Some(convert::position_to_wire(at_least)) };
        let mut reader = self.send_request(kind::SNAPSHOT_REQUEST, &request).await?;
        let frame = self.with_timeout(reader.next(MANIFEST_BYTES_MAX)).await?.map_err(|cause| self.broken(cause))?;
        match frame {
            Some(frame) if frame.kind == kind::SNAPSHOT_MANIFEST => {
                wire::SnapshotManifest::decode(frame.body).map_err(|cause| self.malformed(cause))
            }
            Some(frame) if frame.kind == kind::SNAPSHOT_REFUSED => {
                let refused = wire::SnapshotRefused::decode(frame.body).map_err(|cause| self.malformed(cause))?;
                Err(FetchError::Refused { peer: self.peer, reason: refused.message })
            }
            Some(frame) => Err(self.malformed(format!("unexpected frame kind {} instead of a manifest", frame.kind))),
            None => Err(self.malformed("no manifest")),
        }
    }

    fn check(&self, manifest: &wire::SnapshotManifest) -> Result<(), FetchError> {
        let mut names = BTreeSet::new();
        let mut bytes: u64 = 0;
        for file in &manifest.files {
            if !is_file_name(&file.name) || !names.insert(file.name.as_str()) {
                return Err(self.malformed(format!("{:?} is not a valid file name, or is listed twice", file.name)));
            }
            bytes = bytes.saturating_add(file.bytes);
        }
        let files = manifest.files.len();
        if bytes > self.config.bytes_max || files > SNAPSHOT_FILES_MAX {
            return Err(FetchError::TooLarge { bytes, files, bytes_max: self.config.bytes_max });
        }
        Ok(())
    }

    async fn file(&mut self, checkpoint: u64, wanted: &wire::SnapshotFile) -> Result<(), FetchError> {
        let path = self.directory.join(&wanted.name);
        let opened = path.clone();
        let length = wanted.bytes;
        let found = self.on_disk(move || measure(&opened, length)).await?;
        let (mut existing_bytes, mut crc) = found.unwrap_or((0, 0));
        if found == Some((wanted.bytes, wanted.crc32c)) {
            self.resumed += existing_bytes;
            // An earlier attempt may have written it and ended before its fsync.
            return self.on_disk(move || sync_file(&path)).await;
        }
        if existing_bytes == wanted.bytes {
            (existing_bytes, crc) = (0, 0);
        }
        let continued = existing_bytes > 0;
        let found = self.receive(checkpoint, wanted, &path, existing_bytes, crc).await?;
        if found == wanted.crc32c {
            self.resumed += existing_bytes;
            return Ok(());
        }
        let found = if continued { self.receive(checkpoint, wanted, &path, 0, 0).await? } else { found };
        if found == wanted.crc32c {
            return Ok(());
        }
        let remove = path.clone();
        self.on_disk(move || std::fs::remove_file(&remove).map_err(at(&remove))).await?;
        Err(FetchError::Corrupt { path, found, expected: wanted.crc32c })
    }

    /// Fetches the rest of one file and fsyncs it. Returns the checksum of the whole file.
    async fn receive(
        &mut self,
        checkpoint: u64,
        wanted: &wire::SnapshotFile,
        path: &Path,
        offset: u64,
        mut crc: u32,
    ) -> Result<u32, FetchError> {
        let request = wire::SnapshotFileRequest { checkpoint, name: wanted.name.clone(), offset };
        let mut reader = self.send_request(kind::SNAPSHOT_FILE_REQUEST, &request).await?;
        let opened = path.to_owned();
        let mut file = self.on_disk(move || open_at(&opened, offset)).await?;
        let mut left = wanted.bytes - offset;
        while left > 0 {
            let mut pieces: Vec<Bytes> = Vec::new();
            let mut gathered = 0;
            while gathered < PIECE_BYTES && left > 0 && (pieces.is_empty() || reader.has_buffered()) {
                let most = usize::try_from(left).unwrap_or(usize::MAX);
                let piece = self.with_timeout(reader.piece(most)).await?.map_err(|cause| self.broken(cause))?;
                let piece = piece.ok_or_else(|| self.broken(format!("{} ended early", wanted.name)))?;
                crc = crc32c::crc32c_append(crc, &piece);
                left -= piece.len() as u64;
                gathered += piece.len();
                pieces.push(piece);
            }
            self.received += gathered as u64;
            let named = path.to_owned();
            file = self.on_disk(move || append(file, &pieces, &named)).await?;
            self.rate_limiter.after(gathered as u64).await;
        }
        let named = path.to_owned();
        self.on_disk(move || file.sync_all().map_err(at(&named))).await?;
        Ok(crc)
    }

    async fn send_request(&self, kind: u8, request: &impl prost::Message) -> Result<FrameReader, FetchError> {
        let (mut send, receive) = self.connection.open_bi().await.map_err(|cause| self.broken(cause))?;
        let mut out = BytesMut::new();
        put_frame(&mut out, kind, 0, request);
        send.write_chunk(out.freeze()).await.map_err(|cause| self.broken(cause))?;
        send.finish().map_err(|cause| self.broken(cause))?;
        Ok(FrameReader::new(receive))
    }

    async fn with_timeout<T>(
        &self,
        future: impl Future<Output = Result<T, FrameError>>,
    ) -> Result<Result<T, FrameError>, FetchError> {
        tokio::time::timeout(self.config.timeout, future)
            .await
            .map_err(|_| self.broken(format!("nothing was received for {} ms", self.config.timeout.as_millis())))
    }

    async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, FetchError> + Send + 'static,
    ) -> Result<T, FetchError> {
        match tokio::task::spawn_blocking(work).await {
            Ok(outcome) => outcome,
            Err(panicked) => std::panic::resume_unwind(panicked.into_panic()),
        }
    }

    fn malformed(&self, detail: impl ToString) -> FetchError {
        FetchError::Malformed { peer: self.peer, detail: detail.to_string() }
    }

    fn broken(&self, detail: impl ToString) -> FetchError {
        FetchError::Broken { peer: self.peer, detail: detail.to_string() }
    }
}

fn at(path: &Path) -> impl FnOnce(io::Error) -> FetchError {
    let path = path.to_owned();
    move |cause| FetchError::Disk { path, cause }
}

fn remove_others(directory: &Path, keep: &BTreeSet<String>) -> Result<(), FetchError> {
    for entry in std::fs::read_dir(directory).map_err(at(directory))? {
        let entry = entry.map_err(at(directory))?;
        if !entry.file_name().to_str().is_some_and(|name| keep.contains(name)) {
            std::fs::remove_file(entry.path()).map_err(at(&entry.path()))?;
        }
    }
    Ok(())
}

/// Returns length and checksum of a file from an earlier attempt. A file that is too long is
/// treated as missing.
fn measure(path: &Path, bytes_max: u64) -> Result<Option<(u64, u32)>, FetchError> {
    match File::open(path) {
        Ok(mut file) => {
            let (bytes, crc) = checksum(&mut file).map_err(at(path))?;
            Ok((bytes <= bytes_max).then_some((bytes, crc)))
        }
        Err(cause) if cause.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(cause) => Err(at(path)(cause)),
    }
}

fn open_at(path: &Path, offset: u64) -> Result<File, FetchError> {
    use std::io::{Seek, SeekFrom};
    let mut file = OpenOptions::new().write(true).create(true).truncate(false).open(path).map_err(at(path))?;
    file.set_len(offset).map_err(at(path))?;
    file.seek(SeekFrom::Start(offset)).map_err(at(path))?;
    Ok(file)
}

fn append(mut file: File, pieces: &[Bytes], path: &Path) -> Result<File, FetchError> {
    for piece in pieces {
        file.write_all(piece).map_err(at(path))?;
    }
    Ok(file)
}

fn sync_file(path: &Path) -> Result<(), FetchError> {
    File::open(path).and_then(|file| file.sync_all()).map_err(at(path))
}

fn sync_directory(path: &Path) -> Result<(), FetchError> {
    sync_file(path)
}

/// Limits a transfer's rate by waiting after each piece. QUIC's flow control then slows the sender.
struct RateLimiter {
    bytes_per_second: Option<u64>,
    started: Instant,
    bytes: u64,
}

impl RateLimiter {
    fn new(bytes_per_second: Option<u64>) -> RateLimiter {
        RateLimiter { bytes_per_second, started: Instant::now(), bytes: 0 }
    }

    async fn after(&mut self, bytes: u64) {
        let Some(rate) = self.bytes_per_second else { return };
        self.bytes += bytes;
        let due = Duration::from_secs_f64(self.bytes as f64 / rate.max(1) as f64);
        tokio::time::sleep_until((self.started + due).into()).await;
    }
}
