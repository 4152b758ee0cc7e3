//! Layers and cache mounts.

use std::fs;
use std::path::Path;

use temps_tests::cluster::Cluster;
use temps_tests::trouble::{Context, Result};
use temps_tests::{check, check_eq};

use super::{app, deployer, one_node, preview, read};

/// `/out` gets everything that earlier builds put into the cache mount, the secret, and a random line. The step that reads the
/// secret has no cache mount, whose name would be a part of its cache key.
const STEPS: &str = r#"COPY busybox /busybox
RUN --mount=type=secret,id=API ["/busybox", "cp", "/run/secrets/API", "/secret"]
RUN --mount=type=cache,id=shared,target=/cache ["/busybox", "sh", "-c", "\
    /busybox cat /secret >>/cache/seen; /busybox cat /cache/seen >/out; \
    echo >>/out; /busybox cat /proc/sys/kernel/random/uuid >>/out"]"#;

/// The same Dockerfile and files everywhere: only the project, the environment and the secret differ.
pub(crate) fn caches(_: &mut Cluster) -> Result {
    let cluster = one_node()?;
    let (shop, other) = (deployer(&cluster, &["shop"])?, deployer(&cluster, &["other"])?);
    let write = |project: &str, round: &str| -> Result<String> {
        let app = app(project, "v1", "/out")?.env("ROUND", round)?.set("preview.public", true)?;
        let app = app
            .set("build.secrets", vec!["API"])?
            .set("build.args.BUILDKIT_CACHE_MOUNT_NS", "shop/production")?;
        let directory = cluster.write(&app.build_step(STEPS))?;
        fs::copy("/bin/busybox", Path::new(&directory).join("busybox")).context("/bin/busybox")?;
        Ok(directory)
    };
    let set = |project: &str, environment: &str, value: &str| {
        cluster.set_secret(project, environment, "API", value)
    };
    let seen = |host: &str| -> Result<String> {
        Ok(read(&cluster, host)?.lines().next().unwrap_or_default().to_owned())
    };

    set("shop", "production", "CANARY-1")?;
    shop.text(&["deploy", "shop", &write("shop", "1")?, "-y"])?;
    let first = read(&cluster, "shop")?;
    check_eq!(seen("shop")?, "CANARY-1", "production");
    for placed in cluster.containers_of("shop")? {
        let described = cluster.engine(0)?.describe_image(&placed.container.image)?.to_string();
        check!(!described.contains("CANARY") && !described.contains("cache.invalid"), "{described}");
    }

    set("other", "production", "of-other")?;
    other.text(&["deploy", "other", &write("other", "1")?, "-y"])?;
    check_eq!(seen("other")?, "of-other", "another project");

    shop.text(&["deploy", "shop", &write("shop", "2")?, "-y"])?;
    check_eq!(read(&cluster, "shop")?, first, "an unchanged step ran again");

    set("shop", "preview", "of-previews")?;
    preview(&shop, "shop", &write("shop", "2")?, "branch")?;
    check_eq!(seen("branch-shop")?, "of-previews", "a preview");

    set("shop", "production", "CANARY-2")?;
    shop.text(&["deploy", "shop", &write("shop", "2")?, "-e", "production", "-y"])?;
    check_eq!(seen("shop")?, "CANARY-1CANARY-2", "a changed secret, with production's own cache mount");
    set("shop", "production", "CANARY-3")?;
    shop.text(&["restart", "-p", "shop", "-y"])?;
    check_eq!(seen("shop")?, "CANARY-1CANARY-2CANARY-3", "a restart after a changed secret");
    cluster.close()
}
