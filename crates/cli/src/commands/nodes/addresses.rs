//! `temps cluster address`: manages public addresses, which fail over between the nodes that serve traffic.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::{Value, json};
use temps_core::nodes::public_addresses::normalise;
use temps_project::text_file;
use temps_wire::client::{Api, Client};
use temps_wire::proto::{AddAddressRequest, ListAddressesRequest, PublicAddress, RemoveAddressRequest};
use temps_wire::wording::address;
use tokio::time::{Instant, sleep};

use crate::commands::Console;
use crate::commands::projects::secrets;
use crate::exit::{Code, Failure};
use crate::json;
use crate::screen::{Table, escape};
use crate::settings::ConfirmArgs;

/// Interval for polling a newly added address. Long enough for every node to report whether it is eligible
/// for the address.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Grace period before a problem with a new address is shown, because nodes need a moment to report.
const PROBLEM_GRACE_PERIOD: Duration = Duration::from_secs(5);
/// How long to wait for a provider to apply a change.
const PROVIDER_TIMEOUT: Duration = Duration::from_secs(100);

#[derive(Clone, Debug, clap::Subcommand)]
pub enum AddressCommand {
    /// Add an address, or change the given settings of an existing one
    #[command(after_help = ADD_HELP)]
    Add(AddArgs),
    /// List addresses and the nodes they point to
    #[command(visible_alias = "ls")]
    List,
    /// Stop managing an address. A virtual IP is released; floating IPs and DNS records are left as they are
    #[command(visible_alias = "remove")]
    Rm {
        /// The IP address or DNS name
        #[arg(value_parser = normalise)]
        address: String,
        #[command(flatten)]
        consent: ConfirmArgs,
    },
}

#[derive(Clone, Debug, clap::Args)]
#[command(group(clap::ArgGroup::new("method").required(true)))]
pub struct AddArgs {
    /// The IP address, or the DNS name with --dns
    #[arg(value_parser = normalise)]
    address: String,
    #[command(flatten)]
    method: MethodArgs,
    /// Return a setting to its default. For a provider's setting, write NAME= in the settings file
    #[arg(long, value_name = "SETTING", value_parser = ["interface"])]
    unset: Vec<String>,
}

// Flags that choose how a public address is routed to healthy nodes. Do not make this a doc comment, because
// clap would use it as the command's help text.
#[derive(Clone, Debug, clap::Args)]
#[command(group(clap::ArgGroup::new("provider")))]
pub(super) struct MethodArgs {
    /// Use a virtual IP, held by one machine at a time; all machines must share an Ethernet segment
    #[arg(long = "virtual", group = "method")]
    is_virtual: bool,
    /// Network interface for --virtual; defaults to the one whose subnet contains the address
    #[arg(long, value_name = "NAME", conflicts_with_all = ["floating", "dns", "balancer"])]
    interface: Option<String>,
    /// Use a floating IP that a provider routes to one machine: hetzner, digitalocean, command
    #[arg(long, value_name = "PROVIDER", groups = ["method", "provider"], requires = "settings_file")]
    floating: Option<String>,
    /// Keep A and AAAA records pointed at the serving machines: cloudflare, hetzner, route53, rfc2136,
    /// command
    #[arg(long, value_name = "PROVIDER", groups = ["method", "provider"], requires = "settings_file")]
    dns: Option<String>,
    /// File with provider settings, one NAME=VALUE per line (such as token=…); - for stdin
    #[arg(long, value_name = "FILE", requires = "provider")]
    settings_file: Option<PathBuf>,
    /// Use your own load balancer, which checks /.well-known/temps/health on each machine
    #[arg(long, group = "method")]
    balancer: bool,
}

const ADD_HELP: &str = "Point your domains at this address. The address fails over when a machine fails, is drained or reboots.\n\
    For `--virtual`, `--floating hetzner` and IPv6 at DigitalOcean, run `systemctl enable --now temps-address` on each machine.\n\n\
    Examples:\n  temps cluster address add 192.0.2.10 --virtual\n  \
    temps cluster address add 203.0.113.7 --floating hetzner --settings-file hetzner.txt\n  \
    temps cluster address add lb.example.com --dns cloudflare --settings-file cloudflare.txt\n  \
    temps cluster address add lb.example.com --balancer";

pub(super) async fn run(console: &mut Console, command: AddressCommand) -> Result<Code, Failure> {
    match command {
        AddressCommand::Add(args) => add(console, args).await,
        AddressCommand::List => list(console).await,
        AddressCommand::Rm { address, consent } => remove(console, address, consent).await,
    }
}

pub(super) fn read_settings(console: &mut Console, file: &Path) -> Result<BTreeMap<String, String>, Failure> {
    let text = text_file::decode(secrets::read_secret_bytes(console, Some(file))?);
    let text = text.map_err(|error| {
        Failure::usage(format!("cannot read {}: {error}", escape(&file.display().to_string())))
    })?;
    address::parse_settings(&text).map_err(Failure::usage)
}

impl MethodArgs {
    pub(super) fn into_request(
        self,
        console: &mut Console,
        address: String,
    ) -> Result<AddAddressRequest, Failure> {
        let (method, provider) = match (self.floating, self.dns) {
            (Some(provider), _) => ("floating", provider),
            (None, Some(provider)) => ("dns", provider),
            (None, None) => (if self.is_virtual { "virtual" } else { "balancer" }, String::new()),
        };
        Ok(AddAddressRequest {
            address,
            method: method.to_owned(),
            interface: self.interface.unwrap_or_default(),
            provider,
            unset: Vec::new(),
            settings: self
                .settings_file
                .map(|file| read_settings(console, &file))
                .transpose()?
                .unwrap_or_default(),
        })
    }
}

async fn add(console: &mut Console, args: AddArgs) -> Result<Code, Failure> {
    let request = AddAddressRequest { unset: args.unset, ..args.method.into_request(console, args.address)? };
    let client = console.client()?;
    client.send(&request, Api::add_address).await?;
    let address = wait_until_settled(&client, &request.address).await?;
    let name = escape(&address.address);
    if console.screen.is_json() {
        console.screen.print_json(&to_json(&address))?;
    }
    check_works(&address)?;
    if !console.screen.is_json() {
        console.screen.print(&format!("{name} points to {}.", escape(&address::nodes(&address))))?;
        console.screen.note(&format!("Method: {}", escape(&address::method(&address))));
    }
    for obstacle in &address.obstacles {
        console.screen.warn(&format!("{name} cannot fail over to {}", escape(obstacle)));
    }
    Ok(Code::Success)
}

pub(super) fn check_works(address: &PublicAddress) -> Result<(), Failure> {
    let reason = match address.problem.as_str() {
        "" if !address.moving => return Ok(()),
        "" => "timed out waiting for the address to be assigned",
        problem => problem,
    };
    Err(Failure::other(escape(&format!("{} was added, but does not work yet: {reason}", address.address)))
        .help("the cluster will keep retrying; check with  temps cluster address list"))
}

/// Polls a new address until it points to a node, a problem persists, or the wait times out.
pub(super) async fn wait_until_settled(client: &Client, name: &str) -> Result<PublicAddress, Failure> {
    let start = Instant::now();
    loop {
        sleep(POLL_INTERVAL).await;
        let address = fetch_addresses(client).await?.into_iter().find(|address| address.address == name);
        let address =
            address.ok_or_else(|| Failure::other(format!("{} was removed in the meantime", escape(name))))?;
        let timeout = match (address.problem.is_empty(), address.moving) {
            (true, false) => Duration::ZERO,
            (true, true) => PROVIDER_TIMEOUT,
            (false, _) => PROBLEM_GRACE_PERIOD,
        };
        if start.elapsed() >= timeout {
            return Ok(address);
        }
    }
}

pub(super) async fn fetch_addresses(client: &Client) -> Result<Vec<PublicAddress>, Failure> {
    Ok(client.send(&ListAddressesRequest {}, Api::list_addresses).await?.addresses)
}

async fn list(console: &mut Console) -> Result<Code, Failure> {
    let addresses = fetch_addresses(&console.client()?).await?;
    if console.screen.is_json() {
        console
            .screen
            .print_json(&json!({ "addresses": addresses.iter().map(to_json).collect::<Vec<_>>() }))?;
    } else if addresses.is_empty() {
        console.screen.note("no public addresses; add one with  temps cluster address add");
    } else {
        let mut table = Table::new(["ADDRESS", "METHOD", "POINTS TO"]);
        let mut notes = String::new();
        for entry in &addresses {
            table.add_row([entry.address.clone(), address::method(entry), address::nodes(entry)]);
            let obstacles = entry.obstacles.iter().map(|obstacle| format!("cannot fail over to {obstacle}"));
            let lines: Vec<_> =
                if entry.problem.is_empty() { obstacles.collect() } else { vec![entry.problem.clone()] };
            notes.extend(lines.iter().map(|line| format!("\n{}: {}", escape(&entry.address), escape(line))));
        }
        console.screen.print(&(table.render() + &notes))?;
    }
    Ok(Code::Success)
}

async fn remove(console: &mut Console, address: String, consent: ConfirmArgs) -> Result<Code, Failure> {
    let question = format!(
        "Remove {address}? It will no longer fail over, and if it is a virtual IP, it will stop responding."
    );
    console.confirm(&question, consent)?;
    console.client()?.send(&RemoveAddressRequest { address: address.clone() }, Api::remove_address).await?;
    console.print_result(&json!({ "address": address, "removed": true }), &format!("Removed {address}."))
}

fn to_json(address: &PublicAddress) -> Value {
    json!({
        "address": address.address,
        "method": address.method,
        "provider": json::text_or_null(&address.provider),
        "interface": json::text_or_null(&address.interface),
        "nodes": address.nodes,
        "moving": address.moving,
        "problem": json::text_or_null(&address.problem),
        "obstacles": address.obstacles,
    })
}
