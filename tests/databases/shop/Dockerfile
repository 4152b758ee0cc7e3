# The stand-in of tests/databases/database-image has Django and gunicorn.
FROM debian:13-slim
WORKDIR /app
COPY . .
ENV DJANGO_SETTINGS_MODULE=shop.settings
CMD ["gunicorn", "--threads=100", "--keep-alive=120", "django.core.wsgi:get_wsgi_application()"]
