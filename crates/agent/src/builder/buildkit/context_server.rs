//! Serves the build context over HTTP for engines that use the containerd image store. On those engines,
//! BuildKit fetches the context once from a URL instead of reading it from the request body.

use std::convert::Infallible;
use std::io::{self, Read};
use std::net::Ipv4Addr;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use http_body_util::{BodyExt, Empty, StreamBody};
use hyper::body::Frame;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio_util::task::AbortOnDropHandle;

pub(super) type ChunkStream = BoxStream<'static, io::Result<Bytes>>;

/// Serves a build context until it is dropped.
pub(super) struct ContextServer {
    pub(super) url: String,
    _task: AbortOnDropHandle<()>,
}

/// Serves an archive once on the loopback interface, at an unguessable URL.
pub(super) async fn serve(chunks: ChunkStream) -> io::Result<ContextServer> {
    let mut secret = [0; 16];
    std::fs::File::open("/dev/urandom")?.read_exact(&mut secret)?;
    let path = format!("/{}/source.tar", hex::encode(secret));
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let url = format!("http://{}{path}", listener.local_addr()?);
    let chunks = Arc::new(Mutex::new(Some(chunks)));
    let task = tokio::spawn(async move {
        let mut connections = tokio::task::JoinSet::new();
        while let Ok((stream, _)) = listener.accept().await {
            let path = path.clone();
            let chunks = Arc::clone(&chunks);
            let service = service_fn(move |request: Request<hyper::body::Incoming>| {
                let path_matches = request.uri().path() == path;
                let body =
                    (path_matches && request.method() == Method::GET).then(|| chunks.lock().take()).flatten();
                async move {
                    let mut response = Response::new(match body {
                        Some(chunks) => {
                            StreamBody::new(chunks.map(|chunk| chunk.map(Frame::data))).boxed_unsync()
                        }
                        None => Empty::new().map_err(|never| match never {}).boxed_unsync(),
                    });
                    if !path_matches {
                        *response.status_mut() = StatusCode::NOT_FOUND;
                    }
                    Ok::<_, Infallible>(response)
                }
            });
            connections.spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
        }
    });
    Ok(ContextServer { url, _task: AbortOnDropHandle::new(task) })
}
