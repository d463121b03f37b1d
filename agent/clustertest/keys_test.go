package clustertest

import (
	"encoding/base64"
	"encoding/binary"
	"net/http/cookiejar"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
)

// key is the number of the key that the browser's session cookie is sealed with: it stands
// behind the version, see package agent/auth/cookie.
func (b *tab) key() uint64 {
	b.t.Helper()
	for _, k := range b.client.Jar.Cookies(nil) {
		if raw, err := base64.RawURLEncoding.DecodeString(k.Value); k.Name == "usher" && err == nil && len(raw) > 9 {
			return binary.BigEndian.Uint64(raw[1:])
		}
	}
	b.t.Fatal("no session cookie")
	return 0
}

// TestCookiesOutliveTheChangeOfKeys: a week after it was made the key of cookies is replaced;
// a session whose cookie is sealed with the old one stays where it is, whichever door its user
// comes to.
func TestCookiesOutliveTheChangeOfKeys(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var ahead atomic.Int64
		c := New(t, 2, func(n *Node) {
			n.Now = func() time.Time { return time.Now().Add(time.Duration(ahead.Load())) }
		})
		set(t, c.Node(1), "door.show_node", "true")
		c.Settle()
		visit := func(at *Node) *tab {
			jar, _ := cookiejar.New(nil) // fails never
			b := &tab{t: t, client: c.Browser(), document: "sales"}
			b.client.Jar = oneName{jar}
			b.load(at)
			return b
		}
		b := visit(c.Node(1))
		old := b.key()
		sessions := func() []api.Session {
			all, err := c.Node(1).API().Sessions(t.Context(), api.SessionFilter{})
			if err != nil || len(all.Missing) > 0 {
				t.Fatalf("list sessions: %v, missing %v", err, all.Missing)
			}
			return all.Items
		}
		first := sessions()[0]

		ahead.Add(int64(7*24*time.Hour + time.Minute)) // another key is made,
		time.Sleep(5 * time.Second)
		if k := visit(c.Node(2)).key(); k != old {
			t.Errorf("key %d seals at once: a door may not have it yet", k)
		}
		ahead.Add(int64(time.Hour)) // and seals
		time.Sleep(5 * time.Second)
		for _, n := range c.Up() {
			if k := visit(n).key(); k != old+1 {
				t.Errorf("a newcomer at %s has a cookie of key %d, want %d", n.Name, k, old+1)
			}
			b.load(n)
		}
		all := sessions()
		if i := slices.IndexFunc(all, func(s api.Session) bool { return s.ID == first.ID }); i < 0 || all[i].Requests != first.Requests+2 || len(all) != 4 {
			t.Errorf("the session %+v was asked twice more, and three came; now there are %+v", first, all)
		}
		if k := b.key(); k != old {
			t.Errorf("the session has a new cookie, of key %d: the old one was not tried", k)
		}
	})
}
