//! Keeps a framework's compiler caches between builds, outside the image.
//!
//! The directories are links into a cache mount, and not mounts themselves, because build scripts such as
//! `rm -rf .next && next build` could not remove those.

use crate::detect::next::DEPLOYMENT_ID_VAR;

const DIRECTORY: &str = "/var/cache/compiler";
/// Files that affect the output although a compiler may not track them. webpack, for example, assumes that a
/// package is unchanged while its version is.
const SETTINGS: [&str; 8] =
    ["package.json", "*.lock*", "*-lock.*", "*.patch", "*.config.*", ".env*", ".babelrc*", ".browserslistrc"];

/// Returns the cache mount. A build that finds it in use gets an empty one instead of waiting.
pub(super) fn mount() -> String {
    format!("{DIRECTORY},sharing=private")
}

/// Makes `command` use the caches at `paths`, which are relative and need no quotes. They start empty unless the
/// previous build succeeded with the same variables, secrets and [`SETTINGS`].
pub(super) fn wrap(command: &str, paths: &[String]) -> String {
    let names = SETTINGS.map(|name| format!("-name '{name}'")).join(" -o ");
    let inputs = format!(
        "env -u {DEPLOYMENT_ID_VAR}; cat /run/secrets/* 2>/dev/null || true; \
         find . -name node_modules -prune -o -type f \\( {names} \\) -exec cksum {{}} +"
    );
    let paths = paths.join(" ");
    // Nothing can be appended to a command from `[build]`, which may end with a comment or a here-document.
    format!(
        "cache_dir={DIRECTORY}; cache_key=$({{ {inputs}; }} | sort | cksum); \
         grep -qsx \"$cache_key\" $cache_dir/key || rm -rf $cache_dir/files; rm -f $cache_dir/key; \
         for cache_path in {paths}; do mkdir -p $cache_dir/files/$cache_path $cache_path && rm -rf $cache_path \
         && ln -s $cache_dir/files/$cache_path $cache_path; done; \
         trap \"[ \\$? != 0 ] || echo $cache_key > $cache_dir/key; cd '$PWD' && rm -rf {paths}\" EXIT; {command}"
    )
}

#[cfg(all(test, unix))]
mod tests {
    use std::fs;
    use std::process::Command;

    use super::{DIRECTORY, wrap};

    #[test]
    fn reuses_the_cache_only_after_a_success_with_the_same_settings() {
        let (mount, project) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let count = "echo >> .next/cache/x/builds; grep -c '' .next/cache/x/builds";
        for (change, variable, ending, status, builds) in [
            ("page.js", "a", "true # note", 0, "1"),
            ("other.js", "a", "cd /;", 0, "2"),
            ("page.js", "a", "grep -qx a <<END\na\nEND", 0, "3"),
            ("page.js", "b", "true", 0, "1"),
            ("a.patch", "b", "rm -rf .next", 0, "1"),
            ("page.js", "b", "exit 3", 3, "2"),
            ("page.js", "b", "true", 0, "1"),
        ] {
            fs::write(project.path().join(change), ending).unwrap();
            let script = wrap(&format!("{count}; {ending}"), &[".next/cache/x".to_owned()])
                .replace(DIRECTORY, mount.path().to_str().unwrap());
            let mut shell = Command::new("sh");
            shell.args(["-ec", &script]).current_dir(&project);
            let output = shell.env("GREETING", variable).env("NEXT_DEPLOYMENT_ID", ending).output().unwrap();
            let printed = String::from_utf8(output.stdout).unwrap();
            assert_eq!((output.status.code(), printed.trim()), (Some(status), builds), "{ending}");
            assert!(project.path().join(".next/cache/x").symlink_metadata().is_err(), "{ending}");
        }
    }
}
