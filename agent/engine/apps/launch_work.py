# Precedes the launchers of frameworks that run a user's code outside any request.
import contextlib
import pathlib
import tempfile
import threading
import time
from typing import Callable

signs_of_work: "list[Callable[[], bool]]" = []


def shows_work(sign: Callable[[], bool]) -> bool:
    with contextlib.suppress(Exception):  # The framework may not have started yet.
        return sign()
    return False


def report_work(is_working: Callable[[], bool]) -> None:
    """Keeps a file in existence while is_working, or that of another call, returns true. A planned stop waits for that work."""
    marker: pathlib.Path = pathlib.Path(tempfile.gettempdir(), "usher-working")

    def watch() -> None:
        while True:
            time.sleep(0.1)
            with contextlib.suppress(OSError):
                if any(map(shows_work, signs_of_work)):
                    marker.touch()
                else:
                    marker.unlink()

    signs_of_work.append(is_working)
    if len(signs_of_work) == 1:
        threading.Thread(target=watch, daemon=True).start()


