import subprocess
import sys

subprocess.run([sys.executable, "-m", "nbconvert", "--execute", "--to=html", "--output-dir=output", "index.ipynb"], check=True)
