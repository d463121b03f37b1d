"""Stands for a database. The secret DATABASE holds its data, or says how it fails."""

import os
import time
from pathlib import Path


def read() -> str:
    value = os.environ["DATABASE"]
    if value == "broken":
        Path("output/index.html").write_text("Data: PARTIAL")
        raise ConnectionError("the database does not respond")
    return value.upper()


def hang_if_asked() -> None:
    if os.environ["DATABASE"] == "hanging":
        print("halfway")
        time.sleep(3600)
