package session

import (
	"encoding/binary"
	"time"

	"github.com/ushercluster/usher/agent/door/affinity"
)

// A user's name leads each new device to that user's engine. An account that many people share would thus fill one engine, so the name
// stops doing that once it has more devices there than one person would.
const (
	maxDevices = 5
	// A browser without a cookie opens a session with each request, so sessions that open this close together count as one device.
	sameDevice = 100 * time.Millisecond
	// Browsers that arrive together all search before any has a session, so searches are limited too.
	maxSearches  = 2 * maxDevices
	searchWindow = 2 * time.Second
)

// userKey is a short form of the name of a user's link. 0 stands for no user.
type userKey uint64

func keyOf(link affinity.Name) userKey { return userKey(binary.BigEndian.Uint64(link[:])) }

// userLink returns the name that leads a user to their session with a document.
func (l Limits) userLink(user, document string) affinity.Name {
	if !l.PerDocument {
		document = ""
	}
	return affinity.OfUser(l.Application, document, user)
}

// devices counts the browsers of each user on one engine. The engine's lock guards it. The zero value is ready to use.
type devices struct {
	open     map[userKey]userDevices
	searches map[userKey]int // since the time in since
	since    time.Time
}

type userDevices struct {
	count  int
	newest int64 // when it opened its session, in Unix nanoseconds
}

// add counts a session as a device, or else clears its deviceOf.
func (d *devices) add(r *Session, now int64) {
	if r.deviceOf == 0 {
		return
	}
	known, ok := d.open[r.deviceOf]
	if ok && time.Duration(now-known.newest) < sameDevice {
		r.deviceOf = 0
		return
	}
	if d.open == nil {
		d.open = map[userKey]userDevices{}
	}
	d.open[r.deviceOf] = userDevices{count: known.count + 1, newest: now}
}

func (d *devices) remove(r *Session) {
	known := d.open[r.deviceOf]
	if known.count--; known.count > 0 {
		d.open[r.deviceOf] = known
	} else {
		delete(d.open, r.deviceOf)
	}
}

// isShared counts a search for a user's link, and reports whether the account has too many devices on the engine to attract another.
func (e *LocalEngine) isShared(link affinity.Name, now time.Time) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	d, user := &e.devices, keyOf(link)
	if d.searches == nil || now.Sub(d.since) >= searchWindow {
		d.searches = map[userKey]int{}
		d.since = now
	}
	d.searches[user]++
	return d.open[user].count >= maxDevices || d.searches[user] > maxSearches
}
