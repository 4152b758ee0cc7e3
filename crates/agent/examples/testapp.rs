//! The application and supervisor binary for this crate's tests.
//!
//! `supervise DIR` behaves like the server's subcommand of that name. `serve` serves HTTP on `$PORT`,
//! configured by `$STATUS`, `$LOCATION`, `$ONLY_HOST`, `$START_MS` and `$EXIT_FILE`. `dump FILE` writes the
//! environment to a file as JSON.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::io::{self, BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let args: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let result = match args.as_slice() {
        ["supervise", dir] => return temps_agent::supervise(Path::new(dir)),
        ["dump", file] => dump_environment(Path::new(file)),
        ["serve"] => serve(),
        _ => Err(io::Error::other("unknown arguments")),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let _ = writeln!(io::stderr(), "testapp: {error}");
            ExitCode::FAILURE
        }
    }
}

fn dump_environment(file: &Path) -> io::Result<()> {
    let to_string = |s: &OsStr| s.to_string_lossy().into_owned();
    let variables: BTreeMap<String, String> =
        std::env::vars_os().map(|(k, v)| (to_string(&k), to_string(&v))).collect();
    let temp_path = file.with_extension("new");
    std::fs::write(&temp_path, serde_json::to_vec(&variables)?)?;
    std::fs::rename(temp_path, file)
}

fn env_number(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

fn serve() -> io::Result<()> {
    if let Some(file) = std::env::var_os("EXIT_FILE") {
        std::thread::spawn(move || {
            while !Path::new(&file).exists() {
                std::thread::sleep(Duration::from_millis(20));
            }
            let _ = writeln!(io::stderr(), "giving up");
            std::process::exit(3);
        });
    }
    std::thread::sleep(Duration::from_millis(env_number("START_MS").unwrap_or(0)));
    let port = u16::try_from(env_number("PORT").unwrap_or(0)).unwrap_or(0);
    for stream in TcpListener::bind(("127.0.0.1", port))?.incoming() {
        let stream = stream?;
        std::thread::spawn(move || respond(&stream));
    }
    Ok(())
}

fn respond(stream: &TcpStream) -> io::Result<()> {
    let mut host = String::new();
    for line in BufReader::new(stream).lines() {
        let line = line?;
        if line.is_empty() {
            break;
        }
        if let Some((name, value)) = line.split_once(':')
            && name.eq_ignore_ascii_case("host")
        {
            value.trim().clone_into(&mut host);
        }
    }
    let mut status = env_number("STATUS").unwrap_or(200);
    if std::env::var("ONLY_HOST").is_ok_and(|allowed| allowed != host) {
        status = 400;
    }
    let location_header = std::env::var("LOCATION").map(|l| format!("location: {l}\r\n")).unwrap_or_default();
    let name = std::env::var("TEMPS_INSTANCE").unwrap_or_default();
    let length_header = if matches!(status, 204 | 304) {
        String::new()
    } else {
        format!("content-length: {}\r\n", name.len())
    };
    let mut out = stream;
    write!(out, "HTTP/1.1 {status} X\r\n{location_header}{length_header}connection: close\r\n\r\n")?;
    if !length_header.is_empty() {
        out.write_all(name.as_bytes())?;
    }
    out.flush()
}
