package session

import (
	"encoding/binary"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/door/affinity"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestIdleSessionsOfKeysExpireEarlyIfThereAreTooMany(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	now := time.Unix(1e9, 0)
	e := newTestEngine(&stubEngine{health: peer.Healthy})
	o := newTestOwner(e, func() time.Time { return now })
	open := func(n int, mode OpenMode) (id ID) {
		binary.LittleEndian.PutUint64(id[:], uint64(n))
		now = now.Add(freshLife / 100)
		l, f := o.BeginRequest(t.Context(), Claim{Session: id, Engine: "app", Open: mode, User: "ada"})
		if f != nil {
			t.Fatalf("session %d was refused: %v", n, f.Refusal)
		}
		l.End()
		return id
	}
	browser, key := open(0, OpenNew), open(1, OpenKey)
	for n := range maxKeyed {
		open(2+n, OpenKey)
	}
	o.Expire(now)
	o.Expire(now)
	if traced := o.traces.Put(affinity.OfSession(key), affinity.Trace{}, false); o.Count() > 100 || !o.Has(browser) || !traced {
		t.Errorf("%d sessions are left, the browser's: %t, the first key's trace: %t; want few, with both", o.Count(), o.Has(browser), traced)
	}
}
