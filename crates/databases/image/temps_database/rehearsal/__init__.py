"""Rehearses a release command on a copy of the schema, before the command runs for real. See docs/design/migrations.md."""
