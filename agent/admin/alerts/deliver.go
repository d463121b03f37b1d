package alerts

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/placement/rules"
	"github.com/ushercluster/usher/fsm"
)

const (
	messageGap    = 30 * time.Second // changes within it share a message
	perMessage    = 256
	firstRetry    = 5 * time.Second
	maxRetry      = time.Minute
	maxRetryAfter = 10 * time.Minute
)

// lane paces the messages to one receiver. Its mutex is held during an attempt.
type lane struct {
	sync.Mutex
	next     time.Time
	retry    time.Duration
	halvings int // of perMessage, for a receiver that finds messages too large
}

// lanes holds a lane for each receiver's name.
type lanes map[string]*lane

// start calls attempt in a new goroutine for each receiver that has no attempt in progress.
func (all lanes) start(wg *sync.WaitGroup, receivers []*fsm.Receiver, attempt func(name string, l *lane)) {
	maps.DeleteFunc(all, func(name string, _ *lane) bool {
		return !slices.ContainsFunc(receivers, func(r *fsm.Receiver) bool { return r.Name == name })
	})
	for _, r := range receivers {
		l := cmp.Or(all[r.Name], new(lane))
		if all[r.Name] = l; l.TryLock() {
			wg.Go(func() {
				defer l.Unlock()
				attempt(r.Name, l)
			})
		}
	}
}

// schedule sets the time of the next attempt. No failure is final, because operators also fix a 404 or a wrong password.
func (l *lane) schedule(now time.Time, err error) {
	if err == nil {
		l.next, l.retry = now.Add(messageGap), 0
		return
	}
	l.retry = min(max(2*l.retry, firstRetry), maxRetry)
	l.next = now.Add(l.retry)
	if refusal := new(statusError); errors.As(err, &refusal) {
		l.next = now.Add(max(l.retry, min(refusal.retryAfter, maxRetryAfter)))
		if refusal.status == http.StatusRequestEntityTooLarge {
			l.halvings++
		}
	}
}

// limit returns how many changes the next message may have. A reduced limit lasts until none are waiting.
func (l *lane) limit(waiting int) int {
	if waiting == 0 {
		l.halvings = 0
	}
	return max(perMessage>>l.halvings, 1)
}

// change is the beginning or the end of an alert.
type change struct {
	*fsm.Alert
	position uint64
}

// pending returns the changes that a receiver has yet to get, in order, and the last position in the queue.
func pending(r *fsm.Receiver, alerts []*fsm.Alert) (out []change, last uint64) {
	for _, a := range alerts {
		last = max(last, a.Began, a.Ended)
		told := slices.Contains(a.Told, r.Name)
		if max(a.Began, a.Ended) <= r.Progress.Done || !r.Awaits(a) || !told && (a.OnlyTold || !wants(r, a)) {
			continue
		}
		if a.Began > r.Progress.Done && !told {
			out = append(out, change{a, a.Began})
		}
		if a.Until != 0 {
			out = append(out, change{a, a.Ended})
		}
	}
	slices.SortFunc(out, func(a, b change) int { return cmp.Compare(a.position, b.position) })
	return out, last
}

// wants applies a receiver's filters. A test passes all of them.
func wants(r *fsm.Receiver, a *fsm.Alert) bool {
	passes := func(patterns []string, text string) bool {
		return len(patterns) == 0 || slices.ContainsFunc(patterns, func(p string) bool { return rules.Matches(p, text) })
	}
	switch {
	case a.Code == api.WarnTest:
		return true
	case a.Code == api.WarnReceiverFailing && a.Object == r.Name, r.Severity == api.SeverityCritical && a.Severity != r.Severity:
		return false
	}
	return passes(r.Codes, a.Code) && (passes(r.Objects, cmp.Or(a.Object, a.Kind)) || passes(r.Objects, a.Kind+"/"+a.Object))
}

// deliver sends a receiver its next message if one is due, and records the result.
func (h *Service) deliver(ctx context.Context, propose proposeFunc, name string, l *lane) {
	v := h.Backend.View()
	r := v.Receiver(name)
	if r == nil {
		return
	}
	changes, last := pending(r, v.Alerts())
	if limit := l.limit(len(changes)); len(changes) > limit {
		changes, last = changes[:limit], changes[limit-1].position
	}
	newTest := slices.ContainsFunc(changes, func(c change) bool { return c.Code == api.WarnTest && c.Began > r.Progress.Tried })
	if last <= r.Progress.Done || time.Now().Before(l.next) && !newTest {
		return
	}
	result := &fsm.RecordDelivery{Name: name, Created: r.Created, Through: last}
	if len(changes) > 0 {
		result.Sent, result.Dropped, result.Failure = true, r.Progress.Dropped, h.attempt(ctx, v, r, l, changes)
	}
	if result.Failure == "" || result.Failure != r.Progress.Failure || last != r.Progress.Tried {
		h.commit(ctx, propose, result)
	}
}

func (c change) public() api.Alert {
	episode := sha256.Sum256(fmt.Appendf(nil, "%s %d %s", c.Key, c.Since, c.Severity))
	out := api.Alert{Episode: hex.EncodeToString(episode[:8]), State: api.AlertBegan, At: c.Since.Time(), Warning: api.Warning{
		ID: c.Warning, Code: c.Code, Severity: c.Severity, Object: api.WarningObject{Kind: c.Kind, Name: c.Object},
		Text: c.Text, Next: c.Next, Since: c.Since.Time(),
	}}
	if c.position != c.Began {
		out.State, out.At = api.AlertEnded, c.Until.Time()
	}
	return out
}
