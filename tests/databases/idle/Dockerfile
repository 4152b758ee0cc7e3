# Tests and benchmarks run the clients of tests/databases/database-image in these containers.
FROM debian:13-slim
