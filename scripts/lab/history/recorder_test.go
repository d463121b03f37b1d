package history

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
)

func TestRecorderKeepsAllConcurrentOperations(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	path := filepath.Join(t.TempDir(), "history.jsonl")
	r, err := Open(path, time.Now())
	testkit.OK(t, err)
	var wg sync.WaitGroup
	for c := range 8 {
		wg.Go(func() {
			for i := range 2000 {
				r.Add(Op{
					Client: c, Kind: Write, Key: "k", Value: fmt.Sprint(c, i), Begin: r.Now(), End: r.Now(),
					Outcome: OK, Detail: strings.Repeat("é", 300),
				})
			}
		})
	}
	wg.Wait()
	if n := cap(r.buf); n > bufferBytes+maxLine {
		t.Errorf("the buffer grew to %d bytes, want at most %d", n, bufferBytes+maxLine)
	}
	testkit.OK(t, errors.Join(r.Close(), r.Close()))
	ops, cut, err := ReadFile(path)
	if err != nil || cut || len(ops) != 16_000 {
		t.Fatalf("ReadFile() = %d operations, cut %t, %v, want 16000 complete ones", len(ops), cut, err)
	}
	if r.Add(Op{}); r.dropped != 1 {
		t.Errorf("dropped = %d after an Add that followed Close, want 1", r.dropped)
	}
	if _, err := Open(path, time.Now()); !errors.Is(err, os.ErrExist) {
		t.Errorf("Open(an existing history) = %v, want ErrExist", err)
	}
	if v := Check(Input{Path: path}).Verdicts[0]; v.Name != VerdictHistory || !v.Passed() || v.Checked != 16_000 {
		t.Errorf("first verdict = %+v, want a pass of the history with 16000 checked", v)
	}
}

func TestRecorderReportsWriteErrorsOnClose(t *testing.T) {
	r, err := Open(filepath.Join(t.TempDir(), "history.jsonl"), time.Now())
	testkit.OK(t, err)
	r.file.Close()
	for range 3 {
		r.Add(Op{Kind: Read, Outcome: OK})
		r.mu.Lock()
		r.flush()
		r.mu.Unlock()
	}
	if err := r.Close(); !errors.Is(err, os.ErrClosed) || !errors.Is(err, ErrClosed) {
		t.Errorf("Close() = %v, want both the write error and ErrClosed", err)
	}
}

func TestHistoryReaderRejectsInvalidLines(t *testing.T) {
	whole := `{"c":1,"k":"write","key":"k","v":"a","b":1,"e":2,"o":"ok"}` + "\n"
	for _, tc := range []struct {
		name, text string
		ops        int
		cut        bool
		why        string
	}{
		{name: "empty"},
		{name: "two", text: whole + whole, ops: 2},
		{name: "cut", text: whole + whole[:20], ops: 1, cut: true},
		{name: "no JSON", text: whole + "nonsense\n", why: "line 2: no operation"},
		{name: "unknown field", text: `{"k":"write","x":1}` + "\n", why: "unknown field"},
		{name: "two on a line", text: whole[:len(whole)-1] + whole, why: "more than one"},
		{name: "unknown kind", text: `{"k":"wish","o":"ok"}` + "\n", why: `no kind "wish"`},
		{name: "unknown outcome", text: `{"k":"write","o":"fine"}` + "\n", why: `no outcome "fine"`},
		{name: "backwards", text: `{"k":"write","b":2,"e":1,"o":"ok"}` + "\n", why: "ends before"},
		{name: "negative", text: `{"k":"write","b":-2,"e":1,"o":"ok"}` + "\n", why: "ends before"},
		{name: "too long", text: `{"k":"write","e":99999999999999999,"o":"ok"}` + "\n", why: "a year"},
		{name: "revision", text: `{"k":"write","rev":18446744073709551615,"o":"ok"}` + "\n", why: "out of range"},
		{name: "a mark of nobody", text: `{"k":"lost","b":2}` + "\n", why: "needs a node"},
		{name: "a mark", text: `{"k":"back","n":"n1","b":2}` + "\n", ops: 1},
		{name: "a long line", text: strings.Repeat("x", maxLine+1) + "\n", why: "longer"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			ops, cut, err := ReadFrom(strings.NewReader(tc.text))
			var line *LineError
			switch {
			case tc.why == "" && (err != nil || len(ops) != tc.ops || cut != tc.cut):
				t.Errorf("ReadFrom() = %d operations, cut %t, %v, want %d, cut %t", len(ops), cut, err, tc.ops, tc.cut)
			case tc.why != "" && (!errors.As(err, &line) || !strings.Contains(err.Error(), tc.why)):
				t.Errorf("ReadFrom() = %v, want a LineError with %q", err, tc.why)
			}
		})
	}
	path := filepath.Join(t.TempDir(), "cut.jsonl")
	testkit.OK(t, os.WriteFile(path, []byte(whole+"{"), 0o600))
	for _, p := range []string{path, path + ".absent"} {
		if v := Check(Input{Path: p}).Verdicts[0]; v.Passed() {
			t.Errorf("Check(%s) = %+v, want a failure", p, v)
		}
	}
}

// FuzzRead checks that any input yields either an error or operations that survive a round trip, and that checking them terminates.
func FuzzRead(f *testing.F) {
	ops, in := good()
	var b bytes.Buffer
	for _, o := range ops {
		line, err := json.Marshal(o)
		testkit.OK(f, err)
		b.Write(append(line, '\n'))
	}
	f.Add(b.Bytes())
	f.Add([]byte(`{"k":"lost","n":"n1","b":2}` + "\n{"))
	in.Limits.Solve = 100 * ms
	f.Fuzz(func(t *testing.T, text []byte) {
		ops, cut, err := ReadFrom(bytes.NewReader(text))
		if err != nil || len(ops) > 50 {
			return
		}
		var again bytes.Buffer
		for _, o := range ops {
			line, err := json.Marshal(o)
			testkit.OK(t, err)
			again.Write(append(line, '\n'))
		}
		if !cut && bytes.Count(text, []byte("\n")) != len(ops) {
			t.Errorf("%d lines became %d operations, want one for each line", bytes.Count(text, []byte("\n")), len(ops))
		}
		back, _, err := ReadFrom(&again)
		if err != nil || !slices.Equal(ops, back) {
			t.Errorf("reading the encoded operations = %v, want the same ones (-want +got):\n%s", err, cmp.Diff(ops, back))
		}
		Judge(ops, in)
	})
}
