//! Compiles `proto/*.proto` with protox, so that no protoc is needed. The `bytes` fields of the
//! generated types are `bytes::Bytes`. The descriptors are for programs that convert between JSON
//! and protobuf.

use prost::Message;
use std::path::PathBuf;
use std::{env, fs};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=proto");
    let files = ["kv", "watch", "lease", "cluster", "maintenance", "auth", "lock", "election"];
    let descriptors = protox::compile(files.map(|name| format!("proto/{name}.proto")), ["proto"])?;
    let mut without_comments = descriptors.clone();
    without_comments.file.iter_mut().for_each(|file| file.source_code_info = None);
    let out = PathBuf::from(env::var("OUT_DIR")?).join("descriptors");
    fs::write(out, without_comments.encode_to_vec())?;
    tonic_prost_build::configure().bytes(".").compile_fds(descriptors)?;
    Ok(())
}
