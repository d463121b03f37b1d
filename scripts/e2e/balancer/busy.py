"""busy.py ADDRESS responds with its address. It has one thread and a short listen queue, and a POST computes for three minutes."""

import sys
import time
from collections.abc import Iterable
from wsgiref.simple_server import make_server
from wsgiref.types import StartResponse, WSGIEnvironment

ADDRESS: str = sys.argv[1]


def respond(environ: WSGIEnvironment, start_response: StartResponse) -> Iterable[bytes]:
    if environ["REQUEST_METHOD"] == "POST":
        time.sleep(180)
    start_response("200 OK", [("Content-Type", "text/plain")])
    return [ADDRESS.encode()]


make_server(ADDRESS, 80, respond).serve_forever()
