# Starts a Shiny app as a server does. The arguments are those of "python -m shiny".
import contextlib
import functools
import importlib
import os
import pathlib
import runpy
import sys
from typing import Any

data: "list[pathlib.Path]" = [pathlib.Path(os.environ["USHER_APP_DATA"], "shiny_bookmarks")] if "USHER_APP_DATA" in os.environ else []
on_node: pathlib.Path = pathlib.Path(os.environ["USHER_APP_BOOKMARKS"])
deployed: pathlib.Path = pathlib.Path("shiny_bookmarks").resolve()


def save_dir(key: str) -> pathlib.Path:
    for place in data:
        with contextlib.suppress(OSError):
            place.mkdir(exist_ok=True)  # The app's folder is not created, because that would move all its users to one node.
            (place / key).mkdir()
            return place / key
    if os.environ.get("USHER_APP_READ_ONLY"):
        print("bookmark: Permission denied: 'shiny_bookmarks'")
        raise RuntimeError("The app cannot keep bookmarks. It needs data: true in usher-app.yaml.")
    print("usher: a bookmark is saved only on this node, because the app has no writable folder in app-data")
    (on_node / key).mkdir(parents=True)
    return on_node / key


def restore_dir(key: str) -> pathlib.Path:
    if not key.isalnum():  # Shiny passes it unchecked from the URL.
        raise ValueError("The bookmark's ID is invalid.")
    return next((place / key for place in [*data, on_node, deployed] if (place / key).is_dir()), on_node / key)


def close_with_error(app_type: Any) -> None:
    """Makes an error in the server function close the WebSocket with 1011, as in R. The engine's check of a session relies on that."""
    original = app_type.__init__

    @functools.wraps(original)
    def create(app: Any, *arguments: Any, **options: Any) -> None:
        original(app, *arguments, **options)
        server = app.server

        def run(inputs: Any, outputs: Any, session: Any) -> Any:
            try:
                return server(inputs, outputs, session)
            except Exception:
                with contextlib.suppress(AttributeError):
                    close = session._conn.close
                    session._conn.close = lambda _, reason: close(1011, reason)
                raise

        app.server = run

    app_type.__init__ = create


def report_calls(module: str, owner: str, method: str) -> None:
    """Reports work while an asynchronous method of a class runs."""
    of: type = getattr(importlib.import_module(module), owner)
    original = getattr(of, method)
    running: "list[None]" = []

    async def execute(*arguments: Any, **options: Any) -> Any:
        running.append(None)
        try:
            return await original(*arguments, **options)
        finally:
            running.pop()

    setattr(of, method, execute)
    report_work(lambda: bool(running))


# Apps read SHINY_PORT to tell a server from a laptop. Shiny then leaves bookmarks to the server.
os.environ["SHINY_PORT"] = next(word for word in sys.argv if word.startswith("--port="))[len("--port=") :]
sys.path[0] = os.getcwd()  # as with -m
with contextlib.suppress(ImportError):  # Older versions have no bookmarks.
    from shiny.bookmark import set_global_restore_dir_fn, set_global_save_dir_fn

    set_global_save_dir_fn(save_dir)
    set_global_restore_dir_fn(restore_dir)
importlib.import_module("shiny._app").SANITIZE_ERRORS = not os.environ.get("USHER_APP_SHOW_ERRORS")  # the default of each App
close_with_error(importlib.import_module("shiny").App)
with contextlib.suppress(ImportError, AttributeError):  # Another version may differ, and must still start.
    report_calls("shiny.reactive", "ExtendedTask", "_execution_wrapper")
with contextlib.suppress(ImportError, AttributeError):  # An asynchronous effect does not keep the process from responding to probes.
    report_calls("shiny.reactive._core", "ReactiveEnvironment", "flush")
report_work_after_responses()
limit_shutdown()
require_engine()
runpy.run_module("shiny", run_name="__main__", alter_sys=True)
