"""Configures and supervises the programs of a managed database. See docs/design/databases.md."""
