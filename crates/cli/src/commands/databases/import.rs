//! Imports a dump or another server's database. `docs/design/database-import.md` describes the protocol.

use std::io::{self, BufRead, Read};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use temps_wire::client::ClientError;
use temps_wire::proto::CommandInput;
use temps_wire::wording::databases as wording;
use tokio::sync::{mpsc, oneshot};

use super::connect::open;
use super::dumps::{self, STANDARD_STREAM, receive};
use super::{Console, fetch};
use crate::commands::projects::secrets::read_secret;
use crate::exit::{Code, Failure};
use crate::screen::escape;
use crate::settings::ConfirmArgs;

const CHUNK_BYTES: usize = 64 << 10;
/// How pg_dump begins the definition of something that has rows.
const TABLE_DEFINITIONS: [&str; 3] = ["CREATE TABLE ", "CREATE UNLOGGED TABLE ", "CREATE MATERIALIZED VIEW "];

#[derive(Clone, Debug, clap::Args)]
#[command(
    group = clap::ArgGroup::new("input").required(true),
    override_usage = "temps databases import [OPTIONS] <DATABASE> <FILE|--from <URL>|--status|--abandon>"
)]
pub struct ImportArgs {
    /// The database's name
    database: String,
    /// The dump file, or - for stdin. For PostgreSQL: SQL, or pg_dump's custom or tar format, optionally
    /// gzipped. For Valkey: an RDB file
    #[arg(group = "input")]
    file: Option<PathBuf>,
    /// Copy the database at this postgres:// URL. Use - to read the URL from stdin, which keeps the password
    /// off the command line
    #[arg(long, value_name = "URL", group = "input")]
    from: Option<String>,
    #[command(flatten)]
    options: LoadOptions,
    /// Show the progress of an import that was started with --follow
    #[arg(long, group = "input", conflicts_with = "LoadOptions")]
    status: bool,
    /// Cancel an import that was started with --follow: delete the imported data, and remove the replication
    /// slot from the source
    #[arg(long, group = "input", conflicts_with = "LoadOptions")]
    abandon: bool,
    #[command(flatten)]
    consent: ConfirmArgs,
}

#[derive(Clone, Debug, clap::Args)]
pub struct CutoverArgs {
    /// The database's name
    database: String,
    /// Compare the row counts of all tables, even if that pauses writes for longer
    #[arg(long)]
    verify_all: bool,
    #[command(flatten)]
    consent: ConfirmArgs,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, clap::Args)]
struct LoadOptions {
    /// After the initial copy, keep replicating changes from the source until you run
    /// `temps databases cutover`
    #[arg(long, conflicts_with = "file")]
    follow: bool,
    /// Allow --follow even if the source has unlogged tables, materialized views or large objects. These are
    /// copied only once, so later changes to them are missed
    #[arg(long, requires = "follow", conflicts_with = "file")]
    allow_stale: bool,
    /// List the problems that would prevent the import, without importing anything
    #[arg(long)]
    check: bool,
    /// Import although the database has tables or keys. The dump's statements, such as the DROP statements of
    /// `pg_dump --clean`, then change those tables, and its keys overwrite those with the same name
    #[arg(long, conflicts_with = "follow")]
    replace: bool,
    /// Leave out a schema or an object, such as audit or public.logs; can be repeated
    #[arg(long, value_name = "NAME")]
    skip: Vec<String>,
    /// Whether row-level security policies apply to the role `app`, which owns the tables
    #[arg(long, value_name = "MODE", value_parser = ["enforce", "owner-bypasses"])]
    row_security: Option<String>,
    /// Number of parallel connections for importing into an empty database, up to 8
    /// [default: 2 to 4, depending on the primary's CPU cores]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=8))]
    jobs: Option<u8>,
}

/// The options of an import operation, sent as JSON in the first line of its input. The import program in the
/// primary's container parses them as `ImportOptions`.
#[derive(Default, Serialize)]
struct Options {
    #[serde(flatten)]
    load: Option<LoadOptions>,
    #[serde(skip_serializing_if = "Option::is_none")]
    url: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    verify_all: Option<bool>,
}

/// One line of an import operation's output. Only the last line has a `result`; the others report progress.
#[derive(Deserialize)]
struct Report {
    text: String,
    result: Option<Map<String, Value>>,
}

pub(super) async fn run(console: &mut Console, args: ImportArgs) -> Result<Code, Failure> {
    let database = args.database.as_str();
    let mut options = Options { load: Some(args.options.clone()), ..Options::default() };
    if let Some(path) = &args.file {
        let dump = dumps::read(console, database, path)?;
        check_image(console, database, &args.options).await?;
        return perform_and_print(console, database, "import-file", &options, Some(dump)).await;
    }
    let name = if let Some(mut url) = args.from {
        if url == STANDARD_STREAM {
            url = read_secret(console, None)?;
        }
        check_image(console, database, &args.options).await?;
        options.url = Some(url);
        "import-url"
    } else if args.status {
        "import-status"
    } else {
        console.confirm(&format!("Stop following, and delete what {database} has copied?"), args.consent)?;
        "import-abandon"
    };
    perform_and_print(console, database, name, &options, None).await
}

/// Refuses an import that the program in an outdated image would get wrong. With PostgreSQL, that program
/// always replaces, and with Valkey it never does.
async fn check_image(console: &mut Console, name: &str, options: &LoadOptions) -> Result<(), Failure> {
    let database = fetch(&console.client()?, name).await?;
    if database.supports_replace || options.check || options.follow {
        return Ok(());
    }
    let (problem, remedy) = match (wording::is_postgres(&database), options.replace) {
        (true, false) if has_tables(console, name).await? => (
            format!("{name} already has tables"),
            "import into a new database, or add --replace to let the dump drop or change them".to_owned(),
        ),
        (false, true) => (
            format!("the image of {name} is from an earlier version, which does not support --replace"),
            format!("run  temps databases update {name}  first, or import into a new database"),
        ),
        _ => return Ok(()),
    };
    Err(Failure::new(Code::Conflict, escape(&format!("nothing was imported: {problem}")))
        .help(escape(&remedy)))
}

/// Reads an export up to its first table, which comes before all rows. Every image can export.
async fn has_tables(console: &mut Console, name: &str) -> Result<bool, Failure> {
    let (output, _input) = open(&console.client()?, name, "export-sql").await?;
    let (mut line, mut is_found) = (Vec::new(), false);
    let result = receive(&mut console.screen, output, |_, bytes| {
        is_found = defines_table(&mut line, bytes);
        if is_found { Err(io::ErrorKind::Interrupted.into()) } else { Ok(()) }
    })
    .await;
    if is_found { Ok(true) } else { result.map(|()| false) }
}

/// Searches the next `bytes` of an export. `line` keeps the unfinished line between calls.
fn defines_table(line: &mut Vec<u8>, bytes: &[u8]) -> bool {
    bytes.split_inclusive(|byte| *byte == b'\n').any(|part| {
        line.extend_from_slice(part);
        let is_definition = TABLE_DEFINITIONS.iter().any(|start| line.starts_with(start.as_bytes()));
        if part.ends_with(b"\n") {
            line.clear();
        }
        is_definition
    })
}

pub(super) async fn cut_over(console: &mut Console, args: CutoverArgs) -> Result<Code, Failure> {
    let question = format!("The source of {} will refuse all writes from now on. Continue?", args.database);
    console.confirm(&question, args.consent)?;
    let options = Options { verify_all: Some(args.verify_all), ..Options::default() };
    perform_and_print(console, &args.database, "cutover", &options, None).await
}

/// Replaces everything in a database with a dump, in one step.
pub(super) async fn overwrite(
    console: &mut Console,
    database: &str,
    row_security: Option<String>,
    dump: Box<dyn BufRead + Send>,
) -> Result<(), Failure> {
    let options =
        Options { load: Some(LoadOptions { row_security, ..LoadOptions::default() }), ..Options::default() };
    perform(console, database, "import-overwrite", &options, Some(dump)).await.map(drop)
}

async fn perform_and_print(
    console: &mut Console,
    database: &str,
    name: &str,
    options: &Options,
    dump: Option<Box<dyn BufRead + Send>>,
) -> Result<Code, Failure> {
    let (text, mut result) = perform(console, database, name, options, dump).await?;
    result.insert("database".to_owned(), database.into());
    console.print_result(&result.into(), &text.lines().map(escape).collect::<Vec<_>>().join("\n"))
}

/// Runs an import operation on the primary's node, and prints its progress. Returns its last report.
async fn perform(
    console: &mut Console,
    database: &str,
    name: &str,
    options: &Options,
    dump: Option<Box<dyn BufRead + Send>>,
) -> Result<(String, Map<String, Value>), Failure> {
    // The operation prints an empty line once it runs, and then does nothing until it receives its options.
    let (mut output, input) = open(&console.client()?, database, name).await?;
    let greeting = output.message().await.map_err(ClientError::from)?.unwrap_or_default().text;
    if greeting[..] != *b"\n" {
        let reason = String::from_utf8_lossy(&greeting);
        return Err(Failure::other(escape(&format!("the operation did not start: {}", reason.trim()))));
    }
    let typed = format!("{}\n", json!(options)).into_bytes().into();
    // Ignore a failed send, because the operation's output reports the cause.
    let _ = input.send(CommandInput { typed, ..CommandInput::default() }).await;
    // Keep the operation's input open until the result has arrived, because closing the input interrupts
    // the operation. The upload thread does so by storing `input` in this channel when it is done.
    let (keep_open, _input) = oneshot::channel();
    std::thread::spawn(move || {
        if dump.is_none_or(|dump| upload(dump, &input)) {
            let _ = keep_open.send(input);
        }
    });
    let mut pending = Vec::new();
    let mut last = None;
    receive(&mut console.screen, output, |screen, bytes| {
        pending.extend_from_slice(bytes);
        while let Some(end) = pending.iter().position(|byte| *byte == b'\n') {
            let Report { text, result } = serde_json::from_slice(pending.drain(..=end).as_slice())?;
            match result {
                Some(result) => last = Some((text, result)),
                None => screen.note(&escape(&text)),
            }
        }
        Ok(())
    })
    .await?;
    last.ok_or_else(|| Failure::other("the operation exited before its result was known"))
}

/// Sends the dump in chunks, each preceded by a line with its length. An empty chunk marks the end. Returns
/// whether that end marker was sent.
fn upload(mut dump: impl Read, input: &mpsc::Sender<CommandInput>) -> bool {
    let mut buffer = vec![0; CHUNK_BYTES];
    while let Ok(length) = dump.read(&mut buffer) {
        let typed = [format!("{length}\n").as_bytes(), &buffer[..length]].concat().into();
        if input.blocking_send(CommandInput { typed, ..CommandInput::default() }).is_err() {
            break;
        }
        if length == 0 {
            return true;
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::{LoadOptions, Options, Value, defines_table, json};

    #[test]
    fn finds_a_table_however_the_export_is_split() {
        let empty = "-- CREATE TABLE in a comment\nCREATE EXTENSION IF NOT EXISTS vector;\n";
        let filled = format!("{empty}CREATE TABLE public.orders (\n");
        for size in 1..=filled.len() {
            for (export, expected) in [(empty, false), (filled.as_str(), true)] {
                let mut line = Vec::new();
                assert_eq!(
                    export.as_bytes().chunks(size).any(|bytes| defines_table(&mut line, bytes)),
                    expected
                );
            }
        }
    }

    #[test]
    fn options_match_the_examples_of_the_contract() {
        let load = Some(LoadOptions {
            follow: true,
            allow_stale: true,
            check: false,
            replace: false,
            skip: vec!["audit".to_owned()],
            row_security: Some("enforce".to_owned()),
            jobs: Some(2),
        });
        let import = Options { load, url: Some("postgres://example.com/shop".to_owned()), verify_all: None };
        let cutover = Options { verify_all: Some(true), ..Options::default() };
        let examples = include_str!("../../../../databases/contract/instructions.json");
        let examples: Value = serde_json::from_str(examples).unwrap();
        assert_eq!(json!([import, cutover]), examples["ImportOptions"]);
    }
}
