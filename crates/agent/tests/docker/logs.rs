//! Container logs.

use futures_util::{StreamExt, TryStreamExt};
use temps_agent::logs::{LogLine, Source, Until};
use temps_agent::runtime::Runtime;
use temps_core::model::InstanceId;

use crate::support::{I7, STOP_GRACE, WAIT_TIMEOUT, find_instance, log_text, wait_for_exit, with_engine};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Docker"]
async fn follows_log_until_instance_exits() {
    with_engine(|fixture| async move {
        let runtime = fixture.runtime();
        fixture.start_and_wait_ready(&runtime, "/app finish 100").await;
        let log_stream = runtime.logs(I7, 10, Until::Exited);
        let collect_task = tokio::spawn(log_stream.try_collect::<Vec<LogLine>>());
        runtime.stop(I7, STOP_GRACE).await.expect("stopped");
        let result = tokio::time::timeout(WAIT_TIMEOUT, collect_task).await;
        let lines = result.expect("the stream closes").expect("no panic").expect("readable");
        let texts: Vec<&[u8]> = lines.iter().map(|line| &line.bytes[..]).collect();
        assert_eq!(texts, [&b"ready"[..], b"got SIGTERM", b"job done"]);
        assert!(
            lines
                .iter()
                .all(|line| line.is_complete && line.source == Source::Out && line.at > 1_000_000_000_000)
        );

        let tail: Vec<LogLine> = runtime.logs(I7, 1, Until::Now).try_collect().await.expect("readable");
        assert_eq!(tail.len(), 1);
        assert_eq!(&tail[0].bytes[..], b"job done");
        assert!(runtime.logs(I7, 0, Until::Now).next().await.is_none());
        assert!(runtime.logs(InstanceId(99), 10, Until::Exited).next().await.is_none());

        runtime.remove(I7).await.expect("removed");
        assert!(find_instance(&runtime, I7).await.is_none());
        for runtime in [runtime, fixture.runtime()] {
            assert_eq!(
                log_text(&runtime, I7).await,
                ["ready", "got SIGTERM", "job done"],
                "the log outlives its container"
            );
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Docker"]
async fn log_rotation_keeps_newest_lines_in_three_files() {
    with_engine(|fixture| async move {
        let runtime = fixture.runtime();
        runtime.start(&fixture.job(I7, "/app flood 40")).await.expect("started");
        let exit = wait_for_exit(&runtime, I7).await;
        assert_eq!(exit.code, Some(0), "{exit:?}");
        assert_eq!(exit.log_tail.len(), 20);
        assert!(exit.log_tail.last().is_some_and(|line| line.starts_with("0040959 ")), "{:?}", exit.log_tail);
        let tail: Vec<LogLine> = runtime.logs(I7, 100, Until::Now).try_collect().await.expect("readable");
        assert_eq!(tail.len(), 100);
        let file = fixture.inspect(I7).await.log_path.expect("a log");
        let dir = std::path::Path::new(&file).parent().expect("a directory");
        let total_bytes: u64 = std::fs::read_dir(dir)
            .expect("listed")
            .map(|entry| entry.expect("an entry"))
            .filter(|entry| entry.file_name().to_string_lossy().contains("-json.log"))
            .map(|entry| entry.metadata().expect("metadata").len())
            .sum();
        assert!(total_bytes > 0 && total_bytes <= 31_000_000, "{total_bytes} bytes");
    })
    .await;
}
