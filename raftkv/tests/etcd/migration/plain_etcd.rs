//! A real etcd of any supported version without TLS, and proxies that fix the timing of a fault.

use super::text;
use crate::common::{Cluster, eventually, tool};
use bytes::Bytes;
use etcd_api::etcdserverpb::kv_client::KvClient;
use etcd_api::etcdserverpb::{CompactionRequest, PutRequest};
use harness::Process;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tonic::transport::Channel;

/// The directories of the tools with etcd 3.4.23, 3.5.6, 3.6 and 3.7.
pub(super) const VERSIONS: [&str; 4] = ["etcd-3.4", "etcd-3.5", "etcd-3.6", "etcd"];
/// The beginning of the request that raises a fence.
const FENCE_REQUEST: &[u8] = b"\x08\x01\x10\xf6\xd6\xd1\xb3";
/// The type of the HTTP/2 frame that begins a call.
const HEADERS_FRAME: u8 = 1;

pub(super) struct PlainEtcd {
    process: Process,
    folder: TempDir,
    pub(super) version: &'static str,
    pub(super) endpoint: String,
}

impl PlainEtcd {
    pub(super) async fn start(version: &'static str) -> PlainEtcd {
        let folder = tempfile::tempdir().unwrap();
        let members = harness::node::free_addresses(1).unwrap();
        let mut command = Command::new(tool(version, "etcd"));
        command.args(["--bcrypt-cost=4", "--unsafe-no-fsync"]).current_dir(&folder);
        let process = harness::etcd::start(command, folder.path(), &members, 0).unwrap();
        let endpoint = format!("http://{}", members[0]);
        let etcd = PlainEtcd { process, folder, version, endpoint };
        eventually("etcd", async || etcd.ctl("get x").status.success().then_some(())).await;
        etcd
    }

    /// The beginning of a shell command that runs `etcdctl`.
    pub(super) fn etcdctl(&self) -> String {
        format!("{} --endpoints {}", tool("etcd", "etcdctl").display(), self.endpoint)
    }

    pub(super) fn ctl(&self, line: &str) -> Output {
        Command::new("sh")
            .arg("-c")
            .arg(format!("{} {line}", self.etcdctl()))
            .current_dir(&self.folder)
            .output()
            .unwrap()
    }

    #[track_caller]
    pub(super) fn run(&self, line: &str) -> String {
        let output = self.ctl(line);
        assert!(output.status.success(), "{}: {line}: {}", self.version, text(&output));
        text(&output)
    }

    pub(super) fn accepts_writes(&self) -> bool {
        self.ctl("put probe ''").status.success()
    }

    pub(super) async fn kv(&self) -> KvClient<Channel> {
        KvClient::new(Channel::from_shared(self.endpoint.clone()).unwrap().connect().await.unwrap())
    }

    pub(super) fn pid(&self) -> u32 {
        self.process.id()
    }

    pub(super) fn kill(&mut self) {
        self.process.kill();
    }

    /// Returns an endpoint that runs `before_fence` just before it forwards the request for the fence.
    /// If that returns `false`, the endpoint loses all later requests.
    pub(super) async fn proxy(&self, before_fence: impl Fn() -> bool + Send + Sync + 'static) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        let shared = Arc::new((
            self.endpoint.replace("http://", ""),
            before_fence,
            AtomicBool::new(true),
            AtomicBool::new(false),
        ));
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let shared = shared.clone();
                tokio::spawn(async move {
                    let (address, before_fence, is_up, has_fenced) = &*shared;
                    let (mut requests, mut to_client) = client.into_split();
                    let (mut responses, mut to_etcd) = TcpStream::connect(address).await?.into_split();
                    tokio::spawn(async move { tokio::io::copy(&mut responses, &mut to_client).await });
                    let mut buffer = vec![0; 1 << 16];
                    while let length @ 1.. = requests.read(&mut buffer).await? {
                        if !is_up.load(Ordering::SeqCst) {
                            continue;
                        }
                        let is_fence = buffer[..length].windows(FENCE_REQUEST.len()).any(|it| it == FENCE_REQUEST);
                        if is_fence && !has_fenced.swap(true, Ordering::SeqCst) {
                            is_up.store(tokio::task::block_in_place(before_fence), Ordering::SeqCst);
                        }
                        to_etcd.write_all(&buffer[..length]).await?;
                    }
                    std::io::Result::Ok(())
                });
            }
        });
        endpoint
    }

    /// Returns an endpoint and the path of a file. Once that file exists, a connection on which a call
    /// begins delivers nothing more, like a connection on which a write has failed.
    pub(super) async fn proxy_that_calls_break(&self) -> (String, PathBuf) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        let trigger = self.folder.path().join("break");
        let shared = Arc::new((self.endpoint.replace("http://", ""), trigger.clone()));
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let shared = shared.clone();
                tokio::spawn(async move {
                    let (address, trigger) = &*shared;
                    let (mut requests, mut to_client) = client.into_split();
                    let (mut responses, mut to_etcd) = TcpStream::connect(address).await?.into_split();
                    let forward_requests = async {
                        let mut buffer = vec![0; 1 << 16];
                        while let length @ 1.. = requests.read(&mut buffer).await? {
                            if buffer[..length].get(3) == Some(&HEADERS_FRAME) && trigger.exists() {
                                return Ok(true);
                            }
                            to_etcd.write_all(&buffer[..length]).await?;
                        }
                        std::io::Result::Ok(false)
                    };
                    let is_broken = tokio::select! {
                        is_broken = forward_requests => is_broken?,
                        _ = tokio::io::copy(&mut responses, &mut to_client) => false,
                    };
                    if is_broken {
                        tokio::io::copy(&mut requests, &mut tokio::io::sink()).await?;
                    }
                    std::io::Result::Ok(())
                });
            }
        });
        (endpoint, trigger)
    }
}

/// Returns `raftkv-cli migrate` with options that are separated by spaces.
pub(super) fn migrate(cluster: &Cluster, endpoint: &str, options: &str) -> Command {
    let mut command = cluster.cli_at(&cluster.endpoints());
    command.args(["migrate", "--from-etcd", endpoint]).args(options.split_whitespace());
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

/// Runs a command to its end, while other tasks of the test continue.
pub(super) fn output(command: &mut Command) -> Output {
    tokio::task::block_in_place(|| command.output().unwrap())
}

/// Returns the revision of the put.
pub(super) async fn put(kv: &mut KvClient<Channel>, key: impl Into<Bytes>, value: impl Into<Bytes>) -> i64 {
    let request = PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() };
    kv.put(request).await.unwrap().into_inner().header.unwrap().revision
}

pub(super) async fn compact(kv: &mut KvClient<Channel>, revision: i64) {
    kv.compact(CompactionRequest { revision, physical: true }).await.unwrap();
}
