# Streamlit reads its script only when a user connects, so a broken version would seem to start. Check it first, without running it.
import ast
import importlib.util
import pathlib
import runpy
import sys

script: pathlib.Path = pathlib.Path(sys.argv[2]).resolve()
sys.path.insert(0, str(script.parent))
for node in ast.parse(script.read_bytes(), script.name).body:
    names: "list[str]" = []
    if isinstance(node, ast.Import):
        names = [alias.name for alias in node.names]
    elif isinstance(node, ast.ImportFrom):
        names = [node.module] if node.module and not node.level else []
    elif not (isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)):
        break  # Other statements may change where modules are found.
    for name in names:
        if importlib.util.find_spec(name.split(".")[0]) is None:
            sys.exit(f"ModuleNotFoundError: No module named {name!r}")
runpy.run_module("streamlit", run_name="__main__", alter_sys=True)
