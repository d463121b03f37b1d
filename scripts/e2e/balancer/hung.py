"""An application for Gunicorn, whose requests all need one lock. The title of its page is the server's port and the time.

    /hold?SECONDS    holds the lock for that long
    /delay?SECONDS   makes all later requests take that long, without the lock

From port 8007 on, it rejects unknown paths before it takes the lock, as Flask does.
"""

import threading
import time
from collections.abc import Iterable
from wsgiref.types import StartResponse, WSGIEnvironment

lock: threading.Lock = threading.Lock()
delay: float = 0


def application(environ: WSGIEnvironment, start_response: StartResponse) -> Iterable[bytes]:
    global delay
    if int(environ["SERVER_PORT"]) >= 8007 and environ["PATH_INFO"] not in ("/", "/poll", "/hold"):
        start_response("404 Not Found", [])
        return []

    with lock:
        if environ["PATH_INFO"] == "/hold":
            time.sleep(float(environ["QUERY_STRING"]))
        if environ["PATH_INFO"] == "/delay":
            delay = float(environ["QUERY_STRING"])
    time.sleep(delay)

    start_response("200 OK", [("Content-Type", "text/html"), ("Cache-Control", "no-store")])
    return [f"<title>{environ['SERVER_PORT']} {int(time.time())}</title>".encode()]
