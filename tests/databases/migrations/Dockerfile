# tests/databases/migrations-image makes the base.
FROM temps-test-migrations
WORKDIR /app
COPY . .
ENV DJANGO_SETTINGS_MODULE=shop.settings LANG=C.UTF-8 HOME=/tmp PYTHONPATH=.:/tmp
CMD ["./run", "serve"]
