//! Records the volumes that hold data saved from removed containers, in one file per volume. Volume labels
//! cannot be used instead, because the engine cannot label an existing volume.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::{fs, io};

use bollard::query_parameters::ListVolumesOptions;
use parking_lot::Mutex;
use temps_core::model::KeptData;

use crate::files;
use crate::runtime::docker::DockerRuntime;
use crate::runtime::docker::engine::{EngineError, QUICK_TIMEOUT};

#[derive(Debug)]
pub struct KeptRecords {
    dir: PathBuf,
    /// The records that could not be written because the disk was full, keyed by volume name.
    unwritten: Mutex<BTreeMap<String, KeptData>>,
    writes: AtomicU64,
}

impl KeptRecords {
    pub(in crate::runtime::docker) fn open(dir: PathBuf) -> io::Result<Self> {
        files::create_private_dir(&dir).map(|()| Self {
            dir,
            unwritten: Mutex::default(),
            writes: AtomicU64::new(0),
        })
    }

    /// Returns a number that changes after each write of a record.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.writes.load(Ordering::Acquire)
    }

    /// Returns the records, oldest first, and tries again to write those that are only in memory.
    ///
    /// # Errors
    /// Fails if the data directory cannot be read.
    pub fn list(&self) -> io::Result<Vec<KeptData>> {
        let mut records = Vec::<KeptData>::new();
        for entry in fs::read_dir(&self.dir)? {
            let path = entry?.path();
            if path.extension().is_some_and(|extension| extension == "json") {
                records.extend(files::read_json(&path)?.value());
            }
        }
        let unwritten = self.unwritten.lock().clone();
        records.retain(|record| !unwritten.contains_key(&record.engine_name));
        records.extend(unwritten.into_values().inspect(|record| _ = self.write(record)));
        records.sort_by_key(|record| record.removed_at);
        Ok(records)
    }

    /// Writes a record to disk. If that fails, the record stays in memory, and `list` retries the write.
    ///
    /// # Errors
    /// Fails if the data directory cannot be written.
    pub fn write(&self, record: &KeptData) -> io::Result<()> {
        let mut unwritten = self.unwritten.lock();
        unwritten.insert(record.engine_name.clone(), record.clone());
        let result = files::write_json(&self.path(&record.engine_name), record);
        self.writes.fetch_add(1, Ordering::Release);
        result?;
        unwritten.remove(&record.engine_name);
        files::sync_dir(&self.dir)
    }

    pub(super) fn contains(&self, engine_name: &str) -> bool {
        self.path(engine_name).exists() || self.unwritten.lock().contains_key(engine_name)
    }

    fn path(&self, engine_name: &str) -> PathBuf {
        self.dir.join(format!("{engine_name}.json"))
    }
}

impl DockerRuntime {
    #[must_use]
    pub fn kept_records(&self) -> &KeptRecords {
        &self.kept
    }

    /// Deletes a kept volume and its record.
    ///
    /// # Errors
    /// Fails if the engine is unavailable, or a container uses the volume.
    pub async fn delete_kept(&self, engine_name: &str) -> io::Result<()> {
        self.delete_volume(engine_name).await?;
        self.kept.unwritten.lock().remove(engine_name);
        fs::remove_file(self.kept.path(engine_name))
    }

    /// Returns the names of all volumes in the engine.
    ///
    /// # Errors
    /// Fails if the engine is unavailable.
    pub async fn volume_names(&self) -> Result<BTreeSet<String>, EngineError> {
        let request = self.engine.call(QUICK_TIMEOUT, |docker| async move {
            docker.list_volumes(None::<ListVolumesOptions>).await
        });
        Ok(request.await?.volumes.into_iter().flatten().map(|volume| volume.name).collect())
    }

    /// Returns the free bytes on the engine's disk. If the server cannot see that disk, measures the disk of
    /// the data directory instead.
    pub async fn free_volume_space(&self) -> io::Result<u64> {
        let root = PathBuf::from(self.engine.info().await?.docker_root_dir.clone().unwrap_or_default());
        crate::store::free_space(&root).or_else(|_| crate::store::free_space(&self.kept.dir))
    }
}
