package library

import (
	"bytes"
	"errors"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/library/content"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// blockText returns a text with one whole block for each letter, and a short last one.
func blockText(letters string) (text string) {
	for _, letter := range letters {
		text += strings.Repeat(string(letter), content.BlockSize)
	}
	return text + "end"
}

// wantBlocks checks the bytes that crossed the network, rounded down to whole blocks.
func wantBlocks(t *testing.T, bytes *atomic.Int64, want int64) {
	t.Helper()
	if got := bytes.Load() / content.BlockSize; got != want {
		t.Errorf("the transfer took %d blocks, want %d", got, want)
	}
}

// olderSender is a connection on which the other node has no route for block hashes.
type olderSender struct{ net.Conn }

func (c olderSender) Write(p []byte) (int, error) {
	return c.Conn.Write(bytes.Replace(p, []byte("GET /blocks/"), []byte("GET /absent/"), 1))
}

func TestOnlyBlocksThatThePreviousVersionLacksAreFetched(t *testing.T) {
	testtier.Cluster(t, "each case transfers a file of several blocks")
	list := func(m *machine, letters string) string {
		return filepath.Join(m.dir, ".usher/blocks", content.ID(sum(blockText(letters))).String())
	}
	for _, tt := range []struct {
		name, next string
		fault      func(from, to *machine) error
		want       int64
	}{
		{"changed", "axc", nil, 1},
		{"grown", "abcd", nil, 1},
		{"shrunk", "ab", nil, 0},
		{"previous version damaged", "axc", func(_, to *machine) error {
			return os.WriteFile(filepath.Join(to.dir, "file"), []byte(blockText("ab?")), 0o600)
		}, 2},
		{"previous version missing", "axc", func(_, to *machine) error { return os.Remove(filepath.Join(to.dir, "file")) }, 3},
		{"receiver has no hashes", "axc", func(_, to *machine) error { return os.Remove(list(to, "abc")) }, 1},
		{"sender's hashes damaged", "axc", func(from, _ *machine) error { return os.Rename(list(from, "abc"), list(from, "axc")) }, 3},
		{"older sender", "axc", func(_, to *machine) error {
			count := to.dialed
			to.dialed = func(id peer.ID, conn net.Conn) net.Conn { return olderSender{count(id, conn)} }
			return nil
		}, 3},
	} {
		t.Run(tt.name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c, next := newCluster(t, 2), blockText(tt.next)
				from, to := c.machine(1), c.machine(2)
				var fetched atomic.Int64
				to.dialed = func(_ peer.ID, conn net.Conn) net.Conn { return siteLink{conn, &fetched, 0} }
				from.start(c)
				to.start(c)
				c.awaitReplicas(2)
				_, err := from.publish("file", blockText("abc"))
				testkit.OK(t, err)
				sleepAndSettle(time.Second)
				_, _, err = from.Upload(c.library().ID(), strings.NewReader(next), -1)
				testkit.OK(t, err)
				to.client.Close()
				if tt.fault != nil {
					testkit.OK(t, tt.fault(from, to))
				}
				fetched.Store(0)
				out, err := from.publishChanges([]fsm.FileChange{{Path: "file", Content: sum(next)}})
				if sleepAndSettle(time.Second); err != nil || len(out.Nodes) != 2 || to.file("file") != next {
					t.Errorf("Publish = %+v, %v; want the new version on two nodes", out, err)
				}
				wantBlocks(t, &fetched, tt.want)
			})
		})
	}
}

// The second site's replicas miss two versions. Its gateway fetches the current one and the past one, a block of each.
func TestReturningSiteFetchesOnlyChangedBlocks(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3)
		all, crossed := startSites(c, "abb", 0, 0)
		publish := func(letters string) {
			_, err := all[0].publish("file", blockText(letters))
			testkit.OK(t, err)
			sleepAndSettle(10 * time.Second)
		}
		publish("abc")
		all[1].stop()
		all[2].stop()
		publish("axc")
		publish("ayc")
		crossed.Store(0)
		all[1].start(c)
		all[2].start(c)
		sleepAndSettle(time.Minute)
		if all[2].file("file") != blockText("ayc") {
			t.Error("n3 lacks the current version, want it installed")
		}
		if got := crossed.Load() / content.BlockSize; got < 2 || got > 3 { // Each replica may fetch the past version itself.
			t.Errorf("%d blocks crossed between the sites, want 2 or 3", got)
		}
	})
}

// cutLink is a connection that fails once a number of bytes has been read.
type cutLink struct {
	siteLink
	limit *atomic.Int64
}

func (l cutLink) Read(p []byte) (int, error) {
	if l.bytes.Load() > l.limit.Load() {
		return 0, errors.New("the link is cut")
	}
	return l.siteLink.Read(p)
}

func TestBlockTransferResumesInTheMiddleOfABlockAfterARestart(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 2)
		from, to := c.machine(1), c.machine(2)
		var fetched, limit atomic.Int64
		limit.Store(content.BlockSize * 7 / 2)
		to.dialed = func(_ peer.ID, conn net.Conn) net.Conn { return cutLink{siteLink{conn, &fetched, 0}, &limit} }
		from.start(c)
		to.start(c)
		c.awaitReplicas(2)
		for _, letters := range []string{"abc", "axc"} {
			_, err := from.publish("file", blockText(letters))
			testkit.OK(t, err)
			sleepAndSettle(time.Second)
		}
		if to.stop(); to.file("file") != blockText("abc") {
			t.Fatal("the file changed during the interrupted transfer, want the previous version")
		}
		limit.Store(1 << 40)
		to.start(c)
		if sleepAndSettle(time.Minute); to.file("file") != blockText("axc") {
			t.Error("the new version is not installed after the restart, want it installed")
		}
		wantBlocks(t, &fetched, 4)
	})
}

func TestLargeFileThatWasOnlyTouchedLeavesNoCopy(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, all := sharedCluster(t, 1)
		m := all[0]
		m.write("file", blockText("a"))
		sleepAndSettle(10 * time.Second)
		before := c.library().Latest
		testkit.OK(t, os.Chtimes(filepath.Join(m.dir, "file"), time.Time{}, time.Unix(1e9, 1)))
		sleepAndSettle(10 * time.Second)
		r, err := m.replicaOf(c.library().ID())
		testkit.OK(t, err)
		copies, err := os.ReadDir(filepath.Join(m.dir, ".usher/incoming"))
		r.mu.Lock()
		defer r.mu.Unlock()
		is, _ := c.View().File(r.id, "file").Present()
		if len(r.changes.byPath) > 0 || is.Since != before || len(copies) > 0 || err != nil {
			t.Errorf("after touch, %v is pending, the content is from revision %d and incoming has %v, %v; want nothing, %d and nothing",
				r.changes.byPath, is.Since, copies, err, before)
		}
	})
}
