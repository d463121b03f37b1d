import panel as pn

add = pn.widgets.Button(name="Add")
pn.Column(add, pn.bind(lambda clicks: f"clicks={clicks}", add.param.clicks)).servable()
add.on_click(lambda _: int("PASSWORD"))
