//! Build contexts that were not packed by the command line.

use futures_util::stream;
use sha2::{Digest, Sha256};
use tar::{Builder, EntryType, Header};
use temps_agent::build::Build;
use temps_core::model::{Artifact, DeploymentId, Source};

use crate::support::Place;

/// Kind, path, and content or link target.
type Row<'a> = (EntryType, &'a str, &'a str);

/// Stores an archive whose paths nothing has checked.
async fn store(place: &Place, rows: &[Row<'_>]) -> Artifact {
    let mut archive = Builder::new(Vec::new());
    for (kind, path, content) in rows {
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
    place.store.store(&artifact, stream::iter([Ok(bytes.into())])).await.expect("stored");
    artifact
}

#[tokio::test(flavor = "multi_thread")]
async fn a_context_reaches_no_file_of_the_node() {
    use EntryType::{Link, Regular, Symlink};
    let Some(place) = Place::new("a_context_reaches_no_file_of_the_node").await else { return };
    let outside = tempfile::tempdir_in("/tmp").expect("a directory");
    let directory = outside.path().to_str().expect("text");
    let planted = format!("{directory}/planted");
    // As a Dockerfile it would build.
    let content = "FROM scratch\nCOPY Dockerfile /\n";
    std::fs::write(&planted, content).expect("written");
    let climbing = format!("{}{planted}", "../".repeat(12));
    let copy = |path| format!("FROM scratch\nCOPY {path} /copy\n");
    let (file, below, dots) = (copy("file"), copy("dir/planted"), copy(&climbing));
    let missing = copy("missing");
    let contexts: [&[Row<'_>]; 8] = [
        &[(Symlink, "Dockerfile", &planted)],
        &[(Symlink, "Dockerfile", &climbing)],
        &[(Regular, "Dockerfile", &file), (Symlink, "file", &planted)],
        &[(Regular, "Dockerfile", &file), (Link, "file", &climbing)],
        &[(Regular, "Dockerfile", &below), (Symlink, "dir", directory)],
        &[(Regular, "Dockerfile", &dots)],
        &[(Regular, "Dockerfile", &missing), (Regular, &climbing, "overwritten")],
        &[
            (Regular, "Dockerfile", &missing),
            (Symlink, "dir", directory),
            (Regular, "dir/planted", "overwritten"),
        ],
    ];
    for (number, rows) in (1..).zip(contexts) {
        let (context, dockerfile) = (store(&place, rows).await, "Dockerfile".to_owned());
        let source = Source::Build { context, dockerfile, timeout: 60_000, options: Default::default() };
        let built = place.builder.build(DeploymentId(number), &place.making(source)).await;
        assert!(built.is_err(), "{rows:?} was built");
        assert_eq!(std::fs::read_to_string(&planted).expect("read"), content, "{rows:?}");
    }
}
