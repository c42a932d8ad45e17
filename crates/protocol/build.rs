//! Compiles `proto/*.proto` with protox, so that no protoc is needed. The `bytes` fields of the
//! generated types are `bytes::Bytes`.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=proto");
    let descriptors = protox::compile(
        [
            "proto/admin.proto",
            "proto/client.proto",
            "proto/control.proto",
            "proto/operations.proto",
            "proto/peer.proto",
            "proto/replica.proto",
        ],
        ["proto"],
    )?;
    prost_build::Config::new().bytes(["."]).compile_fds(descriptors)?;
    Ok(())
}
