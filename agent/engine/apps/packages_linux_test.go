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
	"os/exec"
	"path"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/text/encoding/unicode"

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
func rPackage(version string) string { return namedRPackage("toy", version) }

func namedRPackage(name, version string) string {
	var b bytes.Buffer
	z := gzip.NewWriter(&b)
	w := tar.NewWriter(z)
	for _, f := range [][2]string{
		{"DESCRIPTION", "Package: " + name + "\nVersion: " + version + "\nTitle: Toy\nDescription: A toy.\n" +
			"License: MIT\nAuthor: A\nMaintainer: A <a@a.test>\n"},
		{"NAMESPACE", "export(about)\n"},
		{"R/toy.R", `about <- paste("toy ` + version + ` saw", length(dir(Sys.getenv("PRIVATE"))), "files")` + "\n"},
	} {
		w.WriteHeader(&tar.Header{Name: name + "/" + f[0], Mode: 0o644, Size: int64(len(f[1]))})
		io.WriteString(w, f[1])
	}
	w.Close()
	z.Close()
	return b.String()
}

// serveMirror serves a Python index and an R repository, and returns an engine that uses them. The mirror is also the proxy for all
// other hosts, so that no tool can reach a public one. rLibraries are further libraries of the node.
func (w *testServer) serveMirror(rLibraries ...string) (s *Server, get func(app string) string, stop func()) {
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
	config := fmt.Sprintf(`isolate: true, build: true, packages: {pypi: "%s/simple", cran: %q}`, mirror.URL,
		strings.Replace(mirror.URL, "//", "//user:a;b=@", 1)) // renv must not split the password.
	if len(rLibraries) > 0 {
		w.o.Environ = append(w.o.Environ, "R_LIBS="+strings.Join(rLibraries, ":"))
		config += `, access: {"*": {read: [` + strings.Join(rLibraries, ", ") + "]}}"
	}
	s, getPath := w.serveReal("{" + config + "}")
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
	// The override allows toy 2.0. The export lists a local wheel and an editable folder by path, without a name.
	const override = "[tool.uv]\noverride-dependencies = ['toy>=1']\n"
	const backend = `import shutil
def build_editable(directory, *args, **kwargs):
    return shutil.copy("toy-3.0-py3-none-any.whl", directory).rsplit("/", 1)[1]`
	head, _, _ := strings.Cut(lock, "version = \"1.0\"")
	w := &testServer{T: t, o: Options{Dir: t.TempDir(), StateDir: t.TempDir()}}
	w.write("override/app.py", app, "override/pyproject.toml", project+override, "override/uv.lock", lock,
		"forged/app.py", app, "forged/pyproject.toml", project+override, "forged/uv.lock", strings.ReplaceAll(lock, "1.0", "2.0"),
		"wheel/app.py", app, "wheel/pyproject.toml", project, "wheel/toy-3.0-py3-none-any.whl", wheel("3.0"),
		"wheel/uv.lock", head+fmt.Sprintf(`version = "3.0"
source = { path = "toy-3.0-py3-none-any.whl" }
wheels = [{ filename = "toy-3.0-py3-none-any.whl", hash = "sha256:%x" }]`, sha256.Sum256([]byte(wheel("3.0")))),
		"flat/app.py", app, "flat/pyproject.toml", project+"[tool.uv]\nfind-links = ['wheels']",
		"flat/wheels/toy-3.0-py3-none-any.whl", wheel("3.0"),
		"flat/uv.lock", head+"version = '3.0'\nsource = { registry = \"wheels\" }\nwheels = [{ path = \"toy-3.0-py3-none-any.whl\" }]",
		"editable/app.py", app, "editable/pyproject.toml", project,
		"editable/uv.lock", head+"version = '3.0'\nsource = { editable = \"lib\" }",
		"editable/lib/backend.py", backend, "editable/lib/toy-3.0-py3-none-any.whl", wheel("3.0"), "editable/lib/pyproject.toml",
		"[project]\nname = 'toy'\nversion = '3.0'\n[build-system]\nrequires = []\nbuild-backend = 'backend'\nbackend-path = ['.']")
	utf16, _ := unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder().String("-r more.txt\r\n")
	w.write("utf16/app.py", app, "utf16/requirements.txt", utf16, "utf16/more.txt", "toy==1.0",
		"bom/app.py", app, "bom/requirements.txt", "\uFEFF-r more.txt", "bom/more.txt", "toy==1.0",
		// The node's mirror wins over the default index in uv.toml, whose other settings apply.
		"toml/app.py", app, "toml/requirements.txt", "toy", "toml/uv.toml",
		"resolution = 'lowest'\n[[index]]\nurl = 'https://index.invalid/simple'\ndefault = true",
		"piptoml/app.py", app, "piptoml/requirements.txt", "toy", "piptoml/uv.toml", "[pip]\nindex-url = 'https://index.invalid/simple'")
	w.write("a/app.py", app, "a/requirements.txt", "toy==1.0", "b/app.py", app, "b/requirements.txt", "toy==2.0",
		"c/app.py", app, "c/pyproject.toml", project, "c/uv.lock", lock,
		"d/app.py", app, "d/requirements.txt", "-r more.txt",
		"d/more.txt", "./toy-3.0-py3-none-any.whl", "d/toy-3.0-py3-none-any.whl", wheel("3.0"),
		"tampered/app.py", app, "tampered/pyproject.toml", project, "tampered/uv.lock", strings.ReplaceAll(lock, "1.0", "2.0"),
		"garbled/app.py", app, "garbled/pyproject.toml", project, "garbled/uv.lock", "<<<<<<< HEAD")
	s, get, stopMirror := w.serveMirror()
	defer w.logOnFailure(s)
	for name, want := range map[string]string{
		"a": "1.0", "b": "2.0", "c": "1.0", "d": "3.0", "override": "1.0", "wheel": "3.0", "editable": "3.0", "flat": "3.0",
		"utf16": "1.0", "bom": "1.0", "toml": "1.0", "piptoml": "2.0",
	} {
		w.contains(get(name), "read-only toy "+want)
	}
	w.contains(w.awaitFailure(s, "tampered"), "packages of uv.lock: uv failed", "Hash mismatch")
	w.contains(w.awaitFailure(s, "forged"), "packages of uv.lock: uv failed", "Hash mismatch")
	w.contains(w.awaitFailure(s, "garbled"), "packages of uv.lock: uv failed", "Failed to parse")
	w.write("a/requirements.txt", "toy==9")
	w.contains(w.awaitFailure(s, "a"), "packages of requirements.txt: uv failed", "no version of toy==9")
	stopMirror()
	w.write("b/requirements.txt", "toy==1.0")
	w.contains(w.awaitFailure(s, "b"), "uv failed", "usher app log shows why", "Connection refused")
	w.contains(get("a")+get("b"), "toy 1.0", "toy 2.0")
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
	w.contains(get("a"), "toy 1.0, framework of the node")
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
	w.write("a/app.R", app, "a/renv.lock", lock, "garbled/app.R", app, "garbled/renv.lock", "<<<<<<< HEAD",
		"cellar/app.R", app, "cellar/renv/local/toy_3.0.tar.gz", rPackage("3.0"), "cellar/renv.lock", strings.Replace(lock, `"1.0"`, `"3.0"`, 1),
		"local/app.R", app, "local/pkgs/toy_3.0.tar.gz", rPackage("3.0"), "local/renv.lock",
		strings.Replace(lock, `"1.0", "Source": "Repository", "Repository": "CRAN"`,
			`"3.0", "Source": "Local", "RemoteType": "local", "RemoteUrl": "pkgs/toy_3.0.tar.gz"`, 1))
	s, get, stopMirror := w.serveMirror()
	defer w.logOnFailure(s)
	w.contains(get("a"), "toy 1.0 saw 0 files")
	w.contains(get("local"), "toy 3.0")
	w.contains(get("cellar"), "toy 3.0")
	w.contains(w.awaitFailure(s, "garbled"), "packages of renv.lock: Rscript failed", "renv.lock")
	stopMirror()
	w.write("a/renv.lock", strings.Replace(lock, `"1.0"`, `"2.0"`, 1))
	w.contains(w.awaitFailure(s, "a"), "packages of renv.lock: Rscript failed", "toy")
	w.contains(get("a"), "toy 1.0")
}

func TestRealRenvInstallsALockedVersionThatASiteLibraryHides(t *testing.T) {
	testtier.E2E(t, "needs renv and Shiny for R")
	needLandlock(t, sandbox.ABIFiles)
	needProgram(t, "Rscript", "-e", "library(shiny); loadNamespace('renv')")
	own, err := exec.CommandContext(t.Context(), "Rscript", "-e", "cat(packageDescription('xtable', .Library)$Version)").Output()
	if err != nil {
		t.Skip("needs xtable in R's own library")
	}
	site, source := t.TempDir(), filepath.Join(t.TempDir(), "xtable_99.0.tar.gz")
	testkit.OK(t, os.WriteFile(source, []byte(namedRPackage("xtable", "99.0")), 0o600))
	needProgram(t, "R", "CMD", "INSTALL", "-l", site, source)
	const app = `shiny::shinyApp(shiny::fluidPage(paste("xtable", packageDescription("xtable")$Version)), function(input, output) {})`
	w := &testServer{T: t, o: Options{Dir: t.TempDir(), StateDir: t.TempDir()}}
	w.write("plain/app.R", app, "a/app.R", app, "a/renv/cellar/xtable_"+string(own)+".tar.gz", namedRPackage("xtable", string(own)),
		"a/renv.lock", fmt.Sprintf(`{"R": {"Version": "4.3.1", "Repositories": [{"Name": "CRAN", "URL": "https://cran.invalid"}]},
 "Packages": {"xtable": {"Package": "xtable", "Version": %q, "Source": "Repository", "Repository": "CRAN"}}}`, own))
	s, get, _ := w.serveMirror(site)
	defer w.logOnFailure(s)
	w.contains(get("plain"), "xtable 99.0")
	w.contains(get("a"), "xtable "+string(own))
}
