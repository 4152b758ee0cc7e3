//! The application that this crate's container tests run. It is statically linked, so an image needs nothing
//! else.
//!
//! - `dump` prints the environment, with hex-encoded values.
//! - `serve` responds to HTTP requests on `$PORT` with its instance name. It binds only `$HOST` if that is
//!   set.
//! - `ignore` ignores SIGTERM.
//! - `finish MS` exits `MS` milliseconds after SIGTERM.
//! - `hold` prints a line for each SIGTERM, and exits on SIGUSR1.
//! - `flood MB` prints `MB` megabytes.
//! - `eat` allocates memory until it is killed.
//! - `add FILE` appends a line to the file and prints the file.
//! - `say CODE WORDS` prints the words and exits with the code.
//! - `wait` sleeps forever.
//! - `repeat` echoes stdin, prints `done` to stderr and exits with code 3.
//!
//! Invoked as `sh -c`, it is a minimal shell that supports only `;` and does not forward signals.

use std::io::{self, BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::ffi::OsStrExt;
use std::process::{Command, ExitCode};
use std::time::Duration;

use nix::sys::signal::{SigSet, Signal};

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().collect();
    let args: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let result = run(&args);
    result.unwrap_or_else(|error| {
        let _ = writeln!(io::stderr(), "contained: {error}");
        ExitCode::FAILURE
    })
}

fn run(args: &[&str]) -> io::Result<ExitCode> {
    match args {
        [name, "-c", line] if name.ends_with("sh") => run_shell_line(line),
        [_, "dump"] => dump_environment(),
        [_, "serve"] => serve(),
        [_, "ignore"] => ignore_sigterm(),
        [_, "finish", ms] => exit_after_signal(ms.parse().unwrap_or(0)),
        [_, "hold"] => hold_until_sigusr1(),
        [_, "flood", mb] => flood_stdout(mb.parse().unwrap_or(0)),
        [_, "eat"] => exhaust_memory(),
        [_, "say", code, words @ ..] => {
            print(&format!("{}\n", words.join(" "))).map(|()| ExitCode::from(code.parse::<u8>().unwrap_or(0)))
        }
        [_, "wait"] => sleep_forever(),
        [_, "repeat"] => {
            io::copy(&mut io::stdin(), &mut io::stdout())?;
            io::stderr().write_all(b"done\n")?;
            Ok(ExitCode::from(3))
        }
        [_, "add", file] => append_line(file),
        _ => Err(io::Error::other("unknown arguments")),
    }
}

fn print(text: &str) -> io::Result<()> {
    let mut out = io::stdout().lock();
    out.write_all(text.as_bytes())?;
    out.flush()
}

fn append_line(file: &str) -> io::Result<ExitCode> {
    std::fs::OpenOptions::new().append(true).create(true).open(file)?.write_all(b"line\n")?;
    print(&std::fs::read_to_string(file)?)?;
    Ok(ExitCode::SUCCESS)
}

fn sleep_forever() -> io::Result<ExitCode> {
    print("ready\n")?;
    loop {
        std::thread::sleep(Duration::from_secs(3_600));
    }
}

/// Runs `;`-separated commands. Like a shell with an exit trap, it defers SIGTERM until the current command
/// has exited.
fn run_shell_line(line: &str) -> io::Result<ExitCode> {
    let mut sigterm_set = SigSet::empty();
    sigterm_set.add(Signal::SIGTERM);
    let mut exit_code = 0;
    for command in line.split(';') {
        sigterm_set.thread_block()?;
        let args: Vec<&str> = command.split_whitespace().collect();
        if let [program, arguments @ ..] = args.as_slice() {
            exit_code = Command::new(program).args(arguments).status()?.code().unwrap_or(1);
        }
        sigterm_set.thread_unblock()?;
    }
    Ok(ExitCode::from(u8::try_from(exit_code).unwrap_or(1)))
}

fn dump_environment() -> io::Result<ExitCode> {
    let output: String = std::env::vars_os()
        .map(|(name, value)| format!("{} {}\n", name.to_string_lossy(), hex::encode(value.as_bytes())))
        .collect();
    print(&output)?;
    Ok(ExitCode::SUCCESS)
}

fn ignore_sigterm() -> io::Result<ExitCode> {
    let mut signals = SigSet::empty();
    signals.add(Signal::SIGTERM);
    signals.thread_block()?;
    sleep_forever()
}

fn exit_after_signal(ms: u64) -> io::Result<ExitCode> {
    let mut signals = SigSet::empty();
    signals.add(Signal::SIGTERM);
    signals.add(Signal::SIGUSR1);
    signals.thread_block()?;
    print("ready\n")?;
    let signal = signals.wait()?;
    print(&format!("got {signal}\n"))?;
    std::thread::sleep(Duration::from_millis(ms));
    print("job done\n")?;
    Ok(ExitCode::SUCCESS)
}

fn hold_until_sigusr1() -> io::Result<ExitCode> {
    let signals = SigSet::from_iter([Signal::SIGTERM, Signal::SIGUSR1]);
    signals.thread_block()?;
    print("ready\n")?;
    while signals.wait()? == Signal::SIGTERM {
        print("got SIGTERM\n")?;
    }
    print("job done\n")?;
    Ok(ExitCode::SUCCESS)
}

fn flood_stdout(mb: usize) -> io::Result<ExitCode> {
    for n in 0..mb * 1024 {
        print(&format!("{n:07} {}\n", "x".repeat(1_015)))?;
    }
    Ok(ExitCode::SUCCESS)
}

fn exhaust_memory() -> io::Result<ExitCode> {
    let mut blocks: Vec<Vec<u8>> = Vec::new();
    loop {
        blocks.push(vec![1; 1024 * 1024]);
        if blocks.len() > 4_096 {
            return Err(io::Error::other("no memory limit was enforced"));
        }
    }
}

fn serve() -> io::Result<ExitCode> {
    let port: u16 = std::env::var("PORT").ok().and_then(|port| port.parse().ok()).unwrap_or(0);
    let host = std::env::var("HOST").unwrap_or_else(|_| "0.0.0.0".to_owned());
    let listener = TcpListener::bind((host, port))?;
    print("ready\n")?;
    for stream in listener.incoming() {
        let stream = stream?;
        std::thread::spawn(move || respond(&stream));
    }
    Ok(ExitCode::SUCCESS)
}

fn respond(stream: &TcpStream) -> io::Result<()> {
    for line in BufReader::new(stream).lines() {
        if line?.is_empty() {
            break;
        }
    }
    let name = std::env::var("TEMPS_INSTANCE").unwrap_or_default();
    let mut out = stream;
    write!(out, "HTTP/1.1 200 OK\r\ncontent-length: {}\r\nconnection: close\r\n\r\n{name}", name.len())
}
