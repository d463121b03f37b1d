package session

import (
	"encoding/binary"
	"time"

	"github.com/ushercluster/usher/agent/door/affinity"
)

// A user's name leads each new device to that user's engine. An account that many people share would thus fill one engine, so the name
// stops doing that once it has more devices there than one person would.
const (
	// maxDevices counts only the sessions whose cookie has come back, because a client without one opens a session with each request.
	maxDevices = 5
	// maxOpened counts all sessions, and also the searches within searchWindow, because browsers that arrive together all search before any
	// has a session.
	maxOpened    = 16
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

type userDevices struct{ opened, confirmed int }

// add changes the counts of a user.
func (d *devices) add(user userKey, change userDevices) {
	if user == 0 {
		return
	}
	if d.open == nil {
		d.open = map[userKey]userDevices{}
	}
	sum := d.open[user]
	sum.opened += change.opened
	sum.confirmed += change.confirmed
	if d.open[user] = sum; sum.opened == 0 {
		delete(d.open, user)
	}
}

// confirmingRequest is the number of the request that shows that a session's client keeps cookies.
const confirmingRequest = 2

// confirmDevice must be called once, when a session that is in the table has served its confirmingRequest.
func (e *LocalEngine) confirmDevice(r *Session) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.devices.add(r.deviceOf, userDevices{confirmed: 1})
}

// asDevice returns the session's part in the counts of its user, multiplied by sign.
func (r *Session) asDevice(sign int) userDevices {
	part := userDevices{opened: sign}
	if r.requests >= confirmingRequest {
		part.confirmed = sign
	}
	return part
}

// hasManyDevices counts a search for a user's link, and reports whether the account has too many devices on the engine to attract another.
func (e *LocalEngine) hasManyDevices(link affinity.Name, now time.Time) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	d, user := &e.devices, keyOf(link)
	if d.searches == nil || now.Sub(d.since) >= searchWindow {
		d.searches = map[userKey]int{}
		d.since = now
	}
	d.searches[user]++
	has := d.open[user]
	return has.confirmed >= maxDevices || has.opened >= maxOpened || d.searches[user] > maxOpened
}
