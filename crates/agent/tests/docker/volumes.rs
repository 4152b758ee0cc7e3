//! Volume ownership and write permissions.

use temps_agent::runtime::Runtime;
use temps_core::model::{Exit, InstanceId};

use crate::support::{Fixture, log_text, wait_for_exit, with_engine};

/// Runs an instance that appends a line to a file in the volume. Returns the instance's exit status and log.
async fn append_line(fixture: &Fixture, instance: u64, volume: &str) -> (Exit, Vec<String>) {
    let runtime = fixture.runtime();
    let id = InstanceId(instance);
    let mut job = fixture.job(id, "/app add /var/data/lines");
    job.task.volumes.insert(volume.to_owned(), "/var/data".to_owned());
    runtime.start(&job).await.expect("started");
    (wait_for_exit(&runtime, id).await, log_text(&runtime, id).await)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Docker"]
async fn image_user_can_write_to_new_volume() {
    with_engine(|fixture| async move {
        for (instance, user) in (1..).step_by(2).zip(["web", "1001", "1002:1002", "root"]) {
            let fixture = fixture.as_user(user).await;
            let volume = format!("v{instance}");
            let (exit, lines) = append_line(&fixture, instance, &volume).await;
            assert_eq!((exit.code, lines.len()), (Some(0), 1), "{user}: {lines:?}");
            let (exit, lines) = append_line(&fixture, instance + 1, &volume).await;
            assert_eq!((exit.code, lines.len()), (Some(0), 2), "{user}: {lines:?}");
        }
        // A volume that already has data keeps its owner.
        let fixture = fixture.as_user("1003").await;
        let (exit, lines) = append_line(&fixture, 99, "v1").await;
        assert_eq!(exit.code, Some(1), "{lines:?}");
        assert!(lines[0].contains("Permission denied"), "{lines:?}");
    })
    .await;
}
