//! A real name server (Debian's Knot) that accepts dynamic updates.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use crate::cluster::node::free_addresses;
use crate::error::{Context, Result, TestError};
use crate::machine::find_program;
use crate::wait;

/// Secret of the TSIG key `temps`, which signs updates.
pub const TSIG_SECRET: &str = "Q0FOQVJZLW9mLTMyLWJ5dGVzLWZvci1hLXRlc3QtISE=";
const START_TIMEOUT: Duration = Duration::from_secs(20);

/// A name server that is killed on drop. It has one zone, `example.com` by default.
#[derive(Debug)]
pub struct NameServer {
    pub address: SocketAddr,
    /// Path of the server's log.
    pub log_path: PathBuf,
    child: Child,
}

impl NameServer {
    /// Starts a name server on `ip`, which the nodes must be able to reach. Fails if Knot is not
    /// installed.
    pub fn start(parent: &Path, ip: IpAddr) -> Result<Self> {
        Self::start_with_records(&parent.join("names"), ip, "example.com", "")
    }

    /// Like [`NameServer::start`], with its files in `dir`. The zone `domain` gets `records`, in the form of a zone file.
    pub fn start_with_records(dir: &Path, ip: IpAddr, domain: &str, records: &str) -> Result<Self> {
        fs::create_dir_all(dir.join("db"))?;
        let [mut address] = free_addresses()?;
        address.set_ip(ip);
        let dir_path = dir.display();
        let configuration = format!(
            r#"server:
    rundir: "{dir_path}"
    listen: {ip}@{port}
database:
    storage: "{dir_path}/db"
log:
  - target: stderr
    any: info
key:
  - id: temps
    algorithm: hmac-sha256
    secret: {TSIG_SECRET}
acl:
  - id: changes
    key: temps
    action: update
zone:
  - domain: {domain}
    storage: "{dir_path}"
    file: records.zone
    acl: changes
"#,
            ip = address.ip(),
            port = address.port(),
        );
        let zone = format!("$TTL 1\n@ SOA ns hostmaster 1 60 60 60 1\n@ NS ns\nns A 127.0.0.1\n{records}\n");
        fs::write(dir.join("knot.conf"), configuration)?;
        fs::write(dir.join("records.zone"), zone)?;
        let log_path = dir.join("log");
        let log_file = File::create(&log_path)?;
        let spawn_result = Command::new(find_program("knotd").unwrap_or_else(|| "knotd".into()))
            .arg("-c")
            .arg(dir.join("knot.conf"))
            .stdin(Stdio::null())
            .stdout(log_file.try_clone()?)
            .stderr(log_file)
            .spawn();
        let child = match spawn_result {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                return Err(TestError::new("knotd is not installed (Debian's package knot)"));
            }
            child => child.context("knotd")?,
        };
        let server = Self { address, log_path, child };
        wait::until("the name server to listen", START_TIMEOUT, || TcpStream::connect(address).is_ok())?;
        Ok(server)
    }

    /// Returns the A and AAAA records of a name in the zone, such as `lb`.
    pub fn addresses(&self, name: &str) -> Result<BTreeSet<IpAddr>> {
        let records = self.read_zone(&[name])?;
        Ok(records.lines().filter_map(|record| record.rsplit(' ').next()?.parse().ok()).collect())
    }

    /// Returns the TTLs of a name's records, in seconds.
    pub fn ttls(&self, name: &str) -> Result<BTreeSet<u32>> {
        let records = self.read_zone(&[name])?;
        Ok(records.lines().filter_map(|record| record.split(' ').nth(2)?.parse().ok()).collect())
    }

    /// Returns all TXT records of `example.com`, each as a line of text.
    pub fn text_records(&self) -> Result<Vec<String>> {
        Ok(self
            .read_zone(&[])?
            .lines()
            .filter(|record| record.contains(" TXT "))
            .map(str::to_owned)
            .collect())
    }

    fn read_zone(&self, filter: &[&str]) -> Result<String> {
        let mut command = Command::new(find_program("knotc").unwrap_or_else(|| "knotc".into()));
        command.arg("-c").arg(self.log_path.with_file_name("knot.conf"));
        command.args(["zone-read", "example.com"]).args(filter);
        Ok(String::from_utf8(command.output().context("knotc")?.stdout)?)
    }
}

impl Drop for NameServer {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
