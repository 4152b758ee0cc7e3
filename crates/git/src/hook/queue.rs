//! The hooks of one project on one node submit their deployments in the order in which they started. So a large commit cannot
//! overtake a newer small one, and only one tree of the project is on the disk at a time.
//!
//! A place in the queue is a locked file. The kernel unlocks it when its hook is killed.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

/// A place in the queue, until it is dropped.
#[derive(Debug)]
pub(super) struct Place {
    path: PathBuf,
    _lock: File,
}

/// Takes the place behind all others.
pub(super) fn join(queue: &Path) -> io::Result<Place> {
    let directory = File::open(queue)?;
    directory.lock()?;
    let number = places(queue)?.into_iter().max().map_or(0, |last| last + 1);
    let path = queue.join(number.to_string());
    let lock = File::create(&path)?;
    lock.lock()?;
    Ok(Place { path, _lock: lock })
}

impl Place {
    /// Blocks until all earlier places are left.
    pub(super) fn wait(&self) -> io::Result<()> {
        let queue = self.path.parent().unwrap_or(&self.path);
        let own = number(&self.path);
        for earlier in places(queue)?.into_iter().filter(|other| Some(*other) < own) {
            let path = queue.join(earlier.to_string());
            if let Ok(file) = File::open(&path) {
                file.lock_shared()?;
                // It is still there if its hook was killed. No new place gets a number below this one's.
                let _ = fs::remove_file(path);
            }
        }
        Ok(())
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        // The next hook deletes it otherwise.
        let _ = fs::remove_file(&self.path);
    }
}

fn places(queue: &Path) -> io::Result<Vec<u64>> {
    Ok(queue.read_dir()?.flatten().filter_map(|entry| number(&entry.path())).collect())
}

fn number(path: &Path) -> Option<u64> {
    path.file_name()?.to_str()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::join;

    #[test]
    fn places_are_served_in_order_and_one_of_a_killed_hook_holds_nobody_up() {
        let queue = tempfile::tempdir().unwrap();
        std::fs::write(queue.path().join("7"), "").unwrap();
        let places: Vec<_> = (0..8).map(|_| join(queue.path()).unwrap()).collect();
        let served = Mutex::new(Vec::new());
        std::thread::scope(|scope| {
            for (n, place) in places.into_iter().enumerate().rev() {
                let served = &served;
                scope.spawn(move || {
                    place.wait().unwrap();
                    served.lock().unwrap().push(n);
                    drop(place);
                });
            }
        });
        assert_eq!(served.into_inner().unwrap(), (0..8).collect::<Vec<_>>());
        assert_eq!(queue.path().read_dir().unwrap().count(), 0);
    }
}
