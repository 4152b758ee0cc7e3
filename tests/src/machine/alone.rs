//! A network that nothing else on this machine changes.

use std::ffi::OsStr;
use std::io;
use std::net::SocketAddr;
use std::process::Command;
use std::thread;

use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Runtime};

use super::net::{self, inside};
use super::run;
use crate::trouble::{Context, Result, Trouble};

/// A network namespace with nothing but a loopback, and what is passed on from there. Dropping it takes both away.
#[derive(Debug)]
pub struct Alone {
    namespace: String,
    passing: Runtime,
}

impl Alone {
    /// Makes one.
    ///
    /// # Errors
    /// When it may not be made.
    pub fn new() -> Result<Self> {
        let passing = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let made = Self { namespace: net::name('n'), passing };
        run("ip", &["netns", "add", &made.namespace])?;
        run("ip", &["-n", &made.namespace, "link", "set", "lo", "up"])?;
        Ok(made)
    }

    /// A command that runs there.
    #[must_use]
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        inside(&self.namespace, program)
    }

    /// What takes a thread there: its sockets from then on are of that network.
    ///
    /// # Errors
    /// When it is gone.
    pub fn door(&self) -> Result<impl Fn() -> io::Result<()> + Send + Sync + 'static> {
        net::door(&self.namespace)
    }

    /// Whoever connects to this address there reaches who listens at it here.
    ///
    /// # Errors
    /// When the address is taken there.
    pub fn pass(&self, address: SocketAddr) -> Result {
        let enter = self.door()?;
        let listening = thread::spawn(move || enter().and_then(|()| std::net::TcpListener::bind(address)));
        let listener = listening.join().map_err(|_| Trouble::new("it panicked"))?.context(address)?;
        listener.set_nonblocking(true)?;
        let _inside = self.passing.enter();
        let listener = TcpListener::from_std(listener)?;
        self.passing.spawn(async move {
            while let Ok((mut from, _)) = listener.accept().await {
                tokio::spawn(async move {
                    // Whoever is not there, or goes, is seen as a connection that ends.
                    let mut to = TcpStream::connect(address).await?;
                    tokio::io::copy_bidirectional(&mut from, &mut to).await
                });
            }
        });
        Ok(())
    }
}

impl Drop for Alone {
    fn drop(&mut self) {
        // What stays is cleared away by the next run.
        let _ = net::remove_namespace(&self.namespace);
    }
}
