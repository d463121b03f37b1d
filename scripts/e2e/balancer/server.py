"""server.py ADDRESS responds with its address, and echoes WebSocket messages. Its health page fails while /run/ill-ADDRESS exists.

/crash ends the process.
"""

import os
import sys
from http import HTTPStatus

from websockets.http11 import Request, Response
from websockets.sync.server import ServerConnection, serve

ADDRESS: str = sys.argv[1]


def respond(connection: ServerConnection, request: Request) -> Response | None:
    if request.path == "/socket":
        return None
    if request.path == "/crash":
        os._exit(1)
    is_ill = request.path == "/health" and os.path.exists(f"/run/ill-{ADDRESS}")
    return connection.respond(HTTPStatus.SERVICE_UNAVAILABLE if is_ill else HTTPStatus.OK, ADDRESS)


def echo(connection: ServerConnection) -> None:
    for message in connection:
        connection.send(message)


with serve(echo, ADDRESS, 80, process_request=respond, ping_interval=None, open_timeout=None) as server:
    server.serve_forever()
