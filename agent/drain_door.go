package agent

import (
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

const (
	// doorPatience is how long a drain without a deadline waits for the door. An open tab can keep its WebSocket for days.
	doorPatience = 5 * time.Minute
	// dnsLag is how long users may still get a door's address: the TTL, and then a minute in the browser's cache.
	dnsLag = 70 * time.Second
)

// doorDrain tracks an operator's drain of this node's door. The zero value means that there is none.
type doorDrain struct {
	revision uint64    // the revision of the node's row at the time when until was set
	until    time.Time // when the drain stops waiting for the door
	diverted time.Time // the time from which new connections go to other doors; zero while no other door serves
	finished bool      // the time in diverted has passed
}

// advance updates d from self, this node's row in the state. avoided is true if new users are being sent to other doors (see
// Directory.Avoided), and lag is how long new connections may still arrive here after that has begun.
//
// It returns true if the door should close its kept-alive connections, whose clients would otherwise never choose another door. It does
// so only at the start and at the end of lag, because users behind a floating address reconnect to this door each time.
func (d *doorDrain) advance(self *fsm.Node, avoided bool, lag time.Duration, now time.Time) (retire bool) {
	if self == nil || !self.DrainedByOperator() {
		*d = doorDrain{}
		return false
	}
	// If the operator drains the node again, the wait starts over. If a standby node replaces this one, the deadline in the node's row
	// is erased, but d.until keeps it.
	if d.revision == 0 || d.revision != self.Modified && self.State == peer.StateDraining {
		if d.revision, d.until = self.Modified, now.Add(doorPatience); self.StateUntil != 0 {
			d.until = self.StateUntil.Time()
		}
	}
	switch {
	case !avoided:
		d.diverted, d.finished = time.Time{}, false
	case d.diverted.IsZero():
		d.diverted, d.finished = now.Add(lag), lag == 0
		return true
	case !d.finished && !now.Before(d.diverted):
		d.finished = true
		return true
	}
	return false
}

// wait returns the longest time that the drain may still wait for the door, given the door's number of open streams. It returns 0 if the
// deadline has passed, or if no stream is open and no new connections are expected.
func (d *doorDrain) wait(streams int, now time.Time) time.Duration {
	if streams == 0 && !now.Before(d.diverted) || !now.Before(d.until) {
		return 0
	}
	return d.until.Sub(now)
}

// lockedDoorDrain is a doorDrain that the API and the drainer share.
type lockedDoorDrain struct {
	sync.Mutex
	doorDrain
}

// countDoor advances a drain of the door, and returns its progress.
func (b *backend) countDoor() *api.DoorCount {
	d := &b.doorDrain
	d.Lock()
	defer d.Unlock()
	dir, lag := b.projection.Directory(), b.door.DivertLag()
	v, now := b.View(), b.Now() // The view is read second, so that it is at least as new as the directory.
	if len(fsm.DNSNames.In(v)) > 0 {
		lag = max(lag, dnsLag)
	}
	if d.advance(v.Node(b.Self), dir != nil && dir.Avoided, lag, now) {
		b.door.RetireConnections()
	}
	streams := b.streamsToCut()
	return &api.DoorCount{Streams: streams, Wait: api.Duration(d.wait(streams, now))}
}

// streamsToCut counts the pages and transfers that would end if this node's drain were complete now.
func (b *backend) streamsToCut() int {
	if b.View().KeepsApps(b.Self) {
		return max(b.door.Streams()-b.door.ResumableStreams(), 0)
	}
	return b.door.Streams()
}
