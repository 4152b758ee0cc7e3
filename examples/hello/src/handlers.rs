//! HTTP request handlers.

use std::convert::Infallible;
use std::io::Write;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::stream;
use http::header::{self, HeaderName, HeaderValue};
use http::{HeaderMap, Method, Request, Response, StatusCode};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use tokio::sync::Semaphore;

use crate::in_flight::{BodyError, GuardedBody, RequestGuard};
use crate::line_sender::LineSender;
use crate::logger::Logger;
use crate::settings::Settings;
use crate::{gate, websocket};

#[derive(Debug)]
pub(crate) struct App {
    pub(crate) settings: Settings,
    pub(crate) logger: Logger,
    side_effect_sender: Option<LineSender>,
    threads: Semaphore,
    started_at: Instant,
    health_check_count: AtomicU64,
    error_injection_counter: AtomicU64,
    reset_injection_counter: AtomicU64,
    in_flight: Arc<AtomicU64>,
    passed_health_gate: AtomicBool,
    received_sigterm: AtomicBool,
}

impl App {
    pub(crate) fn new(settings: Settings, logger: Logger) -> Self {
        Self {
            side_effect_sender: settings.side_effect_addr.map(LineSender::new),
            threads: Semaphore::new(settings.thread_count),
            settings,
            logger,
            started_at: Instant::now(),
            health_check_count: AtomicU64::new(0),
            error_injection_counter: AtomicU64::new(0),
            reset_injection_counter: AtomicU64::new(0),
            in_flight: Arc::default(),
            passed_health_gate: AtomicBool::new(false),
            received_sigterm: AtomicBool::new(false),
        }
    }

    /// Records that SIGTERM was received.
    pub(crate) fn record_sigterm(&self) {
        self.received_sigterm.store(true, Ordering::SeqCst);
        let in_flight = self.in_flight.load(Ordering::SeqCst);
        self.logger.log(&format!("SIGTERM with {in_flight} requests in flight"));
    }

    /// Handles one request. `guard` is held until the response body is sent or dropped.
    pub(crate) async fn handle(
        &self,
        request: Request<Incoming>,
        mut guard: RequestGuard,
    ) -> Response<GuardedBody> {
        let path = request.uri().path().to_owned();
        let is_health_check = path == "/up";
        if !is_health_check {
            self.in_flight.fetch_add(1, Ordering::SeqCst);
            guard.counters.push(Arc::clone(&self.in_flight));
            if self.received_sigterm.load(Ordering::SeqCst) {
                self.logger.log(&format!("LATE {} {}", request.method(), request.uri()));
            }
        }
        let _thread = self.threads.acquire().await;
        if !is_health_check {
            tokio::time::sleep(self.settings.response_delay).await;
        }
        let mut response = match (request.method(), path.as_str()) {
            (_, "/up") => self.serve_health_check(request.headers()).await,
            (_, "/") if !self.is_healthy() => self.serve_health_check(request.headers()).await,
            _ if should_inject_fault(&self.reset_injection_counter, self.settings.reset_percent) => {
                aborted_response()
            }
            _ if should_inject_fault(&self.error_injection_counter, self.settings.error_percent) => {
                text_response(StatusCode::INTERNAL_SERVER_ERROR, "injected error".to_owned())
            }
            (&Method::GET, "/ws") => {
                let response = websocket::upgrade(request, self.settings.version.clone(), guard);
                return self.add_identity_headers(response);
            }
            (_, path) => self.serve_page(path, request).await,
        };
        response.body_mut().guard = Some(guard);
        self.add_identity_headers(response)
    }

    async fn serve_page(&self, path: &str, request: Request<Incoming>) -> Response<GuardedBody> {
        let settings = &self.settings;
        if let Some(site_dir) = &settings.site_dir {
            return serve_static_file(site_dir, path);
        }
        match (request.method(), path) {
            (&Method::GET, "/") => text_response(
                StatusCode::OK,
                format!("hello from {} ({} on {})", settings.version, settings.instance, settings.node),
            ),
            (&Method::GET | &Method::POST, "/slow") => {
                let delay_ms = query_param(&request, "ms").unwrap_or(2_000);
                tokio::time::sleep(Duration::from_millis(delay_ms)).await;
                text_response(StatusCode::OK, format!("slept {delay_ms} ms in {}", settings.version))
            }
            (&Method::GET, "/held") => {
                gate::pass(settings, "request").await;
                text_response(StatusCode::OK, "released".to_owned())
            }
            (&Method::GET, "/bytes") => {
                let n = query_param(&request, "n").unwrap_or(102_400).min(1 << 30);
                bytes_response(Bytes::from_iter((0..n).map(pattern_byte)))
            }
            (&Method::GET, "/sse") => event_stream(settings.version.clone(), query_param(&request, "events")),
            (&Method::GET, "/env") => json_response(&std::env::vars_os().map(env_entry).collect()),
            (_, "/headers") => json_response(&request.headers().iter().map(header_entry).collect()),
            (&Method::POST, "/echo") => {
                response_with_body(request.into_body().map_err(Into::into).boxed_unsync())
            }
            (&Method::POST, "/count") => self.record_side_effect(request.headers()),
            (&Method::POST, "/checkout") => {
                self.check_out(query_param(&request, "country").unwrap_or_default())
            }
            (&Method::GET, "/file") => self.read_file(),
            (&Method::POST, "/file") => self.append_to_file(request.into_body()).await,
            (&Method::POST, "/flood") => flood_log(query_param(&request, "mb").unwrap_or(1).min(1_000)),
            _ => text_response(StatusCode::NOT_FOUND, "no such page".to_owned()),
        }
    }

    fn check_out(&self, country: u64) -> Response<GuardedBody> {
        if self.settings.broken_country != Some(country) {
            return text_response(StatusCode::OK, "thank you".to_owned());
        }
        let traceback =
            "Traceback (most recent call last):\n  File \"taxes.py\", line 7, in rate\nKeyError: 'country'\n";
        let _ = std::io::stderr().write_all(traceback.as_bytes());
        text_response(StatusCode::INTERNAL_SERVER_ERROR, "sorry".to_owned())
    }

    fn is_healthy(&self) -> bool {
        self.settings.health_status == StatusCode::OK && self.started_at.elapsed() >= self.settings.warm_up
    }

    async fn serve_health_check(&self, headers: &HeaderMap) -> Response<GuardedBody> {
        let settings = &self.settings;
        if !self.passed_health_gate.load(Ordering::SeqCst) {
            gate::pass(settings, "health").await;
            self.passed_health_gate.store(true, Ordering::SeqCst);
        }
        let check_number = self.health_check_count.fetch_add(1, Ordering::SeqCst);
        if let (0, Some(delay)) = (check_number, settings.first_check_delay) {
            tokio::time::sleep(delay).await;
        }
        if let Some(expected_host) = &settings.expected_health_host {
            let host = headers.get(header::HOST).and_then(|h| h.to_str().ok()).unwrap_or_default();
            if !host.eq_ignore_ascii_case(expected_host) {
                return text_response(StatusCode::BAD_REQUEST, format!("unexpected host: {host}"));
            }
        }
        if self.started_at.elapsed() < settings.warm_up {
            return text_response(StatusCode::SERVICE_UNAVAILABLE, "warming up".to_owned());
        }
        let status = settings.health_status;
        let mut response = match status.as_u16() {
            204 | 304 => bytes_response(Bytes::new()),
            _ => {
                let default_body = || format!("health of {}: {status}", settings.version);
                text_response(status, settings.health_body.clone().unwrap_or_else(default_body))
            }
        };
        *response.status_mut() = status;
        if let Some(location) =
            settings.redirect_location.as_ref().and_then(|l| HeaderValue::try_from(l).ok())
        {
            response.headers_mut().insert(header::LOCATION, location);
        }
        response
    }

    /// Sends the request's ID to the `COUNT_TO` address, so that tests can count side effects.
    fn record_side_effect(&self, headers: &HeaderMap) -> Response<GuardedBody> {
        let id = headers.get("x-number").and_then(|id| id.to_str().ok()).unwrap_or("-");
        match self.side_effect_sender.as_ref().map(|effect_sender| effect_sender.send(id)) {
            Some(Ok(())) => text_response(StatusCode::OK, id.to_owned()),
            Some(Err(error)) => text_response(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
            None => text_response(StatusCode::NOT_FOUND, "COUNT_TO is not set".to_owned()),
        }
    }

    fn read_file(&self) -> Response<GuardedBody> {
        let Some(path) = &self.settings.file else {
            return text_response(StatusCode::NOT_FOUND, "FILE is not set".to_owned());
        };
        match std::fs::read(path) {
            Ok(content) => bytes_response(Bytes::from(content)),
            Err(error) => text_response(StatusCode::NOT_FOUND, error.to_string()),
        }
    }

    async fn append_to_file(&self, body: Incoming) -> Response<GuardedBody> {
        let Some(path) = &self.settings.file else {
            return text_response(StatusCode::NOT_FOUND, "FILE is not set".to_owned());
        };
        let content = match body.collect().await {
            Ok(body) => body.to_bytes(),
            Err(error) => return text_response(StatusCode::BAD_REQUEST, error.to_string()),
        };
        let file = std::fs::OpenOptions::new().append(true).create(true).open(path);
        let result = file.and_then(|mut file| {
            file.write_all(&content)?;
            file.sync_all()
        });
        match result {
            Ok(()) => text_response(StatusCode::OK, String::new()),
            Err(error) => text_response(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
        }
    }

    /// Adds headers that identify the responding instance.
    fn add_identity_headers(&self, mut response: Response<GuardedBody>) -> Response<GuardedBody> {
        let entries = [
            ("x-version", self.settings.version.clone()),
            ("x-instance", self.settings.instance.clone()),
            ("x-node", self.settings.node.clone()),
            ("x-project", self.settings.project.clone()),
            ("x-build", self.settings.build_id.clone()),
            ("x-pid", std::process::id().to_string()),
        ];
        for (name, value) in entries {
            if let Ok(value) = HeaderValue::try_from(value) {
                response.headers_mut().insert(HeaderName::from_static(name), value);
            }
        }
        response
    }
}

fn serve_static_file(site: &Path, path: &str) -> Response<GuardedBody> {
    let name = if path == "/" { "index.html" } else { path.trim_start_matches('/') };
    let Some(content) = std::fs::read(site.join(name)).ok().filter(|_| !name.contains("..")) else {
        return text_response(StatusCode::NOT_FOUND, "no such file".to_owned());
    };
    let content_type = if name.ends_with(".html") { "text/html" } else { "text/javascript" };
    let cache_control = if name.contains("private-") { "private" } else { "no-cache" };
    let mut response = bytes_response(Bytes::from(content));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static(cache_control));
    response
}

/// Builds a plain text response.
pub(crate) fn text_response(status: StatusCode, text: String) -> Response<GuardedBody> {
    let mut response = bytes_response(Bytes::from(text));
    *response.status_mut() = status;
    response
}

fn response_with_body(inner: UnsyncBoxBody<Bytes, BodyError>) -> Response<GuardedBody> {
    Response::new(GuardedBody { inner, guard: None })
}

fn bytes_response(body: Bytes) -> Response<GuardedBody> {
    response_with_body(Full::new(body).map_err(infallible_to_error).boxed_unsync())
}

fn json_response(entries: &serde_json::Map<String, serde_json::Value>) -> Response<GuardedBody> {
    // Serializing a map of strings cannot fail.
    let mut response = bytes_response(Bytes::from(serde_json::to_vec(entries).unwrap_or_default()));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

/// Increments `counter` and returns true for `percent` percent of the calls, evenly spaced.
fn should_inject_fault(counter: &AtomicU64, percent: u64) -> bool {
    let n = counter.fetch_add(1, Ordering::SeqCst);
    (n * percent) / 100 != ((n + 1) * percent) / 100
}

/// Builds a response whose body fails midway.
fn aborted_response() -> Response<GuardedBody> {
    let parts = [Ok(Frame::data(Bytes::from_static(b"half of"))), Err("injected reset".into())];
    response_with_body(StreamBody::new(stream::iter(parts)).boxed_unsync())
}

/// Streams one event immediately and then one per second, until it has sent `count` or the client disconnects.
fn event_stream(version: String, count: Option<u64>) -> Response<GuardedBody> {
    let events = stream::unfold(0_u64, move |n| {
        let event = format!("id: {n}\ndata: {version}\n\n");
        async move {
            if Some(n) == count {
                return None;
            }
            if n > 0 {
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
            Some((Ok(Frame::data(Bytes::from(event))), n + 1))
        }
    });
    let mut response = response_with_body(StreamBody::new(events).boxed_unsync());
    let content_type = HeaderValue::from_static("text/event-stream; charset=utf-8");
    response.headers_mut().insert(header::CONTENT_TYPE, content_type);
    response
}

/// Writes `mb` MiB to the log.
fn flood_log(mb: u64) -> Response<GuardedBody> {
    let line = format!("{}\n", "flood ".repeat(170));
    let lines = (mb << 20) / u64::try_from(line.len()).unwrap_or(1_024);
    for _ in 0..lines {
        if let Err(error) = std::io::stderr().write_all(line.as_bytes()) {
            return text_response(StatusCode::INTERNAL_SERVER_ERROR, error.to_string());
        }
    }
    text_response(StatusCode::OK, format!("{lines} lines"))
}

/// Returns the byte at offset `n` of the `/bytes` response.
fn pattern_byte(n: u64) -> u8 {
    b'a' + (n % 26) as u8
}

fn query_param(request: &Request<Incoming>, name: &str) -> Option<u64> {
    let pairs = request.uri().query()?.split('&').filter_map(|pair| pair.split_once('='));
    pairs.into_iter().find(|(key, _)| *key == name)?.1.parse().ok()
}

fn env_entry((name, value): (std::ffi::OsString, std::ffi::OsString)) -> (String, serde_json::Value) {
    (name.to_string_lossy().into_owned(), value.to_string_lossy().into_owned().into())
}

fn header_entry((name, value): (&HeaderName, &HeaderValue)) -> (String, serde_json::Value) {
    (name.to_string(), String::from_utf8_lossy(value.as_bytes()).into_owned().into())
}

fn infallible_to_error(never: Infallible) -> BodyError {
    match never {}
}
