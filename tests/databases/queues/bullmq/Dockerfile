# tests/databases/migrations-image makes the base.
FROM temps-test-migrations
WORKDIR /app
COPY . .
