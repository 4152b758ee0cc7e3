//! A FIFO queue per project and node, so that hooks submit their deployments in the order they started. A
//! large commit therefore cannot be deployed after a newer small one, and only one tree per project is on
//! disk at a time.
//!
//! Each ticket is a locked file. The kernel releases the lock if the hook is killed.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

/// A position in the queue, released on drop.
#[derive(Debug)]
pub(super) struct QueueTicket {
    path: PathBuf,
    _lock: File,
}

/// Takes a ticket at the back of the queue.
pub(super) fn join(queue: &Path) -> io::Result<QueueTicket> {
    let directory = File::open(queue)?;
    directory.lock()?;
    let number = ticket_numbers(queue)?.into_iter().max().map_or(0, |last| last + 1);
    let path = queue.join(number.to_string());
    let lock = File::create(&path)?;
    lock.lock()?;
    Ok(QueueTicket { path, _lock: lock })
}

impl QueueTicket {
    /// Blocks until all earlier tickets are released.
    pub(super) fn wait(&self) -> io::Result<()> {
        let queue_dir = self.path.parent().unwrap_or(&self.path);
        let own_number = parse_number(&self.path);
        for earlier_number in ticket_numbers(queue_dir)?.into_iter().filter(|other| Some(*other) < own_number)
        {
            let path = queue_dir.join(earlier_number.to_string());
            if let Ok(file) = File::open(&path) {
                file.lock_shared()?;
                // A killed hook leaves its ticket file behind. Removing the file is safe, because new tickets
                // always get higher numbers.
                let _ = fs::remove_file(path);
            }
        }
        Ok(())
    }
}

impl Drop for QueueTicket {
    fn drop(&mut self) {
        // If this fails, the next hook deletes the file.
        let _ = fs::remove_file(&self.path);
    }
}

fn ticket_numbers(queue: &Path) -> io::Result<Vec<u64>> {
    Ok(queue.read_dir()?.flatten().filter_map(|entry| parse_number(&entry.path())).collect())
}

fn parse_number(path: &Path) -> Option<u64> {
    path.file_name()?.to_str()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;

    use super::join;

    #[test]
    fn serves_in_order_and_skips_stale_tickets() {
        let queue = tempfile::tempdir().unwrap();
        std::fs::write(queue.path().join("7"), "").unwrap();
        let tickets: Vec<_> = (0..8).map(|_| join(queue.path()).unwrap()).collect();
        let order = Mutex::new(Vec::new());
        std::thread::scope(|scope| {
            for (n, ticket) in tickets.into_iter().enumerate().rev() {
                let order = &order;
                scope.spawn(move || {
                    ticket.wait().unwrap();
                    order.lock().push(n);
                    drop(ticket);
                });
            }
        });
        assert_eq!(order.into_inner(), (0..8).collect::<Vec<_>>());
        assert_eq!(queue.path().read_dir().unwrap().count(), 0);
    }
}
