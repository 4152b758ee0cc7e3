//! Fake handlers for uploading bundles and resolving images.

use sha2::{Digest, Sha256};
use temps_wire::proto::{
    BundleChunk, HasBundleRequest, HasBundleResponse, PutBundleResponse, ResolveImageRequest,
    ResolveImageResponse,
};
use tonic::{Request, Response, Status, Streaming};

use super::{FakeNode, Reply};

impl FakeNode {
    pub(super) fn resolve_image(&self, request: Request<ResolveImageRequest>) -> Reply<ResolveImageResponse> {
        let cluster = self.authorize(&request)?;
        let name = &request.get_ref().reference;
        let image = cluster.images.get(name).cloned();
        image.map(Response::new).ok_or_else(|| Status::not_found(format!("no node has an image {name}")))
    }

    pub(super) async fn put_bundle(
        &self,
        request: Request<Streaming<BundleChunk>>,
    ) -> Reply<PutBundleResponse> {
        drop(self.record_call("put_bundle", &request)?);
        let mut chunks = request.into_inner();
        let (mut digest, mut declared_size, mut hasher, mut received_size) =
            (String::new(), 0, Sha256::new(), 0);
        while let Some(chunk) = chunks.message().await? {
            if digest.is_empty() {
                (digest, declared_size) = (chunk.digest.clone(), chunk.bytes);
            }
            assert!(chunk.data.len() <= 256 * 1024);
            hasher.update(&chunk.data);
            received_size += chunk.data.len() as u64;
        }
        if (hex::encode(hasher.finalize()), received_size) != (digest.clone(), declared_size) {
            return Err(Status::invalid_argument("the bundle is damaged"));
        }
        self.0.lock().bundles.insert(digest);
        Ok(Response::new(PutBundleResponse { nodes: vec!["n1".to_owned(), "n2".to_owned()] }))
    }

    pub(super) fn has_bundle(&self, request: Request<HasBundleRequest>) -> Reply<HasBundleResponse> {
        let is_stored = self.authorize(&request)?.bundles.contains(&request.get_ref().digest);
        Ok(Response::new(HasBundleResponse { stored: is_stored }))
    }
}
