//! A real caching resolver on loopback (Debian's Unbound), like those that ACME servers use.

use std::fs::{self, File};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use crate::cluster::node::free_addresses;
use crate::error::{Context, Result, TestError};
use crate::machine::find_program;
use crate::wait;

const START_TIMEOUT: Duration = Duration::from_secs(20);

/// A resolver that is killed on drop.
#[derive(Debug)]
pub struct Resolver {
    pub address: SocketAddr,
    child: Child,
}

impl Resolver {
    /// Starts a resolver that knows only `zones`, each with its name server, and refuses all other names. Skips
    /// the test if Unbound is not installed.
    pub fn start(parent: &Path, zones: &[(&str, SocketAddr)]) -> Result<Self> {
        let program = find_program("unbound")
            .ok_or_else(|| TestError::new("unbound is not installed (Debian's package unbound)"))?;
        let dir = parent.join("resolver");
        fs::create_dir_all(&dir)?;
        let [address] = free_addresses()?;
        let mut configuration = format!(
            r#"server:
    interface: {}@{}
    directory: "{}"
    username: ""
    chroot: ""
    pidfile: ""
    use-syslog: no
    module-config: "iterator"
    do-not-query-localhost: no
    local-zone: "." refuse
"#,
            address.ip(),
            address.port(),
            dir.display(),
        );
        for (zone, server) in zones {
            configuration += &format!(
                "server:\n    local-zone: \"{zone}\" transparent\nstub-zone:\n    name: \"{zone}\"\n    stub-addr: {}@{}\n",
                server.ip(),
                server.port(),
            );
        }
        fs::write(dir.join("unbound.conf"), configuration)?;
        let log = File::create(dir.join("log"))?;
        let mut command = Command::new(program);
        command.args(["-d", "-c"]).arg(dir.join("unbound.conf"));
        let child =
            command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn().context("unbound")?;
        let resolver = Self { address, child };
        wait::until("the resolver to listen", START_TIMEOUT, || TcpStream::connect(address).is_ok())?;
        Ok(resolver)
    }
}

impl Drop for Resolver {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
