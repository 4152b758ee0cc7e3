//! Mock applications that run a script for each connection and log every request they receive.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinHandle};

pub(crate) struct App {
    pub(crate) name: String,
    pub(crate) address: SocketAddr,
    log: Arc<RequestLog>,
    task: JoinHandle<()>,
    is_released: watch::Sender<bool>,
    /// Keeps other tests from getting the port after the listener has closed.
    _reservation: TcpSocket,
}

#[derive(Default)]
struct RequestLog {
    heads: Mutex<Vec<(Instant, RequestHead)>>,
    total_connections: AtomicUsize,
    open_connections: AtomicUsize,
}

/// A parsed request head with its raw text.
#[derive(Clone, Debug)]
pub(crate) struct RequestHead {
    pub(crate) raw: String,
    pub(crate) method: String,
    pub(crate) path: String,
}

impl RequestHead {
    pub(crate) fn header_values(&self, name: &str) -> Vec<String> {
        self.raw
            .split("\r\n")
            .skip(1)
            .filter_map(|line| line.split_once(':'))
            .filter(|(n, _)| n.trim().eq_ignore_ascii_case(name))
            .map(|(_, value)| value.trim().to_owned())
            .collect()
    }

    pub(crate) fn header(&self, name: &str) -> Option<String> {
        self.header_values(name).into_iter().next()
    }
}

pub(crate) struct AppConnection {
    pub(crate) stream: TcpStream,
    buffer: Vec<u8>,
    /// Trailer lines received after chunked bodies.
    pub(crate) trailers: Vec<String>,
    is_released: watch::Receiver<bool>,
    log: Arc<RequestLog>,
}

impl Drop for AppConnection {
    fn drop(&mut self) {
        self.log.open_connections.fetch_sub(1, Ordering::SeqCst);
    }
}

impl App {
    /// Starts an application that runs `script` for each accepted connection.
    pub(crate) async fn with_script<F, S>(name: &str, script: S) -> Self
    where
        F: Future<Output = ()> + Send + 'static,
        S: Fn(AppConnection) -> F + Send + 'static,
    {
        let reservation = reserve_port();
        let address = reservation.local_addr().unwrap();
        let listener = TcpListener::bind(address).await.unwrap();
        let (is_released, release_rx) = watch::channel(false);
        let log = Arc::new(RequestLog::default());
        let task_log = Arc::clone(&log);
        let task = tokio::spawn(async move {
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                stream.set_nodelay(true).unwrap();
                task_log.total_connections.fetch_add(1, Ordering::SeqCst);
                task_log.open_connections.fetch_add(1, Ordering::SeqCst);
                let log = Arc::clone(&task_log);
                tokio::spawn(script(AppConnection {
                    stream,
                    buffer: Vec::new(),
                    trailers: Vec::new(),
                    is_released: release_rx.clone(),
                    log,
                }));
            }
        });
        Self { name: name.to_owned(), address, log, task, is_released, _reservation: reservation }
    }

    /// Starts an application with the default behaviour of [`AppConnection::serve`].
    pub(crate) async fn start(name: &str) -> Self {
        let app_name = name.to_owned();
        Self::with_script(name, move |mut conn| {
            let app_name = app_name.clone();
            async move { while conn.serve(&app_name).await.is_some() {} }
        })
        .await
    }

    /// Lets current and future requests for `/hold` finish.
    pub(crate) fn release(&self) {
        self.is_released.send_replace(true);
    }

    /// Undoes [`Self::release`].
    pub(crate) fn hold(&self) {
        self.is_released.send_replace(false);
    }

    pub(crate) fn requests(&self) -> Vec<RequestHead> {
        self.log.heads.lock().iter().map(|(_, head)| head.clone()).collect()
    }

    pub(crate) fn request_count(&self) -> usize {
        self.log.heads.lock().len()
    }

    pub(crate) fn connection_count(&self) -> usize {
        self.log.total_connections.load(Ordering::SeqCst)
    }

    pub(crate) fn open_connections(&self) -> usize {
        self.log.open_connections.load(Ordering::SeqCst)
    }

    /// Returns a handle that can abort the task that accepts connections.
    pub(crate) fn accept_task(&self) -> AbortHandle {
        self.task.abort_handle()
    }

    /// Closes the listener, so that new connections are refused.
    pub(crate) async fn stop_listening(&self) {
        self.task.abort();
        super::wait_until("the application stops listening", || self.task.is_finished()).await;
    }
}

impl AppConnection {
    /// Reads and logs the next request head. Returns `None` if the connection closes.
    pub(crate) async fn read_head(&mut self) -> Option<RequestHead> {
        let head_len = loop {
            if let Some(pos) = self.buffer.windows(4).position(|window| window == b"\r\n\r\n") {
                break pos + 4;
            }
            self.fill_buffer().await?;
        };
        let raw_head = String::from_utf8_lossy(&self.buffer[..head_len]).into_owned();
        self.buffer.drain(..head_len);
        let mut parts = raw_head.split(' ');
        let (method, path) = (parts.next()?.to_owned(), parts.next()?.to_owned());
        let head = RequestHead { raw: raw_head, method, path };
        self.log.heads.lock().push((Instant::now(), head.clone()));
        Some(head)
    }

    /// Reads the whole body and appends any trailers to `trailers`.
    pub(crate) async fn read_body(&mut self, head: &RequestHead) -> Option<Vec<u8>> {
        if head.header("transfer-encoding").is_some() {
            let mut body = Vec::new();
            loop {
                let line = self.read_line().await?;
                let size = usize::from_str_radix(line.trim(), 16).unwrap();
                if size == 0 {
                    loop {
                        match self.read_line().await?.as_str() {
                            "\r\n" => return Some(body),
                            line => self.trailers.push(line.trim_end().to_owned()),
                        }
                    }
                }
                body.extend(self.read_bytes(size).await?);
                self.read_bytes(2).await?;
            }
        }
        let length = head.header("content-length").map_or(0, |n| n.parse().unwrap());
        self.read_bytes(length).await
    }

    pub(crate) async fn read_bytes(&mut self, n: usize) -> Option<Vec<u8>> {
        while self.buffer.len() < n {
            self.fill_buffer().await?;
        }
        Some(self.buffer.drain(..n).collect())
    }

    pub(crate) async fn read_line(&mut self) -> Option<String> {
        loop {
            if let Some(pos) = self.buffer.windows(2).position(|window| window == b"\r\n") {
                return Some(String::from_utf8(self.buffer.drain(..pos + 2).collect()).unwrap());
            }
            self.fill_buffer().await?;
        }
    }

    pub(crate) async fn fill_buffer(&mut self) -> Option<()> {
        self.buffer.reserve(64 * 1024);
        (self.stream.read_buf(&mut self.buffer).await.ok()? > 0).then_some(())
    }

    pub(crate) async fn send(&mut self, text: &str) -> Option<()> {
        self.stream.write_all(text.as_bytes()).await.ok()
    }

    pub(crate) async fn respond(&mut self, status: &str, body: &str) -> Option<()> {
        let length = body.len();
        self.send(&format!("HTTP/1.1 {status}\r\nContent-Length: {length}\r\n\r\n{body}")).await
    }

    /// Waits for [`App::release`]. Returns `None` if the application is dropped first.
    pub(crate) async fn wait_for_release(&mut self) -> Option<()> {
        self.is_released.wait_for(|is_released| *is_released).await.ok().map(drop)
    }

    /// Closes the connection with a TCP reset.
    pub(crate) fn reset(self) {
        set_zero_linger(&self.stream);
    }

    /// Serves one request. An upgrade request becomes an echo tunnel, `/slow?MS` responds after a delay,
    /// `/hold` after [`App::release`], `/head` returns the raw request head and `/fail` returns a 500. Any other
    /// request gets the length of its body, or the application's name if it has no body.
    pub(crate) async fn serve(&mut self, name: &str) -> Option<()> {
        let head = self.read_head().await?;
        if let Some(protocol) = head.header("upgrade") {
            self.send(&format!(
                "HTTP/1.1 101 x\r\nConnection: upgrade\r\nUpgrade: {protocol}\r\n\r\nhello {name}\n"
            ))
            .await?;
            loop {
                let data = std::mem::take(&mut self.buffer);
                self.stream.write_all(&data).await.ok()?;
                self.fill_buffer().await?;
            }
        }
        let body = self.read_body(&head).await?;
        if let Some(ms) = head.path.strip_prefix("/slow?") {
            tokio::time::sleep(Duration::from_millis(ms.parse().unwrap())).await;
        }
        if head.path == "/hold" {
            self.wait_for_release().await?;
        }
        match head.path.as_str() {
            "/head" => self.respond("200 OK", &head.raw).await,
            "/fail" => self.respond("500 Oops", "").await,
            _ if head.method == "HEAD" => self.send("HTTP/1.1 200 OK\r\nContent-Length: 7\r\n\r\n").await,
            _ if !body.is_empty() => self.respond("200 OK", &body.len().to_string()).await,
            _ => self.respond("200 OK", name).await,
        }
    }
}

/// Binds a port without listening. A listener can still bind it by its number, but the kernel assigns it
/// to no other socket.
pub(crate) fn reserve_port() -> TcpSocket {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_reuseaddr(true).unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    socket
}

fn set_zero_linger(stream: &TcpStream) {
    // Closing with a linger time of zero sends a reset.
    socket2::SockRef::from(stream).set_linger(Some(Duration::ZERO)).unwrap();
}
