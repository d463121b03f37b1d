package library

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/fsm"
)

// TestBytesThatNobodyHas checks that lost content is distinguished from content in transit, and is installed everywhere once it is
// uploaded again.
func TestBytesThatNobodyHas(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 2)
		one, two := c.machine(1), c.machine(2)
		one.start(c)
		two.start(c)
		c.carriers(2)
		if _, err := one.publish("a", "first", "b", "second"); err != nil {
			t.Fatal(err)
		}
		for _, m := range []*machine{one, two} { // all disks are lost
			m.stop()
			if err := os.RemoveAll(filepath.Dir(m.dir)); err != nil {
				t.Fatal(err)
			}
			if err := os.MkdirAll(filepath.Dir(m.dir), 0o700); err != nil {
				t.Fatal(err)
			}
		}
		all := []fsm.Content{sum("first"), sum("second")}
		id := c.library().ID()
		one.start(c)
		c.eventually(time.Minute, "new folder", func() bool {
			missing, silent, err := one.Missing(t.Context(), id, all)
			return err == nil && len(missing) == 2 && len(silent) == 1 && silent[0] == idOfNode(2)
		})
		two.start(c)
		c.eventually(time.Minute, "answer of the other node", func() bool {
			missing, silent, err := one.Missing(t.Context(), id, all)
			return err == nil && len(missing) == 2 && len(silent) == 0
		})
		if _, _, err := two.Upload(id, strings.NewReader("second"), -1); err != nil {
			t.Fatal(err)
		}
		missing, _, err := one.Missing(t.Context(), id, all)
		if err != nil || len(missing) != 1 || !missing[sum("first")] {
			t.Errorf("missing %v, %v", missing, err)
		}
		before := c.View().Library("documents").Latest
		c.eventually(2*time.Minute, "the file on both nodes", func() bool { return one.file("b") == "second" && two.file("b") == "second" })
		if c.View().Library("documents").Latest != before {
			t.Error("something was published")
		}
	})
}
