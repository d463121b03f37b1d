# Precedes the other launchers. It makes the frameworks' servers refuse requests without the engine's secret, so that other apps cannot
# call this one as a user. It also removes the secret, because some frameworks put a request's headers into the page.
import contextlib
import hmac
import os
from typing import Any

caller_secret: bytes = os.environ.get("USHER_APP_CALLER_SECRET", "").encode()
caller_header: str = "shiny-shared-secret"


def is_engine(value: "str | None") -> bool:
    return hmac.compare_digest((value or "").encode(errors="replace"), caller_secret)


def guard_asgi(app: Any, *open_paths: str) -> Any:
    async def guarded(scope: "dict[str, Any]", receive: Any, send: Any) -> None:
        if scope["type"] != "lifespan":
            value: bytes = dict(scope["headers"]).get(caller_header.encode(), b"")
            scope["headers"] = [header for header in scope["headers"] if header[0] != caller_header.encode()]
            if not is_engine(value.decode("latin-1")) and scope["path"] not in open_paths:
                if scope["type"] == "websocket":
                    return await send({"type": "websocket.close"})
                await send({"type": "http.response.start", "status": 401})  # Gradio takes this status for a sign of life.
                return await send({"type": "http.response.body"})
        await app(scope, receive, send)

    return guarded


def guard_uvicorn(*open_paths: str) -> None:
    import uvicorn

    original = uvicorn.Config.load

    def load(config: Any) -> None:
        original(config)
        config.loaded_app = guard_asgi(config.loaded_app, *open_paths)

    uvicorn.Config.load = load


def guard_tornado() -> None:
    from tornado import web

    original = web.Application.find_handler

    def find_handler(app: Any, request: Any, **options: Any) -> Any:
        if is_engine(request.headers.pop(caller_header, None)):
            return original(app, request, **options)
        return app.get_handler_delegate(request, web.ErrorHandler, {"status_code": 401})

    web.Application.find_handler = find_handler


def guard_werkzeug() -> None:
    from werkzeug.serving import WSGIRequestHandler

    original = WSGIRequestHandler.run_wsgi

    def run_wsgi(handler: Any) -> None:
        if not is_engine(handler.headers[caller_header]):
            return handler.send_error(401)
        del handler.headers[caller_header]
        original(handler)

    WSGIRequestHandler.run_wsgi = run_wsgi


def require_engine(*open_paths: str) -> None:
    """Guards all servers that are installed, because frameworks have changed from one to another."""
    for guard in [lambda: guard_uvicorn(*open_paths), guard_tornado, guard_werkzeug] if caller_secret else []:
        with contextlib.suppress(ImportError):
            guard()

