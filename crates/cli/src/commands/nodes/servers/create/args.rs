//! The flags of `temps cluster create`.

use std::path::PathBuf;

use clap::ArgGroup;
use ipnet::IpNet;
use temps_core::nodes::public_addresses;
use temps_core::text::parse::dns;

use crate::commands::backups::BucketArgs;
use crate::commands::nodes::addresses::MethodArgs;
use crate::commands::nodes::servers::CommonArgs;
use crate::settings::ConfirmArgs;

const HELP: &str = "The machines need Debian 12, Ubuntu 22.04 or newer, and a user who is root or can use sudo. All are inspected before \
    anything changes. If the command is interrupted, repeat it. It never overwrites a cluster.\n\n\
    Examples:\n  temps cluster create root@a root@b root@c --domain apps.example.com\n  \
    temps cluster create root@d root@e root@f --recover --key-file recovery.key \\\n      \
    --backups s3://my-bucket/temps --region eu-central-1 --access-key ID --secret-key-file key.txt\n\n\
    Exit codes:\n  0  the cluster is ready\n  1  a step has failed\n  6  the inspection found problems, and nothing was changed\n  \
    8  a connection was lost\n  9  the cluster runs, but `temps doctor` found a problem";

#[derive(Clone, Debug, clap::Args)]
#[command(after_help = HELP, group(ArgGroup::new("method").requires("address")))]
#[command(group(ArgGroup::new("bucket").args(["s3_endpoint", "region", "access_key"]).multiple(true).requires("backups")))]
pub struct CreateArgs {
    /// The SSH destinations of the machines. A cluster of three machines tolerates the loss of one
    #[arg(required = true, value_name = "[USER@]HOST")]
    pub(super) machines: Vec<String>,
    /// The cluster's domain. An application named my-app is served at my-app.DOMAIN
    #[arg(long, required_unless_present = "recover", value_parser = parse_domain)]
    pub(super) domain: Option<String>,
    /// The network for traffic between nodes, such as 10.0.0.0/16. By default, Temps looks for a private
    /// network that connects all machines
    #[arg(long, value_name = "CIDR")]
    pub(super) network: Option<IpNet>,
    #[command(flatten)]
    pub(super) common: CommonArgs,
    #[command(flatten)]
    pub(super) consent: ConfirmArgs,
    #[command(flatten, next_help_heading = "Certificates")]
    pub(super) certificates: CertificateArgs,
    /// A public IP address or DNS name that Temps keeps pointed at healthy machines
    #[arg(long, requires = "method", value_parser = public_addresses::normalise, help_heading = "Public address")]
    pub(super) address: Option<String>,
    #[command(flatten, next_help_heading = "Public address")]
    pub(super) method: MethodArgs,
    #[command(flatten, next_help_heading = "Backups")]
    pub(super) backups: BackupArgs,
}

#[derive(Clone, Debug, clap::Args)]
pub(super) struct CertificateArgs {
    /// Agree to the terms of service of Let's Encrypt, or of the server given with --acme-directory. Without
    /// this flag, you are asked to agree when the command runs in a terminal
    #[arg(long)]
    pub(super) agree_to_terms: bool,
    /// Contact email address for the ACME account
    #[arg(long, value_name = "ADDRESS")]
    pub(super) email: Option<String>,
    /// Directory URL of an ACME server to use instead of Let's Encrypt
    #[arg(long, value_name = "URL")]
    pub(super) acme_directory: Option<String>,
    /// File containing the ACME server's root certificate, if it is not publicly trusted
    #[arg(long, value_name = "FILE")]
    pub(super) acme_root: Option<PathBuf>,
}

#[derive(Clone, Debug, clap::Args)]
pub(super) struct BackupArgs {
    /// Back up everything to s3://BUCKET/PREFIX, or to a directory that is mounted on every machine
    #[arg(long, value_name = "DESTINATION")]
    pub(super) backups: Option<String>,
    #[command(flatten)]
    pub(super) bucket: BucketArgs,
    /// File to save the new recovery key in; by default it is saved next to your login credentials. With
    /// --recover, the file containing the lost cluster's recovery key
    #[arg(long, value_name = "FILE")]
    pub(super) key_file: Option<PathBuf>,
    /// Recover a lost cluster from the destination given with --backups. Installs the Temps package that the
    /// cluster saved there, unless you give other packages with --from
    #[arg(long, requires_all = ["backups", "key_file"], conflicts_with = "domain")]
    pub(super) recover: bool,
    /// File name of the cluster's backup to recover; defaults to the newest
    #[arg(long, value_name = "NAME", requires = "recover", conflicts_with = "domain")]
    pub(super) backup: Option<String>,
    /// Practise the recovery on one machine while the real cluster keeps running. The login is saved as the
    /// context `rehearsal`
    #[arg(long, requires = "recover", conflicts_with_all = ["domain", "address", "agree_to_terms"])]
    pub(super) rehearse: bool,
}

fn parse_domain(text: &str) -> Result<String, String> {
    let name = dns::name(text).ok().filter(|name| name.parse::<std::net::IpAddr>().is_err());
    name.ok_or_else(|| "expected a plain domain name, such as apps.example.com".to_owned())
}
