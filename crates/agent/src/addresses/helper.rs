//! The process that holds public addresses for a node.
//!
//! Without its server or a quorum it keeps what it holds, as two holders are better than none. It then gives an address up
//! only when another machine claims it.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Write};
use std::net::IpAddr;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::{Duration, Instant};

use tracing::{info, warn};

use super::announce::Announcer;
use super::{Instruction, Status, Wanted, interface, socket_in};

/// The longest time between two rounds.
const TICK: Duration = Duration::from_millis(100);
/// Interval at which addresses are renewed and announced.
const RENEW: Duration = Duration::from_secs(2);
/// For this long after it was taken, an address is announced in every round: announcements can be lost, and the previous
/// holder still has it.
const EAGER: Duration = Duration::from_secs(6);
/// How long an instruction counts as confirmed.
const CONFIRMED: Duration = Duration::from_millis(1_500);
/// How long an address that is to move stays: until the new holder has announced it, and for the responses in progress.
const HANDOVER: Duration = Duration::from_secs(5);
/// How long this machine does not offer to hold an address after that has failed.
const BACKOFF: Duration = Duration::from_secs(10);
/// The bits of `CAP_NET_ADMIN` and `CAP_NET_RAW`.
const CAPABILITIES: u64 = 1 << 12 | 1 << 13;

/// Follows the server with this data directory, until the process is killed.
///
/// # Errors
/// It lacks the capabilities, or `ip` is not installed.
pub fn helper(data_dir: &Path) -> Result<(), String> {
    check_capabilities()?;
    interface::check()?;
    let (mut helper, mut server) = (Helper::default(), None::<Server>);
    loop {
        server = server.or_else(|| Server::connect(data_dir).ok());
        let received =
            server.as_mut().map_or_else(|| Err(io::ErrorKind::NotConnected.into()), Server::receive);
        let is_asked = matches!(received, Ok(Some(_)));
        match received {
            Ok(Some(instruction)) => helper.follow(instruction),
            Ok(None) => {}
            Err(_) => {
                server = None;
                std::thread::sleep(TICK);
            }
        }
        helper.round(Instant::now());
        if is_asked {
            server = server.filter(|server| server.send(&helper.status()).is_ok());
        }
    }
}

fn check_capabilities() -> Result<(), String> {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let effective =
        status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("CapEff:")?.trim(), 16).ok());
    if effective.is_some_and(|effective| effective & CAPABILITIES != CAPABILITIES) {
        return Err("changing addresses needs CAP_NET_ADMIN and CAP_NET_RAW; run `systemctl enable --now temps-address`".to_owned());
    }
    Ok(())
}

/// The connection to the server.
struct Server {
    stream: BufReader<UnixStream>,
    line: Vec<u8>,
}

impl Server {
    fn connect(data_dir: &Path) -> io::Result<Self> {
        let stream = UnixStream::connect(socket_in(data_dir))?;
        stream.set_read_timeout(Some(TICK))?;
        stream.set_write_timeout(Some(TICK))?;
        Ok(Self { stream: BufReader::new(stream), line: Vec::new() })
    }

    /// The next instruction, if one comes within a tick.
    fn receive(&mut self) -> io::Result<Option<Instruction>> {
        match self.stream.read_until(b'\n', &mut self.line) {
            Ok(_) => Ok(Some(serde_json::from_slice(&std::mem::take(&mut self.line))?)),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn send(&self, status: &Status) -> io::Result<()> {
        self.stream.get_ref().write_all(format!("{}\n", serde_json::to_string(status)?).as_bytes())
    }
}

#[derive(Default)]
struct Helper {
    wanted: BTreeMap<IpAddr, Wanted>,
    confirmed_until: Option<Instant>,
    held: BTreeMap<IpAddr, Held>,
    /// Why an address could not be held, and when that was.
    failures: BTreeMap<IpAddr, (String, Instant)>,
    floating_renewed: Option<Instant>,
}

/// A virtual IP on an interface of this machine.
struct Held {
    interface: String,
    announcer: Announcer,
    since: Instant,
    renewed: Option<Instant>,
    /// Since when it is to move to another machine.
    released: Option<Instant>,
}

impl Helper {
    fn follow(&mut self, instruction: Instruction) {
        self.confirmed_until = instruction.confirmed.then(|| Instant::now() + CONFIRMED);
        self.wanted = instruction.addresses;
    }

    fn round(&mut self, now: Instant) {
        let is_confirmed = self.confirmed_until.is_some_and(|until| now < until);
        self.failures.retain(|_, (_, at)| now < *at + BACKOFF);
        for (ip, wanted) in &self.wanted {
            if let Wanted::Virtual { interface, hold: true } = wanted
                && is_confirmed
                && !self.held.contains_key(ip)
                && !self.failures.contains_key(ip)
            {
                match Held::take(*ip, interface.as_deref(), now) {
                    Ok(held) => drop(self.held.insert(*ip, held)),
                    Err(why) => drop(self.failures.insert(*ip, (why, now))),
                }
            }
        }
        self.held.retain(|ip, held| {
            let stays = held.stays(self.wanted.get(ip), is_confirmed, now)
                && held.maintain(*ip, is_confirmed, now).map_err(|why| self.failures.insert(*ip, (why, now))).is_ok();
            if !stays {
                info!(%ip, why = self.failures.get(ip).map(|(why, _)| why), "this machine gives up an address");
                // If that fails, its lifetime ends.
                let _ = interface::remove(*ip, &held.interface);
            }
            stays
        });
        if self.floating_renewed.is_none_or(|at| now >= at + RENEW) {
            self.floating_renewed = Some(now);
            let floating =
                self.wanted.iter().filter(|(_, wanted)| **wanted == Wanted::Floating).map(|(ip, _)| *ip);
            for ip in floating.filter(|ip| !interface::is_configured(*ip)) {
                if let Err(why) = interface::renew(ip, "lo") {
                    warn!(%ip, why, "cannot accept a floating IP");
                }
            }
        }
    }

    fn status(&self) -> Status {
        let offer = |ip: &IpAddr, interface: &Option<String>| match self.failures.get(ip) {
            Some((why, _)) => Err(why.clone()),
            None => interface::find(*ip, interface.as_deref()).map(drop),
        };
        let offers = self.wanted.iter().filter_map(|(ip, wanted)| match wanted {
            Wanted::Virtual { interface, .. } => Some((*ip, offer(ip, interface))),
            Wanted::Floating => None,
        });
        Status { offers: offers.collect(), held: self.held.keys().copied().collect() }
    }
}

impl Held {
    fn take(ip: IpAddr, interface: Option<&str>, now: Instant) -> Result<Self, String> {
        let interface = interface::find(ip, interface)?;
        let announcer = Announcer::open(ip, &interface)
            .map_err(|why| format!("cannot announce it on {}: {why}", interface.name))?;
        info!(%ip, interface = interface.name, "this machine takes an address");
        Ok(Self { interface: interface.name, announcer, since: now, renewed: None, released: None })
    }

    fn stays(&mut self, wanted: Option<&Wanted>, is_confirmed: bool, now: Instant) -> bool {
        let is_contested = self.announcer.is_contested();
        match wanted {
            Some(Wanted::Virtual { interface: Some(name), .. }) if *name != self.interface => false,
            Some(Wanted::Virtual { hold: true, .. }) => {
                self.released = None;
                if is_contested && is_confirmed {
                    // The previous holder has come back, and neighbors may have believed it.
                    self.renewed = None;
                }
                is_confirmed || !is_contested
            }
            Some(Wanted::Virtual { hold: false, .. }) => now < *self.released.get_or_insert(now) + HANDOVER,
            Some(Wanted::Floating) | None => false,
        }
    }

    fn maintain(&mut self, ip: IpAddr, is_confirmed: bool, now: Instant) -> Result<(), String> {
        let is_due = self.renewed.is_none_or(|at| now >= at + RENEW);
        if is_due {
            interface::renew(ip, &self.interface)?;
            self.renewed = Some(now);
        }
        // A machine that receives nothing must not take visitors back from the new holder.
        if is_confirmed && self.released.is_none() && (is_due || now < self.since + EAGER) {
            // Without a cable this fails, and the next round tries again.
            let _ = self.announcer.announce();
        }
        Ok(())
    }
}
