//! Builds the instructions that Temps sends to each copy (primary or replica) of a Valkey database, and to
//! the database's backup container.

use temps_core::databases::routing::copy_ports;
use temps_core::databases::{DatabaseView, valkey};
use temps_core::model::{CopyId, InstanceId, SwitchStage};

use crate::contract::{
    BackupPasswords, OtherCopy, Pause, ValkeyAccess, ValkeyBackups, ValkeyCopy, ValkeyPasswords,
};
use crate::instructions::{self, memory_limit};

pub(crate) fn for_copy(view: DatabaseView<'_>, copy: CopyId, instance: InstanceId) -> ValkeyCopy {
    let database = view.database;
    let session = database.copies.get(&copy).and_then(|copy| copy.session).filter(|s| s.instance == instance);
    let pause = database.switch.filter(|switch| switch.from == copy && switch.stage == SwitchStage::Pausing);
    let others = database.copies.keys().filter(|id| **id != copy).map(|id| OtherCopy {
        id: *id,
        ports: copy_ports(*id),
        may_succeed: view.may_succeed(*id),
    });
    let passwords: Vec<_> = database.valid_logins().into_iter().map(|login| login.password).collect();
    ValkeyCopy {
        common: instructions::for_any_copy(view, copy),
        others: others.collect(),
        session: session.map(|session| session.id),
        status: database.status_of(copy),
        epoch: database.epoch,
        promotable: database.promotable.clone(),
        followed_port: copy_ports(database.followed_copy())[0],
        has_lock: session.is_some() && database.lock_holder == Some(copy),
        may_lead: view.may_lead(copy),
        may_fail_over: database.lock_holder.is_none(),
        pause: pause.map(|switch| Pause { id: switch.id, port: copy_ports(switch.to)[0] }),
        passwords: ValkeyPasswords {
            admin: database.derive("superuser"),
            replicator: database.derive("replication"),
            sentinel: database.derive(&format!("Sentinel in epoch {}", database.epoch)),
        },
        access: ValkeyAccess { revision: database.access.revision, passwords },
        is_cache: database.settings.is_cache,
        max_data_bytes: valkey::max_data_bytes(memory_limit(view, instance)),
        max_silence_ms: valkey::MAX_SILENCE,
    }
}

pub(crate) fn for_backups(view: DatabaseView<'_>) -> ValkeyBackups {
    ValkeyBackups {
        common: instructions::for_backups(view),
        passwords: BackupPasswords { replicator: view.database.derive("replication") },
    }
}
