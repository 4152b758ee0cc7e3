# Tests and benchmarks run the clients of scripts/database-image in these containers.
FROM debian:13-slim
