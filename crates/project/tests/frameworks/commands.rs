//! Tests that the commands in `temps.toml` work in a generated image, and keep the framework's support.

use crate::{Files, create_project, generate_dockerfile, run_shell, run_step, try_generate};

const WEB: (&str, &str) = ("temps.toml", "[processes.web]\ncommand = \"gunicorn shop.wsgi\"");
const RELEASE: (&str, &str) = ("temps.toml", "[release]\ncommand = \"npm run migrate && poetry run x\"");
const FLASK: (&str, &str) = ("requirements.txt", "flask");
const FLASK_APP: (&str, &str) = ("src/shop/web.py", "app = Flask(__name__)");

#[test]
fn own_command_of_a_django_server_collects_static_files_if_the_build_could_not() {
    let files = [
        ("requirements.txt", "django\nwhitenoise"),
        ("manage.py", "open('log', 'a').write('collected ')"),
        WEB,
    ];
    let (root, text) = (create_project(&files), generate_dockerfile(&files));
    assert!(text.contains("\nENTRYPOINT ") && !text.contains(" PORT=8080"), "{text}");
    run_step(root.path(), &text.replace("python manage", "python3 manage"), "temps-entrypoint");
    for (setup, expected) in [
        ("unset PORT;", "8080\n"),
        ("PORT=80", "collected 80\n"),
        ("touch .static-collected; PORT=80", "80\n"),
    ] {
        let command = format!(": > log; {setup} ./temps-entrypoint sh -c 'cat log; echo $PORT'");
        assert_eq!(run_shell(root.path(), &command), expected);
    }
}

#[test]
fn own_command_gets_the_port_in_the_frameworks_variable() {
    let rocket = ("Cargo.toml", "[package]\nname = \"x\"\n[dependencies]\nrocket = \"0.5\"");
    let cases: [(Files<'_>, &str); 3] = [
        (&[WEB, ("pom.xml", "spring-boot")], "SERVER_PORT"),
        (&[WEB, rocket, ("src/main.rs", "")], "ROCKET_PORT"),
        (&[WEB, ("requirements.txt", "gradio"), ("app.py", "a.launch()")], "GRADIO_SERVER_PORT"),
    ];
    for (files, name) in cases {
        let root = create_project(files);
        run_step(root.path(), &try_generate(root.path()).unwrap(), "temps-entrypoint");
        let print = format!("PORT=81 ./temps-entrypoint printenv {name}");
        assert_eq!(run_shell(root.path(), &format!("{print}; {name}=82 {print}")), "81\n82\n");
    }
}

#[test]
fn own_commands_find_what_they_need_in_the_image() {
    let server = (
        "package.json",
        r#"{"scripts":{"start":"node --env-file=.env a.js"},"devDependencies":{"prisma":"7"}}"#,
    );
    let cases: [(Files<'_>, &str); 9] = [
        (&[WEB, ("requirements.txt", "django"), ("manage.py", ""), ("shop/wsgi.py", "")], ">> shop/wsgi.py"),
        (&[FLASK, FLASK_APP], "FLASK_APP=src/shop.web:app\n"),
        (&[FLASK, FLASK_APP, (".flaskenv", "FLASK_APP=cli.py")], "FLASK_APP=cli.py\n"),
        (&[FLASK, FLASK_APP, RELEASE], "/usr/local/bin/poetry"),
        (&[server, RELEASE, ("bun.lock", "")], "/usr/local/bin/npm"),
        (&[server], "RUN touch .env\n"),
        (&[server], " openssl "),
        (&[server, ("temps.toml", "[volumes]\ndata = \"/app/var/data\"")], " /app /app/var /app/var/data\n"),
        (&[("Gemfile", "gem 'rack'"), ("temps.toml", "[processes.web]\ncommand = \"puma\"")], "gem \"puma\""),
    ];
    for (files, expected) in cases {
        let text = try_generate(create_project(files).path()).unwrap();
        assert!(text.contains(expected), "{expected}: {text}");
    }
}

#[test]
fn own_commands_keep_the_packages_of_a_self_contained_build() {
    let job = "[jobs.mail]\ncommand = \"tsx mail.ts\"\nschedule = \"0 3 * * *\"";
    for settings in ["", job, RELEASE.1, "[preview]\ncreate = \"tsx seed.ts\""] {
        let text = generate_dockerfile(&[
            ("package.json", r#"{"dependencies":{"nuxt":"4"}}"#),
            ("temps.toml", settings),
        ]);
        assert_eq!(text.contains("rm -rf node_modules"), settings.is_empty(), "{text}");
    }
}

#[test]
fn own_commands_share_volumes_with_a_compiled_server() {
    let files = [
        ("package.json", r#"{"scripts":{"build":"node ace build"},"dependencies":{"@adonisjs/core":"6"}}"#),
        ("adonisrc.ts", ""),
        ("build/package.json", ""),
        ("build/database/users.js", "compiled"),
        ("temps.toml", "[volumes]\na = \"/app/tmp\"\nb = \"/app/database\""),
    ];
    let root = create_project(&files);
    run_step(root.path(), &generate_dockerfile(&files), "realpath");
    let output = run_shell(root.path(), "echo saved > build/tmp/db; cat tmp/db build/database/users.js");
    assert_eq!(output, "saved\ncompiled");
}
