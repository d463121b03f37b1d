# Precedes the launchers of frameworks that run a user's code outside any request.
import contextlib
import pathlib
import tempfile
import threading
import time
from typing import Callable


def report_work(is_working: Callable[[], bool]) -> None:
    """Keeps a file in existence while is_working returns true, so that a planned stop waits for that work."""
    marker: pathlib.Path = pathlib.Path(tempfile.gettempdir(), "usher-working")

    def watch() -> None:
        while True:
            time.sleep(0.1)
            with contextlib.suppress(Exception):  # The framework may not have started yet.
                if is_working():
                    marker.touch()
                else:
                    marker.unlink()

    threading.Thread(target=watch, daemon=True).start()


