//! Sample application that the black-box tests deploy: a small HTTP server whose behaviour, including its
//! failures, is controlled by environment variables (see [`settings`]).
//!
//! The first argument selects the role: `web` (the default), `worker`, `migrate` (a one-off command) or
//! `check` (a health check command).
//!
//! The application knows nothing about the platform that runs it, apart from `PORT` and the names passed in
//! its environment.

mod gate;
mod handlers;
mod in_flight;
mod line_sender;
mod logger;
mod settings;
mod websocket;
mod worker;

use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::{TcpListener, TcpStream};
use tokio::signal::unix::{SignalKind, signal};

use crate::settings::{Settings, SigtermAction};
use handlers::App;
use logger::Logger;

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let settings = Settings::from_environment();
    let role = std::env::args().nth(1).unwrap_or_else(|| "web".to_owned());
    if role == "check" {
        std::process::exit(settings.check_exit_code);
    }
    let logger = Logger::open(&settings);
    logger.log(&format!("starting {} on port {}", settings.version, settings.port));
    if role == "migrate" {
        migrate(&settings, &logger).await;
    }
    if let Some(code) = settings.startup_exit_code {
        logger.log(&format!("configuration is broken, exiting with code {code}"));
        std::process::exit(code);
    }
    let _held = std::hint::black_box(vec![1_u8; settings.held_megabytes << 20]);
    let app = Arc::new(App::new(settings, logger));
    tokio::spawn(crash_after_delay(Arc::clone(&app)));
    tokio::spawn(leak_memory(Arc::clone(&app)));
    let result = match role.as_str() {
        "web" => serve(&app).await,
        "worker" => worker::run(&app).await,
        role => Err(io::Error::other(format!("unknown role {role}; expected web, worker, migrate or check"))),
    };
    if let Err(error) = result {
        app.logger.log(&format!("cannot serve: {error}"));
        std::process::exit(2);
    }
}

/// Simulates a database migration, then exits.
async fn migrate(settings: &Settings, logger: &Logger) -> ! {
    logger.log("migration started");
    gate::pass(settings, "command").await;
    tokio::time::sleep(settings.migrate_duration).await;
    let code = settings.migrate_exit_code;
    logger.log(&format!("migration exited with code {code}"));
    std::process::exit(code)
}

/// Exits with code 1 after `CRASH_AFTER_MS`.
async fn crash_after_delay(app: Arc<App>) {
    if let Some(delay) = app.settings.crash_after {
        tokio::time::sleep(delay).await;
        app.logger.log("simulated fault, crashing with code 1");
        std::process::exit(1);
    }
}

/// After `EAT_MEMORY_AFTER_MS`, allocates memory until the process is killed.
async fn leak_memory(app: Arc<App>) {
    let Some(delay) = app.settings.leak_memory_after else {
        return;
    };
    tokio::time::sleep(delay).await;
    app.logger.log("starting to leak memory");
    let mut allocations = Vec::new();
    loop {
        // Use nonzero bytes, because untouched pages consume no memory.
        allocations.push(vec![1_u8; 1 << 20]);
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

async fn serve(app: &Arc<App>) -> io::Result<()> {
    let mut sigterm = signal(SignalKind::terminate())?;
    let listener_app = Arc::clone(app);
    let accept_loop = async move {
        tokio::time::sleep(listener_app.settings.start_delay).await;
        let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, listener_app.settings.port)).await?;
        listener_app.logger.log("listening");
        loop {
            let (stream, _) = listener.accept().await?;
            tokio::spawn(handle_connection(Arc::clone(&listener_app), stream));
        }
    };
    let signal_app = Arc::clone(app);
    let signal_loop = async move {
        while sigterm.recv().await.is_some() {
            signal_app.record_sigterm();
            gate::pass(&signal_app.settings, "stop").await;
            match signal_app.settings.sigterm_action {
                SigtermAction::ExitNow => std::process::exit(0),
                SigtermAction::ExitAfter(delay) => {
                    tokio::time::sleep(delay).await;
                    signal_app.settings.last_words.lines().for_each(|line| signal_app.logger.log(line));
                    signal_app.logger.log("work finished, exiting with code 0");
                    std::process::exit(0);
                }
                SigtermAction::Ignore => signal_app.logger.log("ignoring SIGTERM"),
            }
        }
    };
    tokio::spawn(signal_loop);
    accept_loop.await
}

/// Serves one connection and closes it once it has been idle for `CLOSE_IDLE_MS`.
async fn handle_connection(app: Arc<App>, mut stream: TcpStream) {
    // Failing to set TCP_NODELAY only adds latency.
    let _ = stream.set_nodelay(true);
    if let Some(relay_addr) = &app.settings.relay_addr {
        match TcpStream::connect(relay_addr).await {
            // Either side may disconnect abruptly, so ignore errors.
            Ok(mut upstream) => drop(tokio::io::copy_bidirectional(&mut stream, &mut upstream).await),
            Err(error) => app.logger.log(&format!("cannot reach {relay_addr}: {error}")),
        }
        return;
    }
    let activity = Arc::new(in_flight::ConnectionActivity::default());
    let service = {
        let (app, activity) = (Arc::clone(&app), Arc::clone(&activity));
        service_fn(move |request| {
            let (app, guard) = (Arc::clone(&app), activity.begin_request());
            async move { Ok::<_, std::convert::Infallible>(app.handle(request, guard).await) }
        })
    };
    if app.settings.http2 {
        // Clients may disconnect abruptly, so ignore errors.
        let _ =
            http2::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(stream), service).await;
        return;
    }
    let connection = http1::Builder::new().serve_connection(TokioIo::new(stream), service).with_upgrades();
    tokio::pin!(connection);
    let idle_timeout = app.settings.idle_timeout.unwrap_or(Duration::MAX);
    loop {
        tokio::select! {
            // Clients may disconnect abruptly, so ignore errors.
            _ = connection.as_mut() => return,
            () = activity.wait_until_idle(idle_timeout) => connection.as_mut().graceful_shutdown(),
        }
    }
}
