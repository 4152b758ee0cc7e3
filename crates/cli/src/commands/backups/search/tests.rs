//! Tests of the choice of a backup, in a directory that others have written to.

use std::fs;

use temps_bucket::{ObjectStore, backup_names};
use temps_core::model::{BackupTarget, ClusterState, Era, Millis, NodeId, RecoveryKey};
use temps_identity::recovery::RecoverySecret;
use temps_identity::recovery_files::RecoveryFiles;
use temps_identity::seal::Seal;
use temps_identity::{ClusterCa, NodeIdentity};
use temps_wire::backup::Backup;

use super::BackupSearch;

const DAY: Millis = 86_400_000;

/// What a cluster puts into its backups.
#[derive(Clone)]
pub(crate) struct Cluster {
    ca: ClusterCa,
    key: RecoveryKey,
    era: u32,
    format: u16,
}

pub(crate) struct Share(tempfile::TempDir);

impl Cluster {
    pub(crate) fn new(key: &RecoverySecret) -> Self {
        let (recipient, verifier) = (key.recipient(), key.verifying_key());
        let key = RecoveryKey { recipient, verifier, set_at: 1, set_by: "ada".to_owned() };
        Self { ca: NodeIdentity::bootstrap("test", NodeId(1)).unwrap().ca(), key, era: 0, format: 20 }
    }

    /// Returns another cluster that was given the public part of `key`.
    pub(crate) fn foreign(key: &RecoverySecret) -> Self {
        let mut cluster = Self::new(key);
        cluster.key.verifier = "0".repeat(64);
        cluster
    }

    pub(crate) fn with_new_key(&self, key: &RecoverySecret) -> Self {
        Self { key: RecoveryKey { set_at: self.key.set_at + 1, ..Self::new(key).key }, ..self.clone() }
    }

    pub(crate) fn files(&self) -> RecoveryFiles {
        RecoveryFiles::new(Seal::from_ca_key(&self.ca.key_pem), &self.key.verifier)
    }

    pub(crate) fn backup(&self, day: u64) -> Vec<u8> {
        let state = ClusterState {
            version: self.format,
            recovery_key: Some(self.key.clone()),
            era: Era { number: self.era, ..Era::default() },
            ..ClusterState::default()
        };
        Backup::new(self.ca.clone(), state, time(day)).write_with_recovery_key().unwrap()
    }
}

impl Share {
    pub(crate) fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    pub(crate) fn store(&self) -> ObjectStore {
        ObjectStore::new(BackupTarget::Directory { path: self.0.path().display().to_string() })
    }

    pub(crate) fn write(&self, key: &str, content: &[u8]) {
        let path = self.0.path().join(key);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }

    fn save(&self, cluster: &Cluster, day: u64) -> String {
        // Mix the names of 0.17 with later ones.
        let name = match day % 2 {
            0 => backup_names::name(time(day), cluster.era),
            _ => backup_names::name_with_cluster(time(day), "0a", cluster.era),
        };
        self.write(&name, &cluster.backup(day));
        name
    }

    fn save_key_notice(&self, cluster: &Cluster) {
        let files = cluster.files();
        self.write(&format!("{}{}", files.dir(), files.key_notice(cluster.key.set_at)), b"");
    }

    /// Returns the chosen name or the error, and the reported lines.
    async fn find(&self, key: &RecoverySecret, name: Option<&str>) -> (Result<String, String>, Vec<String>) {
        let (mut lines, destination) = (Vec::new(), &self.store());
        let result = BackupSearch { destination, key, report: &mut |line| lines.push(line.to_owned()) }
            .find(name)
            .await;
        (result.map(|found| found.name), lines)
    }
}

fn time(day: u64) -> Millis {
    1_766_304_000_000 + day * DAY
}

#[tokio::test]
async fn foreign_damaged_and_renamed_files_are_reported_and_hide_nothing() {
    let (share, key) = (Share::new(), RecoverySecret::random());
    let (cluster, foreign) = (Cluster::new(&key), Cluster::foreign(&key));
    share.save(&cluster, 0);
    let right = share.save(&cluster, 1);
    let forged = share.save(&foreign, 2);
    share.save(&Cluster { era: 9, format: u16::MAX, ..foreign.clone() }, 3);
    share.write(&backup_names::name(time(4), 0), &cluster.backup(4)[..300]);
    share.write(&backup_names::name(time(5), 9), &cluster.backup(0));

    let (result, lines) = share.find(&key, None).await;
    assert_eq!(result.as_ref(), Ok(&right));
    let count = |text: &str| lines.iter().filter(|line| line.contains(text)).count();
    assert_eq!(["another cluster", "damaged", "older than its name"].map(count), [2, 1, 1], "{lines:?}");
    let error = share.find(&key, Some(&forged)).await.0.unwrap_err();
    assert!(error.contains("another cluster"), "{error}");

    (6..60).for_each(|day| drop(share.save(&foreign, day)));
    let (result, lines) = share.find(&key, None).await;
    assert_eq!((result, lines.last().unwrap().as_str()), (Ok(right), "Skipped 58 files in all"));
    let error = share.find(&RecoverySecret::random(), None).await.0.unwrap_err();
    assert!(error.contains("Check that --key-file"), "{error}");
}

#[tokio::test]
async fn own_backup_of_a_newer_version_is_not_skipped() {
    let (share, key) = (Share::new(), RecoverySecret::random());
    let cluster = Cluster::new(&key);
    share.save(&cluster, 0);
    let newer = share.save(&Cluster { format: u16::MAX, ..cluster }, 1);
    assert_eq!(share.find(&key, None).await, (Ok(newer), Vec::new()));
}

#[tokio::test]
async fn user_chooses_if_a_replaced_cluster_has_the_newest_backup() {
    let (share, key) = (Share::new(), RecoverySecret::random());
    let cluster = Cluster::new(&key);
    let of_replacement = share.save(&Cluster { era: 1, ..cluster.clone() }, 0);
    share.save(&cluster, 1);
    let error = share.find(&key, None).await.0.unwrap_err();
    assert!(error.contains("a recovery had replaced") && error.contains(&of_replacement), "{error}");
    assert_eq!(share.find(&key, Some(&of_replacement)).await.0, Ok(of_replacement));
}

#[tokio::test]
async fn replaced_recovery_key_does_not_bring_back_an_old_state_unasked() {
    let (share, old_key, new_key) = (Share::new(), RecoverySecret::random(), RecoverySecret::random());
    let cluster = Cluster::new(&old_key);
    let old = share.save(&cluster, 0);
    share.save(&Cluster::new(&RecoverySecret::random()), 1);
    let advice = format!("--backup {old}");
    // Version 0.16 wrote no notices, so the file of the stranger could be one for a newer key.
    assert!(share.find(&old_key, None).await.0.unwrap_err().ends_with(&advice));
    share.save_key_notice(&cluster);
    share.write(&format!("{}key_9_{}", cluster.files().dir(), "0".repeat(32)), b"");
    assert_eq!(share.find(&old_key, None).await.0.as_ref(), Ok(&old));

    let cluster = cluster.with_new_key(&new_key);
    let new = share.save(&cluster, 2);
    share.save_key_notice(&cluster);
    assert!(share.find(&old_key, None).await.0.unwrap_err().ends_with(&advice));
    assert_eq!(share.find(&old_key, Some(&old)).await.0, Ok(old));
    assert_eq!(share.find(&new_key, None).await.0, Ok(new));
}
