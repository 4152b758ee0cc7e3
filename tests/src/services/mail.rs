//! A real mail server on loopback (Debian's aiosmtpd), which stores received mail in a directory.

use std::fs::{self, File};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use super::acme::generate_certificate;
use crate::cluster::node::free_addresses;
use crate::error::{Context, Result, TestError};
use crate::wait;

const START_TIMEOUT: Duration = Duration::from_secs(20);

/// How a mail server expects TLS to be negotiated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TlsMode {
    /// Implicit TLS from the first byte.
    Tls,
    /// Mandatory STARTTLS.
    Starttls,
}

/// A mail server that is killed on drop.
#[derive(Debug)]
pub struct MailServer {
    /// The port on `localhost`.
    pub port: u16,
    /// Path of the root CA that signed the server's `localhost` certificate.
    pub root_ca: PathBuf,
    maildir: PathBuf,
    child: Child,
}

impl MailServer {
    /// Starts a mail server. Fails if aiosmtpd is not installed.
    pub fn start(parent: &Path, tls_mode: TlsMode) -> Result<Self> {
        let dir = parent.join(format!("mail-{tls_mode:?}").to_lowercase());
        fs::create_dir_all(&dir)?;
        let [chain, key, root] = generate_certificate(&["localhost"])?;
        for (name, text) in [("own.pem", &chain), ("own.key", &key), ("root.pem", &root)] {
            fs::write(dir.join(name), text)?;
        }
        let [address] = free_addresses()?;
        let (cert_flag, key_flag) = match tls_mode {
            TlsMode::Tls => ("--smtpscert", "--smtpskey"),
            TlsMode::Starttls => ("--tlscert", "--tlskey"),
        };
        let (maildir, log) = (dir.join("mails"), File::create(dir.join("aiosmtpd.log"))?);
        let spawn_result = Command::new("aiosmtpd")
            .args(["-n", "-l", &format!("localhost:{}", address.port())])
            .arg(cert_flag)
            .arg(dir.join("own.pem"))
            .arg(key_flag)
            .arg(dir.join("own.key"))
            .args(["-c", "aiosmtpd.handlers.Mailbox"])
            .arg(&maildir)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn();
        let child = match spawn_result {
            Ok(child) => child,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                return Err(TestError::new("aiosmtpd is not installed (Debian's package python3-aiosmtpd)"));
            }
            Err(error) => return Err(error).context("aiosmtpd"),
        };
        let server = Self { port: address.port(), root_ca: dir.join("root.pem"), maildir, child };
        wait::until("the mail server to listen", START_TIMEOUT, || {
            TcpStream::connect(("localhost", server.port)).is_ok()
        })?;
        Ok(server)
    }

    /// Returns the text of every received mail.
    pub fn received_messages(&self) -> Result<Vec<String>> {
        let mut texts = Vec::new();
        let Ok(entries) = fs::read_dir(self.maildir.join("new")) else { return Ok(texts) };
        for entry in entries {
            texts.push(fs::read_to_string(entry?.path())?);
        }
        Ok(texts)
    }
}

impl Drop for MailServer {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
