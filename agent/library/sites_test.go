package library

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestPublicationIsOfferedToLocalReplicasAndOneReplicaPerOtherSite(t *testing.T) {
	for _, c := range []struct {
		sites  string // one letter per replica, naming its site; the first replica is the publisher
		copies int
		want   string
	}{
		{"a", 2, "[0]"},
		{"aaabbbc", 2, "[0 1 2 3 6]"},
		{"aaaaaaaaaab", 2, "[0 1 2 3 4 5 6 7 10]"},
		{"aaaaaaaaaaa", 10, "[0 1 2 3 4 5 6 7 8 9]"},
		{"abbb", 3, "[0 1 2]"},
	} {
		var all []location
		for i, site := range c.sites {
			all = append(all, location{peer.ID(fmt.Sprint(i)), string(site)})
		}
		if got := fmt.Sprint(recipients(all[0], all[1:], c.copies)); got != c.want {
			t.Errorf("recipients of %d copies in the sites %s = %s, want %s", c.copies, c.sites, got, c.want)
		}
	}
}

// siteLink is a connection between sites. It counts the bytes that arrive and limits their rate.
type siteLink struct {
	net.Conn
	bytes   *atomic.Int64
	perByte time.Duration
}

func (l siteLink) Read(p []byte) (int, error) {
	n, err := l.Conn.Read(p[:min(len(p), 16<<10)])
	l.bytes.Add(int64(n))
	time.Sleep(time.Duration(n) * l.perByte)
	return n, err
}

// startSites starts a machine in each site of layout, as in "aab". It counts the bytes that they download from other sites.
func startSites(c *cluster, layout string, rtt, perByte time.Duration) (all []*machine, crossed *atomic.Int64) {
	crossed = new(atomic.Int64)
	for i, site := range layout {
		c.mustApply(&fsm.UpdateNode{ID: idOfNode(i + 1), Tags: &[]string{fsm.SiteTagPrefix + string(site)}})
		m := c.machine(i + 1)
		m.dialed = func(to peer.ID, conn net.Conn) net.Conn {
			if c.View().Node(to).Site() == string(site) {
				return conn
			}
			return siteLink{conn, crossed, perByte}
		}
		for j, other := range all {
			if layout[j] != layout[i] {
				c.net.SetLate(m.host, other.host, func() time.Duration { return rtt / 2 })
				c.net.SetLate(other.host, m.host, func() time.Duration { return rtt / 2 })
			}
		}
		m.start(c)
		all = append(all, m)
	}
	c.awaitReplicas(len(all))
	return all, crossed
}

func TestFilesAreTransferredToEachOtherSiteOnlyOnce(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	large, small := strings.Repeat("l", smallFile+1), strings.Repeat("s", smallFile/4)
	size := float64(len(large) + 2*len(small))
	has := func(m *machine, path string) bool { _, err := os.Stat(filepath.Join(m.dir, path)); return err == nil }
	for _, tc := range []struct {
		name    string
		perByte time.Duration
		down    []int // the nodes that are down during the publication
		returns bool
		disks   int
	}{
		{name: "all up", disks: 4},
		{name: "slower than the publisher waits", perByte: 100 * time.Second / smallFile, disks: 2},
		{name: "the gateway is down", down: []int{2}, disks: 4},
		{name: "a site catches up", down: []int{2, 3, 4}, returns: true, disks: 3},
	} {
		for _, rtt := range []time.Duration{80 * time.Millisecond, 200 * time.Millisecond} {
			t.Run(fmt.Sprint(tc.name, " ", rtt), func(t *testing.T) {
				inBubble(t, func(t *testing.T) {
					c := newCluster(t, 6)
					all, crossed := startSites(c, "aabbbc", rtt, tc.perByte)
					for _, i := range tc.down {
						all[i].stop()
					}
					p, err := all[1].publish("large", large, "one", small+"1", "two", small+"2")
					if err != nil || len(p.Nodes) != tc.disks {
						t.Fatalf("Publish stored the files on %v, %v; want %d disks", p.Nodes, err, tc.disks)
					}
					for _, i := range tc.down {
						if tc.returns {
							all[i].start(c)
						} else {
							all = slices.Delete(all, i, i+1)
						}
					}
					for _, m := range all {
						c.eventually(3*time.Minute, "files", func() bool { return has(m, "large") && has(m, "one") && has(m, "two") })
					}
					// The upper limit is above 2, because one small file is sent again if its batch is interrupted.
					if times := float64(crossed.Load()) / size; times < 2 || times > 2.3 {
						t.Errorf("the files crossed between sites %.2f times, want once for each of two sites", times)
					}
				})
			})
		}
	}
}
