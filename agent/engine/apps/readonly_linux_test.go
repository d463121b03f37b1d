package apps

import (
	"context"
	"fmt"
	"io"
	"io/fs"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"testing/fstest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/sandbox"
	"github.com/ushercluster/usher/agent/base/supervise"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
)

// ordinaryUser runs programs for which modes apply, even if the test runs as root.
type ordinaryUser struct{ localSystem }

func (*ordinaryUser) userID() int { return 1000 }

func (u *ordinaryUser) run(ctx context.Context, cmd *exec.Cmd, out io.Writer, o supervise.Options) error {
	if os.Geteuid() == 0 {
		cmd.Args = append([]string{"setpriv", "--bounding-set=-dac_override", "--inh-caps=-dac_override"}, cmd.Args...)
	}
	return u.localSystem.run(ctx, cmd, out, o)
}

type fixedUser struct {
	localSystem
	id int
}

func (u *fixedUser) userID() int { return u.id }

func TestOnlyANewDeploymentWithoutTheKeyDataIsReadOnly(t *testing.T) {
	const root, windows, user = 0, -1, 1000
	for name, tt := range map[string]struct {
		settings settings
		userID   int
		isolate  bool
		want     string
	}{
		"new":              {settings{hasReadOnlyFile: true}, user, false, api.FolderReadOnly},
		"root, isolated":   {settings{hasReadOnlyFile: true}, root, true, api.FolderReadOnly},
		"root":             {settings{hasReadOnlyFile: true}, root, false, api.FolderSetAside},
		"Windows":          {settings{hasReadOnlyFile: true}, windows, false, api.FolderSetAside},
		"earlier":          {settings{}, user, true, api.FolderSetAside},
		"R Markdown":       {settings{hasReadOnlyFile: true, Kind: "rmarkdown"}, user, true, api.FolderSetAside},
		"data: true":       {settings{hasReadOnlyFile: true, Data: new(true)}, user, true, api.FolderData},
		"data: false":      {settings{hasReadOnlyFile: true, Data: new(false)}, user, true, api.FolderScratch},
		"without programs": {settings{hasReadOnlyFile: true, static: true}, user, true, ""},
	} {
		t.Run(name, func(t *testing.T) {
			s := &Server{o: Options{system: &fixedUser{id: tt.userID}}}
			if tt.isolate {
				s.isolation = new(Config).describeIsolation(sandbox.ABIFiles, nil, ports{})
			}
			if got := s.folderMode(&version{settings: tt.settings}); got != tt.want {
				t.Errorf("the folder is %q, want %q", got, tt.want)
			}
		})
	}
}

func TestReadOnlyAppCanWriteOnlyOutsideOfItsFolder(t *testing.T) {
	t.Parallel()
	for _, isolate := range []bool{true, false} {
		t.Run(fmt.Sprint("isolate ", isolate), func(t *testing.T) {
			t.Parallel()
			needLandlock(t, sandbox.ABIFiles)
			needProgram(t, "setpriv", "--version")

			w := &testServer{T: t, o: Options{Dir: filepath.Join(t.TempDir(), "apps"), Environ: []string{"HOME=" + t.TempDir()}}}
			if !isolate {
				w.o.system = &ordinaryUser{}
			}
			testkit.OK(t, os.MkdirAll(w.data("a"), 0o700))
			w.write("a/main", "", "a/www/logo", "", "a/"+ReadOnlyFile, "", "a/"+RecordFile, `{"directories": ["responses"]}`)
			self, err := os.Executable()
			testkit.OK(t, err)

			s, get := w.serveReal(fmt.Sprintf(
				`{isolate: %t, kinds: {probe: {file: main, command: "%s -test.run=TestProbingApp {port}"}}}`, isolate, self))
			s.await(t.Context(), func() bool { return s.apps["a"] != nil && !s.apps["a"].updating })

			const works, fails = "<nil>", "permission denied"
			for target, want := range map[string]string{
				"book.db": fails, "main": fails, "www/logo": fails, "www/new": fails, "responses/1.csv": fails,
				"$TMPDIR/x": works, "$HOME/x": works, "$USHER_APP_DATA/x": works,
			} {
				w.contains(target+": "+get("/a/?action=write&target="+url.QueryEscape(target)), want)
			}
			w.contains(get("/a/?action=read&target=www/logo"), works)
		})
	}
}

func TestFailedStartOfAReadOnlyAppNamesTheKeyData(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.deploy("a/main", "one", "a/"+ReadOnlyFile, "")
		w.contains(w.try("a", "1"), "ready")
		w.equal("the folder", w.trial("a", "1").Folder, api.FolderReadOnly)

		w.deploy("a/main", "exits")
		w.contains(w.try("a", "2"), "failed exit status 1; if the app writes to its read-only folder, add data: true")
		w.contains(w.api("GET", "documents", ""), "add data: true").lacks("refused")

		w.deploy("a/"+settingsFile, "data: false")
		w.contains(w.try("a", "3"), "failed").lacks("add data: true")
	})
}

func TestLiveOutputOfAReadOnlyAppArrivesAndIsReadOnlyToo(t *testing.T) {
	withScriptServer(t, func(w *scriptServer) {
		w.deploy("a/"+settingsFile, liveApp, "a/r.py", "code", "a/main", "one", "a/"+ReadOnlyFile, "")
		w.produce("first")
		page := w.socket("u", "a")
		defer page.CloseNow()

		for _, text := range []string{"second", "third"} {
			w.produce(text)
			w.equal("the data of the open page", w.dataOf("u"), "200 "+text)
		}
		w.contains(w.page("new", "/a/"), "in process 1.")

		testkit.OK(w, filepath.Walk(filepath.Join(w.firstCopy(), copyDir), func(name string, info fs.FileInfo, err error) error {
			w.equal(name+" is writable", err == nil && info.Mode()&0o222 != 0, false)
			return err
		}))
	})
}

func TestDeploymentKeepsAndNamesTheDataWithWhichAnAppHasMovedIn(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		drop := func(names ...string) {
			for _, name := range names {
				testkit.OK(w, os.RemoveAll(filepath.Join(w.o.Dir, "a", name)))
			}
		}
		w.addLibrary()
		w.deploy("a/main", "one", "a/"+settingsFile, "data: true", "a/responses/1.json", "yes", "a/book.db", "rows",
			"a/old.R", "1", "a/www/old.css", "1", "a/prices.csv", "1", "a/erased.csv", "1", "a/responses/2.yaml", "no", "a/model", "1")
		w.contains(w.try("a", "1"), "ready []")

		testkit.OK(w, os.Remove(w.data("a", "erased.csv")))
		drop("responses", "book.db", "old.R", "www", "model")
		w.deploy("a/main", "two", "a/prices.csv", "2", "a/.usherignore", "responses/\r\n", "a/model/weights", "2")
		w.contains(w.try("a", "2"), "may be data: book.db, responses/1.json, responses/2.yaml; usher file remove app-data/a/NAME",
			"lacks: model, www/old.css;", "not changed: prices.csv;", "deleted: erased.csv;").lacks("old.R")
		w.wantData("responses/1.json", "yes", "responses/2.yaml", "no", "book.db", "rows", "old.R", "", "www/old.css", "",
			"prices.csv", "2", "model/weights", "2")

		// As in a rollback to a version without the file, followed by its correction.
		drop("prices.csv")
		w.deploy("a/main", "three")
		w.contains(w.try("a", "3"), "may be data: prices.csv;")
		w.deploy("a/main", "four", "a/prices.csv", "3")
		w.contains(w.try("a", "4"), "ready").lacks("may be data")
		w.wantData("responses/1.json", "yes", "book.db", "rows", "prices.csv", "3")
	})
}

// The app plots without a device, and its download is the usual recipe for a report.
const reportInR = `library(shiny)
plot(1); dev.new(); plot(2)
stopifnot(system2("Rscript", c("-e", shQuote("plot(3)"))) == 0)
shinyApp(function(request) bslib::page_fluid(downloadLink("get", "Report"), bookmarkButton("Add")), function(input, output) {
  output$get <- downloadHandler("report.html", function(file) {
    source <- file.path(tempdir(), "report.Rmd")
    file.copy("report.Rmd", source, overwrite = TRUE)
    rmarkdown::render(source, output_file = file)
  })
}, enableBookmarking = "server")`

const uploadInGradio = `import os, sqlite3, gradio, helper
def save():
    try:
        sqlite3.connect("book.db").execute("create table answers(x)")
    except sqlite3.Error as e:
        return f"not saved: {e}"
with gradio.Blocks() as demo:
    file, text = gradio.File(), gradio.Markdown("ready")
    file.upload(lambda path: f"uploaded={os.path.getsize(path)}", file, text)
    gradio.Button("Add").click(save, None, text)
demo.launch()`

func TestRealReadOnlyAppsRenderAndTakeUploadsButConfirmNoSave(t *testing.T) {
	testtier.E2E(t, "needs Chromium and the frameworks")
	for _, isolate := range []bool{true, false} {
		t.Run(fmt.Sprint("Shiny, isolate ", isolate), func(t *testing.T) {
			needProgram(t, "Rscript", "-e", "library(shiny); stopifnot(rmarkdown::pandoc_available())")
			r := openRealAppWith(t, fstest.MapFS{
				"app.R": {Data: []byte(reportInR)}, "report.Rmd": {Data: []byte("sum `r 40 + 2`\n\n```{r}\nplot(1)\n```\n")},
			}, isolate)

			tab := r.openTab("Report")
			testkit.OK(t, tab.Until(5*time.Minute, `!!document.querySelector("#get[href^=session]")`))
			for range 2 {
				r.equal("the report", r.eval(tab, downloadFile+`.then(text => text.includes("sum 42"))`), "true")
			}
			r.act(tab, addButton+".click()", "cannot keep bookmarks")
			r.awaitRefusal("shiny_bookmarks")
		})

		t.Run(fmt.Sprint("Gradio, isolate ", isolate), func(t *testing.T) {
			needProgram(t, "python3", "-c", "import gradio")
			r := openRealAppWith(t, fstest.MapFS{
				settingsFile: {Data: []byte("kind: gradio")}, "app.py": {Data: []byte(uploadInGradio)}, "helper.py": {},
			}, isolate)

			tab := r.openTab("ready", "Add")
			testkit.OK(t, tab.Until(5*time.Minute, `!!document.querySelector("input[type=file]")`))
			r.act(tab, uploadFile, "uploaded=4000000")
			r.act(tab, addButton+".click()", "not saved")
			r.awaitRefusal("a SQLite database")
		})
	}
}

func TestRealShinyOpensEarlierBookmarksOnceItIsReadOnly(t *testing.T) {
	testtier.E2E(t, "needs Shiny for R and Python")
	needProgram(t, "Rscript", "-e", "library(shiny)")
	needProgram(t, "python3", "-c", "import shiny.bookmark")

	for file, code := range map[string]string{"app.R": appInR, "app.py": appInPython} {
		t.Run(file, func(t *testing.T) {
			w := &testServer{T: t, o: Options{Dir: filepath.Join(t.TempDir(), "apps"), StateDir: t.TempDir(), system: &ordinaryUser{}}}
			w.o.Config, _ = ParseConfig(nil)
			w.write("a/"+file, code)
			var earlier string
			w.withShiny(func(url string) { earlier = w.bookmark(url, "Ada") })

			w.write("a/"+ReadOnlyFile, "")
			w.withShiny(func(url string) { w.contains(w.fetch(url+earlier), `value="Ada"`) })

			// A data folder can keep new ones.
			testkit.OK(w, os.MkdirAll(w.data("a"), 0o700))
			w.withShiny(func(url string) { w.contains(w.fetch(url+w.bookmark(url, "Ben")), `value="Ben"`) })
		})
	}
}
