//! Registry logins, the password of volume backups, and the certificate authority.

use std::fs;

use serde_json::json;
use temps_tests::cluster::Cluster;
use temps_tests::error::Result;

use crate::walk::Walk;

const PAGE: &str = "/cluster";
/// A node that runs local processes never contacts a registry.
const REGISTRY: &str = "registry.test";

pub(super) fn walk(cluster: &Cluster, walk: &Walk) -> Result {
    registries(cluster, walk)?;
    walk.form("RotateVolumeKey", PAGE)
        .asks("Change the password of all volume backups")
        .says("a new password")
        .reads(&["volumes", "key"], "/password")
        .run();
    certificate_authority(cluster, walk)
}

fn registries(cluster: &Cluster, walk: &Walk) -> Result {
    let (list, password_path) =
        (["registries", "list"], cluster.root().join("password").display().to_string());
    fs::write(&password_path, "the-first-password")?;
    let log_in = ["registries", "add", REGISTRY, "--user", "ann", "--password-file", &password_path];
    let log_in_as = |user: &'static str| {
        walk.form("SetRegistry", PAGE)
            .fill("host", REGISTRY)
            .fill("user", user)
            .fill("password", "the-second-password")
            .invalid("host", "https://registry.test", "registry")
            .says(format!("The login of {user} for {REGISTRY} was stored"))
            .reads(&list, "/registries")
            .expects(move |registries| registries[0]["user"] == user)
    };
    log_in_as("ann").undo(&["registries", "rm", REGISTRY]).run();
    log_in_as("bob").asks("Replace the login of ann for registry.test").undo(&log_in).run();

    walk.form("RemoveRegistry", PAGE)
        .asks("for registry.test")
        .says("The login for registry.test was removed")
        .reads(&list, "/registries")
        .expects(|registries| *registries == json!([]))
        .undo(&log_in)
        .run();
    Ok(())
}

fn certificate_authority(cluster: &Cluster, walk: &Walk) -> Result {
    // A login follows the rotations, which a token in the environment cannot.
    let cli = cluster.cli().with_env("TEMPS_TOKEN", "").with_env("TEMPS_ENDPOINTS", "");
    cli.text(&["login", &cluster.nodes[0].config.listen_addr.to_string(), "--token", &cli.token])?;
    let count = || Ok(cli.text(&["cluster", "ca"])?.matches("BEGIN CERTIFICATE").count().into());
    let finish = || {
        walk.form("FinishCaRotation", PAGE)
            .asks("Stop using the cluster's old certificate authority")
            .says("The rotation is finished")
            .reads_with(count)
            .expects(|count| *count == 1)
            .undo_with(|| cli.text(&["cluster", "rotate-ca", "-y"]).map(drop))
            .run();
        Ok(())
    };
    // The cases are nested, because the outsider's attempts need the first CA.
    walk.form("RotateCa", PAGE)
        .asks("Begin to replace the cluster's certificate authority")
        .says("A new CA was created")
        .reads_with(count)
        .expects(|count| *count == 2)
        .undo_with(finish)
        .run();
    Ok(())
}
