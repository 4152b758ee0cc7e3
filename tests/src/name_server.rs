//! A real name server that takes changes of its records: Debian's Knot.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use crate::machine::find;
use crate::node::free;
use crate::trouble::{Context, Result, Trouble};
use crate::wait;

/// The secret of the key `temps`, by which changes are signed.
pub const KEY: &str = "Q0FOQVJZLW9mLTMyLWJ5dGVzLWZvci1hLXRlc3QtISE=";
/// How long it may take to start.
const START: Duration = Duration::from_secs(20);

/// A name server for `example.com`; it ends when this is dropped.
#[derive(Debug)]
pub struct NameServer {
    /// Where it listens.
    pub address: SocketAddr,
    /// What it said.
    pub log: PathBuf,
    child: Child,
}

impl NameServer {
    /// Starts one at an address that the nodes reach.
    ///
    /// # Errors
    /// When it is not installed, or does not start.
    pub fn start(parent: &Path, ip: IpAddr) -> Result<Self> {
        let dir = parent.join("names");
        fs::create_dir_all(dir.join("db"))?;
        let [mut address] = free()?;
        address.set_ip(ip);
        let at = dir.display();
        let configuration = format!(
            r#"server:
    rundir: "{at}"
    listen: {ip}@{port}
database:
    storage: "{at}/db"
log:
  - target: stderr
    any: info
key:
  - id: temps
    algorithm: hmac-sha256
    secret: {KEY}
acl:
  - id: changes
    key: temps
    action: update
zone:
  - domain: example.com
    storage: "{at}"
    file: example.com.zone
    acl: changes
"#,
            ip = address.ip(),
            port = address.port(),
        );
        let zone =
            "$ORIGIN example.com.\n$TTL 1\n@ SOA ns hostmaster 1 60 60 60 1\n@ NS ns\nns A 127.0.0.1\n";
        fs::write(dir.join("knot.conf"), configuration)?;
        fs::write(dir.join("example.com.zone"), zone)?;
        let log = dir.join("log");
        let said = File::create(&log)?;
        let child = Command::new(find("knotd").unwrap_or_else(|| "knotd".into()))
            .arg("-c")
            .arg(dir.join("knot.conf"))
            .stdin(Stdio::null())
            .stdout(said.try_clone()?)
            .stderr(said)
            .spawn();
        let child = match child {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                return Err(Trouble::skip("knotd is not installed (Debian's package knot)"));
            }
            child => child.context("knotd")?,
        };
        let server = Self { address, log, child };
        wait::until("the name server to listen", START, || TcpStream::connect(address).is_ok())?;
        Ok(server)
    }

    /// The A and AAAA records of a name in its zone, such as `lb`.
    ///
    /// # Errors
    /// When it cannot be asked.
    pub fn addresses(&self, name: &str) -> Result<BTreeSet<IpAddr>> {
        let mut command = Command::new(find("knotc").unwrap_or_else(|| "knotc".into()));
        command.arg("-c").arg(self.log.with_file_name("knot.conf")).args(["zone-read", "example.com", name]);
        let records = String::from_utf8(command.output().context("knotc")?.stdout)?;
        Ok(records.lines().filter_map(|record| record.rsplit(' ').next()?.parse().ok()).collect())
    }
}

impl Drop for NameServer {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
