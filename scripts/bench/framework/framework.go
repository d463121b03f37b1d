//go:build linux

// Package framework provides one small app in each of Shiny for Python, Shiny for R and Streamlit.
//
// An app receives a question, which is a serial number and a time in seconds. It blocks its process for that time, and then shows the
// question followed by the environment variable BENCH_SIGNATURE.
package framework

import (
	"context"
	"embed"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/scripts/kit/report"
)

//go:embed files
var files embed.FS

// Framework is a program that runs one of the apps.
type Framework struct {
	Name   string // for people
	Key    string // for command lines
	Preset string // usher's preset for it
	Probe  string // the path that the preset probes
	Protocol

	file    string
	check   []string // a command that succeeds if the framework is installed
	command []string // runs the app, with placeholders for its folder, host and port
}

// ShinyPython returns Shiny for Python.
func ShinyPython() Framework {
	return Framework{
		Name: "Shiny for Python", Key: "shiny-python", Preset: "shiny", Probe: fsm.ShinyProbe, Protocol: Shiny{},
		file: "app.py", check: []string{"python3", "-c", "import shiny"},
		command: []string{"python3", "-m", "shiny", "run", "--log-level=warning", "--no-dev-mode", "--host={host}", "--port={port}",
			"{dir}/app.py"},
	}
}

// ShinyR returns Shiny for R.
func ShinyR() Framework {
	return Framework{
		Name: "Shiny for R", Key: "shiny-r", Preset: "shiny", Probe: fsm.ShinyProbe, Protocol: Shiny{},
		file: "app.R", check: []string{"Rscript", "-e", "library(shiny)"},
		command: []string{"Rscript", "-e", "shiny::runApp('{dir}', host = '{host}', port = {port})"},
	}
}

// Streamlit returns Streamlit. It does not collect garbage after each run of the script, which would take more CPU time than the run.
func Streamlit() Framework {
	return Framework{
		Name: "Streamlit", Key: "streamlit", Preset: "streamlit", Probe: fsm.StreamlitProbe, Protocol: streamlit{},
		file: "streamlit_app.py", check: []string{"python3", "-c", "import streamlit"},
		command: []string{"python3", "-m", "streamlit", "run", "{dir}/streamlit_app.py", "--server.address={host}", "--server.port={port}",
			"--server.headless=true", "--server.fileWatcherType=none", "--browser.gatherUsageStats=false", "--runner.postScriptGC=false"},
	}
}

// Installed reports whether the interpreter on PATH has the framework.
func (f Framework) Installed(ctx context.Context) bool {
	return exec.CommandContext(ctx, f.check[0], f.check[1:]...).Run() == nil
}

// Skipped returns a goal that was skipped because the framework is not installed.
func (f Framework) Skipped(goal string) report.Goal {
	return report.Goal{Name: goal, Skipped: fmt.Sprintf("%s on the PATH does not have %s", f.check[0], f.Name)}
}

// Write writes the app into dir, which it creates.
func (f Framework) Write(dir string) error {
	code, err := files.ReadFile("files/" + f.file)
	return errors.Join(err, os.MkdirAll(dir, 0o700), os.WriteFile(filepath.Join(dir, f.file), code, 0o600))
}

// Command returns the program and arguments that serve the app in dir at address, which must be a valid host:port.
func (f Framework) Command(dir, address string) []string {
	host, port, _ := net.SplitHostPort(address)
	placeholders := strings.NewReplacer("{dir}", dir, "{host}", host, "{port}", port)

	var args []string
	for _, word := range f.command {
		args = append(args, placeholders.Replace(word))
	}
	return args
}
