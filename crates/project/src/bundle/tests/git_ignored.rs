//! Tests that what Git ignores is left out, unless the build names it.

use std::fs;
use std::ops::ControlFlow;
use std::path::Path;

use super::checkouts::{commit, run_git};
use super::{file_paths, pack_dir, project_dir};
use crate::build_plan::{self, AvailableRuntimes, BuildPlan, ProjectInput};
use crate::bundle::{PackPlan, pack};
use crate::{Directory, ProjectError, file};

fn write(root: &Path, paths: &str) {
    for path in paths.split(' ').map(|path| root.join(path)) {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, "x").unwrap();
    }
}

/// Returns the packed files, without ignore files and Dockerfiles.
fn packed_with(directory: &Directory, plan: &PackPlan) -> String {
    let mut paths = file_paths(pack(directory, plan, |_, _| ControlFlow::Continue(())).unwrap());
    paths.retain(|path| !path.ends_with("ignore") && !path.ends_with("Dockerfile"));
    paths.join(" ")
}

fn packed(root: &Path) -> String {
    packed_with(&Directory::local(root), &PackPlan::bundle())
}

fn build(root: &Path, settings: &str) -> Result<(BuildPlan, String), ProjectError> {
    let (directory, file) = (&Directory::local(root), &file::parse(settings, "production").unwrap());
    let input = ProjectInput { directory, file, missing_file: None };
    let plan = build_plan::choose(input, AvailableRuntimes::Containers)?;
    let files = packed_with(directory, &plan.pack_plan(directory, &file.build).unwrap());
    Ok((plan, files))
}

#[test]
fn nested_files_apply_without_a_repository() {
    let root = project_dir(&[
        (".gitignore", "*.sql\n!schema.sql\n/dist\nlogs/\n{a,b}\n[unclosed\n"),
        ("db/.gitignore", "!seed.sql\n/local\n"),
        ("logs/.gitignore", "!*\n"),
    ]);
    write(
        root.path(),
        "a customers.sql db/dist db/local db/old.sql db/seed.sql dist/a/b local logs/a schema.sql",
    );
    assert_eq!(packed(root.path()), "a db/dist db/seed.sql local schema.sql");
    let ignored = pack_dir(root.path()).git_ignored;
    assert_eq!(ignored.paths, ["dist/", "logs/", "customers.sql", "db/local", "db/old.sql"]);
    assert!(ignored.explain()[2].contains("may include committed files"));
    // The top of the project is unknown, so the parent's file does not count.
    assert_eq!(packed(&root.path().join("db")), "dist old.sql seed.sql");
}

#[test]
fn repository_adds_parents_excludes_and_tracked_files() {
    let root = project_dir(&[(".gitignore", "index.html\n"), ("global", "*.swp\n*.bak\n")]);
    let (top, worktree) = (root.path().join("top"), root.path().join("worktree"));
    commit(&top, &[("apps/web/index.html", ""), ("apps/web/schema.sql", ""), ("apps/web/vendor/a/kept", "")]);
    commit(
        &top,
        &[(".gitignore", "*.sql\nvendor\n/apps/web/local\n/top\n"), ("apps/.gitignore", "!a.bak\n")],
    );
    fs::create_dir_all(top.join(".git/info")).unwrap();
    fs::write(top.join(".git/info/exclude"), "notes\n").unwrap();
    run_git(&top, &["config", "core.excludesFile", root.path().join("global").to_str().unwrap()]);
    run_git(&top, &["worktree", "add", "-q", worktree.to_str().unwrap()]);
    for web in [top.join("apps/web"), worktree.join("apps/web")] {
        write(&web, "a.bak a.swp customers.sql local notes top vendor/a/other vendor/b/other UPPER.SQL");
        assert_eq!(packed(&web), "UPPER.SQL a.bak index.html schema.sql top vendor/a/kept");
        assert_eq!(pack_dir(&web).git_ignored.explain().len(), 2);
    }
    run_git(&top, &["config", "core.ignoreCase", "true"]);
    assert_eq!(packed(&top.join("apps/web")), "a.bak index.html schema.sql top vendor/a/kept");
}

#[test]
fn submodule_has_only_its_own_rules() {
    let root = tempfile::tempdir().unwrap();
    let (library, top) = (root.path().join("library"), root.path().join("top"));
    commit(&library, &[("tracked.o", "")]);
    commit(&library, &[(".gitignore", "*.o\n")]);
    commit(&top, &[(".gitignore", "*.sql\nvendor\n")]);
    run_git(&top, &["submodule", "-q", "add", "-f", library.to_str().unwrap(), "vendor/lib"]);
    commit(&top.join("vendor/clone"), &[("a", "")]);
    write(&top, "a.o a.sql vendor/lib/b.o vendor/lib/b.sql");
    assert_eq!(packed(&top), ".gitmodules a.o vendor/lib/b.sql vendor/lib/tracked.o");
}

#[test]
fn pushed_commit_is_packed_whole() {
    let root = project_dir(&[(".gitignore", "*.sql\ndist\n"), ("web/.tempsignore", "old.sql\n")]);
    write(root.path(), "web/dist/a web/old.sql web/schema.sql");
    let web = Directory::confined(root.path()).unwrap().join("web");
    assert_eq!(packed_with(&web, &PackPlan::bundle()), "dist/a schema.sql");
    assert!(crate::detect::scan(&web).matches_gitignore("dist", crate::bundle::PathKind::Directory));
}

#[test]
fn deployed_directory_is_uploaded_although_git_ignores_it() {
    for (outer, inner, expected) in [
        ("dist\n*.js\n", "", "a.js b/c"),
        ("/dist/*\n!.gitkeep\n", "", "a.js b/c"),
        ("", "*\n", "a.js b/c"),
        ("*\n", "b\n", "a.js"),
        // These do not ignore the directory, but select from it.
        ("*.js\n", "", "b/c"),
        ("", "*\n!a.js\n", "a.js"),
    ] {
        let root = project_dir(&[(".gitignore", outer), ("dist/.gitignore", inner)]);
        run_git(root.path(), &["init", "-q"]);
        write(root.path(), "dist/a.js dist/b/c");
        assert_eq!(packed(&root.path().join("dist")), expected, "{outer:?} {inner:?}");
    }
}

#[test]
fn dockerfile_names_ignored_paths() {
    let root =
        project_dir(&[(".gitignore", "Dockerfile\n.env\n/dist\ntarget/\nbuild\nnode_modules\nout/*\n")]);
    write(root.path(), ".env build/libs/a.jar build/libs/a.txt dist/node_modules/a out/a src/.env src/a");
    write(root.path(), "target/app.jar target/other");
    for (lines, expected) in [
        ("COPY . .\nCOPY * .\nCOPY ./ /a\nCOPY .* *.* /a/", "src/a"),
        ("COPY src ./src\nCOPY src/* /a/", "src/a"),
        ("COPY --from=build dist /x\nADD https://example.com/dist /x", "src/a"),
        ("COPY dist/ /x", "dist/node_modules/a src/a"),
        ("copy --chown=1:1 ./dist/* /x/", "dist/node_modules/a src/a"),
        ("COPY out /x", "out/a src/a"),
        ("ADD target/app.jar /", "src/a target/app.jar"),
        ("COPY build/libs/*.jar /", "build/libs/a.jar src/a"),
        ("COPY [\".env\", \"target/other\", \"/x/\"]", ".env src/a target/other"),
        ("COPY --chmod=644 [\"target/other\", \"/x/\"]", "src/a target/other"),
        ("ARG JAR=target/*.jar\nCOPY ${JAR} \\\n  /app.jar", "src/a target/app.jar"),
        ("ARG SITE=dist\nCOPY $SITE /x", "out/a src/a"),
    ] {
        fs::write(root.path().join("Dockerfile"), format!("FROM scratch\n{lines}\n")).unwrap();
        assert_eq!(build(root.path(), "[build.args]\nSITE = \"out\"").unwrap().1, expected, "{lines}");
    }
    fs::write(root.path().join(".dockerignore"), "out\nbuild\n").unwrap();
    assert_eq!(build(root.path(), "[build.args]\nSITE = \"out\"").unwrap().1, "src/a");
}

#[test]
fn tempsignore_includes_ignored_paths() {
    let root = project_dir(&[(".gitignore", ".env\ndist\nnode_modules\n*.map\n")]);
    write(root.path(), ".env dist/a dist/a.map node_modules/a/dist/a node_modules/b/b src/.env src/a");
    for (lines, expected) in [
        ("!dist", "dist/a dist/a.map src/a"),
        ("!/dist/\n*.map", "dist/a src/a"),
        ("!dist/a", "dist/a src/a"),
        ("!dist/**\n/dist/a", "dist/a.map src/a"),
        ("!/.env", ".env src/a"),
        ("!.env", ".env src/.env src/a"),
        ("!src", "src/a"),
        ("!node_modules", "node_modules/a/dist/a node_modules/b/b src/a"),
        ("!dist\n!./node_modules/*/b", "dist/a dist/a.map node_modules/b/b src/a"),
        ("!dist\ndist", "src/a"),
    ] {
        fs::write(root.path().join(".tempsignore"), lines).unwrap();
        assert_eq!(packed(root.path()), expected, "{lines}");
    }
}

#[test]
fn output_is_uploaded_for_a_generated_dockerfile() {
    let root = project_dir(&[(".gitignore", "public\n*.sql\n")]);
    write(root.path(), "customers.sql public/index.html");
    assert_eq!(build(root.path(), "[build]\noutput = \"public\"").unwrap().1, "public/index.html");
    let error = build(root.path(), "").unwrap_err();
    assert!(error.help.concat().contains("not uploaded: public/, customers.sql"), "{error:?}");
    write(root.path(), "index.html");
    assert_eq!(build(root.path(), "[build]\noutput = \".\"").unwrap().1, "index.html");
}

#[test]
fn detection_does_not_rely_on_ignored_files() {
    let root = project_dir(&[
        (".gitignore", "package-lock.json\nrequirements.txt\n"),
        ("package.json", r#"{"scripts":{"start":"node a.js"}}"#),
        ("package-lock.json", "{}"),
        ("requirements.txt", "flask"),
    ]);
    let (BuildPlan::Image { generated: Some(detected), .. }, files) = build(root.path(), "").unwrap() else {
        panic!("no Dockerfile was generated")
    };
    assert_eq!((detected.language, files.as_str()), (file::Language::Node, "package.json"));
    assert!(!detected.dockerfile.contains("npm ci"), "{}", detected.dockerfile);
}

#[test]
fn list_of_ignored_paths_is_capped() {
    let root = project_dir(&[(".gitignore", "?\ndist\n")]);
    write(root.path(), "a b c d e f g h i j k dist/a dist/b");
    assert_eq!(
        pack_dir(root.path()).git_ignored.explain()[0],
        "Git ignores these paths, so they are not uploaded: dist/, a, b, c, d, e, f, g, h, i and 2 more"
    );
}
