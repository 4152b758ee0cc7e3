//! The client-only program under another name, so that tests can build it beside the full program.

fn main() -> std::process::ExitCode {
    temps_cli::client_main()
}
