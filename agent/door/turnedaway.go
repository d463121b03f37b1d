package door

import (
	"cmp"
	"container/list"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/door/page"
)

const (
	maxTurnedAway = 1000
	turnedAwayFor = 24 * time.Hour
	// maxTurnedText limits the stored length of user and document names.
	maxTurnedText = 256
	// recordAgain is the minimum interval between audit records for the same refusal.
	recordAgain = time.Minute
)

// TurnedAway counts how often a user was refused a document for one reason.
type TurnedAway struct {
	User, Document, Reason string
	Count                  int
	First, Last            time.Time

	recorded time.Time
}

// turnedAway remembers refusals for a day. The zero value is ready to use.
type turnedAway struct {
	mu    sync.Mutex
	rows  map[turnedKey]*list.Element
	order list.List // of *TurnedAway, the latest first
}

type turnedKey struct{ user, document, reason string }

// turnsAway reports whether the problem is a refusal that operators should see: for lack of a seat, an engine or permission, or by
// a rate limit.
func turnsAway(pr *page.Problem) bool {
	return pr.Status == http.StatusPaymentRequired || slices.Contains([]string{"no_engine", "no_engine_allowed", "no_quorum", "sign_in_not_allowed", codeNotGranted, codeRate}, pr.Code)
}

// add counts a refusal and reports whether to write an audit record. Records are limited because a script may retry many times a
// second.
func (t *turnedAway) add(user, document, reason string, now time.Time) (record bool) {
	short := func(s string) string { return strings.ToValidUTF8(strings.Clone(s[:min(len(s), maxTurnedText)]), "") }
	key := turnedKey{short(user), short(document), reason}
	t.mu.Lock()
	defer t.mu.Unlock()
	e := t.rows[key]
	if e == nil {
		if t.rows == nil {
			t.rows = map[turnedKey]*list.Element{}
		}
		if len(t.rows) >= maxTurnedAway {
			t.forget(t.order.Back())
		}
		e = t.order.PushFront(&TurnedAway{User: key.user, Document: key.document, Reason: reason, First: now})
		t.rows[key] = e
	}
	t.order.MoveToFront(e)
	row := e.Value.(*TurnedAway)
	row.Count++
	row.Last = now
	if record = row.recorded.IsZero() || now.Sub(row.recorded) >= recordAgain; record {
		row.recorded = now
	}
	return record
}

func (t *turnedAway) forget(e *list.Element) {
	row := t.order.Remove(e).(*TurnedAway)
	delete(t.rows, turnedKey{row.User, row.Document, row.Reason})
}

// list returns the refusals of the last day, newest first.
func (t *turnedAway) list(now time.Time) []TurnedAway {
	t.mu.Lock()
	defer t.mu.Unlock()
	for e := t.order.Back(); e != nil && now.Sub(e.Value.(*TurnedAway).Last) > turnedAwayFor; e = t.order.Back() {
		t.forget(e)
	}
	var out []TurnedAway
	for e := t.order.Front(); e != nil; e = e.Next() {
		out = append(out, *e.Value.(*TurnedAway))
	}
	slices.SortFunc(out, func(a, b TurnedAway) int { return cmp.Or(b.Last.Compare(a.Last), cmp.Compare(a.User, b.User)) })
	return out
}

// TurnedAway returns this door's refusals of the last day, newest first.
func (d *Door) TurnedAway() []TurnedAway { return d.turned.list(d.cfg.Now()) }
