"""Jupyter's configuration for the script of an isolated app. Any other app could read a kernel's output from a TCP port."""

import os
import tempfile
from typing import Any

config: Any = get_config()  # type: ignore[name-defined]  # Jupyter defines this function.

# The path of a Unix socket must be short, as this alias is. It also hides the directory, which no other app can open through it.
alias: str = "/proc/%d/fd/%d" % (os.getpid(), os.open(tempfile.mkdtemp(), os.O_RDONLY))
config.KernelManager.transport = "ipc"
config.KernelManager.ip = alias + "/kernel"
