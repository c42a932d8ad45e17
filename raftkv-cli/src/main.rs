//! The command line of raftkv.

fn main() -> std::process::ExitCode {
    raftkv_cli::main()
}
