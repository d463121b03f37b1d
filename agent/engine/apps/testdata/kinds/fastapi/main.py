from fastapi import FastAPI
from fastapi.responses import HTMLResponse

app = FastAPI(debug=True)


@app.get("/", response_class=HTMLResponse)
def page() -> str:
    return """<button onclick='Promise.all(["count?n=1", "fail"].map(u => fetch(u).then(r => r.text()))).then(t => count.textContent = t)'>
        Add</button><p id=count>clicks=0</p>"""


@app.get("/count/")  # The page omits the slash, and is redirected.
def count(n: int) -> str:
    return f"clicks={n}"


@app.get("/fail")
def fail() -> str:
    raise ValueError("PASSWORD")
