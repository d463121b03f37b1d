from flask import Flask, session, url_for

app = Flask(__name__)
app.secret_key = "test"


@app.get("/")
def page() -> str:
    return f"""<button onclick="Promise.all({[url_for("count"), url_for("fail")]}.map(u => fetch(u).then(r => r.text())))
        .then(t => count.textContent = t)">Add</button><p id=count>clicks=0</p>"""


@app.get("/count")
def count() -> str:
    session["clicks"] = session.get("clicks", 0) + 1
    return f"clicks={session['clicks']}"


@app.get("/fail")
def fail() -> str:
    raise ValueError("PASSWORD")


if __name__ == "__main__":
    app.run(port=5000, debug=True)
