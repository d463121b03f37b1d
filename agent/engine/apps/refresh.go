package apps

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"
)

// This file has the refresh section of usher-app.yaml, and what it means for an app's versions. script.go runs the script, and archive.go
// moves its output. See ADR 0122.

// OutputDir is the folder into which an app's script writes, and from which the app reads.
const OutputDir = "output"

// minEvery leaves an app time to start with one output before the next arrives.
const minEvery = 10 * time.Second

// errNoOutput is why a request gets no process before the first run has succeeded.
var errNoOutput = errors.New("the app is waiting for the first output of its script")

// Refresh is the refresh section of usher-app.yaml. The scheduler validates the schedule.
type Refresh struct {
	Script   string   `json:"script"`
	Cron     string   `json:"cron"`
	Every    duration `json:"every"`
	Zone     string   `json:"zone"`
	Attempts int      `json:"attempts"`
	Timeout  duration `json:"timeout"`

	Incremental bool `json:"incremental"` // a run starts with the last output; see incremental.go
	Live        bool `json:"live"`        // running processes get each new output; see live.go
}

func (r *Refresh) isInR() bool { return strings.EqualFold(path.Ext(r.Script), ".r") }

// kind returns a standard kind whose interpreter can run the script.
func (r *Refresh) kind() string {
	if r.isInR() {
		return "shiny-r"
	}
	return "streamlit"
}

// checkRefresh validates the refresh section, and cleans the script's path.
func (s *settings) checkRefresh() error {
	r := s.Refresh
	if r == nil {
		return nil
	}
	if r.Script == "" {
		return errors.New(`refresh.script is missing; add a line such as "script: refresh.R"`)
	}

	r.Script = path.Clean(filepath.ToSlash(r.Script))
	switch {
	case !isMainFile(r.Script) || isOutput(r.Script):
		return fmt.Errorf("refresh.script %.64q must be a path inside the app's folder, and outside of %s/", r.Script, OutputDir)
	case !r.isInR() && path.Ext(r.Script) != ".py":
		return fmt.Errorf("refresh.script %.64q must end in .R or .py; for a report, name a script that renders it into %s/", r.Script, OutputDir)
	case (r.Cron == "") == (r.Every == 0):
		return errors.New(`refresh needs either cron or every; write one line such as "cron: 30 5 * * 1-5" or "every: 1h"`)
	case r.Every != 0 && time.Duration(r.Every) < minEvery:
		return fmt.Errorf("refresh.every is too short; use at least %s", minEvery)
	case s.keepsData():
		return errors.New("refresh cannot be combined with data: true, because each run would end the open pages; remove one of them")
	}
	return nil
}

// checkScript returns an error if the app's folder lacks its script.
func (s *settings) checkScript(exists func(name string) bool) error {
	if s.Refresh == nil || exists(s.Refresh.Script) {
		return nil
	}
	return fmt.Errorf("%s: refresh.script: the app has no file %.64q; add it, or correct the name", settingsFile, s.Refresh.Script)
}

func isFileIn(folder fs.FS) func(string) bool {
	return func(name string) bool {
		info, err := fs.Stat(folder, name)
		return err == nil && info.Mode().IsRegular()
	}
}

var refreshKey = regexp.MustCompile(`(?m)^refresh *:`)

// DeclaredRefresh returns the refresh section in the text of a usher-app.yaml, or nil. mentioned is also true if the text has that section but is
// invalid. exists reports whether the app has a file.
func DeclaredRefresh(text []byte, exists func(name string) bool) (_ *Refresh, mentioned bool, _ error) {
	s, err := parseForAnyNode(text)
	if err != nil {
		return nil, s.Refresh != nil || refreshKey.Match(text), err
	}
	return s.Refresh, s.Refresh != nil, s.checkScript(exists)
}

// RefreshIn returns the refresh section of the app in a folder. It returns nil if there is none, or the settings are invalid.
func RefreshIn(folder fs.FS) *Refresh {
	s, err := settingsIn(folder)
	if err != nil {
		return nil
	}
	return s.Refresh
}

// OpenPagesKeepData reports whether the app in a folder has a script whose output does not reach open pages.
func OpenPagesKeepData(folder fs.FS) bool {
	s, err := settingsIn(folder)
	if err != nil || s.Refresh == nil {
		return false
	}
	return !s.Refresh.Live && s.Kind != "static"
}

// isReport reports whether the app is only the output of its script.
func (s settings) isReport() bool { return s.static && s.Refresh != nil }

// asReport completes the settings of a static app with a script. Its main file is in the output, so it does not exist yet.
func (s settings) asReport() settings {
	s.static = true
	s.File = strings.TrimPrefix(path.Clean(filepath.ToSlash(cmp.Or(s.File, "index.html"))), OutputDir+"/")
	return s
}

// publicDir returns the directory that a static version serves.
func (v *version) publicDir() string {
	if v.isReport() {
		return filepath.Join(v.dir, OutputDir)
	}
	return v.dir
}

// programKind returns the kind whose interpreter and packages a version uses. A report has only those of its script.
func (c *Config) programKind(v *version) kind {
	if v.isReport() {
		return c.Kinds[v.Refresh.kind()]
	}
	return c.Kinds[v.Kind]
}

func (v *version) lacksOutput() bool { return v.Refresh != nil && v.output.Code == "" }

// codeID identifies a version's files without its output.
func (v *version) codeID() string { return cmp.Or(v.output.Code, v.id) }

// receive takes the version that the app's folder has now. One that lacks its output waits apart from the others, so that nothing can
// start it. It is replaced when the output arrives.
func (a *app) receive(v *version) {
	if v.lacksOutput() {
		a.awaiting = v
		return
	}
	a.awaiting = nil
	a.add(v)
}

// hasUntriedOutput reports whether the newest version has a script's output, and has never been started. Even an idle app tries it, or a
// series of broken outputs would go unreported, and displace the good ones before them.
func (a *app) hasUntriedOutput() bool {
	n := a.newest()
	isUntried := !n.worked && n.failure == ""
	return n.Refresh != nil && isUntried && len(a.versions) > 1
}

// isCurrent reports whether the app already has the version with an ID as its latest. After a rollback, that ends the wait for output.
func (a *app) isCurrent(id string) bool {
	if len(a.versions) > 0 && a.newest().id == id {
		a.awaiting = nil
		return true
	}
	return a.awaiting != nil && a.awaiting.id == id
}

// allVersions returns the versions, followed by the one that waits for its output.
func (a *app) allVersions() []*version {
	if a.awaiting == nil {
		return a.versions
	}
	return append(slices.Clip(a.versions), a.awaiting)
}

// latest returns the version with the newest code, or nil.
func (a *app) latest() *version {
	all := a.allVersions()
	if len(all) == 0 {
		return nil
	}
	return all[len(all)-1]
}
