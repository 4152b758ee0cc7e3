//! The client-only `temps` program: every command except those that run a node.

fn main() -> std::process::ExitCode {
    temps_cli::client_main()
}
