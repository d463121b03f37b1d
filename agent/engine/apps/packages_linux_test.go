package apps

import (
	"archive/tar"
	"archive/zip"
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path"
	"path/filepath"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/base/sandbox"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
)

// wheel returns version of the Python package toy.
func wheel(version string) string {
	var b bytes.Buffer
	z, info := zip.NewWriter(&b), "toy-"+version+".dist-info/"
	for _, f := range [][2]string{
		{"toy.py", fmt.Sprintf("version: str = %q\n", version)},
		{info + "METADATA", "Metadata-Version: 2.1\nName: toy\nVersion: " + version + "\n"},
		{info + "WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n"},
		{info + "RECORD", "toy.py,,\n" + info + "METADATA,,\n" + info + "WHEEL,,\n" + info + "RECORD,,\n"},
	} {
		w, _ := z.Create(f[0])
		io.WriteString(w, f[1])
	}
	z.Close()
	return b.String()
}

// rPackage returns version of the R package toy. Its code runs during the installation, and records whether it can list the
// directory that the variable PRIVATE names.
func rPackage(version string) string {
	var b bytes.Buffer
	z := gzip.NewWriter(&b)
	w := tar.NewWriter(z)
	for _, f := range [][2]string{
		{"DESCRIPTION", "Package: toy\nVersion: " + version + "\nTitle: Toy\nDescription: A toy.\n" +
			"License: MIT\nAuthor: A\nMaintainer: A <a@a.test>\n"},
		{"NAMESPACE", "export(about)\n"},
		{"R/toy.R", `about <- paste("toy ` + version + ` saw", length(dir(Sys.getenv("PRIVATE"))), "files")` + "\n"},
	} {
		w.WriteHeader(&tar.Header{Name: "toy/" + f[0], Mode: 0o644, Size: int64(len(f[1]))})
		io.WriteString(w, f[1])
	}
	w.Close()
	z.Close()
	return b.String()
}

// serveMirror serves a Python index and an R repository, and returns an engine that uses them. The mirror is also the proxy for all
// other hosts, so that no tool can reach a public one.
func (w *testServer) serveMirror() (s *Server, get func(app string) string, stop func()) {
	files := map[string]string{
		"/simple/toy/":                            `<a href="/toy-1.0-py3-none-any.whl">1</a> <a href="/toy-2.0-py3-none-any.whl">2</a>`,
		"/toy-1.0-py3-none-any.whl":               wheel("1.0"),
		"/toy-2.0-py3-none-any.whl":               wheel("2.0"),
		"/src/contrib/PACKAGES":                   "Package: toy\nVersion: 2.0\nNeedsCompilation: no\n",
		"/src/contrib/toy_2.0.tar.gz":             rPackage("2.0"),
		"/src/contrib/Archive/toy/toy_1.0.tar.gz": rPackage("1.0"),
	}
	mirror := httptest.NewServer(http.HandlerFunc(func(out http.ResponseWriter, r *http.Request) {
		if r.URL.Host != "" {
			w.Errorf("a build requested %s, want only the mirror", r.RequestURI)
		}
		if path.Ext(r.URL.Path) == "" {
			out.Header().Set("Content-Type", "text/html")
		}
		if body, ok := files[r.URL.Path]; ok {
			out.Header().Set("Content-Length", fmt.Sprint(len(body)))
			io.WriteString(out, body)
		} else {
			http.NotFound(out, r)
		}
	}))
	w.Cleanup(mirror.Close)
	w.o.Environ = []string{"PATH=" + os.Getenv("PATH"), "PRIVATE=" + w.o.Dir,
		"http_proxy=" + mirror.URL, "https_proxy=" + mirror.URL, "no_proxy=127.0.0.1"}
	s, getPath := w.serveReal(fmt.Sprintf(`{isolate: true, build: true, packages: {pypi: "%s/simple", cran: %[1]q}}`, mirror.URL))
	return s, func(app string) string {
		s.await(w.Context(), func() bool { return s.apps[app] != nil && !s.apps[app].updating })
		return getPath("/" + app + "/")
	}, mirror.Close
}

// awaitFailure waits until an app's newest version has failed, and returns why, followed by the app's log.
func (w *testServer) awaitFailure(s *Server, name string) (text string) {
	s.await(w.Context(), func() bool {
		a := s.apps[name]
		if a == nil || len(a.versions) == 0 || a.newest().failure == "" {
			return false
		}
		text = a.newest().failure + fmt.Sprint(a.log.last(15))
		return true
	})
	return text
}

func (w *testServer) logOnFailure(s *Server) {
	s.locked(func() {
		for name, a := range s.apps {
			for _, line := range a.log.last(60) {
				if w.Failed() {
					w.Log(name, line.Text)
				}
			}
		}
	})
}

func TestRealUvGivesEachAppItsOwnPackages(t *testing.T) {
	testtier.E2E(t, "needs uv and Shiny for Python")
	needLandlock(t, sandbox.ABIFiles)
	needProgram(t, "uv", "--version")
	needProgram(t, "python3", "-c", "import shiny")
	const app = `import os, toy
from shiny import App, ui
try:
    open(toy.__file__, "a")
except PermissionError:
    app = App(ui.page_fluid(f"read-only toy {toy.version}"), None)`
	const project = "[project]\nname = 'c'\nversion = '1'\nrequires-python = '>=3.8'\ndependencies = ['toy']\n"
	// As on an author's machine, the lock file names another index than the node's.
	lock := fmt.Sprintf(`version = 1
requires-python = ">=3.8"
[[package]]
name = "c"
version = "1"
source = { virtual = "." }
dependencies = [{ name = "toy" }]
[[package]]
name = "toy"
version = "1.0"
source = { registry = "https://index.invalid/simple" }
wheels = [{ url = "https://index.invalid/toy-1.0-py3-none-any.whl", hash = "sha256:%x" }]
`, sha256.Sum256([]byte(wheel("1.0"))))
	w := &testServer{T: t, o: Options{Dir: t.TempDir(), StateDir: t.TempDir()}}
	w.write("a/app.py", app, "a/requirements.txt", "toy==1.0", "b/app.py", app, "b/requirements.txt", "toy==2.0",
		"c/app.py", app, "c/pyproject.toml", project, "c/uv.lock", lock,
		"d/app.py", app, "d/requirements.txt", "-r more.txt",
		"d/more.txt", "./toy-3.0-py3-none-any.whl", "d/toy-3.0-py3-none-any.whl", wheel("3.0"),
		"tampered/app.py", app, "tampered/pyproject.toml", project, "tampered/uv.lock", strings.ReplaceAll(lock, "1.0", "2.0"),
		"garbled/app.py", app, "garbled/pyproject.toml", project, "garbled/uv.lock", "<<<<<<< HEAD")
	s, get, stopMirror := w.serveMirror()
	defer w.logOnFailure(s)
	for name, want := range map[string]string{"a": "1.0", "b": "2.0", "c": "1.0", "d": "3.0"} {
		w.has(get(name), "read-only toy "+want)
	}
	w.has(w.awaitFailure(s, "tampered"), "packages of uv.lock: uv failed", "Hash mismatch")
	w.has(w.awaitFailure(s, "garbled"), "packages of uv.lock: uv failed", "Failed to parse")
	w.write("a/requirements.txt", "toy==9")
	w.has(w.awaitFailure(s, "a"), "packages of requirements.txt: uv failed", "no version of toy==9")
	stopMirror()
	w.write("b/requirements.txt", "toy==1.0")
	w.has(w.awaitFailure(s, "b"), "uv failed", "usher app log shows why", "Connection refused")
	w.has(get("a")+get("b"), "toy 1.0", "toy 2.0")
}

func TestRealBuildKeepsThePackagesOfTheNodesVirtualEnvironmentBehindTheApps(t *testing.T) {
	testtier.E2E(t, "needs uv and Shiny for Python")
	needLandlock(t, sandbox.ABIFiles)
	needProgram(t, "uv", "--version")
	needProgram(t, "python3", "-c", "import shiny")
	node := t.TempDir()
	needProgram(t, "python3", "-m", "venv", "--without-pip", "--system-site-packages", node)
	sites, _ := filepath.Glob(node + "/lib/python*/site-packages")
	for _, module := range []string{"toy.py", "framework.py"} {
		testkit.OK(t, os.WriteFile(filepath.Join(sites[0], module), []byte("version = 'of the node'"), 0o600))
	}
	t.Setenv("PATH", node+"/bin:"+os.Getenv("PATH"))
	w := &testServer{T: t, o: Options{Dir: t.TempDir(), StateDir: t.TempDir()}}
	w.write("a/requirements.txt", "toy==1.0", "a/app.py", `import framework, toy
from shiny import App, ui
app = App(ui.page_fluid(f"toy {toy.version}, framework {framework.version}"), None)`)
	s, get, _ := w.serveMirror()
	defer w.logOnFailure(s)
	w.has(get("a"), "toy 1.0, framework of the node")
}

func TestRealRenvRestoresTheLockedVersionInIsolation(t *testing.T) {
	testtier.E2E(t, "needs renv and Shiny for R")
	needLandlock(t, sandbox.ABIFiles)
	needProgram(t, "Rscript", "-e", "library(shiny); loadNamespace('renv')")
	const app = `shiny::shinyApp(shiny::fluidPage(toy::about), function(input, output) {})`
	const lock = `{"R": {"Version": "4.3.1", "Repositories": [{"Name": "CRAN", "URL": "https://cran.invalid"}]},
 "Packages": {"toy": {"Package": "toy", "Version": "1.0", "Source": "Repository", "Repository": "CRAN"},
  "renv": {"Package": "renv", "Version": "1.0.3", "Source": "Repository", "Repository": "CRAN"}}}`
	w := &testServer{T: t, o: Options{Dir: t.TempDir(), StateDir: t.TempDir()}}
	w.write("a/app.R", app, "a/renv.lock", lock, "garbled/app.R", app, "garbled/renv.lock", "<<<<<<< HEAD")
	s, get, stopMirror := w.serveMirror()
	defer w.logOnFailure(s)
	w.has(get("a"), "toy 1.0 saw 0 files")
	w.has(w.awaitFailure(s, "garbled"), "packages of renv.lock: Rscript failed", "renv.lock")
	stopMirror()
	w.write("a/renv.lock", strings.Replace(lock, `"1.0"`, `"2.0"`, 1))
	w.has(w.awaitFailure(s, "a"), "packages of renv.lock: Rscript failed", "toy")
	w.has(get("a"), "toy 1.0")
}
