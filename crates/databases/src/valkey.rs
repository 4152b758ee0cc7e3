//! The instructions for the parts of Valkey. As for PostgreSQL, fields may be added but never renamed or removed.

use serde_json::{Value, json};
use temps_core::databases::routing::copy_ports;
use temps_core::databases::{DatabaseView, valkey};
use temps_core::model::{CopyId, InstanceId, SwitchStage};

use crate::instructions::{self, creates_data, memory_limit, origin};

pub(crate) fn for_copy(view: DatabaseView<'_>, copy: CopyId, instance: InstanceId) -> Value {
    let database = view.database;
    let session = database.copies.get(&copy).and_then(|copy| copy.session).filter(|s| s.instance == instance);
    let pause = database.switch.filter(|switch| switch.from == copy && switch.stage == SwitchStage::Pausing);
    let others = database.copies.keys().filter(|id| **id != copy).map(|id| {
        json!({
            "id": id,
            "ports": copy_ports(*id),
            "may_succeed": view.may_succeed(*id),
        })
    });
    let passwords: Vec<_> = database.valid_logins().into_iter().map(|login| login.password).collect();
    json!({
        "name": copy.to_string(),
        "ports": copy_ports(copy),
        "others": others.collect::<Vec<_>>(),
        "session": session.map(|session| session.id),
        "status": database.status_of(copy),
        "epoch": database.epoch,
        "promotable": database.promotable,
        "primary": database.primary().map(|id| id.to_string()),
        "followed_port": copy_ports(database.followed_copy())[0],
        "has_lock": session.is_some() && database.lock_holder == Some(copy),
        "may_lead": view.may_lead(copy),
        "pause": pause.map(|switch| json!({ "id": switch.id, "port": copy_ports(switch.to)[0] })),
        "passwords": {
            "admin": database.derive("superuser"),
            "replicator": database.derive("replication"),
            "sentinel": database.derive(&format!("Sentinel in epoch {}", database.epoch)),
        },
        "access": { "revision": database.access.revision, "passwords": passwords },
        "is_cache": database.settings.is_cache,
        "max_data_bytes": valkey::max_data_bytes(memory_limit(view, instance)),
        "max_silence_ms": valkey::MAX_SILENCE,
        "creates_data": creates_data(database, copy),
        "origin": origin(view, copy),
    })
}

pub(crate) fn for_backups(view: DatabaseView<'_>) -> Value {
    let mut instructions = instructions::for_backups(view);
    instructions["passwords"] = json!({ "replicator": view.database.derive("replication") });
    instructions
}
