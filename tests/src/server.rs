//! A web server that answers as a test wants it.

use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use bytes::Bytes;
use http::request::Parts;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use tokio::net::TcpListener;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::trouble::Result;

/// Answers every request with `answer` until the guard is dropped; says at which address.
pub(crate) fn serve<A>(ip: IpAddr, answer: A) -> Result<(SocketAddr, DropGuard)>
where
    A: Fn(&Parts, &Bytes) -> Response<Full<Bytes>> + Send + Sync + 'static,
{
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let listener = runtime.block_on(TcpListener::bind((ip, 0)))?;
    let address = listener.local_addr()?;
    let end = CancellationToken::new();
    let ends = end.clone().drop_guard();
    std::thread::spawn(move || {
        runtime.block_on(async {
            tokio::select! {
                () = end.cancelled() => {}
                () = accept(listener, Arc::new(answer)) => {}
            }
        });
    });
    Ok((address, ends))
}

async fn accept<A>(listener: TcpListener, answer: Arc<A>)
where
    A: Fn(&Parts, &Bytes) -> Response<Full<Bytes>> + Send + Sync + 'static,
{
    while let Ok((stream, _)) = listener.accept().await {
        let answer = Arc::clone(&answer);
        let answer = service_fn(move |request: Request<Incoming>| {
            let answer = Arc::clone(&answer);
            async move {
                let (head, body) = request.into_parts();
                let body = body.collect().await.map(http_body_util::Collected::to_bytes).unwrap_or_default();
                Ok::<_, Infallible>(answer(&head, &body))
            }
        });
        let serving =
            hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), answer);
        tokio::spawn(serving);
    }
}
