"""An application for Gunicorn that responds with the path and the credentials that it has received.

    .../login         redirects to /reports/home, and sets a cookie for /reports/
    /sleep?SECONDS    responds after that long
"""

import time
from collections.abc import Iterable
from wsgiref.types import StartResponse, WSGIEnvironment


def application(environ: WSGIEnvironment, start_response: StartResponse) -> Iterable[bytes]:
    if environ["PATH_INFO"] == "/sleep":
        time.sleep(float(environ["QUERY_STRING"]))

    if environ["PATH_INFO"].endswith("/login"):
        start_response("302 Found", [("Location", f"http://{environ['HTTP_HOST']}/reports/home"), ("Set-Cookie", "own=1; Path=/reports/")])
    else:
        start_response("200 OK", [("Content-Type", "text/plain")])
    return [f"{environ['RAW_URI']} {environ.get('HTTP_AUTHORIZATION', 'anonymous')}".encode()]
