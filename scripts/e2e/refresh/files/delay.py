"""Waits until this node's engine serves new output of an app, and prints the seconds since its script has ended."""

import sys
import time
from urllib.request import urlopen


def served() -> float:
    with urlopen(sys.argv[1], timeout=60) as response:
        return float(response.read())


began = time.time()
while (ended := served()) < began:
    time.sleep(0.02)
print(f"{time.time() - ended:.2f}")
