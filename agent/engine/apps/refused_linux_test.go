package apps

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/fstest"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
)

// awaitRefusal waits until the app's latest refusal is that of a write to target.
func (r *realApp) awaitRefusal(target string) {
	r.Helper()
	ctx, cancel := context.WithTimeout(r.Context(), time.Minute) // The limit keeps the test from hanging.
	defer cancel()

	r.s.await(ctx, func() bool { return strings.Contains(r.s.apps["a"].refusalReport(time.Now()), "write to "+target+";") })
	r.contains(r.documents(), "write to "+target+";")
}

// The app is denied a write at each stage of its start. Its button lists the calls that stop.
const writesInR = `library(shiny)
file.create("at-start")
in_package <- function() file.copy("app.R", "cache")
environment(in_package) <- asNamespace("tools")
calls <- alist(
  own = file.create("a"), qualified = base::file.copy("app.R", "b"), applied = lapply("c", file.create),
  in_tempdir = file.create(tempfile()), outside = file.create("/proc/a"), by_package = in_package(),
  not_overwritten = file.copy("version", "app.R"), no_source = file.copy("none", "d"), directory = dir.create("e", showWarnings = FALSE))
shinyApp(fluidPage(actionButton("add", "Add"), textOutput("out")), function(input, output) {
  file.create("in-server")
  observe(file.create("in-first-flush"))
  output$out <- renderText({
    if (input$add == 0) return("filled")
    stopped <- Filter(function(call) inherits(try(eval(call), silent = TRUE), "try-error"), calls)
    paste0("stopped=", paste(names(stopped), collapse = ","), ".")
  })
})`

func TestRealShinyStopsOnlyTheRefusedWritesOfAUsersAction(t *testing.T) {
	testtier.E2E(t, "needs Chromium and Shiny")
	needProgram(t, "Rscript", "-e", "library(shiny)")

	for _, isolate := range []bool{true, false} {
		t.Run(fmt.Sprint("isolate ", isolate), func(t *testing.T) {
			r := openRealAppWith(t, fstest.MapFS{"app.R": {Data: []byte(writesInR)}}, isolate)
			tab := r.openTab("filled")
			r.awaitRefusal("in-first-flush")
			r.act(tab, addButton+".click()", "stopped=")
			r.contains(r.eval(tab, pageText), "stopped=own,qualified,applied.")
			r.awaitRefusal("e")

			// A version of 0.11.0 goes on, and only warns.
			r.write("a/"+ReadOnlyFile, "")
			r.s.await(t.Context(), func() bool { return !r.s.apps["a"].serving().strictWrites })
			tab = r.openTab("filled")
			r.act(tab, addButton+".click()", "stopped=")
			r.contains(r.eval(tab, pageText), "stopped=.")
			r.awaitRefusal("e")
		})
	}
}

// The app is denied a write for each cause of work, and shows whether that has stopped it. Each timer follows the cause that starts it.
const causesInR = `library(shiny)
ui <- fluidPage(actionButton("add", "Add"), fileInput("file", "File"), downloadLink("get"), textOutput("out"))
shinyApp(ui, function(input, output, session) {
  results <- reactiveVal("filled")
  note <- function(cause) {
    stops <- inherits(try(file.create(cause), silent = TRUE), "try-error")
    results(paste0(isolate(results()), " ", cause, "=", stops))
  }
  save <- function(cause) {
    note(cause)
    runs <- 0
    observe({
      runs <<- runs + 1
      if (runs == 1) invalidateLater(500) else note(paste0("timer-after-", cause))
    })
  }
  save("start")
  observeEvent(input$add, save("click"))
  observeEvent(input$file, save("upload"))
  observeEvent(session$clientData$url_hash, save("clientdata"), ignoreInit = TRUE)
  observeEvent(input$remove, file.remove("version"))
  output$get <- downloadHandler("a.txt", function(file) { save("download"); writeLines("a", file) })
  output$out <- renderText(results())
})`

func TestRealShinyTakesInputsUploadsAndDownloadsForActionsButNoTimer(t *testing.T) {
	testtier.E2E(t, "needs Chromium and Shiny")
	needProgram(t, "Rscript", "-e", "library(shiny)")
	r := openRealApp(t, fstest.MapFS{"app.R": {Data: []byte(causesInR)}})
	tab := r.openTab("filled")

	for _, tt := range []struct{ cause, script, stops string }{
		{"start", "", "FALSE"},
		{"click", addButton + ".click()", "TRUE"},
		{"upload", uploadFile, "TRUE"},
		{"clientdata", `location.hash = "a"`, "FALSE"},
		{"download", downloadFile, "TRUE"},
	} {
		timer := "timer-after-" + tt.cause
		r.act(tab, tt.script, timer)
		r.contains(r.eval(tab, pageText), " "+tt.cause+"="+tt.stops, timer+"=FALSE")
		r.awaitRefusal(timer)
	}

	r.act(tab, `Shiny.setInputValue("remove", 1)`)
	r.awaitRefusal("version")
}

// The API uses a function of plumber without attaching it. An error in its timer would end the process.
const timerInPlumber = `stopifnot(is.function(pr_set_debug))
later::later(function() file.create("by-timer"))
#* @get /
#* @serializer html
function() {
  later::later(function() { file.create("after-request"); file.create("still-running") })
  paste0("<p>stops=", inherits(try(file.create("in-request"), silent = TRUE), "try-error"))
}`

func TestRealPlumberStopsOnlyTheRefusedWritesOfARequest(t *testing.T) {
	testtier.E2E(t, "needs Chromium and plumber")
	needProgram(t, "Rscript", "-e", "library(plumber)")

	r := openRealApp(t, fstest.MapFS{settingsFile: {Data: []byte("kind: plumber")}, "plumber.R": {Data: []byte(timerInPlumber)}})
	r.contains(r.eval(r.openTab("stops="), pageText), "stops=TRUE")
	r.awaitRefusal("still-running")
}

func TestRealReadOnlyShinyCachesItsTheme(t *testing.T) {
	testtier.E2E(t, "needs Chromium and Shiny")
	needProgram(t, "Rscript", "-e", "library(shiny)")
	const code = `shiny::shinyApp(bslib::page_fluid("filled", theme = bslib::bs_theme(primary = "red")), function(input, output) {})`

	for _, isolate := range []bool{true, false} {
		t.Run(fmt.Sprint("isolate ", isolate), func(t *testing.T) {
			r := openRealAppWith(t, fstest.MapFS{"app.R": {Data: []byte(code)}}, isolate)
			r.openTab("filled")

			var dir string
			r.s.locked(func() { dir = r.s.processes()[0].dir })
			cached, err := os.ReadDir(filepath.Join(dir, copyDir, "app_cache", "sass"))
			testkit.OK(t, err)
			r.equal("the cache is empty", len(cached) == 0, false)
			r.lacks(r.documents(), "refused")
		})
	}
}
