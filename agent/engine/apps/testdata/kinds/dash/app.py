from typing import Optional

from dash import Dash, Input, Output, html

app = Dash(__name__)
app.layout = html.Div([html.Button("Add", id="add"), html.P(id="count"), html.P(id="error")])


@app.callback(Output("count", "children"), Input("add", "n_clicks"))
def count(clicks: Optional[int]) -> str:
    return f"clicks={clicks or 0}"


@app.callback(Output("error", "children"), Input("add", "n_clicks"))
def fail(clicks: Optional[int]) -> str:
    raise ValueError("PASSWORD")


if __name__ == "__main__":
    app.run(debug=True, port=1)
