package library

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/fsm"
)

func TestNextBatchIsLimitedAndPrefersDocumentsInUse(t *testing.T) {
	file := func(path string, size int64) folder.File { return folder.File{Path: path, Size: size} }
	small := make([]folder.File, batchFiles+1)
	for i := range small {
		small[i] = file(fmt.Sprint("f", i), 1)
	}
	large := []folder.File{file("1", 1<<30), file("2", 1), file("3", 1), file("4", 1), file("a/Sales.QVW", 1<<30), file("5", 1)}
	tests := []struct {
		name  string
		all   []folder.File
		inUse []string
		want  []string
		rest  int
	}{
		{"many", small, nil, nil, 1},
		{"large ones", large, nil, []string{"1", "2", "3", "4"}, 2},
		{"last ones", large[4:], []string{"other"}, []string{"a/Sales.QVW", "5"}, 0},
		{"by the path on the disk", large, []string{`C:\Documents\a\sales.qvw`, ""}, []string{"a/Sales.QVW"}, 5},
		{"by the name alone", large, []string{"sales"}, []string{"a/Sales.QVW"}, 5},
	}
	for _, tt := range tests {
		batch, rest := nextBatch(slices.Clone(tt.all), tt.inUse)
		var got []string
		for _, f := range batch {
			got = append(got, f.Path)
		}
		if tt.want != nil && !slices.Equal(got, tt.want) || len(rest) != tt.rest || len(batch)+len(rest) != len(tt.all) {
			t.Errorf("%s: nextBatch = %q and %d left, want %q and %d left", tt.name, got, len(rest), tt.want, tt.rest)
		}
	}
}

func TestNewDiskInstallsDocumentsInUseFirst(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 2)
		m, late := c.machine(1), c.machine(2)
		m.start(c)
		c.awaitReplicas(1)
		for _, path := range []string{"old", "finance/used.qvw", "new", "newest"} {
			_, err := m.publish(path, strings.Repeat(path, 1000))
			testkit.OK(t, err)
		}
		late.opened = []string{"finance/used.qvw"}
		c.net.SetDelay(10 * time.Millisecond) // Otherwise all files may arrive before the first is installed.
		late.start(c)
		c.eventually(time.Minute, "all files", func() bool { return late.file("old") != "" })
		late.changes.Lock()
		defer late.changes.Unlock()
		if late.changes.paths[0] != "finance/used.qvw" {
			t.Errorf("the files were installed in the order %q, want finance/used.qvw first", late.changes.paths)
		}
	})
}

// Content that no node has must be reported as lost, unlike content that is still being downloaded. Once it is uploaded again, every
// node must install it.
func TestLostContentIsReportedAndRepairedByUpload(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 2)
		one, two := c.machine(1), c.machine(2)
		one.start(c)
		two.start(c)
		c.awaitReplicas(2)
		one.change("a", "first")
		one.change("b", "second")
		for _, m := range []*machine{one, two} { // Both nodes lose their disks, and with them all content.
			m.stop()
			testkit.OK(t, os.RemoveAll(filepath.Dir(m.dir)))
			testkit.OK(t, os.MkdirAll(filepath.Dir(m.dir), 0o700))
		}
		all := []fsm.Content{sum("first"), sum("second")}
		id := c.library().ID()
		one.start(c)
		c.eventually(time.Minute, "new folder", func() bool {
			missing, silent, err := one.Missing(t.Context(), id, all)
			return err == nil && len(missing) == 2 && len(silent) == 1 && silent[0] == idOfNode(2)
		})
		two.start(c)
		c.eventually(time.Minute, "response from the other node", func() bool {
			missing, silent, err := one.Missing(t.Context(), id, all)
			return err == nil && len(missing) == 2 && len(silent) == 0
		})
		_, _, err := two.Upload(id, strings.NewReader("second"), -1)
		testkit.OK(t, err)
		missing, _, err := one.Missing(t.Context(), id, all)
		if err != nil || len(missing) != 1 || !missing[sum("first")] {
			t.Errorf("Missing after one upload = %v, %v; want only the first file", missing, err)
		}
		before := c.View().Library("documents").Latest
		c.eventually(2*time.Minute, "the file on both nodes", func() bool { return one.file("b") == "second" && two.file("b") == "second" })
		if c.View().Library("documents").Latest != before {
			t.Error("the repair created a publication, want none")
		}
	})
}
