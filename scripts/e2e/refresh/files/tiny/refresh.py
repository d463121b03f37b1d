import time
from pathlib import Path

Path("output/index.html").write_text(str(time.time()))
