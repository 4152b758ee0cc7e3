"""Access to the database that Temps has linked."""

import os
from contextlib import closing

import psycopg2


def query(statement: str) -> list[tuple[object, ...]]:
    """Runs a statement in its own connection, so that a failover leaves no broken one behind."""
    with closing(psycopg2.connect(os.environ["DATABASE_URL"])) as connection, connection, connection.cursor() as cursor:
        cursor.execute(statement)
        return cursor.fetchall() if cursor.description else []
