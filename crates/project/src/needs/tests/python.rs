//! Django, Flask and FastAPI.

use super::Example;
use crate::needs::waiting;

const SQLITE: &str = "DATABASES = {'default': {\n    'ENGINE': 'django.db.backends.sqlite3',\n    'NAME': BASE_DIR / 'db.sqlite3',\n}}\n";
const DOCKERFILE: &str =
    "FROM python:3.13\nWORKDIR /code\nCOPY . .\nEXPOSE 8000\nCMD gunicorn shop.wsgi -b 0.0.0.0:8000\n";

fn django(packages: &str, settings: &str) -> Example {
    Example::new(&[
        ("requirements.txt", &format!("django\ngunicorn\n{packages}")),
        ("manage.py", "import django\nos.environ.setdefault('DJANGO_SETTINGS_MODULE', 'shop.settings')"),
        ("shop/wsgi.py", ""),
        ("shop/settings.py", &format!("BASE_DIR = Path(__file__).resolve().parent.parent\n{settings}")),
    ])
}

#[test]
fn django_gets_a_database_a_queue_and_its_own_address() {
    let settings = "SECRET_KEY = env('SECRET_KEY')\nDEBUG = env.bool('DEBUG', default=True)\n\
        ALLOWED_HOSTS = env.list('ALLOWED_HOSTS', default=[])\nDATABASES = {'default': env.db()}\n\
        CELERY_BROKER_URL = env('BROKER_URL', default='redis://localhost/2')\nCELERY_BEAT_SCHEDULE = {}\n\
        STRIPE_SECRET_KEY = os.environ['STRIPE_SECRET_KEY']\nSENTRY_DSN = env('SENTRY_DSN', default='')\n\
        if USE_S3:\n    AWS_SECRET = os.environ['AWS_SECRET']\n";
    let example =
        django("psycopg\ncelery\nredis", settings).with(&[("shop/celery.py", "app = Celery('shop')")]);
    let file = example.check(
        "database redis migrations workers SECRET_KEY ALLOWED_HOSTS DEBUG STRIPE_SECRET_KEY",
        &["instances = 2", "rehearse = true", "DEBUG = \"false\"", "${TEMPS_HOSTS}", "${REDIS_URL.port}/2"],
    );
    let names = ["DATABASE_URL", "REDIS_URL"].map(str::to_owned).into();
    let text = waiting::turn_on(&file.text, &names).0 + "[processes.worker]\ncommand = 'celery worker'\n";
    assert_eq!(example.unmet(&text, &[]), "database redis SECRET_KEY STRIPE_SECRET_KEY");
    let dismissed = format!("{text}[needs]\nignore = [\"redis\", \"STRIPE_SECRET_KEY\"]");
    assert_eq!(example.unmet(&dismissed, &["DATABASE_URL"]), "SECRET_KEY");
    assert_eq!(example.unmet("[needs]\nignore = [\"*\"]", &[]), "");
}

#[test]
fn sqlite_and_uploads_are_kept_with_and_without_a_dockerfile() {
    let example =
        django("", &format!("{SQLITE}MEDIA_ROOT = os.path.join(BASE_DIR, 'media')\nDEBUG = True\n"))
            .with(&[("shop/models.py", "photo = models.ImageField()")]);
    let names = "DEBUG sqlite uploads migrations";
    let file = example.check(
        names,
        &["instances = 1", "\"/app/db.sqlite3\" = \"/data/db.sqlite3\"", "uploads = \"/app/media\""],
    );
    assert!(!file.text.contains("rehearse"));
    example
        .with(&[("Dockerfile", DOCKERFILE)])
        .check(names, &["\"dockerfile\"", "\"/code/db.sqlite3\"", "\"/code/media\""]);
}

#[test]
fn a_dockerfile_for_development_is_not_used() {
    let example =
        django("", "").with(&[("Dockerfile", "FROM python\nCOPY . .\nCMD python manage.py runserver")]);
    assert_eq!(example.unmet("", &[]), "image");
    assert!(example.check("", &["builder = \"python\""]).notes[0].contains("development server"));
    example
        .with(&[("deploy/Dockerfile.prod", DOCKERFILE)])
        .check("", &["dockerfile = \"deploy/Dockerfile.prod\""]);
}

#[test]
fn production_settings_are_chosen() {
    let settings = [("shop/settings_prod.py", "from .settings import *\n")];
    django("", "").with(&settings).check("DJANGO_SETTINGS_MODULE", &["\"shop.settings_prod\""]);
}

#[test]
fn migrations_count_as_run_only_where_a_script_is_started() {
    let dockerfile = "FROM python\nCOPY . .\nRUN chmod +x boot.sh\nCMD [\"./boot.sh\"]";
    django("psycopg", "DATABASES = {'default': env.db()}")
        .with(&[
            ("Dockerfile", dockerfile),
            ("boot.sh", "python manage.py migrate\nexec gunicorn -b :5000 shop.wsgi"),
        ])
        .check("port database", &["port = 5000", "instances = 1"]);
}

#[test]
fn pydantic_settings_get_a_url_with_their_driver() {
    let settings = "class Settings(BaseSettings):\n    database_url: str\n    jwt_secret: str = 'dev'\n    \
                    token_minutes: int\n    title: str = 'Shop'\n";
    let example = Example::new(&[
        ("requirements.txt", "fastapi\nsqlalchemy\nasyncpg\nalembic"),
        ("main.py", "from fastapi import FastAPI\napp = FastAPI()"),
        ("config.py", settings),
        ("alembic.ini", ""),
        ("alembic/versions/1.py", "down_revision = None\nop.create_table('a')"),
        (".env.example", "\u{feff}export TOKEN_MINUTES=30 # how long\r\n"),
    ]);
    let url = "DATABASE_URL = \"postgresql+asyncpg://${MANAGED_DATABASE_URL.without_scheme}\"";
    let file = example.check(
        "database migrations JWT_SECRET TOKEN_MINUTES",
        &[url, "alembic upgrade head", "# TOKEN_MINUTES = \"\""],
    );
    assert_eq!(example.unmet(&file.text, &["JWT_SECRET", "TOKEN_MINUTES"]), "database");
}

#[test]
fn a_flask_command_that_deletes_data_is_no_release_command() {
    let flask = |body: &str| {
        let code = format!(
            "from flask import Flask\napp = Flask(__name__)\napp.config['SQLALCHEMY_DATABASE_URI'] = 'sqlite:///site.db'\n\
             @app.cli.command('init-db')\ndef init():\n{body}    db.create_all()\n"
        );
        Example::new(&[("requirements.txt", "flask\nflask-sqlalchemy"), ("app.py", &code)])
    };
    flask("").check("sqlite", &["data = \"/app/instance\""]);
    assert!(!flask("    db.drop_all()\n").check("sqlite", &[]).text.contains("init-db"));
}

#[test]
fn a_fixed_port_in_the_procfile_is_followed() {
    django("", "")
        .with(&[("Procfile", "web: gunicorn -b 0.0.0.0:5000 shop.wsgi")])
        .check("port", &["port = 5000"]);
}

#[test]
fn another_volume_does_not_stand_in_for_the_database() {
    let code = "from flask import Flask\napp = Flask(__name__)\nfolder = os.getenv('DATA_DIR', 'data')\nsqlite3.connect('app.db')";
    Example::new(&[("requirements.txt", "flask"), ("app.py", code)])
        .check("data sqlite", &["\"/app/app.db\" = \"/app/data/app.db\""]);
}

#[test]
fn name_of_a_file_below_a_variable_is_no_part_of_its_volume() {
    let code = "from flask import Flask\napp = Flask(__name__)\n\
        db = sqlite3.connect(os.path.join(os.getenv('DATA_DIR', 'data'), 'app.db'))";
    Example::new(&[("requirements.txt", "flask"), ("app.py", code)]).check("data", &["data = \"/app/data\""]);
}

pub(super) fn flask(packages: &str, code: &str) -> Example {
    let code =
        format!("from flask import Flask\napp = Flask(__name__)\nurl = os.getenv('DATABASE_URL')\n{code}");
    Example::new(&[("requirements.txt", &format!("flask\nflask-sqlalchemy\n{packages}")), ("shop.py", &code)])
}

#[test]
fn the_flask_program_loads_the_served_application() {
    let dockerfile = "FROM python\nWORKDIR /app\nCOPY . .\nCMD flask db upgrade && gunicorn -w 2 shop:app";
    flask("", "")
        .with(&[("Dockerfile", dockerfile)])
        .check("sqlite FLASK_APP", &["FLASK_APP = \"shop:app\""]);
}

#[test]
fn the_database_suits_the_installed_driver() {
    flask("psycopg2", "").check("database", &["postgresql+psycopg2://"]);
    flask("psycopg2", "create_engine(url or 'sqlite:///a.db', connect_args={'check_same_thread': False})")
        .check("sqlite", &[]);
    flask("pymysql", "").check("database", &[]);
    flask("pymysql", "").with(&[("README.md", "Use MySQL or SQLite.")]).check("sqlite", &[]);
}

#[test]
fn a_dockerfile_that_cannot_work_here_is_not_used() {
    for lines in
        ["COPY .env .\nCMD gunicorn shop:app", "CMD nc -z db 5432 && gunicorn shop:app", "CMD python shop.py"]
    {
        let example = flask("", "app.run(debug=True)")
            .with(&[("Dockerfile", &format!("FROM python\nCOPY . .\n{lines}"))]);
        example.check("sqlite", &["builder = \"python\""]);
    }
}

#[test]
fn a_release_command_that_loads_data_gives_way_to_the_migrations() {
    django("", SQLITE)
        .with(&[("Procfile", "release: python manage.py loaddata demo")])
        .check("sqlite migrations", &["migrate --noinput"]);
}

#[test]
fn a_version_from_git_is_replaced() {
    let manifest = "[project]\ndependencies = ['django']\n[tool.setuptools_scm]\n";
    django("", "")
        .with(&[("pyproject.toml", manifest), ("uv.lock", "")])
        .check("build-version", &["PRETEND_VERSION"]);
}

#[test]
fn names_that_refer_to_nothing_are_reported() {
    let text = "[derived_env]\nA = '${PORT}'\nB = '${TEMPS_ULR}'\nC = '${TEMPS_URL}'\n[needs]\nignore = ['redis', 'sign-up', 'reddis']";
    assert_eq!(django("", "").unmet(text, &[]), "A B ignore");
}

#[test]
fn uploads_above_the_project_are_kept() {
    for path in ["BASE_DIR.parent / 'media/'", "os.path.join(os.path.dirname(BASE_DIR), 'media')"] {
        django("", &format!("MEDIA_ROOT = {path}\nImageField()")).check("uploads", &["uploads = \"/media\""]);
    }
}

#[test]
fn an_engine_is_spelled_like_its_example() {
    django("psycopg", "DATABASES = {'default': env.db()}\nengine = env.str('DB_BACKEND', None)")
        .with(&[(".env-example", "DB_BACKEND=django.contrib.gis.db.backends.postgis")])
        .check("database migrations", &["django.db.backends.postgresql"]);
}

#[test]
fn migrations_that_start_from_existing_tables_are_named() {
    let revision = "down_revision = None\nop.drop_table('a')\ndef downgrade():\n    op.create_table('a')";
    let example = flask("alembic", "def bootstrap():\n    db.create_all()")
        .with(&[("versions/1.py", revision), ("Procfile", "release: alembic upgrade head")]);
    assert!(!example.check("sqlite migrations", &[]).text.contains("[release]"));
}

#[test]
fn models_without_migrations_get_no_release_command() {
    let example = django("", SQLITE).with(&[("shop/models.py", "class Note(models.Model): pass")]);
    let file = example.check("sqlite migrations", &[]);
    assert!(!file.text.contains("[release]") && format!("{:?}", file.needs).contains("makemigrations"));
}
