# python:3.13 and python:3.13-slim
FROM debian:bookworm-slim
RUN apt-get update && apt-get install -y --no-install-recommends python3 python3-pip python3-venv \
    && ln -s python3 /usr/bin/python && rm -rf /usr/lib/python3*/EXTERNALLY-MANAGED /var/lib/apt/lists/*
# pip and uv bring their own certificates.
ENV PIP_CERT=/etc/ssl/certs/ca-certificates.crt SSL_CERT_FILE=/etc/ssl/certs/ca-certificates.crt
CMD ["python3"]
