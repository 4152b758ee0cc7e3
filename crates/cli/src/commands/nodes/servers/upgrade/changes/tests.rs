//! Tests for the list of changes, with the responses of version 0.17.

use serde_json::json;
use temps_wire::proto::{
    BackupPlace, Database, DatabaseOptions, EnvironmentStatus, EnvironmentVolumes, Exposure,
    GetDefaultsResponse, ListBackupPlacesResponse, SavedBackup,
};

use super::Changes;

const CURRENT: GetDefaultsResponse =
    GetDefaultsResponse { legacy: false, overload: true, omits_project_file: true };

fn environment(name: &str, risk: &str) -> EnvironmentStatus {
    EnvironmentStatus {
        project: "shop".to_owned(),
        environment: name.to_owned(),
        preview: name.starts_with("pr-"),
        risks: vec![risk.to_owned()],
        ..EnvironmentStatus::default()
    }
}

#[test]
fn cluster_with_current_defaults_gets_no_list() {
    let mut changes = Changes::default();
    changes.add_defaults(&environment("production", "web has a single instance"), CURRENT);
    changes.add_backups(&ListBackupPlacesResponse::default(), &[EnvironmentVolumes::default()], &[]);
    assert_eq!(changes.text(), None);
}

#[test]
fn names_the_environments_of_each_default() {
    let password = "The application gets the Authorization header of basic_auth, as in temps 0.7. In [routes], set \
                    `pass_authorization = true` to keep the header, or `false` to remove it.";
    let mut changes = Changes::default();
    changes
        .add_defaults(&environment("production", password), GetDefaultsResponse { legacy: true, ..CURRENT });
    changes.add_defaults(
        &environment("staging", ""),
        GetDefaultsResponse { omits_project_file: false, ..CURRENT },
    );
    for preview in ["pr-1", "pr-2"] {
        changes.add_defaults(&environment(preview, ""), GetDefaultsResponse::default());
    }
    let expected = json!({
        "refusals": ["shop (production)"],
        "overload": ["shop (previews)"],
        "images": ["shop (previews)", "shop (staging)"],
        "authorization": ["shop (production)"],
    });
    assert_eq!(json!(changes), expected);
    assert!(changes.text().unwrap().contains("--rebuild.\n    shop (previews), shop (staging)\n"));
}

#[test]
fn names_the_backups_that_a_working_destination_can_take() {
    let exposure = |kind: &str, subject: &str, advice: &str| Exposure {
        kind: kind.to_owned(),
        subject: subject.to_owned(),
        advice: advice.to_owned(),
        ..Exposure::default()
    };
    let exposures = vec![
        exposure("volumes", "the volumes of shop (production)", "run `temps backups protect nas`"),
        exposure("volumes", "the volumes of wiki (production)", ""),
        exposure("database", "the database db", "run `temps backups protect nas`"),
        exposure("database", "the database crm", ""),
    ];
    let databases = [("db", "cluster"), ("crm", "nas")].map(|(name, place)| Database {
        name: name.to_owned(),
        options: Some(DatabaseOptions { backups_to: place.to_owned(), ..DatabaseOptions::default() }),
        ..Database::default()
    });
    let directory = BackupPlace { last: Some(SavedBackup::default()), ..BackupPlace::default() };
    let bucket = BackupPlace { endpoint: "https://s3.example.com".to_owned(), ..directory.clone() };
    let volumes = "the volumes of shop (production)";
    for (place, expected) in [
        (directory, json!({ "offsite_backups": [volumes] })),
        (bucket.clone(), json!({ "offsite_backups": ["the database db", volumes] })),
        (BackupPlace { is_default: true, ..bucket.clone() }, json!({ "offsite_backups": [volumes] })),
        (BackupPlace { is_write_only: true, ..bucket.clone() }, json!({})),
        (BackupPlace { failure: "denied".to_owned(), ..bucket }, json!({})),
    ] {
        let backups =
            ListBackupPlacesResponse { places: vec![place], exposures: exposures.clone(), recovery: None };
        let mut changes = Changes::default();
        changes.add_backups(&backups, &[], &databases);
        assert_eq!(json!(changes), expected);
    }
}
