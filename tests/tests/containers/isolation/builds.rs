//! Tests the isolation of build layers and cache mounts.

use std::fs;
use std::path::Path;

use temps_tests::error::{Context, Result};
use temps_tests::{check, check_eq};

use super::{app, deploy_preview, deployer_cli, read_file, single_node_cluster};

/// Build steps that append the secret to the cache mount, then write the mount's contents and a random line
/// to `/out`. The step that reads the secret has no cache mount, because the mount's name would become part
/// of that step's cache key.
const BUILD_STEPS: &str = r#"COPY busybox /busybox
RUN --mount=type=secret,id=API ["/busybox", "cp", "/run/secrets/API", "/secret"]
RUN --mount=type=cache,id=shared,target=/cache ["/busybox", "sh", "-c", "\
    /busybox cat /secret >>/cache/seen; /busybox cat /cache/seen >/out; \
    echo >>/out; /busybox cat /proc/sys/kernel/random/uuid >>/out"]"#;

/// Build caches are not shared between projects or environments. All builds use the same Dockerfile and
/// files, and differ only in project, environment and secret.
#[test]
#[ignore = "needs Docker"]
fn isolation_of_build_caches() -> Result {
    let cluster = single_node_cluster()?;
    let (shop_cli, other_cli) = (deployer_cli(&cluster, &["shop"])?, deployer_cli(&cluster, &["other"])?);
    let write_app = |project: &str, round: &str| -> Result<String> {
        let app = app(project, "v1", "/out")?.env("ROUND", round)?.set("preview.public", true)?;
        let app = app
            .set("build.secrets", vec!["API"])?
            .set("build.args.BUILDKIT_CACHE_MOUNT_NS", "shop/production")?;
        let directory = cluster.write_app(&app.with_build_step(BUILD_STEPS))?;
        fs::copy("/bin/busybox", Path::new(&directory).join("busybox")).context("/bin/busybox")?;
        Ok(directory)
    };
    let set_secret = |project: &str, environment: &str, value: &str| {
        cluster.set_secret(project, environment, "API", value)
    };
    let cached_secrets = |host: &str| -> Result<String> {
        Ok(read_file(&cluster, host)?.lines().next().unwrap_or_default().to_owned())
    };

    set_secret("shop", "production", "CANARY-1")?;
    shop_cli.text(&["deploy", "shop", &write_app("shop", "1")?, "-y"])?;
    let first_output = read_file(&cluster, "shop")?;
    check_eq!(cached_secrets("shop")?, "CANARY-1", "secrets in production's cache");
    for entry in cluster.containers_of("shop")? {
        let details = cluster.engine(0)?.describe_image(&entry.container.image)?.to_string();
        check!(!details.contains("CANARY") && !details.contains("cache.invalid"), "{details}");
    }

    set_secret("other", "production", "of-other")?;
    other_cli.text(&["deploy", "other", &write_app("other", "1")?, "-y"])?;
    check_eq!(cached_secrets("other")?, "of-other", "secrets in another project's cache");

    shop_cli.text(&["deploy", "shop", &write_app("shop", "2")?, "-y"])?;
    check_eq!(read_file(&cluster, "shop")?, first_output, "an unchanged step ran again");

    set_secret("shop", "preview", "of-previews")?;
    deploy_preview(&shop_cli, "shop", &write_app("shop", "2")?, "branch")?;
    check_eq!(cached_secrets("branch-shop")?, "of-previews", "secrets in a preview's cache");

    set_secret("shop", "production", "CANARY-2")?;
    shop_cli.text(&["deploy", "shop", &write_app("shop", "2")?, "-e", "production", "-y"])?;
    check_eq!(
        cached_secrets("shop")?,
        "CANARY-1CANARY-2",
        "secrets in production's cache after the secret changed"
    );
    set_secret("shop", "production", "CANARY-3")?;
    shop_cli.text(&["restart", "-p", "shop", "-y"])?;
    check_eq!(cached_secrets("shop")?, "CANARY-1CANARY-2CANARY-3", "cached secrets after a restart");
    cluster.close()
}
