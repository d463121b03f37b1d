"""Also checks that it cannot read the agent's files or those of another app."""

import os
from pathlib import Path

import source


def is_denied(path: str) -> bool:
    try:
        os.listdir(path)
    except PermissionError:
        return True
    return False


for private in ["/var/lib/usher", "/srv/usher/apps/shiny", "../../../app-versions"]:
    assert is_denied(private), f"the script can read {private}"
Path("output/data.txt").write_text(source.read())
source.hang_if_asked()
