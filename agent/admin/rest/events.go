package rest

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
)

// Timing of the event streams.
const (
	// eventBatchInterval is how long changes are collected into one event.
	eventBatchInterval = 200 * time.Millisecond
	// heartbeat is the interval of keep-alive comments. They stop proxies from closing an idle stream, and reveal that a client has
	// disconnected or that its token is no longer valid.
	heartbeat = 15 * time.Second

	eventTimeout = 10 * time.Second // limits each write
)

type eventTable struct {
	name string
	set  fsm.Tables
}

func eventTableList() []eventTable {
	return []eventTable{
		{"cluster", fsm.InCluster}, {"settings", fsm.InSettings}, {"nodes", fsm.InNodes}, {"join_tokens", fsm.InJoinTokens},
		{"tokens", fsm.InTokens}, {"tasks", fsm.InTasks}, {"occurrences", fsm.InOccurrences}, {"audit", fsm.InAudit},
		{"rules", fsm.InRules}, {"applications", fsm.InApplications}, {"grants", fsm.InGrants}, {"catalogue", fsm.InCatalogue},
	}
}

// EventTables returns the table names that can appear in an api.Event.
func EventTables() []string {
	var out []string
	for _, t := range eventTableList() {
		out = append(out, t.name)
	}
	return out
}

func allEventTables() (all fsm.Tables) {
	for _, t := range eventTableList() {
		all |= t.set
	}
	return all
}

// streamEvents sends change events until the client disconnects, its token becomes invalid or the server stops. An event's ID is
// the revision after the change. A client that resumes from an older revision gets an event that lists all tables, because the
// actual changes are no longer known and listing too many is harmless.
func streamEvents(c *Call) {
	after, resumed, err := lastEventID(c.Request)
	if err != nil {
		c.Fail(err)
		return
	}
	select {
	case c.s.streams <- struct{}{}:
	default:
		c.Fail(WithRetry(NewProblem(http.StatusServiceUnavailable, api.CodeTooMany, "too many event streams are open",
			"close some, or use another node")))
		return
	}
	c.s.stats.streams.Inc()
	defer func() {
		c.s.stats.streams.Dec()
		<-c.s.streams
	}()
	v := c.s.cfg.Backend.View()
	c.SetView(v)
	c.seenStatus = c.s.cfg.StatusDigest()
	st := newEventStream(c)
	switch {
	case !resumed:
	case after != v.Revision():
		st.sendEvent(api.Event{Revision: v.Revision(), Tables: EventTables()})
	default: // A node may have failed meanwhile, which changes no revision.
		st.sendEvent(api.Event{Revision: after, Tables: []string{"nodes"}, Since: after})
	}
	c.View, c.viewSet = fsm.View{}, false // Otherwise the stream would keep the old state in memory.
	st.after = v.Revision()
	st.follow()
}

func lastEventID(r *http.Request) (after uint64, given bool, err error) {
	id := r.Header.Get("Last-Event-ID")
	if id == "" {
		return 0, false, nil
	}
	if after, err = strconv.ParseUint(id, 10, 64); err != nil {
		return 0, false, Malformed("Last-Event-ID is not a revision", "send the id of the last event that you have seen")
	}
	return after, true, nil
}

// eventStream is one client's stream. A failed write ends it.
type eventStream struct {
	c     *Call
	after uint64 // the last revision reported
	err   error
}

func newEventStream(c *Call) *eventStream {
	st := &eventStream{c: c}
	c.SetHeaders("text/event-stream")
	c.Writer.Header().Set("X-Accel-Buffering", "no")
	// Close the connection when the stream ends, because the reason may be that the caller has lost access.
	c.Writer.Header().Set("Connection", "close")
	c.Writer.WriteHeader(http.StatusOK)
	st.write(": usher\n\n")
	return st
}

func (st *eventStream) write(text string) {
	if st.err != nil {
		return
	}
	rc := http.NewResponseController(st.c.Writer)
	_ = rc.SetWriteDeadline(time.Now().Add(eventTimeout))
	if _, st.err = st.c.Writer.Write([]byte(text)); st.err == nil {
		st.err = rc.Flush()
	}
}

func (st *eventStream) sendEvent(e api.Event) {
	b, err := json.Marshal(e)
	if err != nil {
		st.err = err
		return
	}
	st.write(fmt.Sprintf("id: %d\nevent: change\ndata: %s\n\n", e.Revision, b))
}

// follow reports changes until the stream ends.
func (st *eventStream) follow() {
	c := st.c
	tables := allEventTables()
	if c.Caller.Kind == fsm.ActorUser {
		tables |= signInTables
	}
	for beat := time.Now().Add(heartbeat); st.err == nil; {
		news, err := c.waitForTables(tables, st.after, time.Until(beat))
		// After a change, wait a little longer, so that a burst of changes becomes one event.
		if news {
			_, err = c.waitForTables(0, 0, st.batchInterval())
		}
		v := c.s.cfg.Backend.View()
		// A stream must not outlive its caller's access.
		if err != nil || !c.networkAllowed() || c.Caller.CheckStillValid(v, c.Now()) != nil {
			return
		}
		if news {
			st.sendChanges(v)
			continue
		}
		st.write(": still here\n\n")
		beat = time.Now().Add(heartbeat)
	}
}

// batchInterval returns how long changes are collected into one event. It grows with the number of streams, because sending an
// event takes about 0.1 ms per stream.
func (st *eventStream) batchInterval() time.Duration {
	return eventBatchInterval + time.Duration(len(st.c.s.streams))*100*time.Microsecond
}

// sendChanges sends an event for the changes since the previous one.
func (st *eventStream) sendChanges(now fsm.View) {
	tables, status := changedTables(st.after, now), st.c.s.cfg.StatusDigest()
	if status != st.c.seenStatus && !slices.Contains(tables, "nodes") {
		tables = append(tables, "nodes")
	}
	st.c.seenStatus = status

	if len(tables) > 0 {
		st.sendEvent(api.Event{Revision: now.Revision(), Tables: tables, Since: st.after})
	}
	st.after = now.Revision()
}

// changedTables returns the names of the tables that changed after a revision.
func changedTables(after uint64, now fsm.View) []string {
	var out []string
	for _, t := range eventTableList() {
		if now.LastChange(t.set) > after {
			out = append(out, t.name)
		}
	}
	return out
}
