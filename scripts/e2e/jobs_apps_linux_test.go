package e2e

import "strconv"

// jobApp is a row of the table: one way in which an app of one kind does the slow save of testdata/jobs. Its button Add starts that.
type jobApp struct {
	kind, way  string
	file, code string
	noData     bool
}

func (a jobApp) name() string { return a.kind + "-" + a.way }

func jobApps() []jobApp {
	shinyR := func(server string) string {
		return "library(shiny)\nsource('job.R')\nshinyApp(fluidPage(actionButton('add', 'Add')), function(input, output) {\n" + server + "\n})\n"
	}
	shinyPython := func(before, click string) string {
		return `import asyncio, job
from shiny import App, Inputs, Outputs, Session, reactive, ui
def server(input: Inputs, output: Outputs, session: Session) -> None:
    ` + before + `
    @reactive.effect
    @reactive.event(input.add)
    async def _() -> None:
        ` + click + `
app = App(ui.page_fluid(ui.input_action_button("add", "Add")), server)
`
	}
	gradio := func(save string) string {
		return "import gradio, job, time\ndef save() -> object:\n    " + save + `
with gradio.Blocks() as demo:
    gradio.Button("Add").click(save, None, gradio.Markdown())
`
	}
	fastAPI := func(save string) string {
		return `import fastapi, job
app = fastapi.FastAPI()
app.get("/")(lambda: fastapi.responses.HTMLResponse(job.page))
app.get("/poll")(lambda: job.stamp)
@app.post("/save")
def save(tasks: fastapi.BackgroundTasks) -> object:
    ` + save + "\n"
	}
	flask := func(save string) string {
		return `import flask, job, threading
app = flask.Flask(__name__)
app.add_url_rule("/", "page", lambda: job.page)
app.add_url_rule("/poll", "poll", lambda: job.stamp)
app.add_url_rule("/save", "save", lambda: str(` + save + `), methods=["POST"])
`
	}
	notebook := `{"nbformat": 4, "nbformat_minor": 4, "metadata": {"kernelspec": {"name": "python3", "display_name": "Python"}},
 "cells": [{"cell_type": "code", "metadata": {}, "outputs": [], "execution_count": null, "source": ` +
		strconv.Quote("import ipywidgets, job\nadd = ipywidgets.Button(description='Add')\nadd.on_click(lambda _: job.save())\nadd") + `}]}`

	return []jobApp{
		{"shiny-r", "request", "app.R", shinyR("observeEvent(input$add, save_now())"), false},
		{"shiny-r", "progress", "app.R", shinyR("observeEvent(input$add, withProgress(save_now(function() incProgress(0.001))))"), false},
		{"shiny-r", "background", "app.R", shinyR(`task <- ExtendedTask$new(save_later)
observeEvent(input$add, task$invoke())
observe(check(task$result()))`), false},
		{"rmarkdown", "request", "index.Rmd", "---\ntitle: a\noutput: html_document\nruntime: shiny\n---\n\n```{r, echo = FALSE}\n" +
			"source('job.R')\nactionButton('add', 'Add')\nobserveEvent(input$add, save_now())\n```\n", false},
		{"plumber", "request", "plumber.R", `source("job.R")
#* @get /
#* @serializer html
function() "<button onclick=\"fetch('save', {method: 'POST'})\">Add</button>"
#* @post /save
function() save_now()
`, false},

		{"shiny-python", "request", "app.py", shinyPython("", "job.save()"), false},
		{"shiny-python", "progress", "app.py", shinyPython("", `with ui.Progress() as bar:
            for progress in job.steps():
                bar.set(progress)
                await asyncio.sleep(0.5)`), false},
		{"shiny-python", "background", "app.py", shinyPython(`task = reactive.extended_task(job.save_later)
    reactive.effect(lambda: job.check(task.result()))`, "task.invoke()"), false},
		{"streamlit", "request", "app.py", "import job, streamlit\nif streamlit.button('Add'):\n    job.save()\n", false},
		{"streamlit", "progress", "app.py", "import job, streamlit\nif streamlit.button('Add'):\n    job.save(streamlit.progress(0).progress)\n", false},
		{"gradio", "request", "app.py", gradio("return job.save()"), false},
		{"gradio", "progress", "app.py", gradio("for progress in job.steps():\n        yield str(progress)\n        time.sleep(0.5)"), false},
		{"fastapi", "request", "app.py", fastAPI("job.save()"), false},
		{"fastapi", "progress", "app.py", fastAPI("return fastapi.responses.StreamingResponse(job.progress())"), false},
		{"fastapi", "background", "app.py", fastAPI("tasks.add_task(job.save_later)"), false},
		{"fastapi", "background-without-data", "app.py", fastAPI("tasks.add_task(job.save_later)"), true},
		{"flask", "request", "app.py", flask("job.save()"), false},
		{"flask", "thread-without-data", "app.py", flask("threading.Thread(target=job.save, daemon=True).start()"), true},
		{"dash", "request", "app.py", `import job
from dash import Dash, Input, Output, html
app = Dash(__name__)
app.layout = html.Div([html.Button("Add", id="add"), html.P(id="out")])
app.callback(Output("out", "children"), Input("add", "n_clicks"), prevent_initial_call=True)(lambda _: job.save())
`, false},
		{"panel", "request", "app.py", "import job, panel\npanel.widgets.Button(name='Add', on_click=lambda _: job.save()).servable()\n", false},
		{"voila", "request", "index.ipynb", notebook, false},
	}
}
