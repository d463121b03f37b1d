"""Writes 100 MiB that cannot be compressed, and then the time."""

import os
import time
from pathlib import Path

for number in range(10):
    Path(f"output/{number}.bin").write_bytes(os.urandom(10 << 20))
Path("output/index.html").write_text(str(time.time()))
