//! Tests for frameworks that start without any configuration.

use temps_project::frameworks::enable_affinity_for_socket_io;
use temps_project::{Directory, file};

use crate::{create_project, find_run_command, generate_dockerfile, run_shell};

#[test]
fn django_collects_static_at_startup_only_if_build_could_not() {
    let files = [("requirements.txt", "gunicorn\nwhitenoise[brotli]"), ("manage.py", ""), ("a/wsgi.py", "")];
    let text = generate_dockerfile(&files);
    let command: Vec<String> = serde_json::from_str(text.rsplit("CMD ").next().unwrap()).unwrap();
    let build_command = find_run_command(&text, "collectstatic").replace("/app/", "./");
    let start_command = command[2].replace("/app/", "./").replace("exec gunicorn", "echo served #");
    for (build_stub, expected) in [("[ -n \"$SECRET_KEY\" ]", "served\n"), ("false", "collected\nserved\n")] {
        let root = create_project(&[]);
        run_shell(root.path(), &format!("python() {{ {build_stub}; }}; {build_command}"));
        assert_eq!(
            run_shell(root.path(), &format!("python() {{ echo collected; }}; {start_command}")),
            expected
        );
    }
    assert!(
        !generate_dockerfile(&[files[1], files[2], ("requirements.txt", "gunicorn")])
            .contains("collectstatic")
    );
}

#[test]
fn socket_io_enables_affinity_unless_configured() {
    let server_manifest = r#"{"dependencies":{"socket.io":"4"}}"#;
    let staging_override = "[environments.staging.routes]\naffinity = false";
    for (manifest, text, settings, expected) in [
        ("package.json", server_manifest, "", Some("socket.io")),
        ("server/package.json", server_manifest, staging_override, Some("socket.io")),
        ("package.json", server_manifest, "[routes]\naffinity = false", None),
        ("package.json", server_manifest, &staging_override.replace("staging", "production"), None),
        ("package.json", r#"{"dependencies":{"socket.io-client":"4"}}"#, "", None),
        ("requirements.txt", "Flask_SocketIO==5", "", Some("flask-socketio")),
        ("requirements.txt", "# python-socketio\npython-socketio-stubs", "", None),
        ("pyproject.toml", "dependencies = [\"a\", \"python-socketio>=5\"]", "", Some("python-socketio")),
    ] {
        let root = create_project(&[(manifest, text), ("temps.toml", settings)]);
        let directory = Directory::local(root.path());
        let mut file = file::load(&directory, "production").unwrap();
        assert_eq!(enable_affinity_for_socket_io(&directory, &mut file), expected, "{text} {settings}");
        assert_eq!(file.spec.routes.options.affinity, expected.is_some());
    }
}
