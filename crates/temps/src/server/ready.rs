//! Notifies the service manager when the node is ready (systemd's `Type=notify`), so that a rolling start or
//! upgrade knows when to move on to the next node. Afterwards, sends regular pings to the service manager's
//! watchdog.

use std::ffi::OsStr;
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use temps_ledger::Ledger;
use tracing::warn;

const NOTIFY_SOCKET_VAR: &str = "NOTIFY_SOCKET";

/// Returns whether a service manager started this process and expects a notification.
pub(super) fn is_notification_expected() -> bool {
    std::env::var_os(NOTIFY_SOCKET_VAR).is_some()
}

/// Sends the readiness notification, if a service manager expects one.
pub(super) fn notify_ready() {
    notify("READY=1");
}

/// Pings the service manager's watchdog. The pings stop if the async runtime hangs or the cluster state stays
/// locked. The service manager then restarts the server.
pub(super) async fn feed_watchdog(ledger: impl Ledger) {
    let Some(timeout) = std::env::var("WATCHDOG_USEC").ok().and_then(|text| text.parse().ok()) else {
        return;
    };
    loop {
        drop(ledger.state());
        notify("WATCHDOG=1");
        tokio::time::sleep(Duration::from_micros(timeout) / 10).await;
    }
}

fn notify(message: &str) {
    let Some(socket) = std::env::var_os(NOTIFY_SOCKET_VAR) else { return };
    if let Err(error) = send(&socket, message) {
        warn!(?socket, %error, message, "cannot notify the service manager");
    }
}

fn send(socket: &OsStr, message: &str) -> io::Result<()> {
    // A leading `@` denotes a socket in the abstract namespace.
    let address = match socket.as_bytes() {
        [b'@', name @ ..] => SocketAddr::from_abstract_name(name)?,
        _ => SocketAddr::from_pathname(socket)?,
    };
    UnixDatagram::unbound()?.send_to_addr(message.as_bytes(), &address)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::linux::net::SocketAddrExt;
    use std::os::unix::net::{SocketAddr, UnixDatagram};

    use super::send;

    #[test]
    fn notifies_path_and_abstract_sockets() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("notify");
        let name = format!("temps-ready-{}", std::process::id());
        let receive = |socket: UnixDatagram| {
            let mut buf = [0; 16];
            let length = socket.recv(&mut buf).unwrap();
            String::from_utf8_lossy(&buf[..length]).into_owned()
        };
        let path_socket = UnixDatagram::bind(&file).unwrap();
        let abstract_socket =
            UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()).unwrap();
        send(file.as_os_str(), "READY=1").unwrap();
        send(format!("@{name}").as_ref(), "READY=1").unwrap();
        assert_eq!([receive(path_socket), receive(abstract_socket)], ["READY=1", "READY=1"]);
        assert!(send("/nowhere/notify".as_ref(), "READY=1").is_err());
    }
}
