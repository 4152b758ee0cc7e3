//! Hand-crafted build contexts that the CLI would never produce.

use futures_util::stream;
use sha2::{Digest, Sha256};
use tar::{Builder, EntryType, Header};
use temps_agent::build::Build;
use temps_core::model::{Artifact, DeploymentId, Source};

use crate::support::{Fixture, HOUR_MS};

/// An archive entry: its type, its path, and its content or link target.
type TarEntry<'a> = (EntryType, &'a str, &'a str);

/// Stores an archive without validating its paths.
async fn store_context(fixture: &Fixture, entries: &[TarEntry<'_>]) -> Artifact {
    let mut archive = Builder::new(Vec::new());
    for (kind, path, content) in entries {
        let mut header = Header::new_gnu();
        header.set_entry_type(*kind);
        header.set_mode(0o644);
        header.as_old_mut().name[..path.len()].copy_from_slice(path.as_bytes());
        let (link, body) = if kind.is_file() { ("", *content) } else { (*content, "") };
        header.as_old_mut().linkname[..link.len()].copy_from_slice(link.as_bytes());
        header.set_size(body.len() as u64);
        header.set_cksum();
        archive.append(&header, body.as_bytes()).expect("appended");
    }
    let bytes = archive.into_inner().expect("finished");
    let artifact = Artifact::bundle(hex::encode(Sha256::digest(&bytes)), bytes.len() as u64);
    fixture.store.store(&artifact, stream::iter([Ok(bytes.into())])).await.expect("stored");
    artifact
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Docker"]
async fn context_cannot_access_host_files() {
    use EntryType::{Link, Regular, Symlink};
    let fixture = Fixture::new().await;
    let host_dir = tempfile::tempdir_in("/tmp").expect("a directory");
    let directory = host_dir.path().to_str().expect("valid UTF-8");
    let host_file = format!("{directory}/planted");
    // A valid Dockerfile, so that the build would succeed if it could read this file.
    let content = "FROM scratch\nCOPY Dockerfile /\n";
    std::fs::write(&host_file, content).expect("written");
    let traversal_path = format!("{}{host_file}", "../".repeat(12));
    let dockerfile_with_copy = |path| format!("FROM scratch\nCOPY {path} /copy\n");
    let (copy_file, copy_via_dir, copy_traversal) = (
        dockerfile_with_copy("file"),
        dockerfile_with_copy("dir/planted"),
        dockerfile_with_copy(&traversal_path),
    );
    let missing_file_dockerfile = dockerfile_with_copy("missing");
    let contexts: [&[TarEntry<'_>]; 8] = [
        &[(Symlink, "Dockerfile", &host_file)],
        &[(Symlink, "Dockerfile", &traversal_path)],
        &[(Regular, "Dockerfile", &copy_file), (Symlink, "file", &host_file)],
        &[(Regular, "Dockerfile", &copy_file), (Link, "file", &traversal_path)],
        &[(Regular, "Dockerfile", &copy_via_dir), (Symlink, "dir", directory)],
        &[(Regular, "Dockerfile", &copy_traversal)],
        &[(Regular, "Dockerfile", &missing_file_dockerfile), (Regular, &traversal_path, "overwritten")],
        &[
            (Regular, "Dockerfile", &missing_file_dockerfile),
            (Symlink, "dir", directory),
            (Regular, "dir/planted", "overwritten"),
        ],
    ];
    for (deployment, entries) in (1..).zip(contexts) {
        let (context, dockerfile) = (store_context(&fixture, entries).await, "Dockerfile".to_owned());
        let source = Source::Build { context, dockerfile, timeout: HOUR_MS, options: Default::default() };
        let result = fixture.builder.build(DeploymentId(deployment), &fixture.task_for(source), &drop).await;
        assert!(result.is_err(), "the build of {entries:?} should fail");
        assert_eq!(std::fs::read_to_string(&host_file).expect("read"), content, "{entries:?}");
    }
}
