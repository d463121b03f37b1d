from pathlib import Path

from dash import Dash, Input, Output, dcc, html

app: Dash = Dash()
app.layout = [dcc.RadioItems(["north", "south"], "north", id="region"), dcc.Interval(id="timer", interval=3000), html.P(id="data")]


@app.callback(Output("data", "children"), Input("region", "value"), Input("timer", "n_intervals"))
def show(region: str, _: int) -> str:
    rows: list[str] = Path("output/rows.txt").read_text().split()
    return f"Data: {len(rows)} {rows[-1]} {region}"


if __name__ == "__main__":
    app.run()
