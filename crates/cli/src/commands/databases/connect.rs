//! Relays local connections to a database's primary, through the API of any node.

use std::io;
use std::net::Ipv4Addr;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use serde_json::json;
use temps_core::databases::APP_ROLE;
use temps_core::model::DatabaseEngine;
use temps_wire::client::{Api, Client, ClientError};
use temps_wire::proto::{
    CommandInput, CommandOutput, Database, DatabaseUrl, DatabaseUrlRequest, StartCommand,
};
use temps_wire::wording::databases as wording;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::{Child, Command};
use tokio::sync::mpsc;
use tonic::Streaming;

use super::Console;
use crate::commands::deployments::exec::open_stream;
use crate::exit::{Code, Failure};
use crate::screen::escape;
use crate::watch::wait_for_interrupt;

pub(super) async fn run(
    console: &mut Console,
    database: &Database,
    login: &DatabaseUrl,
    port: Option<u16>,
    client_args: &[String],
) -> Result<Code, Failure> {
    let (engine, listener) = (wording::engine(database), listen(port).await?);
    let address = listener.local_addr()?;
    if port.is_some() {
        let url = engine.url(&login.user, &login.password, &address.to_string());
        console.print_result(&json!({ "url": url }), &escape(&url))?;
        console.screen.note("Press Ctrl-C to close the port.");
    }
    let session = async {
        if port.is_none() {
            let start = match engine {
                DatabaseEngine::Postgres => start_psql,
                DatabaseEngine::Valkey => start_valkey_cli,
            };
            return await_exit(start(address.port(), login, client_args)?).await;
        }
        wait_for_interrupt().await;
        Ok(Code::Success)
    };
    relay_during(console, &database.name, listener, session).await
}

/// Runs a program on this computer with the address and a login of a PostgreSQL database. Its output goes to stderr.
pub(super) async fn run_program(
    console: &mut Console,
    database: &Database,
    program: &str,
    arguments: &[String],
) -> Result<Code, Failure> {
    let request = DatabaseUrlRequest { database: database.name.clone(), read_only: false, operator: true };
    let (login, listener) =
        (console.client()?.send(&request, Api::show_database_url).await?, listen(None).await?);
    let address = listener.local_addr()?;
    let mut command = postgres_command(program, address.port(), &login);
    // A statement must fail instead of silently skipping the rows that a policy hides, because the dump has them.
    command.env("PGOPTIONS", "-c row_security=off");
    let url = DatabaseEngine::Postgres.url(&login.user, &login.password, &address.to_string());
    let url = format!("{url}{}options=-c%20row_security%3Doff", if url.contains('?') { '&' } else { '?' });
    command.args(arguments).env("DATABASE_URL", &url).env("DATABASE_URL_DIRECT", &url).stdout(io::stderr());
    let child = command
        .spawn()
        .map_err(|error| Failure::other(escape(&format!("cannot start {program}: {error}"))))?;
    relay_during(console, &database.name, listener, await_exit(child)).await
}

async fn listen(port: Option<u16>) -> Result<TcpListener, Failure> {
    TcpListener::bind((Ipv4Addr::LOCALHOST, port.unwrap_or(0))).await.map_err(|error| {
        Failure::other(format!("cannot listen on the local port: {error}")).help("--port 0 picks a free one")
    })
}

async fn relay_during(
    console: &mut Console,
    database: &str,
    listener: TcpListener,
    session: impl Future<Output = Result<Code, Failure>>,
) -> Result<Code, Failure> {
    let client = console.client()?;
    tokio::pin!(session);
    let mut connections = FuturesUnordered::new();
    loop {
        tokio::select! {
            biased;
            Some(result) = connections.next() => if let Err(Failure { message, .. }) = result {
                console.screen.warn(&message);
            },
            result = &mut session => return result,
            accepted = listener.accept() => connections.push(relay(&client, database, accepted?.0)),
        }
    }
}

fn start_psql(port: u16, login: &DatabaseUrl, arguments: &[String]) -> Result<Child, Failure> {
    let child = postgres_command("psql", port, login).args(arguments).spawn();
    child.map_err(|error| start_failure("psql", DatabaseEngine::Postgres, &error))
}

fn postgres_command(program: &str, port: u16, login: &DatabaseUrl) -> Command {
    let mut command = Command::new(program);
    command.env_remove("PGSERVICE").env_remove("PGHOSTADDR");
    command.envs([("PGHOST", "127.0.0.1"), ("PGPORT", &port.to_string()), ("PGSSLMODE", "disable")]);
    command.envs([
        ("PGUSER", login.user.as_str()),
        ("PGDATABASE", APP_ROLE),
        ("PGPASSWORD", &login.password),
    ]);
    command
}

fn start_valkey_cli(port: u16, login: &DatabaseUrl, arguments: &[String]) -> Result<Child, Failure> {
    let start = |program| {
        let mut command = Command::new(program);
        command.args(["-h", "127.0.0.1", "-p", &port.to_string()]).args(arguments);
        command.env_remove("VALKEYCLI_AUTH").env("REDISCLI_AUTH", &login.password).spawn()
    };
    start("valkey-cli").or_else(|error| {
        start("redis-cli").map_err(|_| start_failure("valkey-cli", DatabaseEngine::Valkey, &error))
    })
}

fn start_failure(program: &str, engine: DatabaseEngine, error: &io::Error) -> Failure {
    match error.kind() {
        io::ErrorKind::NotFound => Failure::other(format!("{program} is not installed on this machine"))
            .help(format!("install {}'s client, or use --port with another tool", engine.title())),
        _ => Failure::other(format!("cannot start {program}: {error}")),
    }
}

async fn await_exit(mut client: Child) -> Result<Code, Failure> {
    loop {
        tokio::select! {
            status = client.wait() => return Ok(Code::Command(status?.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(1))),
            // Ignore Ctrl-C here, because the database client receives the signal too and uses it to cancel
            // its query.
            () = wait_for_interrupt() => {}
        }
    }
}

/// Starts one of the operations that run beside the primary.
pub(super) async fn open(
    client: &Client,
    database: &str,
    operation: &str,
) -> Result<(Streaming<CommandOutput>, mpsc::Sender<CommandInput>), Failure> {
    let start = StartCommand {
        project: database.to_owned(),
        database_operation: operation.to_owned(),
        ..StartCommand::default()
    };
    open_stream(client, start, |mut api: Api, input| async move { api.run_command(input).await }).await
}

async fn relay(client: &Client, database: &str, stream: TcpStream) -> Result<(), Failure> {
    let (mut output, input) = open(client, database, "connect").await?;
    stream.set_nodelay(true)?;
    let (mut reader, mut writer) = stream.into_split();
    tokio::spawn(async move {
        let mut buffer = vec![0; 64 << 10];
        while let Ok(length @ 1..) = reader.read(&mut buffer).await {
            if input
                .send(CommandInput { typed: buffer[..length].to_vec().into(), ..CommandInput::default() })
                .await
                .is_err()
            {
                break;
            }
        }
    });
    while let Some(message) = output.message().await.map_err(ClientError::from)? {
        if message.stream == "err" {
            return Err(Failure::other(escape(String::from_utf8_lossy(&message.text).trim())));
        }
        if message.exit_code.is_some() || writer.write_all(&message.text).await.is_err() {
            break;
        }
    }
    Ok(())
}
