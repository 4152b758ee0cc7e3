//! Reads and exports database dumps. PostgreSQL's tools run on the node of the database's primary, not on
//! this computer, so their version always matches the server's.

use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::path::Path;

use serde_json::json;
use temps_core::text;
use temps_wire::client::ClientError;
use temps_wire::proto::CommandOutput;
use tonic::Streaming;

use super::Console;
use super::connect::open;
use crate::exit::{Code, Failure};
use crate::output_file::{Content, OutputFile};
use crate::screen::{Screen, escape};
use crate::watch::wait_for_interrupt;

pub(super) const STANDARD_STREAM: &str = "-";

pub(super) fn read(
    console: &mut Console,
    database: &str,
    path: &Path,
) -> Result<Box<dyn BufRead + Send>, Failure> {
    let full_path = console.cwd.join(path);
    let dump: Box<dyn BufRead + Send> = if path == Path::new(STANDARD_STREAM) {
        console.screen.take_input()
    } else if full_path.is_dir() {
        return Err(file_error(path, "is a directory")
            .help(format!("use  pg_restore -f - DIRECTORY | temps databases import {database} -")));
    } else {
        Box::new(BufReader::new(File::open(full_path).map_err(|error| file_error(path, error))?))
    };
    Ok(dump)
}

/// The file appears only when it is complete.
pub(super) async fn export(
    console: &mut Console,
    database: &str,
    path: &Path,
    is_sql: bool,
) -> Result<Code, Failure> {
    let client = console.client()?;
    let operation = if is_sql || path.extension().is_some_and(|extension| extension == "sql") {
        "export-sql"
    } else {
        "export"
    };
    if path == Path::new(STANDARD_STREAM) {
        if console.screen.options.is_tty.stdout && !is_sql {
            return Err(
                Failure::usage("the dump is binary").help("name a file, redirect the output, or use --sql")
            );
        }
        let (output, _input) = open(&client, database, operation).await?;
        return receive(&mut console.screen, output, Screen::write_stdout).await.map(|()| Code::Success);
    }
    if path.extension().is_some_and(|extension| {
        ["gz", "tgz", "bz2", "xz", "zst", "zip", "tar"].iter().any(|other| extension == *other)
    }) {
        return Err(file_error(path, "an export is not in that format")
            .help("name it *.dump, which is compressed, or *.sql"));
    }
    let mut file = OutputFile::create(&console.cwd.join(path), Content::Secret)?;
    let (output, _input) = open(&client, database, operation).await?;
    receive(&mut console.screen, output, |_, bytes| file.append(bytes)).await?;
    let bytes = file.finish()?;
    let name = path.display().to_string();
    console.print_result(
        &json!({ "database": database, "file": name, "bytes": bytes }),
        &escape(&format!("Saved {name} ({}).", text::bytes(bytes))),
    )
}

/// Passes the operation's output to `write`. Its diagnostics are notes if it succeeds, and otherwise the error.
pub(super) async fn receive(
    screen: &mut Screen,
    mut output: Streaming<CommandOutput>,
    mut write: impl FnMut(&mut Screen, &[u8]) -> io::Result<()>,
) -> Result<(), Failure> {
    let mut diagnostics = Vec::new();
    let mut interrupt = std::pin::pin!(wait_for_interrupt());
    let code = loop {
        let message = tokio::select! {
            () = &mut interrupt => return Err(Failure::new(Code::Interrupted, "interrupted")),
            message = output.message() => message.map_err(ClientError::from)?,
        };
        match message.ok_or_else(|| Failure::other("the connection was lost before the result was known"))? {
            CommandOutput { exit_code: Some(code), .. } => break code,
            CommandOutput { stream, text, .. } if stream == "err" => diagnostics.extend_from_slice(&text),
            CommandOutput { text, .. } => write(screen, &text)?,
        }
    };
    let diagnostics = String::from_utf8_lossy(&diagnostics);
    let mut lines = diagnostics.lines().map(escape);
    if code == 0 {
        lines.for_each(|line| screen.note(&line));
        return Ok(());
    }
    let failure = Failure::other(
        lines.next().unwrap_or_else(|| format!("the operation was ended with exit code {code}")),
    );
    Err(lines.fold(failure, Failure::help))
}

fn file_error(path: &Path, error: impl std::fmt::Display) -> Failure {
    Failure::usage(escape(&format!("{}: {error}", path.display())))
}
