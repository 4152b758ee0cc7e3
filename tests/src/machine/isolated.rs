//! An isolated network that nothing else on the host can change.

use std::ffi::OsStr;
use std::io;
use std::net::SocketAddr;
use std::process::Command;
use std::thread;

use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Runtime};

use super::net::{self, command_in_namespace};
use super::run;
use crate::error::{Context, Result, TestError};

/// A network namespace with only a loopback interface, plus port forwarding to the host. Both are removed on
/// drop.
#[derive(Debug)]
pub struct IsolatedNetwork {
    namespace: String,
    runtime: Runtime,
}

impl IsolatedNetwork {
    pub fn new() -> Result<Self> {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let network = Self { namespace: net::unique_name('n'), runtime };
        run("ip", &["netns", "add", &network.namespace])?;
        run("ip", &["-n", &network.namespace, "link", "set", "lo", "up"])?;
        Ok(network)
    }

    /// Returns a command that runs in this network.
    #[must_use]
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        command_in_namespace(&self.namespace, program)
    }

    /// Returns a function that moves the calling thread into this network. Sockets that the thread opens
    /// afterwards belong to this network.
    pub fn enter_namespace_fn(&self) -> Result<impl Fn() -> io::Result<()> + Send + Sync + 'static> {
        net::enter_namespace_fn(&self.namespace)
    }

    /// Forwards connections to `address` in this network to the same address on the host. Fails if the
    /// address is in use in this network.
    pub fn forward(&self, address: SocketAddr) -> Result {
        if !address.ip().is_loopback() {
            run(
                "ip",
                &["-n", &self.namespace, "address", "replace", &address.ip().to_string(), "dev", "lo"],
            )?;
        }
        let enter_namespace = self.enter_namespace_fn()?;
        let bind_thread =
            thread::spawn(move || enter_namespace().and_then(|()| std::net::TcpListener::bind(address)));
        let listener =
            bind_thread.join().map_err(|_| TestError::new("the bind thread panicked"))?.context(address)?;
        listener.set_nonblocking(true)?;
        let _guard = self.runtime.enter();
        let listener = TcpListener::from_std(listener)?;
        self.runtime.spawn(async move {
            while let Ok((mut client, _)) = listener.accept().await {
                tokio::spawn(async move {
                    // On any error, the client sees its connection close.
                    let mut upstream = TcpStream::connect(address).await?;
                    tokio::io::copy_bidirectional(&mut client, &mut upstream).await
                });
            }
        });
        Ok(())
    }
}

impl Drop for IsolatedNetwork {
    fn drop(&mut self) {
        // If this fails, the next run removes the namespace.
        let _ = net::remove_namespace(&self.namespace);
    }
}
