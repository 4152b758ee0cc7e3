import os

from psycopg2.extensions import parse_dsn


def database(variable):
    options = parse_dsn(os.environ[variable])
    return {"ENGINE": "django.db.backends.postgresql", "NAME": options.pop("dbname"), "OPTIONS": options, "CONN_MAX_AGE": 60}


DATABASES = {"default": database("DATABASE_URL"), "direct": database("DATABASE_URL_DIRECT")}
INSTALLED_APPS = ["django.contrib.contenttypes", "shop"]
MIGRATION_MODULES = {"shop": "selected"}
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
ROOT_URLCONF = "shop.urls"
ALLOWED_HOSTS = ["*"]
SECRET_KEY = "for tests"
