package logarchive

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/base/scrub"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/library"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// fakeCluster is a one-node cluster whose publications can fail before or after they take effect.
type fakeCluster struct {
	*fsm.FSM
	w             *Writer
	t             *testing.T
	dir           string
	now           time.Time
	seq           byte
	before, after error
}

func newFakeCluster(t *testing.T) *fakeCluster {
	r := &fakeCluster{FSM: fsm.New(fsm.Options{}), t: t, dir: t.TempDir(), now: time.Date(2030, 1, 2, 3, 0, 0, 0, time.UTC)}
	self := fsm.Node{
		ID: "aaaaaaaaaaaaaaaa", Name: "aux", Class: peer.ClassServer, Weight: 100, Addr: "10.0.0.1:1", FeatureLevel: fsm.FeatureLevel,
	}
	r.do(&fsm.InitCluster{UUID: "1", Name: "test", Node: self, JoinToken: fsm.JoinToken{ID: "join"}})
	r.do(&fsm.SetSetting{Key: "log.archive", Value: "true"})
	r.do(&fsm.AddLogLibrary{})
	r.do(&fsm.ReportCarrier{Node: self.ID, Library: r.View().ArchivedLogs().ID(), Disk: make([]byte, 16), Folder: "/logs"})
	r.w = NewWriter(Config{
		Node:  node.New(self.ID, r.View(), func() time.Time { return r.now }, zerolog.Nop()),
		Files: r, Dir: t.TempDir(), Ring: new(logs.Ring),
		AccessFiles: func() ([]string, error) { return nil, nil }, Scrubber: func() *scrub.Scrubber { return scrub.New() },
	})
	r.w.UseState(r)
	return r
}

func (r *fakeCluster) do(c fsm.Command) fsm.Result {
	r.seq++
	command, err := fsm.Encode(c)
	testkit.OK(r.t, err)
	item := fsm.Item{Known: r.View().Revision(), Command: command}
	item.ID[0] = r.seq
	entry, err := fsm.EncodeEntry(fsm.Entry{Now: fsm.StampOf(r.now), Items: []fsm.Item{item}})
	testkit.OK(r.t, err)
	out, err := r.FSM.Apply(entry)
	testkit.OK(r.t, err)
	testkit.OK(r.t, out[0].Err())
	return out[0]
}

func (r *fakeCluster) Apply(_ context.Context, p fsm.Proposal) (fsm.Result, error) {
	return r.do(p.Command), r.after
}

func (r *fakeCluster) Open(_ context.Context, _ uint64, id fsm.Content, _ int64) (*os.File, error) {
	return os.Open(filepath.Join(r.dir, fmt.Sprint(id[0])))
}

func (r *fakeCluster) Upload(_ uint64, from io.Reader, size int64) (fsm.Content, int64, error) {
	r.seq++
	b, err := io.ReadAll(from)
	return fsm.Content{r.seq}, size, errors.Join(err, os.WriteFile(filepath.Join(r.dir, fmt.Sprint(r.seq)), b, 0o600))
}

func (r *fakeCluster) Publish(ctx context.Context, l uint64, all []fsm.FileChange, commit library.Commit, _ func(library.Progress),
) (library.Published, error) {
	if r.before != nil {
		return library.Published{}, r.before
	}
	p := fsm.Publication{ID: fsm.PublicationID{r.seq}, Files: len(all), Disks: []uint64{r.View().Carriers(l)[0].Number}}
	r.do(&fsm.StageFiles{Node: r.w.Self, Publication: p.ID, Library: l, Changes: all})
	_, err := commit(ctx, p)
	return library.Published{}, err
}

func (r *fakeCluster) log(line string) error {
	fmt.Fprintln(r.w.Ring, line)
	return r.w.round(r.t.Context(), time.Hour)
}

func (r *fakeCluster) archived() string {
	var out []string
	for _, f := range List(r.View(), api.Ref{Name: "aux"}, Agent) {
		text, err := f.Read(r.t.Context(), r)
		testkit.OK(r.t, err)
		out = append(out, string(text))
	}
	return strings.Join(out, "|")
}

func TestEachLineIsArchivedOnce(t *testing.T) {
	r := newFakeCluster(t)
	testkit.OK(t, r.log("password=hunter22"))
	r.before = errors.New("no quorum")
	for i := range 5 {
		r.now = r.now.Add(time.Minute)
		r.w.report(r.log(fmt.Sprint(i)))
		if got := r.w.Notices.List(r.now); len(got) != i/4 {
			t.Errorf("after failing for %d minutes, the notices are %q, want %d", i+1, got, i/4)
		}
	}
	r.before, r.after = nil, errors.New("the response was lost")
	if r.log("5") == nil {
		t.Error("round succeeded although the response was lost, want an error")
	}
	r.after, r.w.Ring = nil, new(logs.Ring)
	r.w = NewWriter(r.w.Config)
	testkit.OK(t, r.w.spool.add(Agent, r.w.hour(), []byte("torn")))
	testkit.OK(t, r.log("restarted"))
	r.now = r.now.Add(time.Hour)
	testkit.OK(t, r.log("next hour"))
	r.now = r.now.Add(-time.Hour)
	testkit.OK(t, r.log("clock set back"))
	const want = "password=(secret)\n0\n1\n2\n3\n4\n5\ntorn\nrestarted\nclock set back\n|next hour\n"
	if got := r.archived(); got != want {
		t.Errorf("the archive holds %q, want %q", got, want)
	}
}

func TestLogFloodIsTruncatedAndReported(t *testing.T) {
	r := newFakeCluster(t)
	for range logs.RingLines + 6 {
		fmt.Fprintln(r.w.Ring, "x")
	}
	testkit.OK(t, r.log("x"))
	testkit.OK(t, r.w.spool.add(Agent, r.w.hour(), []byte("fits\n"+strings.Repeat("x", maxFile)+"\n")))
	err := r.log("dropped")
	got := r.archived()
	if !errors.Is(err, errFileFull) || !strings.Contains(got, `"7 lines were not`) || !strings.HasSuffix(got, "fits\n") {
		t.Errorf("round = %v and archived %.200q; want errFileFull, a note on 7 lost lines, and the last line that fits", err, got)
	}
	r.now = r.now.Add(time.Hour)
	testkit.OK(t, r.log("next hour"))
}

func TestTaskOutputIsReassembledFromChunks(t *testing.T) {
	const text = "grün €\n"
	r, o := newFakeCluster(t), &fsm.Occurrence{Task: "load"}
	r.w.read.Outputs = map[uint64]int64{}
	for n := range len(text) + 1 {
		r.w.Output = func(_ uint64, from int64) (api.OutputPage, error) {
			return api.OutputPage{Text: []byte(text[from:n]), From: from, Next: int64(n), Done: n == len(text)}, nil
		}
		line, next, err := r.w.newOutput(fsm.OccurrenceID{Task: o.Task}, fsm.Attempt{Fence: 1, Ended: 1})
		testkit.OK(t, errors.Join(err, r.w.spool.add(Tasks, r.w.hour(), line)))
		if n != 5 { // For one chunk, simulate a crash before the position is saved.
			r.w.read.Outputs[1] = next
		}
	}
	testkit.OK(t, r.log(""))
	files := List(r.View(), api.Ref{Name: "aux"}, Tasks)
	for from := range len(text) + 1 {
		if p, err := Output(t.Context(), r, files, o, 1, int64(from)); err != nil || string(p.Text) != text[from:] || !p.Done {
			t.Errorf("Output from %d = %+v, %v; want %q and done", from, p, err, text[from:])
		}
	}
	if _, err := Output(t.Context(), r, files, o, 2, 0); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("Output of another attempt = %v, want ErrNotExist", err)
	}
}

func TestOldestFilesExpireByAgeSizeAndCount(t *testing.T) {
	for _, c := range []struct{ files, before, size, want int }{{5, 0, 5, 0}, {5, 2, 5, 2}, {5, 0, 2, 3}, {maxFiles + 4, 0, 1 << 30, 4}} {
		var files []File
		for i := range c.files {
			files = append(files, File{Version: fsm.Version{At: fsm.Stamp(i), Size: 1}, Path: fmt.Sprint(i)})
		}
		got := expired(files, fsm.Stamp(c.before), int64(c.size))
		if len(got) != c.want || c.want > 0 && got[0].Path != fmt.Sprint(c.want-1) {
			t.Errorf("expired with %+v = %v, want the %d oldest files", c, got, c.want)
		}
	}
}

func TestPublishIntervalGrowsWithClusterSize(t *testing.T) {
	for nodes, want := range map[int]time.Duration{0: time.Minute, 30: time.Minute, 300: 10 * time.Minute} {
		if got := publishInterval(nodes); got != want {
			t.Errorf("publishInterval(%d) = %v, want %v", nodes, got, want)
		}
	}
}

func TestLogPatternWithoutMatchesIsAnErrorOnlyIfItsDirectoryIsMissing(t *testing.T) {
	r, dir := newFakeCluster(t), t.TempDir()
	testkit.OK(t, os.WriteFile(filepath.Join(dir, "file"), nil, 0o600))
	for pattern, fault := range map[string]bool{
		"*.log": false, "a.log": false, "*/*.log": false, "typo/*.log": true, "typo/*/*.log": true,
	} {
		r.w.EngineLogs = []string{filepath.Join(dir, pattern)}
		if err := r.w.collectEngine(time.Time{}); (err != nil) != fault {
			t.Errorf("collect %s: %v; want an error: %v", pattern, err, fault)
		}
	}
}
