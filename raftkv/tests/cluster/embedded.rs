//! Runs the example that embeds a node in a program.

#[path = "../../examples/embedded.rs"]
#[expect(dead_code, reason = "its `main` is not needed")]
mod program;

#[tokio::test(flavor = "multi_thread")]
async fn a_program_runs_a_node() {
    let folder = tempfile::tempdir().unwrap();
    let port = raftkv::ports::free_runs_of_three(1).unwrap()[0];
    program::example(&folder.path().join("kv"), port).await.unwrap();
}
