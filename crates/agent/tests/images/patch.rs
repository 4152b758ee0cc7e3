//! A large layer with a small change is imported as a patch, and containers see the same files as in the built image.

use std::collections::BTreeMap;
use std::io::Read;

use bollard::models::ContainerCreateBody;
use bollard::query_parameters::InspectImageOptions;
use futures_util::TryStreamExt;
use sha2::{Digest, Sha256};
use temps_core::model::{Artifact, NodeId};

use crate::support::{Fixture, image_id};
use crate::transfer::FakePeers;

/// The third of its four layers is large. Its files all have the same time, so only `CHANGE` makes versions differ.
const DOCKERFILE: &str = r#"FROM scratch
COPY busybox tool /
SHELL ["/busybox", "sh", "-ec"]
RUN /busybox mkdir /bin /app; /busybox --install -s /bin; echo lower >/app/lower; echo lower >/app/deleted
RUN cd /app; rm deleted; truncate -s 51000000 large; long=$(printf %0120d 0); mkdir -p dir/sub dir-2 $long; \
    for name in word dir/sub/file dir-2/file $long/é linked; do echo one >$name; done; \
    ln linked linked-2; ln -s $long/é symlink; chown 7:8 dir; chmod 2750 dir; \
    CHANGE; find . ! -name lower | xargs touch -h -d @1000; LATER
COPY top /app/top
CMD ["/tool"]
"#;

/// Builds versions of an image on one node, and imports each on another, with the one before as the base for a patch.
struct Versions<'a> {
    builder: &'a Fixture,
    runner: &'a Fixture,
    images: Vec<Artifact>,
    top_content: &'a str,
    /// Whether the chunks that only the base has are corrupted before an import.
    damages_base: bool,
}

impl Versions<'_> {
    /// `later` runs after the times are set. Checks the imported image's files, and returns how many patches it has.
    async fn import(&mut self, change: &str, later: &str) -> usize {
        let dockerfile = DOCKERFILE.replace("CHANGE", change).replace("LATER", later);
        let busybox = std::fs::read("/bin/busybox").expect("this test needs a static /bin/busybox");
        let files = [
            ("Dockerfile", dockerfile.as_bytes()),
            ("busybox", &busybox),
            ("top", self.top_content.as_bytes()),
        ];
        let image = self.builder.build(self.images.len() as u64 + 1, &files).await.expect("built");
        let built = self.builder.images.import(&image, Vec::new).await.expect("in the engine");
        let expected = list_files(self.builder, &built).await;
        self.builder.remove_image(&built).await;

        self.runner
            .store
            .fetch(&image, &[NodeId(3)], &FakePeers::new(self.builder, 0))
            .await
            .expect("fetched");
        if let Some(base) = self.images.last().filter(|_| self.damages_base) {
            let kept = self.runner.chunk_digests(&image).await;
            // The first chunk is the configuration, without which no patch is tried.
            for chunk in
                self.runner.chunk_digests(base).await[1..].iter().filter(|chunk| !kept.contains(chunk))
            {
                std::fs::write(self.runner.store.path(chunk), "damaged").expect("written");
            }
        }
        let bases = || self.images.last().map(|base| base.digest.clone()).into_iter().collect();
        let name = self.runner.images.import(&image, bases).await.expect("imported");
        assert_eq!(self.runner.images.import(&image, Vec::new).await.expect("found"), name);
        // A patched image must outlive its base.
        if let Some(base) = self.images.last() {
            self.runner.store.delete(&base.digest).await.expect("deleted");
            self.runner.images.prune_images(&self.runner.store.list()).await.expect("pruned");
        }
        assert_eq!(list_files(self.runner, &name).await, expected, "after `{change}`");
        self.runner.docker.image_history(&name).await.expect("the history fits the layers");
        let details = self
            .runner
            .docker
            .inspect_image(&name, None::<InspectImageOptions>)
            .await
            .expect("the image exists");
        assert_eq!(details.config.and_then(|config| config.cmd), Some(vec!["/tool".to_owned()]));
        let patch_count = details.root_fs.and_then(|root| root.layers).expect("layers").len() - 4;
        if patch_count > 0 {
            let error = self.runner.images.export(&name).await.expect_err("it has files of earlier versions");
            assert!(error.to_string().contains(image_id(&image)), "{error}");
        }
        self.images.push(image);
        patch_count
    }
}

/// Describes each file that a container of the image has in `/app`.
async fn list_files(node: &Fixture, image: &str) -> BTreeMap<String, String> {
    let body = ContainerCreateBody { image: Some(image.to_owned()), ..Default::default() };
    let container = node.docker.create_container(None, body).await.expect("a container").id;
    let parts: Vec<_> = node.docker.export_container(&container).try_collect().await.expect("exported");
    node.docker.remove_container(&container, None).await.expect("removed");
    let mut files = BTreeMap::new();
    for entry in tar::Archive::new(parts.concat().as_slice()).entries().expect("an archive") {
        let (mut entry, mut content) = (entry.expect("an entry"), Vec::new());
        entry.read_to_end(&mut content).expect("read");
        let header = entry.header();
        // Older engines add the bits of the type.
        let mode = header.mode().expect("a mode") & 0o7777;
        let metadata = (header.entry_type(), mode, header.uid(), header.gid(), header.mtime());
        let description =
            format!("{metadata:?} {:?} {}", entry.link_name(), hex::encode(Sha256::digest(content)));
        files.insert(String::from_utf8_lossy(&entry.path_bytes()).into_owned(), description);
    }
    files.retain(|path, _| path.starts_with("app/"));
    assert!(files.contains_key("app/large"), "{files:?}");
    files
}

pub(crate) async fn check_patches(builder: &Fixture, runner: &Fixture) {
    let mut versions =
        Versions { builder, runner, images: Vec::new(), top_content: "one", damages_base: false };
    assert_eq!(versions.import(":", ":").await, 0);
    let edits = "for name in word dir/sub/file $long/é linked; do echo two >$name; done; ln -sf word symlink";
    assert_eq!(versions.import(edits, ":").await, 1, "the same sizes and times");
    let metadata = "chmod 4755 word; chown 9 dir-2; mkdir -p dir/new/empty; mkfifo dir/pipe; rm $long/é";
    assert_eq!(versions.import(metadata, "touch dir-2/file").await, 2);
    let types = "rm -r word dir/sub dir-2/* linked*; ln -s dir word; echo >dir/sub; mkdir dir-2/file";
    assert_eq!(versions.import(types, ":").await, 3);
    assert_eq!(versions.import("echo >new", ":").await, 4, "removed paths return");
    versions.top_content = "two";
    assert_eq!(versions.import("echo >new", ":").await, 4, "a patched layer is reused");

    assert_eq!(versions.import("echo upper >lower", ":").await, 5);
    assert_eq!(versions.import("echo >newer", ":").await, 0, "a lower file shows again");
    assert_eq!(versions.import("rm lower", ":").await, 0, "another whiteout");
    assert_eq!(versions.import("rm lower; ln word word-2", ":").await, 0, "a link to an unchanged file");
    assert_eq!(versions.import("rm lower; ln word word-2; echo >>large", ":").await, 0, "a large change");

    versions.damages_base = true;
    assert_eq!(
        versions.import("rm lower; ln word word-2; echo >>large; echo >new", ":").await,
        0,
        "a damaged base"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Docker"]
async fn patched_image_has_the_files_of_the_built_image() {
    let (builder, runner) = (Fixture::new().await, Fixture::new().await);
    check_patches(&builder, &runner).await;
}
