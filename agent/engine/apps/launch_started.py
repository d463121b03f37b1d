# Precedes the launchers of Flask and FastAPI, whose apps commonly leave work to a thread, a task or a child process. Only what the app's
# own code starts during a request counts, because the pools of libraries and the loops from an app's start never end.
import asyncio
import concurrent.futures
import contextlib
import contextvars
import functools
import multiprocessing.process
import os
import subprocess
import sys
import threading
from typing import Any, Callable, Iterator

request_end: "contextvars.ContextVar[threading.Event]" = contextvars.ContextVar("request_end")


@contextlib.contextmanager
def in_request() -> Iterator[None]:
    ended: threading.Event = threading.Event()
    request_end.set(ended)
    try:
        yield
    finally:
        ended.set()


def report_work_that_requests_start() -> None:
    """Reports such work once its request has ended. Until then, the engine judges by the request, which may be an endless feed."""
    folder: str = os.getcwd() + os.sep
    started: "dict[Callable[[], bool], threading.Event]" = {}

    def follow(owner: Any, name: str, is_running: "Callable[[Any, Any], bool]") -> None:
        """Wraps a function that starts work. is_running gets its first argument and its result."""
        original: Callable[..., Any] = getattr(owner, name)

        @functools.wraps(original)
        def start(*arguments: Any, **options: Any) -> Any:
            result: Any = original(*arguments, **options)
            ended: "threading.Event | None" = request_end.get(None)
            if ended is not None and sys._getframe(1).f_code.co_filename.startswith(folder):
                started[functools.partial(is_running, arguments[0] if arguments else None, result)] = ended
            return result

        setattr(owner, name, start)

    def is_working() -> bool:
        for is_running in list(started):
            if not shows_work(is_running):
                del started[is_running]
        return any(ended.is_set() for ended in list(started.values()))

    for owner in threading.Thread, multiprocessing.process.BaseProcess:
        follow(owner, "start", lambda worker, _: worker.is_alive())
    follow(subprocess.Popen, "__init__", lambda child, _: child.poll() is None)

    with_futures: "list[tuple[Any, str]]" = [
        (asyncio, "create_task"), (asyncio, "ensure_future"),
        (asyncio.BaseEventLoop, "create_task"), (asyncio.BaseEventLoop, "run_in_executor"),
        (concurrent.futures.ThreadPoolExecutor, "submit"), (concurrent.futures.ProcessPoolExecutor, "submit"),
    ]
    with contextlib.suppress(ImportError):  # uvicorn prefers this loop if it is installed.
        import uvloop

        with_futures.append((uvloop.Loop, "create_task"))
    for owner, name in with_futures:
        follow(owner, name, lambda _, future: not future.done())
    report_work(is_working)


