//! A real S3 server (Garage from conda-forge) with one bucket.

use std::fs::{self, File};
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use super::conda;
use crate::cluster::node::free_addresses;
use crate::error::{Context, Result};
use crate::machine::capture_stdout;
use crate::wait;

pub const BUCKET: &str = "shop";
pub const REGION: &str = "garage";
/// An access key that can write to the bucket, but not read from it.
pub const WRITE_ONLY_KEY: &str = "GK111111111111111111111111";
const READ_ONLY_KEY: &str = "GK222222222222222222222222";
pub const READ_WRITE_KEY: &str = "GK333333333333333333333333";
/// The secret of all access keys.
pub const SECRET_KEY: &str = "5ec2e75ec2e75ec2e75ec2e75ec2e75ec2e75ec2e75ec2e75ec2e75ec2e75ec2";
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// An S3 server that is killed on drop.
#[derive(Debug)]
pub struct Garage {
    pub endpoint: String,
    pub address: SocketAddr,
    program: PathBuf,
    config_path: PathBuf,
    child: Child,
}

impl Garage {
    /// Starts the server. Fails unless `scripts/tools conda garage` has installed it.
    pub fn start(parent: &Path, ip: IpAddr) -> Result<Self> {
        let program = conda::find_program("garage")?;
        let dir = parent.join("garage");
        fs::create_dir_all(&dir)?;
        let [rpc, api] = free_addresses()?;
        let api = SocketAddr::new(ip, api.port());
        let (config_path, dir_path) = (dir.join("garage.toml"), dir.display());
        let configuration = format!(
            r#"metadata_dir = "{dir_path}/meta"
data_dir = "{dir_path}/data"
db_engine = "sqlite"
replication_factor = 1
rpc_bind_addr = "{rpc}"
rpc_public_addr = "{rpc}"
rpc_secret = "{SECRET_KEY}"

[s3_api]
s3_region = "{REGION}"
api_bind_addr = "{api}"
"#
        );
        fs::write(&config_path, configuration)?;
        let log = File::create(dir.join("log"))?;
        let mut command = Command::new(&program);
        command.arg("-c").arg(&config_path).arg("server");
        let child =
            command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn().context("garage")?;
        let garage = Self { endpoint: format!("http://{api}"), address: api, program, config_path, child };
        wait::until("Garage to respond", START_TIMEOUT, || garage.run(&["status"]).is_ok())?;
        let node = garage.run(&["node", "id", "--quiet"])?;
        garage.run(&[
            "layout",
            "assign",
            "-z",
            "a",
            "-c",
            "1G",
            node.split('@').next().unwrap_or_default(),
        ])?;
        garage.run(&["layout", "apply", "--version", "1"])?;
        garage.run(&["bucket", "create", BUCKET])?;
        for (key, permission) in [(WRITE_ONLY_KEY, "--write"), (READ_ONLY_KEY, "--read")] {
            garage.run(&["key", "import", "--yes", key, SECRET_KEY])?;
            garage.run(&["bucket", "allow", permission, BUCKET, "--key", key])?;
        }
        garage.run(&["key", "import", "--yes", READ_WRITE_KEY, SECRET_KEY])?;
        garage.run(&["bucket", "allow", "--read", "--write", BUCKET, "--key", READ_WRITE_KEY])?;
        Ok(garage)
    }

    #[must_use]
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Saves an object of the bucket to `file`.
    pub fn download(&self, object: &str, file: &Path) -> Result {
        let mut command = Command::new("curl");
        command.args(["--silent", "--show-error", "--fail", "--noproxy", "*", "--max-time", "30"]);
        command.args(["--aws-sigv4", &format!("aws:amz:{REGION}:s3")]);
        command.args(["--user", &format!("{READ_ONLY_KEY}:{SECRET_KEY}")]);
        command.args(["--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD", "--output"]).arg(file);
        command.arg(format!("{}/{BUCKET}/{object}", self.endpoint));
        capture_stdout(command, "curl").map(drop)
    }

    pub fn set_quota(&self, bytes: u64) -> Result {
        self.run(&["bucket", "set-quotas", BUCKET, "--max-size", &bytes.to_string()]).map(drop)
    }

    /// Counts the requests so far that could have changed the bucket.
    pub fn count_writes(&self) -> Result<usize> {
        let log = fs::read_to_string(self.config_path.with_file_name("log"))?;
        Ok(["PUT", "POST", "DELETE"]
            .iter()
            .map(|method| log.matches(&format!(" {method} /{BUCKET}")).count())
            .sum())
    }

    fn run(&self, arguments: &[&str]) -> Result<String> {
        let mut command = Command::new(&self.program);
        command.arg("-c").arg(&self.config_path).args(arguments);
        capture_stdout(command, "garage")
    }
}

impl Drop for Garage {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
