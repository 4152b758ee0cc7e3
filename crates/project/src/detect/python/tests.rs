//! Tests for Python projects.

use super::installer::REPRODUCIBLE_BYTECODE;
use crate::detect::tests::{decision, detect_error, detect_from_files, dockerfile_body};
use crate::detect::{DetectInput, Tree, detect};

type Files<'a> = &'a [(&'a str, &'a str)];

const FLASK: (&str, &str) = ("app.py", "app = Flask(__name__)");
const MANAGE: (&str, &str) = ("manage.py", "");
const WSGI: (&str, &str) = ("shop/wsgi.py", "");
const FACTORY: &str = "def create_app(config=None):\n    app = Flask(__name__)";

#[test]
fn finds_start_command() {
    let whitenoise = ("shop/settings.py", "'whitenoise.middleware.WhiteNoiseMiddleware'");
    let cases: [(&str, Files<'_>, &str); 20] = [
        (
            "flask",
            &[FLASK, ("Procfile", "web: sh -c 'x && flask run'")],
            "x && gunicorn --bind 0.0.0.0:$PORT --threads 8 --keep-alive 30 app:app",
        ),
        (
            "streamlit",
            &[("🏠 Start.py", "import streamlit"), ("pages/a.py", "import streamlit")],
            "run '🏠 Start.py' --server.address 0.0.0.0 --server.port $PORT --server.headless true",
        ),
        ("", &[FLASK, ("temps.toml", "[build]\ninstall = \"pip install flask\"")], " app:app"),
        ("django", &[MANAGE, ("test_site/wsgi.py", ""), whitenoise], " test_site.wsgi:application"),
        ("x", &[("Procfile", "web: gunicorn runserver:app")], "gunicorn runserver:app"),
        (
            "django",
            &[MANAGE, WSGI, whitenoise, ("Procfile", "web: A=b python manage.py runserver")],
            "A=b gunicorn --bind 0.0.0.0:$PORT --threads 8 --keep-alive 30 shop.wsgi:application",
        ),
        (
            "fastapi",
            &[("src/main.py", "app = FastAPI()")],
            "python -m uvicorn --host 0.0.0.0 --port $PORT --app-dir src main:app",
        ),
        (
            "django",
            &[MANAGE, WSGI, whitenoise],
            "gunicorn --bind 0.0.0.0:$PORT --threads 8 --keep-alive 30 shop.wsgi:application",
        ),
        ("django", &[("a/manage.py", ""), ("a/b/wsgi.py", "")], "--pythonpath a temps_django:application"),
        ("django\nuvicorn", &[MANAGE, WSGI, ("shop/asgi.py", ""), whitenoise], "$PORT shop.asgi:application"),
        ("fastapi", &[("app/main.py", "api: FastAPI = FastAPI()")], "--port $PORT app.main:api"),
        ("-r base.txt\nflask", &[("app/__init__.py", FACTORY)], " 30 'app:create_app()'"),
        ("flask", &[("src/a/__init__.py", FACTORY)], "--pythonpath src 'a:create_app()'"),
        ("flask", &[("a/__init__.py", FACTORY), ("blog.py", "app = create_app()")], " blog:app"),
        ("-r r/a.txt", &[("r/a.txt", "-r ../b.txt"), ("b.txt", "Flask\n-r b.txt"), FLASK], " app:app"),
        ("x", &[("Procfile", "web: python -m x --port $PORT")], "python -m x --port $PORT"),
        ("x", &[("Procfile", "web: uvicorn a:b --reload")], "uvicorn a:b"),
        (
            "flask",
            &[FLASK, ("Procfile", "web: x && flask run")],
            "x && gunicorn --bind 0.0.0.0:$PORT --threads 8 --keep-alive 30 app:app",
        ),
        ("streamlit", &[("a.py", "import streamlit as st")], "--server.headless true"),
        ("mkdocs", &[("mkdocs.yml", "")], "nginx serves site"),
    ];
    for (requirements, files, expected) in cases {
        let start = decision(&[&[("requirements.txt", requirements)], files].concat(), "start");
        assert!(start.ends_with(expected) && shlex::split(&start).is_some(), "{files:?}: {start}");
    }
}

#[test]
fn installs_with_the_projects_tool() {
    let project = ("pyproject.toml", "[project]\ndependencies = [\"flask\", \"gunicorn\"]");
    let cases: [(Files<'_>, &str); 11] = [
        (
            &[project, ("uv.lock", "")],
            "--no-install-project\nCOPY . .\nRUN uv sync --frozen --no-dev --no-editable",
        ),
        (&[project, ("poetry.lock", "")], "RUN poetry install --only main --no-root"),
        (&[project, ("pdm.lock", "")], "RUN pdm sync --prod"),
        (&[project], "RUN uv pip install -r pyproject.toml"),
        (&[project, ("src/a.py", "")], "RUN pip install .\n"),
        (&[("Pipfile", "[packages]\nflask = \"*\""), ("Pipfile.lock", "")], "RUN pipenv sync"),
        (&[("requirements.txt", "flask\n-e .")], "COPY . .\nRUN pip install -r requirements.txt\n"),
        (
            &[("requirements.txt", "flask")],
            "COPY requirements.txt ./\nRUN pip install -r requirements.txt\nRUN pip install gunicorn",
        ),
        (&[("requirements.txt", "flask\npsycopg2")], "--no-install-recommends libpq5 "),
        (&[project, ("temps.toml", "[build]\ninstall = \"a\"\ncommand = \"b\"")], "COPY . .\nRUN a\nRUN b\n"),
        (
            &[project, ("temps.toml", "[build]\ncommand = \"b\"")],
            "COPY --from=build --chown=app:app /app .\nUSER app",
        ),
    ];
    for (files, expected) in cases {
        let body = dockerfile_body(&[files, &[FLASK]].concat()).replace(REPRODUCIBLE_BYTECODE, "");
        assert!(body.contains(expected), "{expected}: {body}");
    }
}

#[test]
fn chooses_version() {
    for (requirement, file, expected) in [
        ("", (".python-version", "3.12.1"), "3.12.1"),
        ("", (".tool-versions", "python 3.10.14"), "3.10.14"),
        ("", ("pyproject.toml", "[project]\nrequires-python = \">=3.11,<3.13\""), "3.12"),
        ("", ("pyproject.toml", "[tool.poetry.dependencies]\npython = \"^3.11\""), "3.13"),
        ("", ("a.py", "from distutils import util"), "3.11"),
        ("psycopg2-binary==2.9.3", ("a", ""), "3.10"),
        ("numpy>=1,<2.0", ("a", ""), "3.12"),
        ("numpy>=1.20\npillow~=10.0", ("a", ""), "3.13"),
        ("numpy==1.20.0", ("runtime.txt", "python-3.12"), "3.12"),
        ("django==6.0\nsix==1.15", ("a", ""), "3.13"),
    ] {
        let files = [("requirements.txt", &*format!("flask\n{requirement}")), file, FLASK];
        assert_eq!(detect_from_files(&files).summary, format!("requirements.txt, Python {expected}"));
    }
}

#[test]
fn checks_health_of_an_api_at_another_path() {
    for (code, expected) in [
        ("app = FastAPI()", Some("/docs")),
        ("app = FastAPI(docs_url=None)", None),
        ("app = FastAPI(docs_url=\"/docs\" if DEBUG else None)", None),
        ("app = FastAPI()\n@app.get('/health')", Some("/health")),
        ("app = FastAPI()\n@app.get('/')", None),
    ] {
        let project = detect_from_files(&[("requirements.txt", "fastapi"), ("main.py", code)]);
        assert_eq!(project.health_path.as_deref(), expected, "{code}");
    }
}

#[test]
fn keeps_committed_static_files_in_the_manifest() {
    let manifest = ("static/staticfiles.json", r#"{"paths":{"a.css":"a.1.css","b.css":"b.1.css"}}"#);
    let command = decision(&[("requirements.txt", "django\nwhitenoise"), MANAGE, WSGI, manifest], "build");
    let root = tempfile::tempdir().unwrap();
    let path = root.path().join(manifest.0);
    std::fs::create_dir(root.path().join("static")).unwrap();
    std::fs::write(&path, manifest.1).unwrap();
    let collect = r#"open("static/staticfiles.json", "w").write('{"paths":{"b.css":"b.2.css"}}')"#;
    std::fs::write(root.path().join("manage.py"), collect).unwrap();
    let command = command.replace("python ", "python3 ").replace("/tmp/", "./");
    let mut shell = std::process::Command::new("sh");
    assert!(shell.args(["-c", &command]).current_dir(&root).status().unwrap().success());
    let merged = std::fs::read_to_string(path).unwrap();
    assert_eq!(merged, r#"{"paths": {"a.css": "a.1.css", "b.css": "b.2.css"}}"#);
}

#[test]
fn refuses_what_cannot_work() {
    let settings = ("shop/settings.py", "ALLOWED_HOSTS = ['.fly.dev', '127.0.0.1']");
    let cases: [(Files<'_>, &str); 4] = [
        (&[("requirements.txt", "django"), MANAGE, WSGI, settings], "ALLOWED_HOSTS"),
        (&[("requirements.txt", "requests"), ("main.py", "print(1)")], "cannot determine the start command"),
        (&[("pyproject.toml", "[tool.black]\n")], "does not declare its dependencies"),
        (&[("requirements.txt", "flask"), FLASK, ("temps.toml", "[build]\noutput = \"a\"")], "builds none"),
    ];
    for (files, expected) in cases {
        assert!(detect_error(files).to_string().contains(expected), "{files:?}");
    }
}

#[test]
fn generated_gunicorn_gets_threads_and_a_limit() {
    for (extra_file, limit) in [
        (("README", ""), Some(16)),
        (("temps.toml", "[processes.web]\nconcurrency = 1"), Some(1)),
        (("gunicorn.conf.py", "workers = 9"), None),
        (("Procfile", "web: gunicorn app:app"), None),
    ] {
        let files = [("requirements.txt", "flask"), FLASK, extra_file];
        let tree = Tree::from_files(&files);
        let file = crate::file::parse(tree.text("temps.toml"), "production").unwrap();
        let detected = detect(DetectInput { tree: &tree, file: &file }).unwrap();
        assert_eq!(
            (detected.concurrency, detected.dockerfile.contains("--threads 8")),
            (limit, limit.is_some())
        );
    }
}

#[test]
fn picks_the_newest_alternative_of_a_range() {
    let manifest = "[tool.poetry.dependencies]\npython = '~3.11 || ~3.10'\nflask = '*'";
    assert!(detect_from_files(&[FLASK, ("pyproject.toml", manifest)]).summary.ends_with("Python 3.11"));
}

#[test]
fn django_gets_gdal_and_a_static_root_above_the_project() {
    let settings = "INSTALLED_APPS = ['django.contrib.gis']\nSTATIC_ROOT = BASE_DIR.parent / 'static'";
    let body =
        dockerfile_body(&[("requirements.txt", "django"), MANAGE, WSGI, ("shop/settings.py", settings)]);
    assert!(body.contains("gdal-bin") && body.contains("-o app -g app /static\n"), "{body}");
}
