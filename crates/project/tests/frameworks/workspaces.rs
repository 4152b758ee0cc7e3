//! Tests for JavaScript workspaces.

use tempfile::TempDir;

use crate::{Files, create_project, find_run_command, run_shell, run_step, try_generate};

const MEMBER: (&str, &str) = ("temps.toml", "[build]\nmember = \"apps/web\"");
const WORKSPACE: [(&str, &str); 5] = [
    ("package.json", r#"{"workspaces":["apps/*","libs/*"],"scripts":{"build":"all"}}"#),
    ("apps/docs/package.json", r#"{"scripts":{"build":"b"},"dependencies":{"next":"16"}}"#),
    (
        "apps/web/package.json",
        r#"{"name":"web","scripts":{"build":"b"},"dependencies":{"next":"16","ui":"*"}}"#,
    ),
    ("libs/ui/package.json", r#"{"name":"ui","scripts":{"build":"b"},"dependencies":{"util":"*"}}"#),
    ("libs/util/package.json", r#"{"name":"util","scripts":{"build":"b"},"devDependencies":{"ui":"*"}}"#),
];

fn create_workspace(files: Files<'_>) -> TempDir {
    create_project(&[&WORKSPACE, files].concat())
}

#[test]
fn member_is_built_after_its_dependencies_and_without_the_others() {
    let root = create_workspace(&[MEMBER]);
    let text = try_generate(root.path()).unwrap();
    let build = find_run_command(&text, "run build").replace("/var/cache/", "./");
    assert_eq!(run_shell(root.path(), &format!("npm() {{ basename $PWD; }}; {build}")), "util\nui\nweb\n");
    assert!(text.contains("cd apps/web && exec next start") && !text.contains("WORKDIR /app/"), "{text}");
}

#[test]
fn member_gets_the_next_inputs_however_it_is_started() {
    for settings in [MEMBER, ("temps.toml", "[processes.web]\ncommand = \"cd apps/web && npm start\"")] {
        let text = try_generate(create_workspace(&[settings]).path()).unwrap();
        assert!(text.contains("id=NEXT_SERVER_ACTIONS") && text.contains("ENV NEXT_DEPLOYMENT_ID"), "{text}");
        assert!(!text.contains("WORKDIR /app/"), "{text}");
    }
}

#[test]
fn member_starts_without_turborepo() {
    let root = create_workspace(&[(
        "package.json",
        r#"{"workspaces":[],"scripts":{"start":"turbo start --filter=web"}}"#,
    )]);
    assert!(try_generate(root.path()).unwrap().contains("cd apps/web && exec next start"));
}

#[test]
fn member_with_a_standalone_server_gets_its_assets() {
    let root = create_workspace(&[
        MEMBER,
        ("apps/web/next.config.js", "output: 'standalone'"),
        ("apps/web/.next/standalone/apps/web/server.js", "server "),
        ("apps/web/.next/standalone/apps/web/.next/BUILD_ID", ""),
        ("apps/web/.next/static/a.css", "style"),
    ]);
    run_step(root.path(), &try_generate(root.path()).unwrap(), "cp -RT");
    let read = "cd apps/web/.next/standalone && cat server.js apps/web/.next/static/a.css";
    assert_eq!(run_shell(root.path(), read), "server style");
}

#[test]
fn member_that_is_missing_or_unusable_is_refused_with_advice() {
    let cases: [(Files<'_>, &str); 4] = [
        (&[], "`member = \"apps/docs\"`"),
        (&[("temps.toml", "[build]\nmember = \"web\"")], "are: apps/docs, apps/web"),
        (&[MEMBER, ("package.json", "{}")], "deploy the directory apps/web itself"),
        (&[("go.mod", ""), ("temps.toml", "[build]\nmember = \"cmd/a\"")], "`output`"),
    ];
    for (files, advice) in cases {
        let error = try_generate(create_workspace(files).path()).unwrap_err();
        assert!(error.help.concat().contains(advice), "{error:?}");
    }
}

#[test]
fn member_that_writes_ignored_files_of_a_python_server_is_built() {
    for (ignored, is_built) in [("shop/pages/", true), ("dist/", false)] {
        let root = create_workspace(&[
            ("package.json", r#"{"workspaces":["apps/*"]}"#),
            ("bun.lock", ""),
            ("requirements.txt", "fastapi"),
            ("main.py", "app = FastAPI()"),
            ("apps/web/vite.config.ts", "outDir: '../../shop/pages'"),
            (".gitignore", ignored),
        ]);
        let text = try_generate(root.path()).unwrap();
        assert_eq!(text.contains("(cd apps/web && bun run build)"), is_built, "{text}");
    }
}

#[test]
fn member_takes_precedence_over_the_manual_at_the_root() {
    let root = create_project(&[
        ("package.json", r#"{"workspaces":["apps/*"],"devDependencies":{"vitepress":"1"}}"#),
        ("docs/.vitepress/config.ts", ""),
        ("apps/web/package.json", r#"{"scripts":{"start":"node a.js","i18n":"lingui compile"}}"#),
    ]);
    let text = try_generate(root.path()).unwrap();
    assert!(text.contains("cd apps/web && npm run i18n") && !text.contains("nginx"), "{text}");
}
