//! Lets a test hold the application at a point of its life, such as its first health check.

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::settings::Settings;

/// Reports `point` to the address in `GATE`, and waits until the other side closes the connection.
pub(crate) async fn pass(settings: &Settings, point: &str) {
    let line = format!("{} {point} {}\n", settings.version, settings.instance);
    if let Some(address) = settings.gate_addr
        && let Ok(mut stream) = TcpStream::connect(address).await
        && stream.write_all(line.as_bytes()).await.is_ok()
    {
        let _ = stream.read_u8().await;
    }
}
