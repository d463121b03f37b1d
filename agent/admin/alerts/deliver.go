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

	"github.com/ushercluster/usher/agent/admin/overview"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/glob"
	"github.com/ushercluster/usher/agent/base/mail"
	"github.com/ushercluster/usher/fsm"
)

const (
	// messageGap is the minimum time between messages. Changes that occur during it are sent together in the next message.
	messageGap    = 30 * time.Second
	perMessage    = 256
	firstRetry    = 5 * time.Second
	maxRetry      = time.Minute
	maxRetryAfter = 10 * time.Minute
	maxRefusals   = 3 // how often a single change may be refused before a substitute is sent
)

// lane paces the messages to one receiver. Its mutex is held during an attempt.
type lane struct {
	sync.Mutex
	next     time.Time
	retry    time.Duration
	size     int    // limits the changes in a message after a refusal; 0 means perMessage
	refusals int    // how often in a row a single change was refused
	tested   uint64 // queue position of the last test alarm, so that each test skips the pause only once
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

// schedule sets the time and size of the next attempt, after an attempt that had the given number of changes. Every failure is
// retried, because operators can also fix a 404 or a wrong password. If the receiver refuses a message's content, the number of
// changes is halved until a message is accepted or a single change is found to be the cause.
func (l *lane) schedule(now time.Time, changes int, err error) {
	switch {
	case err == nil && l.size > 0:
		l.next, l.retry, l.refusals, l.size = now.Add(firstRetry), 0, 0, 2*l.size
		return
	case err == nil:
		l.next, l.retry, l.refusals = now.Add(messageGap), 0, 0
		return
	case !refusesContent(err):
		l.refusals = 0
	case changes > 1:
		l.retry, l.size = 0, changes/2
	default:
		l.refusals++
	}
	l.retry = min(max(2*l.retry, firstRetry), maxRetry)
	l.next = now.Add(l.retry)
	if refusal, ok := errors.AsType[*statusError](err); ok {
		l.next = now.Add(max(l.retry, min(refusal.retryAfter, maxRetryAfter)))
	}
}

// refusesContent reports whether a receiver might accept a different message.
func refusesContent(err error) bool {
	refusal := new(statusError)
	return errors.Is(err, mail.ErrMessage) || errors.As(err, &refusal) && slices.Contains([]int{
		http.StatusBadRequest, http.StatusForbidden, http.StatusNotAcceptable, http.StatusConflict, http.StatusRequestEntityTooLarge,
		http.StatusUnprocessableEntity, http.StatusUnavailableForLegalReasons, http.StatusInternalServerError,
	}, refusal.status)
}

// limit returns the changes for the next message. It restores the full message size when no changes are waiting, or when there is a
// new test alarm. A test alarm is also sent immediately, because it usually follows a repair of the receiver.
func (l *lane) limit(waiting []change) []change {
	for _, c := range waiting {
		if c.Code == api.WarnTest && c.Began > l.tested {
			l.next, l.size, l.tested = time.Time{}, 0, c.Began
		}
	}
	if len(waiting) == 0 || l.size >= perMessage {
		l.size = 0
	}
	return waiting[:min(len(waiting), cmp.Or(l.size, perMessage))]
}

// change is the beginning or the end of an alert.
type change struct {
	*fsm.Alert
	position uint64
}

// pending returns the beginnings and ends of alerts that have yet to be sent to a receiver, in order. last is the highest queue
// position of any alert, including the alerts that this receiver does not get.
func pending(r *fsm.Receiver, alerts []*fsm.Alert) (out []change, last uint64) {
	for _, a := range alerts {
		last = max(last, a.Began, a.Ended)
		told := slices.Contains(a.Told, r.Name)
		// Skip alerts that are delivered, that ended before the receiver existed, or that the receiver does not want. If the
		// receiver was told of the beginning during an outage, it also gets the end, whatever its filters say.
		if max(a.Began, a.Ended) <= r.Progress.Done || !r.Awaits(a) || !told && (a.OnlyTold || !wants(r, a)) {
			continue
		}
		if a.Began > r.Progress.Done && !told {
			out = append(out, change{a, a.Began})
		}
		// An alert that a newer one has replaced has no Until, and no end to report.
		if a.Until != 0 {
			out = append(out, change{a, a.Ended})
		}
	}
	slices.SortFunc(out, func(a, b change) int { return cmp.Compare(a.position, b.position) })
	return out, last
}

// wants reports whether an alert passes a receiver's filters. A test alarm passes all of them.
func wants(r *fsm.Receiver, a *fsm.Alert) bool {
	passes := func(patterns []string, text string) bool {
		return len(patterns) == 0 || slices.ContainsFunc(patterns, func(p string) bool { return glob.Matches(p, text) })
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
	waiting, last := pending(r, v.Alerts())
	changes := l.limit(waiting)
	if len(changes) < len(waiting) {
		last = changes[len(changes)-1].position
	}
	if last <= r.Progress.Done || time.Now().Before(l.next) {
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

// substitute returns what a receiver gets instead of an alert that it refuses. It has the alert's episode, state and severity, but
// none of its texts, since any of them may be the cause.
func substitute(a api.Alert, receiver string) api.Alert {
	id := sha256.Sum256([]byte(a.Warning.ID))
	w := overview.NewWarning(api.WarnReceiverFailing, api.WarningObject{Kind: "receiver", Name: receiver},
		"this receiver refuses the message about another warning, so that message was skipped", "see usher warning list")
	w.ID, w.Severity, w.Since = fmt.Sprintf("%s/%x", w.ID, id[:4]), a.Warning.Severity, a.Warning.Since
	a.Warning = w
	return a
}
