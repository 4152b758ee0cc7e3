//! Port allocation for instances.
//!
//! A released port is reused as late as possible: allocation continues after the last allocated port instead
//! of picking the lowest free one. This module does not know which process listens on a port.

use std::collections::BTreeSet;
use std::fs::File;
use std::net::{Ipv4Addr, TcpListener};
use std::ops::RangeInclusive;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::PathBuf;

use crate::files;

/// Allocates the ports of a range in round-robin order.
#[derive(Debug)]
pub(super) struct PortAllocator {
    range: RangeInclusive<u16>,
    last_port: Option<u16>,
    /// File that persists the last allocated port across restarts.
    file: PathBuf,
}

impl PortAllocator {
    pub(super) fn open(range: RangeInclusive<u16>, file: PathBuf) -> Self {
        // If the file is missing or corrupt, allocation just starts at the beginning of the range.
        let last_port = files::read_json(&file).ok().and_then(files::JsonFile::value);
        Self { range, last_port, file }
    }

    /// Returns the next port that is neither in `reserved_ports` nor in use.
    pub(super) fn allocate(&mut self, reserved_ports: &BTreeSet<u16>) -> Option<u16> {
        let previous_port =
            self.last_port.filter(|last| self.range.contains(last) && last != self.range.end());
        let start = previous_port.map_or(*self.range.start(), |last| last + 1);
        let port = (start..=*self.range.end())
            .chain(*self.range.start()..start)
            .find(|port| !reserved_ports.contains(port) && is_free(*port))?;
        self.last_port = Some(port);
        // Write in place and skip fsync, because other instances cannot start until this write finishes.
        // Durability is unnecessary, because no instance survives a power failure.
        let file = File::options().write(true).create(true).truncate(false).mode(0o600).open(&self.file);
        let _ = file.and_then(|file| file.write_all_at(format!("{port:<5}").as_bytes(), 0));
        Some(port)
    }

    pub(super) fn display_range(&self) -> String {
        format!("{}-{}", self.range.start(), self.range.end())
    }
}

/// Returns whether the port is free on both the loopback and the wildcard address, because an application may
/// bind either.
fn is_free(port: u16) -> bool {
    [Ipv4Addr::LOCALHOST, Ipv4Addr::UNSPECIFIED].iter().all(|ip| TcpListener::bind((*ip, port)).is_ok())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::net::TcpListener;
    use std::ops::RangeInclusive;

    use super::{PortAllocator, is_free};

    /// Returns four consecutive unused ports. They are below the ephemeral range, and below the ranges of other tests.
    fn free_range() -> RangeInclusive<u16> {
        let start = 9_000 + u16::try_from(std::process::id() % 200).expect("fits in u16") * 4;
        (start..9_996).find(|p| (*p..*p + 4).all(is_free)).map(|p| p..=p + 3).expect("a free range")
    }

    #[test]
    fn reuses_port_only_after_all_others() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("port");
        let range = free_range();
        let base_port = *range.start();
        let no_ports = BTreeSet::new();
        let mut allocator = PortAllocator::open(range.clone(), file.clone());
        assert_eq!(allocator.allocate(&no_ports), Some(base_port));
        assert_eq!(allocator.allocate(&no_ports), Some(base_port + 1));

        let mut allocator = PortAllocator::open(range, file);
        assert_eq!(allocator.allocate(&BTreeSet::from([base_port + 2])), Some(base_port + 3));
        assert_eq!(allocator.allocate(&BTreeSet::from([base_port])), Some(base_port + 1));

        let wildcard_listener = TcpListener::bind(("0.0.0.0", base_port + 2)).expect("the port is free");
        assert_eq!(allocator.allocate(&no_ports), Some(base_port + 3));
        let loopback_listener = TcpListener::bind(("127.0.0.1", base_port)).expect("the port is free");
        assert_eq!(allocator.allocate(&no_ports), Some(base_port + 1));
        assert_eq!(allocator.allocate(&BTreeSet::from([base_port + 1, base_port + 3])), None);
        drop((wildcard_listener, loopback_listener));
    }
}
