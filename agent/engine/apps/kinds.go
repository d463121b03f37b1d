package apps

import (
	"cmp"
	_ "embed" // for go:embed
	"fmt"
	"maps"
	"runtime"
	"slices"
	"strings"
	"sync"
	"syscall"

	"golang.org/x/net/http/httpguts"

	"github.com/ushercluster/usher/agent/base/glob"
)

// kind says how to recognize and start the apps of one framework.
type kind struct {
	File        []string          `json:"file"`    // main files that identify the kind
	Imports     string            `json:"imports"` // a module that identifies the kind if app.py imports it
	Command     words             `json:"command"` // empty for static files
	Variables   map[string]string `json:"variables"`
	Interpreter string            `json:"interpreter"` // replaces the command's first word
	UserHeader  string            `json:"user_header"`
	StopSignal  stopSignal        `json:"stop_signal"`

	// mains are patterns for the main file of an app that names this kind. Unlike File, they identify nothing, so that an upgrade does
	// not publish a folder that was no app before.
	mains []string
	shiny bool // the pages speak Shiny's protocol
}

var (
	//go:embed launch_streamlit.py
	launchStreamlit string
	//go:embed launch_shiny.py
	launchShiny string
	//go:embed launch_python.py
	launchPython string
	//go:embed launch_uvicorn.py
	launchUvicorn string
	//go:embed launch_guard.py
	launchGuard string
	//go:embed launch_work.py
	launchWork string
	//go:embed launch_started.py
	launchStarted string
	//go:embed launch_writes.py
	launchWrites string
)

func standardKinds() map[string]kind {
	python := "python3"
	if runtime.GOOS == "windows" {
		python = "python"
	}
	// SIGTERM would skip R's onStop and Python's atexit.
	const interrupt = stopSignal(syscall.SIGINT)
	// The launcher is passed as an expression, because apps mistake Rscript's script for their own file.
	shinyInR := words{"Rscript", "-e", "eval(parse('../launch_shiny.R'))", "{file}", "{port}"}
	forPython := launchWrites + launchGuard + launchWork
	forUvicorn := forPython + launchUvicorn
	inPython := func(framework string, mains ...string) kind {
		command := words{python, "-c", forUvicorn + launchStarted + launchPython, framework, "{file}", "{port}", "{prefix}"}
		return kind{mains: mains, StopSignal: interrupt, Command: command}
	}
	return map[string]kind{
		"shiny-r": {File: []string{"app.R", "server.R"}, StopSignal: interrupt, Command: shinyInR, shiny: true},
		"shiny-python": {Imports: "shiny", StopSignal: interrupt, Command: words{python, "-c", forUvicorn + launchShiny, "run",
			"--host=127.0.0.1", "--port={port}", "--log-level=warning", "--no-dev-mode", "{file}"}, shiny: true},
		"streamlit": {File: []string{"streamlit_app.py"}, Imports: "streamlit",
			Command: words{python, "-c", forPython + launchStreamlit, "run", "{file}",
				"--server.address=127.0.0.1", "--server.port={port}", "--server.baseUrlPath=", "--server.headless=true",
				"--server.fileWatcherType=none", "--browser.gatherUsageStats=false"}},

		"dash":      inPython("dash", "app.py", "main.py"),
		"fastapi":   inPython("fastapi", "app.py", "main.py"),
		"flask":     inPython("flask", "wsgi.py", "app.py", "main.py"),
		"gradio":    inPython("gradio", "app.py", "main.py"),
		"panel":     inPython("panel", "app.py", "main.py"),
		"voila":     inPython("voila", "index.ipynb", "*.ipynb"),
		"rmarkdown": {mains: []string{"index.rmd", "*.rmd"}, StopSignal: interrupt, Command: shinyInR, shiny: true},
		"plumber": {mains: []string{"entrypoint.r", "plumber.r"}, StopSignal: interrupt,
			Command: words{"Rscript", "-e", "eval(parse('../launch_plumber.R'))", "{file}", "{port}"}},
		"static": {mains: []string{"index.html"}},
	}
}

var builtinKinds = sync.OnceValue(standardKinds)

// isShiny reports whether apps of the named kind speak Shiny's protocol, even if the node's file starts them differently.
func isShiny(name string) bool { return builtinKinds()[name].shiny }

// over returns k with its omitted fields taken from base.
func (k kind) over(base kind) kind {
	// The node's file may have defined this kind before it was built in, and then means exactly what it says.
	if base.mains != nil && k.Command != nil {
		return k
	}
	if k.File == nil {
		k.File = base.File
	}
	if k.Command == nil {
		k.Command = base.Command
	}
	k.Imports, k.StopSignal, k.mains = cmp.Or(k.Imports, base.Imports), cmp.Or(k.StopSignal, base.StopSignal), base.mains
	return k
}

// check returns an error if the node's file defines the kind wrongly.
func (k kind) check(name string) error {
	switch text := slices.Concat(k.Command, slices.Collect(maps.Values(k.Variables))); {
	case len(k.Command) == 0 && name == "static" && k.mains != nil: // The engine serves these apps itself.
	case len(k.Command) == 0 || !strings.Contains(strings.Join(text, " "), "{port}"):
		return fmt.Errorf("kinds.%s needs a command, and {port} in it or in a variable; only %q have a default", name, names(standardKinds()))
	}
	if k.UserHeader != "" && !httpguts.ValidHeaderFieldName(k.UserHeader) {
		return fmt.Errorf("kinds.%s.user_header: %.64q is not the name of a header, such as X-User", name, k.UserHeader)
	}
	for _, variable := range names(k.Variables) {
		if variable == "" || strings.ContainsAny(variable, "= \x00") {
			return fmt.Errorf("kinds.%s.variables: %.64q is not the name of a variable, such as PORT", name, variable)
		}
	}
	return nil
}

// mainFile returns the only file that matches the first matching pattern of k.mains, or "".
func (k kind) mainFile(files []string) string {
	for _, pattern := range k.mains {
		found := slices.DeleteFunc(slices.Clone(files), func(name string) bool {
			return name[0] == '-' || name[0] == '.' || !glob.Matches(pattern, strings.ToLower(name)) // A dash would begin an option.
		})
		if len(found) == 1 {
			return found[0]
		}
	}
	return ""
}
