"""A WSGI application with a fast page, an upload and a slow report."""

import hashlib
import os
import time
from wsgiref.types import StartResponse, WSGIEnvironment


def app(request: WSGIEnvironment, start_response: StartResponse) -> list[bytes]:
    body = "home"
    if request["PATH_INFO"] == "/upload":
        body = hashlib.sha256(request["wsgi.input"].read()).hexdigest()
    elif request["PATH_INFO"] == "/report":
        with open(os.environ["REPORT_LOG"], "a") as log:
            print(os.environ["TEMPS_INSTANCE"], file=log)
        time.sleep(20)
        body = "report"
    start_response("200 OK", [("Content-Type", "text/plain"), ("Content-Length", str(len(body)))])
    return [body.encode()]
