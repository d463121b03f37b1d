package apps

import (
	"bytes"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/engine"
)

func newLogServer(t *testing.T) (*Server, *app) {
	s := &Server{o: Options{StateDir: t.TempDir()}}
	testkit.OK(t, os.Mkdir(filepath.Join(s.o.StateDir, logsDir), 0o700))
	return s, &app{name: "a"}
}

func TestLogCanBeReadBackwardWithoutGapsWithinItsSizeLimit(t *testing.T) {
	s, a := newLogServer(t)
	const printed = 25_000
	padding := strings.Repeat("x", 950)
	for i := range printed {
		a.log.add(fmt.Sprint(i, " ", padding))
		if i%500 == 499 {
			s.saveLog(a)
		}
	}

	next, before := printed-1, time.Now().Add(time.Second)
	for page := s.savedLines(a, 999, before); len(page) > 0; page = s.savedLines(a, 999, page[0].Time) {
		next -= len(page)
		for i, line := range page {
			if want := fmt.Sprint(next+1+i, " ", padding); line.Text != want {
				t.Fatalf("got the line %.20q, want %.20q", line.Text, want)
			}
		}
	}

	if kept := (printed - next) * len(padding); kept < maxLogFile || kept > 2*maxLogFile {
		t.Errorf("the log keeps %d bytes, want %d to %d", kept, maxLogFile, 2*maxLogFile)
	}
}

func TestPageOfALogFileIsTheSameAsIfTheWholeFileWereRead(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2)) //nolint:gosec // a repeatable test
	begin, name := time.Unix(1e9, 0).UTC(), filepath.Join(t.TempDir(), "log")
	var text []byte
	for i := range 3000 {
		size := random.IntN(1000)
		if i%700 == 0 {
			size = 3 * logStep
		}
		text = begin.Add(time.Duration(i)*time.Second).AppendFormat(append(text, '\n'), logLayout)
		text = append(text, strings.Repeat("x", size)...)
	}
	testkit.OK(t, os.WriteFile(name, text, 0o600))

	for range 100 {
		n, before := 1+random.IntN(1000), begin.Add(time.Duration(random.IntN(3100))*time.Second)
		if got, want := lastLinesOfFile(name, n, before), lastLines(text, n, before); !slices.Equal(got, want) {
			t.Fatalf("the last %d lines before %s are %d lines that differ from the %d in the file", n, before, len(got), len(want))
		}
	}
	if end := skipLater(bytes.NewReader(text), int64(len(text)), begin.Add(time.Minute)); end > 6*logStep {
		t.Errorf("a search for the first lines reads up to byte %d of %d", end, len(text))
	}
}

func TestLogOutlastsRestartsAnUpgradeAndACutLine(t *testing.T) {
	s, a := newLogServer(t)
	newer, _ := s.logFiles("a")
	testkit.OK(t, os.WriteFile(newer, encode([]engine.LogLine{{Time: time.Unix(1e9, 0).UTC(), Text: "of 0.10.0"}}), 0o600))

	s.loadLog(a)
	testkit.OK(t, appendRotating(newer, "", []byte("\n2001-09-09T01:4")))
	a.log.add("two\nlines")
	s.saveLog(a)

	a = &app{name: "a"}
	s.loadLog(a)
	if got := a.log.last(9); len(got) != 2 || got[0].Text != "of 0.10.0" || got[1].Text != "two lines" {
		t.Errorf("after a restart, the log has %v", got)
	}
}

func TestEngineReturnsTheLinesBeforeATime(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.deploy("a/main", "one")
		w.get("ada", "/a/")

		var last engine.DocumentLog
		testkit.OK(w, json.Unmarshal([]byte(strings.TrimPrefix(w.api("GET", "log?document=a&lines=1", ""), "200 ")), &last))
		w.contains(last.Lines[0].Text, "harmless")
		w.contains(w.api("GET", "log?document=a&before="+last.Lines[0].Time.Format(time.RFC3339Nano), ""), "starting version").lacks("harmless")
	})
}
