//! A reverse proxy in front of Gitea, which responds with 502 on demand or while Gitea is down.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::error::Result;

const BAD_GATEWAY: &[u8] = b"HTTP/1.1 502 Bad Gateway\r\ncontent-length: 0\r\nconnection: close\r\n\r\n";

/// A proxy that runs until dropped.
#[derive(Debug)]
pub struct Proxy {
    pub address: SocketAddr,
    /// Set this to fail the next request that sets a commit status. That request clears it.
    pub fails_next_status: Arc<AtomicBool>,
    _shutdown: DropGuard,
}

impl Proxy {
    pub(super) fn start(ip: IpAddr, upstream: SocketAddr) -> Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let listener = runtime.block_on(TcpListener::bind((ip, 0)))?;
        let (shutdown, fails_next_status) = (CancellationToken::new(), Arc::new(AtomicBool::new(false)));
        let proxy = Self {
            address: listener.local_addr()?,
            fails_next_status: Arc::clone(&fails_next_status),
            _shutdown: shutdown.clone().drop_guard(),
        };
        let accept_loop = async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(relay(client, upstream, Arc::clone(&fails_next_status)));
            }
        };
        std::thread::spawn(move || runtime.block_on(shutdown.run_until_cancelled(accept_loop)));
        Ok(proxy)
    }
}

/// Relays one connection. Only its first request is inspected.
async fn relay(
    client: TcpStream,
    upstream: SocketAddr,
    fails_next_status: Arc<AtomicBool>,
) -> io::Result<()> {
    let (mut client, mut request_line) = (BufReader::new(client), String::new());
    client.read_line(&mut request_line).await?;
    let is_status = request_line.starts_with("POST ") && request_line.contains("/statuses/");
    let must_fail = is_status && fails_next_status.swap(false, Ordering::SeqCst);
    if !must_fail && let Ok(mut server) = TcpStream::connect(upstream).await {
        server.write_all(request_line.as_bytes()).await?;
        return tokio::io::copy_bidirectional(&mut client, &mut server).await.map(drop);
    }
    client.write_all(BAD_GATEWAY).await?;
    // Closing a socket with unread data would reset the connection.
    tokio::io::copy(&mut client, &mut tokio::io::sink()).await.map(drop)
}
