package audit

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/testkit"
)

// runningLog is a Log that runs in a synctest bubble.
type runningLog struct {
	*Log
	t      *testing.T
	limits atomic.Pointer[Limits]
	notice atomic.Pointer[string]
	ahead  atomic.Int64 // how far the clock is off
	stop   func()
}

func startLog(t *testing.T, dir string) *runningLog {
	t.Helper()
	l := &runningLog{t: t}
	l.limit(90, 1<<20)
	l.Log = New(Config{
		Dir: dir, Limits: func() Limits { return *l.limits.Load() },
		Now: func() time.Time { return time.Now().Add(time.Duration(l.ahead.Load())) },
		Log: zerolog.Nop(), Notice: func(text string) { l.notice.Store(&text) },
	})
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() {
		defer close(done)
		if err := l.Run(ctx); err != nil {
			t.Error(err)
		}
	}()
	l.stop = func() { cancel(); <-done }
	synctest.Wait()
	return l
}

func (l *runningLog) limit(days int, size int64) {
	l.limits.Store(&Limits{Keep: time.Duration(days) * 24 * time.Hour, Size: size})
}

// open adds an Opened record for each document and waits until they are written.
func (l *runningLog) open(user string, documents ...string) {
	for _, d := range documents {
		l.Add(Record{Kind: Opened, User: user, Document: d})
	}
	time.Sleep(2 * writeEvery)
}

// found returns the user and document of each matching record, newest first.
func (l *runningLog) found(q Query) []string {
	l.t.Helper()
	q.Most = max(q.Most, 1)
	var out []string
	for {
		f, err := l.Find(q)
		testkit.OK(l.t, err)
		for _, r := range f.Records {
			out = append(out, strings.TrimSpace(fmt.Sprint(r.User, " ", r.Document, r.Reason, r.Session)))
		}
		if f.Reached.IsZero() {
			return out
		}
		q.Before = f.Reached
	}
}

func (l *runningLog) wantFound(want []string, q Query) {
	l.t.Helper()
	if diff := cmp.Diff(want, l.found(q)); diff != "" {
		l.t.Errorf("Find(%+v) (-want +got):\n%s", q, diff)
	}
}

func TestFindFiltersByTimeUserDocumentAndKind(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := startLog(t, filepath.Join(t.TempDir(), "access"))
		defer l.stop()
		l.wantFound(nil, Query{})
		l.open("ada", "sales", "finance-2030")
		begin := time.Now()
		time.Sleep(50 * time.Hour)
		l.open("ben", "finance-2031", `"user":"ada"`)
		l.Add(Record{Kind: Refused, User: "ada", Document: "people", Reason: "not_granted"})
		time.Sleep(2 * writeEvery)

		all := []string{"ada peoplenot_granted", `ben "user":"ada"`, "ben finance-2031", "ada finance-2030", "ada sales"}
		l.wantFound(all, Query{})
		l.wantFound(all, Query{Most: 2})
		l.wantFound(all, Query{Most: 100})
		l.wantFound(all[:3], Query{Since: begin})
		l.wantFound(all[3:], Query{Before: begin})
		l.wantFound([]string{all[0], all[3], all[4]}, Query{User: "ada"})
		l.wantFound([]string{all[2], all[3]}, Query{Document: "finance-*"})
		l.wantFound([]string{all[2]}, Query{Document: "finance-2031"})
		l.wantFound([]string{all[0]}, Query{Kind: Refused})
		l.wantFound(nil, Query{User: "ad"})
	})
}

// TestFindPagesThroughALargeFile pages through a file that is larger than one read, starting each page where the last one ended.
func TestFindPagesThroughALargeFile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := startLog(t, t.TempDir())
		defer l.stop()
		l.limit(90, 1<<30)
		long := strings.Repeat("x", maxText)
		var want []string
		for i := range 6 {
			for n := range 1000 {
				l.Add(Record{Kind: Opened, Session: fmt.Sprint(i*1000 + n), Client: long})
				want = append(want, fmt.Sprint(i*1000+n))
			}
			time.Sleep(2 * writeEvery)
		}
		slices.Reverse(want)
		got := l.found(Query{Most: 999})
		if !slices.Equal(got, want) {
			t.Errorf("Find returned %d records, want all %d, newest first", len(got), len(want))
		}
	})
}

// TestTornLastLineIsRemovedAtStart checks that garbage after the last complete line is removed and that earlier records survive.
func TestTornLastLineIsRemovedAtStart(t *testing.T) {
	for name, torn := range map[string]string{
		"whole": "", "half a line": `{"at":"2030-01-02T00:00:00.0000`,
		"zeros": strings.Repeat("\x00", 200_000), "a broken line": "{\"at\":\n",
		"no end": `{"at":"2000-01-01T00:00:05.000000000Z","kind":"opened","user":"eve"}`,
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				dir := t.TempDir()
				l := startLog(t, dir)
				l.open("ada", "sales")
				l.stop()
				path := filepath.Join(dir, dayOf(time.Now())+ending)
				f, err := os.OpenFile(path, os.O_APPEND|os.O_WRONLY, 0)
				testkit.OK(t, err)
				_, err = f.WriteString(torn)
				testkit.OK(t, err)
				f.Close()
				l = startLog(t, dir)
				defer l.stop()
				l.open("ben", "sales")
				l.wantFound([]string{"ben sales", "ada sales"}, Query{})
				if b, err := os.ReadFile(path); err != nil || strings.Count(string(b), "\n") != 2 || strings.ContainsRune(string(b), 0) {
					t.Errorf("the file contains %q (%v), want two complete lines", b, err)
				}
			})
		})
	}
}

func TestRecordsStayInOrderWhenClockIsSetBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := startLog(t, t.TempDir())
		defer l.stop()
		time.Sleep(12 * time.Hour)
		l.open("ada", "1", "2")
		l.ahead.Store(-int64(time.Hour))
		l.open("ada", "3", "4")
		l.wantFound([]string{"ada 4", "ada 3", "ada 2", "ada 1"}, Query{})
	})
}

func TestLogKeepsToItsSizeAndAgeLimits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size = 8 * 1000
		l := startLog(t, t.TempDir())
		defer l.stop()
		l.limit(3, size)
		flood := make([]string, 100)
		for i := range flood {
			flood[i] = fmt.Sprintf("%060d", i)
		}
		l.open("ada", "sales")
		time.Sleep(24 * time.Hour)
		l.open("eve", flood...)
		if *l.notice.Load() == "" {
			t.Error("the notice is empty, want it to report that the day's file is full")
		}
		if n := len(l.found(Query{User: "eve"})); n < 3 || n > 10 {
			t.Errorf("Find returned %d records from a day limited to 1000 bytes, want 3 to 10", n)
		}
		l.wantFound([]string{"ada sales"}, Query{User: "ada"}) // The flood has not pushed out Ada's older record.
		kept := len(l.found(Query{User: "eve"}))
		time.Sleep(24 * time.Hour)
		l.wantFound([]string{fmt.Sprint(" ", len(flood)-kept)[1:]}, Query{Kind: Lost})
		if *l.notice.Load() != "" {
			t.Errorf("on the next day the notice is %q, want none", *l.notice.Load())
		}
		time.Sleep(48 * time.Hour)
		l.wantFound(nil, Query{User: "ada"}) // Ada's record has expired after three days.
		for range 10 {
			time.Sleep(24 * time.Hour)
			l.limit(90, size)
			l.open("eve", flood...)
		}
		files, err := l.files()
		all := int64(0)
		for _, f := range files {
			all += f.size
		}
		if err != nil || all > size || len(files) < 7 {
			t.Errorf("the log has %d bytes in %d files (%v), want at most %d bytes in at least 7", all, len(files), err, size)
		}
		l.limit(0, size)
		l.open("eve", "sales")
		time.Sleep(time.Hour)
		l.wantFound(nil, Query{})
	})
}

func TestFilesArePrivateAndSecretsAreScrubbed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := filepath.Join(t.TempDir(), "access")
		l := startLog(t, dir)
		defer l.stop()
		l.open("ada\xff", "sales?access_token=abcdef123", strings.Repeat("x", 5000))
		l.wantFound([]string{"ada " + strings.Repeat("x", maxText), "ada sales?access_token=(secret)"}, Query{})
		path := filepath.Join(dir, dayOf(time.Now())+ending)
		for name, want := range map[string]os.FileMode{dir: 0o700, path: 0o600} {
			if st, err := os.Stat(name); err != nil || runtime.GOOS != "windows" && st.Mode().Perm() != want {
				t.Errorf("Stat(%s) = %v, %v, want the mode %v", name, st.Mode(), err, want)
			}
		}
	})
}

func TestDiskErrorsAreReportedAndLostRecordsCounted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := filepath.Join(t.TempDir(), "access")
		if err := os.WriteFile(dir, nil, 0o600); err != nil { // A file blocks the directory's path.
			t.Fatal(err)
		}
		l := startLog(t, dir)
		defer l.stop()
		l.open("ada", "1", "2", "3")
		if *l.notice.Load() == "" {
			t.Error("the notice is empty, want it to report the disk error")
		}
		testkit.OK(t, os.Remove(dir))
		l.open("ada", "4")
		l.wantFound([]string{"ada 4", "3"}, Query{})
		if *l.notice.Load() != "" {
			t.Errorf("after the disk recovered the notice is %q, want none", *l.notice.Load())
		}
	})
}

func TestQueueIsBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := New(Config{Dir: t.TempDir(), Now: time.Now})
		for range maxQueue + 5 {
			l.Add(Record{Kind: Opened})
		}
		if len(l.queue) != maxQueue || l.lost != 5 {
			t.Errorf("%d records are queued and %d lost, want %d and 5", len(l.queue), l.lost, maxQueue)
		}
	})
}

func TestMassEndingLeavesRoomForSignIns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := startLog(t, t.TempDir())
		defer l.stop()
		for range 2 * maxQueue {
			l.Add(Record{Kind: Ended, User: "many", Reason: "node-lost"})
		}
		l.Add(Record{Kind: SignedIn, User: "ada"})
		l.open("ben", "Sales")
		l.open("eve", "Sales")
		found, err := l.Find(Query{Most: 3 * maxQueue})
		testkit.OK(t, err)
		events := map[Kind]int{}
		for _, r := range found.Records {
			events[r.Kind] += count([]Record{r})
		}
		if events[SignedIn] != 1 || events[Opened] != 2 || events[Ended] == 0 || events[Ended]+events[Lost] != 2*maxQueue {
			t.Errorf("the log has %v, want 1 sign-in, 2 openings, some endings, and the other endings counted as lost", events)
		}
	})
}
