package apps

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/doclock"
	"github.com/ushercluster/usher/agent/base/testkit"
)

func (w *testServer) data(path ...string) string {
	return filepath.Join(append([]string{filepath.Dir(w.o.Dir), "app-data"}, path...)...)
}

// addLibrary creates the library for data as the agent does, with a folder for app a.
func (w *testServer) addLibrary() {
	testkit.OK(w, os.MkdirAll(w.data(".usher"), 0o700))
	testkit.OK(w, os.MkdirAll(w.data("a"), 0o770))
	testkit.OK(w, doclock.Enable(w.data(), true))
}

func (w *testServer) wantLock(when string, want bool) {
	w.Helper()
	w.equal("the engine has the lock "+when, doclock.IsShared(w.data(), "A"), want)
}

func (w *testServer) wantData(pairs ...string) {
	w.Helper()
	for i := 0; i < len(pairs); i += 2 {
		text, _ := os.ReadFile(w.data("a", pairs[i]))
		w.equal(pairs[i], string(text), pairs[i+1])
	}
}

func TestAppWithAHomeStartsOnlyForACallAndHasItsLockUntilItHasExited(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.addLibrary()
		w.deploy("a/main", "stops slowly", "a/"+settingsFile, "keep: 1", "b/main", "one", "b/"+settingsFile, "keep: 1")
		w.wait(time.Minute)
		w.equal("starts without a call, of the app without a data folder", w.starts.Load(), 1)
		w.contains(w.api("GET", "load", ""), `"kept":[`, `"a"`)
		w.wantLock("before a call", false)

		release := doclock.Take(w.data(), "A")
		w.contains(w.page("ada", "/a/"), "503")
		w.api("POST", "start", `{"document": "a"}`)
		w.wait(10 * time.Second)
		w.equal("starts while the agent installs files", w.starts.Load(), 1)
		release()
		w.api("POST", "start", `{"document": "a"}`)
		w.wantLock("at once after a call", true)
		w.wait(10 * time.Second)
		w.contains(w.get("ada", "/a/"), "process 2.")

		w.contains(w.api("POST", "unload", `{"document": "a"}`), "409")
		w.wait(50 * time.Second)
		w.wantLock("while the process exits", true)
		w.wait(time.Minute)
		w.wantLock("after the exit", false)
		w.contains(w.api("POST", "reload", `{"document": "a", "timeout_seconds": 9}`), "not running")
		w.equal("starts after the unload", w.starts.Load(), 2)
	})
}

func TestIsolatedAppGetsANewProcessWhenItsDataFolderAppears(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.restartIsolated()
		testkit.OK(w, os.Mkdir(w.data(), 0o700))
		w.deploy("a/main", "one")
		w.contains(w.get("ada", "/a/echo"), "200").lacks("USHER_APP_DATA")
		w.addLibrary()
		w.wait(10 * time.Second)
		w.contains(w.get("ben", "/a/"), "process 2.")
		w.wait(time.Minute)
		w.contains(w.get("ben", "/a/echo"), "USHER_APP_DATA")
		w.equal("starts", w.starts.Load(), 2)
	})
}

func TestDeploymentReplacesCodeInTheDataFolderButNothingThatTheAppHasChanged(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.addLibrary()
		w.deploy("a/main", "one", "a/"+settingsFile, "data: true", "a/users", "seed", "a/old/gone.py", "1", "a/old/used", "1", "a/seed.db", "1")
		for _, name := range []string{"users", "old/used", "new.csv", "seed.db-wal"} {
			w.get("ada", "/a/write?name="+name)
		}
		testkit.OK(w, os.RemoveAll(filepath.Join(w.o.Dir, "a", "old")))
		w.deploy("a/main", "two", "a/users", "other seed", "a/new.csv", "written", "a/seed.db", "2")
		w.contains(w.try("a", "1"), "ready", ": seed.db, users")
		w.contains(w.get("ben", "/a/"), "two in")
		w.wantData("main", "two", "users", "written", "old/gone.py", "", "old/used", "written", "new.csv", "written", "seed.db", "1")

		// The author has deployed a copy of what the app wrote. That does not make it code.
		testkit.OK(w, os.Remove(filepath.Join(w.o.Dir, "a", "new.csv")))
		w.deploy("a/main", "exits")
		w.contains(w.try("a", "2"), "failed")
		w.contains(w.get("cleo", "/a/"), "two in")
		w.wantData("main", "two", "new.csv", "written")
		w.equal("starts beside another process", w.overlaps.Load(), 0)
		w.lacks(w.api("GET", "documents", ""), "discards")
	})
}

func TestWarningAboutWrittenFilesOutlastsTheLineThatKeepsLaterOnes(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.deploy("a/main", "one")
		w.get("ada", "/a/write?name=responses")
		w.addLibrary()
		w.deploy("a/"+settingsFile, "data: true")
		w.contains(w.try("a", "1"), "ready")
		w.wait(2 * time.Minute)
		w.contains(w.api("GET", "documents", ""), "discards")
	})
}

func TestCopyOfCodeStaysInsideTheDataFolder(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.addLibrary()
		outside := w.TempDir()
		testkit.OK(w, os.Symlink(outside, w.data("a", "www")))
		testkit.OK(w, os.Symlink(filepath.Join(outside, "target"), w.data("a", copyingFile)))
		testkit.OK(w, syscall.Mkfifo(w.data("a", DeployedFile), 0o600))
		w.deploy("a/main", "one", "a/"+settingsFile, "data: true", "a/www/page", "deployed")
		w.contains(w.try("a", "1"), "ready", "www/page")
		left, _ := os.ReadDir(outside)
		w.equal("files outside", len(left), 0)
	})
}

func TestAppWithDataDoesNotRunOutsideALibrary(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.deploy("a/main", "one", "a/"+settingsFile, "data: true")
		w.contains(w.try("a", "1"), "failed", w.data("a"))
		testkit.OK(w, os.MkdirAll(w.data("a"), 0o700))
		w.contains(w.try("a", "2"), "failed", "--one-writer")
	})
}

func TestStartRepairsCodeThatACrashHasLostButNotWhatTheAppHasDeleted(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.addLibrary()
		w.deploy("a/main", "one", "a/"+settingsFile, "data: true")
		w.get("ada", "/a/")
		first, err := os.Stat(w.data("a", "main"))
		testkit.OK(w, err)
		w.deploy("a/main", "two", "a/model", "new", "a/inbox", "seed", "a/seed.db", "seed")
		w.contains(w.try("a", "1"), "ready")
		testkit.OK(w, os.Remove(w.data("a", "inbox")))
		testkit.OK(w, os.Rename(w.data("a", "seed.db"), w.data("a", "seed.db-wal")))
		w.wait(20 * time.Minute)

		testkit.OK(w, os.WriteFile(w.data("a", "main"), []byte("one"), 0o600))
		testkit.OK(w, os.Chtimes(w.data("a", "main"), time.Time{}, first.ModTime())) // as a replica has it
		testkit.OK(w, os.Remove(w.data("a", "model")))
		w.contains(w.get("ben", "/a/"), "two in")
		w.contains(w.api("POST", "reload", `{"document": "a", "timeout_seconds": 99}`), "restarted")
		w.wantData("model", "new", "inbox", "")
		w.contains(w.try("a", "2"), "ready")
		w.wantData("inbox", "seed", "seed.db", "seed", "seed.db-wal", "")
	})
}

func TestStartKeepsASaveThatEqualsAnEarlierDeploymentAndUpdatesAFileMadeExecutable(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.addLibrary()
		w.deploy("a/main", "one", "a/"+settingsFile, "data: true", "a/todo", "[]", "a/used", "[]", "a/tool", "old")
		w.get("ada", "/a/")
		testkit.OK(w, os.Chmod(w.data("a", "tool"), 0o770))
		testkit.OK(w, os.WriteFile(w.data("a", "used"), []byte("[mine]"), 0o600))
		w.deploy("a/todo", "[example]", "a/used", "[example]", "a/tool", "new")
		w.contains(w.try("a", "1"), "ready")
		testkit.OK(w, os.WriteFile(w.data("a", "todo"), []byte("[]"), 0o600))
		testkit.OK(w, os.WriteFile(w.data("a", "used"), []byte("[]"), 0o600))
		w.contains(w.api("POST", "reload", `{"document": "a", "timeout_seconds": 99}`), "restarted")
		w.wantData("todo", "[]", "used", "[]", "tool", "new")
	})
}

func TestEngineGivesTheGroupAccessToAnAppsFilesWithoutFollowingLinks(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.addLibrary()
		w.deploy("a/main", "one")
		w.get("ada", "/a/")
		secret := filepath.Join(w.TempDir(), "secret")
		for call, cause := range map[string]func(){
			"repair": func() { w.api("POST", "repair", `{"document": "a"}`) },
			"exit":   func() { w.api("POST", "unload", `{"document": "a"}`) },
		} {
			testkit.OK(w, os.Mkdir(w.data("a", call), 0o700))
			testkit.OK(w, os.WriteFile(w.data("a", call, "pin"), nil, 0o400))
			testkit.OK(w, os.WriteFile(secret, nil, 0o600))
			testkit.OK(w, os.Symlink(secret, w.data("a", call, "link")))
			w.get("ada", "/a/")
			cause()
			w.wait(3 * time.Second)
			modes, _ := exec.Command("stat", "-c", "%a", w.data("a", call), w.data("a", call, "pin"), secret).Output()
			w.equal("modes after the "+call, fmt.Sprintf("%q", modes), `"2770\n460\n600\n"`)
		}
	})
}

func TestStartReplacesOtherUsersFilesAndDirectoriesWithEqualOnes(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.addLibrary()
		w.write("../app-data/a/list", "1", "../app-data/a/up/in/10:30\xff", "2", "../app-data/a/"+copyingFile+"/left", "3")
		testkit.OK(w, os.Mkdir(w.data("a", "up", "empty"), 0o700))
		testkit.OK(w, os.Symlink("../list", w.data("a", "up", "link")))
		before := map[string]os.FileInfo{}
		for _, name := range []string{"list", "up", "up/empty", "up/in", "up/in/10:30\xff"} {
			before[name], _ = os.Stat(w.data("a", name))
			old, err := os.Open(w.data("a", name)) // This keeps its inode from being reused.
			testkit.OK(w, err)
			defer old.Close()
		}
		check := func(replaced bool) {
			for name, was := range before {
				is, err := os.Stat(w.data("a", name))
				testkit.OK(w, err)
				w.equal("whether "+name+" is replaced", !os.SameFile(was, is), replaced)
				w.equal("whether "+name+" has its time", is.IsDir() || is.ModTime().Equal(was.ModTime()), true)
			}
			w.wantData("list", "1", "up/link", "1", "up/in/10:30\xff", "2", copyingFile+"/left", "", copyingFile+"/link", "")
		}
		_, err := takeOwnership(w.data("a"), os.Geteuid(), 9)
		testkit.OK(w, err)
		check(false)
		left, err := takeOwnership(w.data("a"), 1<<30, 1)
		w.equal("files beyond the limit", fmt.Sprint(left, err), "1 <nil>")

		w.stop()
		w.o.system = &otherUser{w}
		w.open()
		w.deploy("a/main", "one", "a/"+settingsFile, "data: true")
		w.contains(w.try("a", "1"), "ready")
		w.lacks(w.api("GET", "log?document=a", ""), "cannot set")
		check(true)
	})
}

// otherUser runs the engine as a user who owns none of the files.
type otherUser struct{ *testServer }

func (*otherUser) userID() int { return 1 << 30 }

func TestAppWithDataListsNoVersionForAWhileAfterAllHaveFailed(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.addLibrary()
		w.deploy("a/main", "exits", "a/"+settingsFile, "data: true")
		w.contains(w.try("a", "1"), "failed")
		w.contains(w.api("GET", "documents", ""), "did not start").lacks(`"version"`)
		w.wait(failedFor + time.Minute)
		w.contains(w.api("GET", "documents", ""), `"version"`, "did not start")

		w.contains(w.try("a", "2"), "failed")
		w.api("POST", "trial", `{"document": "a", "elsewhere": "2"}`)
		w.lacks(w.api("GET", "documents", ""), `"version"`)
		w.api("POST", "trial", `{"document": "a", "elsewhere": "3"}`)
		w.contains(w.api("GET", "documents", ""), `"version"`)
	})
}

func TestCodeThatWasUploadedWithTheDataIsUpdatedAndTheDataStays(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.addLibrary()
		for _, name := range []string{"main", "style.css", "old.py", "rows.csv"} {
			w.write("../app-data/a/"+name, "one", "a/"+name, "one")
		}
		w.deploy("a/"+settingsFile, "data: true")
		w.contains(w.try("a", "1"), "ready")
		testkit.OK(w, os.Remove(filepath.Join(w.o.Dir, "a", "old.py")))
		testkit.OK(w, os.Remove(filepath.Join(w.o.Dir, "a", "rows.csv")))
		w.deploy("a/main", "two", "a/style.css", "two")
		w.contains(w.try("a", "2"), "ready").lacks("kept")
		w.wantData("main", "two", "style.css", "two", "old.py", "", "rows.csv", "one")
	})
}

func TestDeploymentFailsIfItWouldRunOtherSourceCode(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.addLibrary()
		w.deploy("a/main", "one", "a/util.py", "one", "a/"+settingsFile, "data: true")
		w.get("ada", "/a/write?name=util.py")
		w.contains(w.try("a", "restart"), "ready")
		w.deploy("a/main", "two", "a/util.py", "two")
		w.contains(w.try("a", "1"), "failed", "usher file remove", ": util.py")
		w.contains(w.get("ben", "/a/"), "one in")
		testkit.OK(w, os.Remove(w.data("a", "util.py")))
		w.contains(w.try("a", "2"), "ready")
		w.wantData("main", "two", "util.py", "two")
	})
}

func TestEngineNamesTheFoldersThatAnAppWouldLeaveBehind(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		known := func() string { return w.api("POST", "trial", `{"document": "a"}`) }
		w.deploy("a/main", "one")
		w.get("ada", "/a/")
		w.lacks(known(), "written")
		w.get("ada", "/a/write?name=responses")
		w.contains(known(), "/app-written/a/*-1")
		w.wait(20 * time.Minute)
		w.contains(known(), "/app-written/a/2000", `Z-1"`).lacks("*")
		w.addLibrary()
		w.deploy("a/"+settingsFile, "data: true")
		w.lacks(known(), "written")
	})
}
