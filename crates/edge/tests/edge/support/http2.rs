//! Test applications and clients for plaintext HTTP/2 ("prior knowledge", without an upgrade).

use std::net::SocketAddr;

use bytes::Bytes;
use h2::server::SendResponse;
use h2::{RecvStream, SendStream, client, server};
use http::{HeaderMap, Request, Response};
use temps_core::routing::table::{Protocol, Target};
use tokio::net::{TcpSocket, TcpStream};

use super::{App, target, with_timeout};

/// Starts an HTTP/2 application that runs `script` for each request and allows `max_streams` concurrent
/// streams per connection.
pub(crate) async fn start_app<F, S>(name: &str, max_streams: u32, script: S) -> App
where
    F: Future<Output = ()> + Send + 'static,
    S: Fn(Request<RecvStream>, SendResponse<Bytes>) -> F + Clone + Send + Sync + 'static,
{
    App::with_script(name, move |mut conn| {
        let script = script.clone();
        async move {
            let mut builder = server::Builder::new();
            builder.max_concurrent_streams(max_streams);
            let Ok(mut connection) = builder.handshake(&mut conn.stream).await else { return };
            while let Some(Ok((request, respond))) = connection.accept().await {
                tokio::spawn(script(request, respond));
            }
        }
    })
    .await
}

/// Returns the routing table target for an HTTP/2 application.
pub(crate) fn http2_target(instance: u64, release: u64, app: &App) -> Target {
    Target { protocol: Protocol::Http2, ..target(instance, release, app) }
}

/// Connects a plaintext HTTP/2 client.
pub(crate) async fn connect(address: SocketAddr) -> client::SendRequest<Bytes> {
    handshake(TcpStream::connect(address).await.unwrap()).await
}

/// Connects from the loopback address that ends in `n`.
pub(crate) async fn connect_from(n: u8, address: SocketAddr) -> client::SendRequest<Bytes> {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(SocketAddr::from(([127, 0, 0, n], 0))).unwrap();
    handshake(socket.connect(address).await.unwrap()).await
}

async fn handshake(stream: TcpStream) -> client::SendRequest<Bytes> {
    stream.set_nodelay(true).unwrap();
    let (sender, connection) = client::handshake(stream).await.unwrap();
    tokio::spawn(connection);
    sender.ready().await.unwrap()
}

/// Reads the next chunk of a body. Returns `None` at the end of the body.
pub(crate) async fn read_chunk(body: &mut RecvStream) -> Option<String> {
    let bytes = with_timeout("reading a body chunk", body.data()).await?.unwrap();
    body.flow_control().release_capacity(bytes.len()).unwrap();
    Some(String::from_utf8(bytes.to_vec()).unwrap())
}

pub(crate) async fn read_body_text(body: &mut RecvStream) -> String {
    let mut content = String::new();
    while let Some(chunk) = read_chunk(body).await {
        content.push_str(&chunk);
    }
    content
}

/// Reads the trailers as `name: value` lines.
pub(crate) async fn read_trailers(body: &mut RecvStream) -> Vec<String> {
    let trailers = with_timeout("trailers", body.trailers()).await.unwrap().unwrap_or_default();
    header_lines(&trailers)
}

pub(crate) fn header_lines(headers: &HeaderMap) -> Vec<String> {
    headers.iter().map(|(name, value)| format!("{name}: {}", value.to_str().unwrap())).collect()
}

/// Sends a 200 response with `text` as its body.
pub(crate) fn send_text(mut respond: SendResponse<Bytes>, text: &str) {
    if let Ok(mut body) = respond.send_response(Response::new(()), false) {
        let _ = body.send_data(Bytes::copy_from_slice(text.as_bytes()), true);
    }
}

/// Sends one chunk and leaves the stream open.
pub(crate) fn send_chunk(body: &mut SendStream<Bytes>, chunk: &str) {
    body.send_data(Bytes::copy_from_slice(chunk.as_bytes()), false).unwrap();
}
