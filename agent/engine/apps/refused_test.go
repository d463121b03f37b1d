package apps

import (
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestOnlyADeniedPathInTheCopyIsARefusedWrite(t *testing.T) {
	const none, sqlite = "none", ""
	dir := t.TempDir()
	for lines, want := range map[string]string{
		"PermissionError: [Errno 13] Permission denied: 'my rows.csv'":                                       "my rows.csv",
		"PermissionError: [Errno 13] Permission denied: '$PWD/instance'":                                     "instance",
		"PermissionError: [Errno 13] Permission denied: '/tmp/a' -> './b'":                                   "b",
		`Warning in file(file, "a") : cannot open file 'rows.csv': Permission denied`:                        "rows.csv",
		"  cannot open compressed file 'a.rds', probable reason 'Permission denied'":                         "a.rds",
		"  cannot remove file 'd.csv', reason 'Permission denied'":                                           "d.csv",
		"  cannot create dir 'out', reason 'Permission denied'":                                              "out",
		"  cannot rename file '/tmp/a' to 'b', reason 'Permission denied'":                                   "b",
		"  problem copying /tmp/0.txt to out/0.txt: Permission denied":                                       "out/0.txt",
		"Error: [EACCES] Failed to copy '/tmp/a' to 'b': permission denied":                                  "b",
		`IO Error: Cannot open file "$PWD/a.duckdb": Permission denied`:                                      "a.duckdb",
		"PermissionError: [Errno 13] Failed to open local file 'a.pq'. Detail: [errno 13] Permission denied": "a.pq",
		`PermissionError: [Errno 13] Cache directory "./cache" does not exist and could not be created`:      "cache",
		"Error in plot.new() : could not open file 'www/a.png'":                                              "www/a.png",
		"file.copy: EACCES: Permission denied: '$PWD/a'":                                                     "a",
		"  Permission denied: 'a.csv'. Unable to create new file for writing (it does not exist already).":   "a.csv",
		"  Permission denied: 'a.csv'. Failed to open existing file for writing.":                            "a.csv",
		"Error: EACCES: permission denied, open 'a.json'":                                                    "a.json",
		"mkdir: cannot create directory ‘out’: Permission denied":                                            "out",
		"sh: 1: cannot create a.txt: Permission denied":                                                      "a.txt",
		"Error: Cannot open file for writing:\n* 'rows.csv'":                                                 "rows.csv",
		"Error: attempt to write a readonly database":                                                        sqlite,
		"sqlite3.OperationalError: unable to open database file":                                             sqlite,

		"PermissionError: [Errno 13] Permission denied: '$PWD-other/a'":                     none,
		"PermissionError: [Errno 13] Permission denied: '../_shared/a'":                     none,
		`Warning in file(file, "r") : cannot open file '$PWD/../a': Permission denied`:      none,
		"Warning in file(file) : cannot open file 'rows.csv': No such file or directory":    none,
		`Error: Failed to fetch row: ERROR: permission denied for table "orders"`:           none,
		`Failed to connect to database "sales": FATAL: permission denied for database "hr"`: none,
		"git@git.example: Permission denied (publickey).":                                   none,
		"searching for Permission denied: 'call now'":                                       none,
		"Permission denied: 'call now'":                                                     none,
		"user 'ada': permission denied":                                                     none,
		"permission denied":                                                                 none,
	} {
		both := strings.Split("\n"+strings.ReplaceAll(lines, "$PWD", dir), "\n")
		got, isRefused := refusedPath(dir, both[len(both)-2], both[len(both)-1])
		if !isRefused {
			got = none
		}
		if filepath.ToSlash(got) != want {
			t.Errorf("%q has the refused path %q, want %q", lines, got, want)
		}
	}
}

// deny makes app a print that it was denied a write to a file in its folder.
func (w *testServer) deny(name string) {
	w.get("ada", "/a/print?line="+url.QueryEscape("[Errno 13] Permission denied: '$PWD/"+name+"'"))
	w.wait(time.Second)
}

func TestRefusedWriteIsReportedUntilTheCodeChangesOrAWeekHasPassed(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		const report = "the read-only folder has refused a write to rows.csv; add data: true"
		w.deploy("a/main", "one", "a/"+ReadOnlyFile, "")
		w.deny("rows.csv")
		w.deny("rows.csv")
		w.contains(w.api("GET", "documents", ""), `"error":"`+report, `"refused":"`+report, `"discards":true`)
		w.equal("reports in the log", strings.Count(w.api("GET", "log?document=a", ""), report), 1)

		w.stop()
		w.open()
		w.wait(5 * time.Second)
		w.contains(w.api("GET", "documents", ""), report)

		// The replaced version's process goes on for its open page.
		page := w.socket("ada", "a")
		defer page.CloseNow()
		w.write("a/main", "two")
		w.contains(w.try("a", "1"), "ready")
		w.deny("rows.csv")
		w.lacks(w.api("GET", "documents", ""), "refused", "discards")
		testkit.OK(w, page.CloseNow())

		w.wait(time.Hour)
		w.deny("rows.csv")
		w.contains(w.api("GET", "documents", ""), report)
		w.stop()
		time.Sleep(keepWrittenFor)
		w.open()
		w.wait(5 * time.Second)
		w.lacks(w.api("GET", "documents", ""), "refused")
	})
}

func TestDeniedPathIsNoRefusalIfTheFolderIsWritable(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.deploy("a/main", "one")
		w.deny("rows.csv")
		w.lacks(w.api("GET", "documents", ""), "refused")
	})
}

func TestDeploymentThatFailsOnARefusedWriteAdvisesOnlyTheKeyData(t *testing.T) {
	for code, target := range map[string]string{"writes at its start": "instance", "page saves": "a SQLite database"} {
		withTestServer(t, func(w *testServer) {
			w.write("a/main", "one", "a/"+settingsFile, readyElsewhere, "a/"+ReadOnlyFile, "")
			w.contains(w.try("a", "1"), "ready")
			w.write("a/main", code)
			w.contains(w.try("a", "2"), "failed")

			for _, text := range []string{w.trial("a", "2").Detail, w.api("GET", "documents", ""), w.api("GET", "log?document=a", "")} {
				w.contains(text, "refused a write to "+target+"; "+dataAdvice).lacks("check_session")
			}
		})
	}
}

func TestFailureBesideARefusalNamesTheLineOnceAndCutsNothingOff(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.deploy("a/main", "one", "a/"+ReadOnlyFile, "")
		refused := (&refusal{Path: strings.Repeat("a", maxRefusedPath)}).report()
		wantError := func(end string) {
			w.Helper()
			w.contains(w.api("GET", "documents", ""), end+`","discards":true,"refused":"`+refused+`"`)
		}

		w.deny(strings.Repeat("a", maxRefusedPath))
		w.get("ada", "/a/crash")
		w.wait(time.Second)
		wantError("segmentation fault; " + refused)

		w.write("a/main", "exits")
		w.contains(w.try("a", "1"), "failed")
		wantError("exit status 1; if the app writes to its read-only folder, " + addData)
	})

	long := strings.Repeat("a", 290)
	for _, tt := range [][3]string{{"", "", ""}, {"failed", "", "failed"}, {"", "refused", "refused"}, {long, "refused a write", long}} {
		if got := withRefusal(tt[0], tt[1], 300); got != tt[2] {
			t.Errorf("the failure %q with the refusal %q is %q, want %q", tt[0], tt[1], got, tt[2])
		}
	}
}

func TestAppNeedsTheKeyDataIfItHasSavedAndWouldBecomeReadOnly(t *testing.T) {
	write := func(w *testServer) { w.get("ada", "/a/write?name=rows.csv") }
	bookmark := func(w *testServer) {
		testkit.OK(w, os.MkdirAll(filepath.Join(w.o.StateDir, bookmarksDir, "a", "1"), 0o700))
	}
	writeAndRestart := func(w *testServer) {
		write(w)
		w.stop()
		w.open()
		w.wait(5 * time.Second)
	}
	writeAndCorrect := func(w *testServer) {
		writeAndRestart(w)
		write(w)
		page := w.socket("ada", "a") // It keeps the process that has written.
		w.write("a/main", "two")
		w.contains(w.try("a", "1"), "ready")
		w.echo(page)
	}
	cacheTheme := func(w *testServer) {
		w.get("ada", "/a/write?name=app_cache/sass/theme")
		w.contains(w.get("ada", "/a/file?name=app_cache/sass/theme"), "written")
	}
	disposable := []string{"a/" + settingsFile, "data: false", "a/" + ReadOnlyFile, ""}

	for name, tt := range map[string]struct {
		files []string
		use   func(*testServer)
		want  bool
	}{
		"a file":                       {nil, write, true},
		"a bookmark":                   {nil, bookmark, true},
		"no save":                      {nil, func(w *testServer) { w.get("ada", "/a/") }, false},
		"only Shiny's theme":           {[]string{"a/app_cache/sass/earlier", ""}, cacheTheme, false},
		"disposable, a file":           {disposable, write, true},
		"disposable, a bookmark":       {disposable, bookmark, true},
		"disposable, before a restart": {disposable, writeAndRestart, true},
		"disposable, by earlier code":  {disposable, writeAndCorrect, false},
		"disposable, no save":          {disposable, func(w *testServer) { w.get("ada", "/a/") }, false},
		"read-only already":            {[]string{"a/" + ReadOnlyFile, ""}, bookmark, false},
		"never read-only":              {[]string{"a/" + settingsFile, "kind: rmarkdown", "a/index.Rmd", ""}, bookmark, false},
	} {
		withTestServer(t, func(w *testServer) {
			w.deploy(append(tt.files, "a/main", "one")...)
			tt.use(w)
			w.equal(name, w.trial("a", "").NeedsData, tt.want)
		})
	}
}
