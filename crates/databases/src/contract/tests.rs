//! Checks the Rust types against the examples in `contract/`. An example survives a round trip through serde
//! only if it has exactly the fields of its type.

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use temps_core::model::{MigrationReport, PartReport, ReplicationReport, RepositoryStatus, WalArchiveStatus};

use super::{
    BackupInstructions, Instructions, PoolInstructions, PostgresCopy, RehearsalRequest, ValkeyBackups,
    ValkeyCopy,
};

fn decode<T: DeserializeOwned>(example: &Value) -> T {
    serde_json::from_value(example.clone()).unwrap()
}

fn examples(file: &str, name: &str) -> Vec<Value> {
    decode(&serde_json::from_str::<Value>(file).unwrap()[name])
}

fn check_instructions<T: Serialize + DeserializeOwned>(name: &str) {
    for example in examples(include_str!("../../contract/instructions.json"), name) {
        let instructions = Instructions::<T> { capabilities: decode(&example), part: decode(&example) };
        assert_eq!(serde_json::to_value(instructions).unwrap(), example, "{name}");
    }
}

fn check_reports<T: Serialize + DeserializeOwned>(name: &str) {
    for example in examples(include_str!("../../contract/reports.json"), name) {
        assert_eq!(serde_json::to_value(decode::<T>(&example)).unwrap(), example, "{name}");
    }
}

#[test]
fn instructions_match_the_examples() {
    check_instructions::<PostgresCopy>("PostgresCopy");
    for example in examples(include_str!("../../contract/instructions.json"), "RehearsalRequest") {
        assert_eq!(serde_json::to_value(decode::<RehearsalRequest>(&example)).unwrap(), example);
    }
    check_instructions::<ValkeyCopy>("ValkeyCopy");
    check_instructions::<PoolInstructions>("PoolInstructions");
    check_instructions::<BackupInstructions>("BackupInstructions");
    check_instructions::<ValkeyBackups>("ValkeyBackups");
}

#[test]
fn reports_match_the_examples() {
    check_reports::<PartReport>("PartReport");
    check_reports::<WalArchiveStatus>("WalArchiveStatus");
    check_reports::<RepositoryStatus>("RepositoryStatus");
    check_reports::<ReplicationReport>("ReplicationReport");
    check_reports::<MigrationReport>("MigrationReport");
}
