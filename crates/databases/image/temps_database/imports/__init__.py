"""Imports a database from a dump or from another server. See docs/design/database-import.md."""
