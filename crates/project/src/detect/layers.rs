//! Divides a built project into two layers: its dependencies, and everything else.
//!
//! Builds write into dependency directories, so both parts come from the finished build, and together they are
//! exactly its result. BuildKit looks up a `COPY` by the contents of the files and ignores their times. The
//! dependencies therefore keep their layer for as long as they are the same, even if they were installed again.

use super::writer::DockerfileWriter;

/// Where the build stage has everything but the dependencies, once they are separated.
pub(super) const APPLICATION_DIR: &str = "/temps-application";

/// The files of a directory that rarely change, as an extended regular expression for paths that start with `./`.
/// A directory that matches includes its contents.
#[derive(Clone, Copy, Debug)]
pub(super) struct Dependencies(&'static str);

impl Dependencies {
    /// The packages in any `node_modules`, and Yarn's copies of them. The other hidden entries hold caches and
    /// install times, which differ in each build.
    pub(super) const NODE: Self =
        Self(r".*/node_modules/([^./][^/]*|\.(bin|bun|pnpm|prisma|store))|\./\.yarn/(cache|releases)");
    /// Composer's packages, without the autoloader, which lists the application's classes.
    pub(super) const COMPOSER: Self = Self(r"\./vendor/[^/]+/[^/]+/[^/]+");
    /// The libraries of a Quarkus application.
    pub(super) const QUARKUS: Self = Self(r"\./lib");

    /// Adds a step that leaves only the dependencies in `directory`, and moves the rest to [`APPLICATION_DIR`].
    /// The smaller part is moved, because overlayfs copies the files of an earlier step to move them.
    pub(super) fn add_separation(self, out: &mut DockerfileWriter, directory: &str) {
        // In other locales, `.` does not match the bytes of a name in another encoding.
        let find = "LC_ALL=C find . -mindepth 1 -regextype posix-extended";
        let is_dependency = format!("-regex '({})(/.*)?'", self.0);
        out.line(format!(
            "RUN mkdir {APPLICATION_DIR} && cd {directory} && {find} {is_dependency} -prune -o -print0 \
             | tar -c --format=posix --null --no-recursion -T - | tar -xC {APPLICATION_DIR} \
             && {find} ! {is_dependency} \\( ! -type d -o -empty \\) -delete"
        ));
    }
}

#[cfg(test)]
mod tests;
