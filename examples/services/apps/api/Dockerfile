FROM debian:13-slim
RUN apt-get update -q \
    && apt-get install -q -y --no-install-recommends gunicorn python3-psycopg2 \
    && rm -rf /var/lib/apt/lists/*
WORKDIR /app
COPY shared/ apps/api/ ./
USER nobody
EXPOSE 8080
