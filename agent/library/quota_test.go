package library

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/ushercluster/usher/fsm"
)

func TestUploadBeyondTheQuotaIsRefusedEarlyAndNotKept(t *testing.T) {
	const size = 16 << 20
	for _, announced := range []int64{size, -1} {
		inBubble(t, func(t *testing.T) {
			c := newCluster(t, 1)
			c.mustApply(&fsm.PutLibrary{Name: "documents", Copies: 1, Least: 1, Quota: 100})
			m := c.machine(1)
			m.start(c)
			c.awaitReplicas(1)

			body := strings.NewReader(strings.Repeat("x", size))
			_, _, err := m.Upload(c.library().ID(), body, announced)
			kept, _ := os.ReadDir(filepath.Join(m.dir, ".usher", "incoming"))
			if !fsm.IsCode(err, fsm.CodeLimit) || body.Len() < size/2 || len(kept) > 0 {
				t.Errorf("Upload of size %d = %v, with %d bytes unread and %v kept; want an early refusal, and nothing", announced, err, body.Len(), kept)
			}
		})
	}
}
