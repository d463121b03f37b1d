package apps

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/library/content"
	"github.com/ushercluster/usher/fsm"
)

const incrementalReport = "kind: static\nrefresh: {script: r.py, every: 1h, incremental: true}\n"

// appends returns a script that adds a row to its page, and then ends with result.
func appends(row string, result error) func(context.Context, string, io.Writer) error {
	return func(ctx context.Context, dir string, out io.Writer) error {
		rows, _ := os.ReadFile(filepath.Join(dir, "output/index.html"))
		return errors.Join(writes("output/index.html", string(rows)+row)(ctx, dir, out), result)
	}
}

func TestIncrementalRunContinuesTheLastPublishedOutput(t *testing.T) {
	withScriptServer(t, func(w *scriptServer) {
		w.deploy("a/"+settingsFile, incrementalReport, "a/r.py", "code")
		w.contains(w.refresh(appends("first;", nil)), "starts with an empty output/", "succeeded")
		w.contains(w.refresh(appends("failed;", errors.New("exit status 1"))), "starting with the output of 2000-01-01T", "r.py failed")

		w.deploy("a/r.py", "other code")
		w.restart()
		w.contains(w.refresh(appends("second;", nil)), "succeeded").lacks("discarded")
		w.wait(time.Minute)
		w.equal("the history", w.page("u", "/a/"), "200 first;second;")

		w.deploy("a/"+settingsFile, reportConfig)
		w.refresh(appends("alone;", nil))
		w.equal("the output without the key", w.page("u", "/a/"), "200 alone;")
	})
}

func TestIncrementalRunFailsWithoutThePublishedOutput(t *testing.T) {
	withScriptServer(t, func(w *scriptServer) {
		w.deploy("a/"+settingsFile, incrementalReport, "a/r.py", "code")
		name := filepath.Join(w.o.Dir, "a", fsm.OutputFile)
		run := func(row string) string {
			w.refresh(appends(row, nil))
			archive, err := os.ReadFile(name)
			testkit.OK(w, err)
			return string(archive)
		}
		earlier, last := run("first;"), run("second;")
		unexpected := func(context.Context, string, io.Writer) error { return errors.New("the script has run") }

		for _, archive := range []string{earlier, strings.Replace(last, "second", "sec0nd", 1), last[:1024], ""} {
			w.deploy("a/"+fsm.OutputFile, archive)
			w.contains(w.refresh(unexpected), "permanent=false", "is damaged, or is not the published one")
		}

		testkit.OK(w, os.Remove(name))
		w.contains(w.refresh(unexpected), "permanent=false", "this node lacks "+fsm.OutputFile)
	})
}

func TestContentIDIsThatOfLibraries(t *testing.T) {
	for _, size := range []int{0, 1, content.BlockSize, content.BlockSize + 1} {
		text := bytes.Repeat([]byte{'x'}, size)
		want, _, _ := content.Sum(bytes.NewReader(text))
		if got, err := contentID(bytes.NewReader(text)); got != want.String() || err != nil {
			t.Errorf("the ID of %d bytes is %s (%v), want %s", size, got, err, want)
		}
	}
}
