"""Writes the report. usher runs this script on a schedule, and serves what it leaves in output/."""

import shutil
from datetime import datetime
from pathlib import Path


def render(now: datetime, free_gib: float) -> str:
    return f"""<!doctype html>
<html lang="en">
<meta charset="utf-8">
<title>Disk space</title>
<h1>Disk space</h1>
<p>At {now:%H:%M:%S %Z}, the node that wrote this report had {free_gib:.1f} GiB free.</p>
</html>
"""


free = shutil.disk_usage(".").free / 2**30
output = Path("output")
output.mkdir(exist_ok=True)
(output / "index.html").write_text(render(datetime.now().astimezone(), free), encoding="utf-8")
print(f"{free:.1f} GiB are free")
