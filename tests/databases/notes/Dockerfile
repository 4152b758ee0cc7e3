# The stand-in of tests/databases/database-image has Python.
FROM debian:13-slim
COPY notes.py /
CMD ["python3", "/notes.py"]
