package demo

import (
	"context"
	"encoding/json"
	"io"
	"slices"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/fsm/peer"
)

// eventComponent marks the lines of LogEvents.
const eventComponent = "dev"

// BriefLog is a writer for an agent's JSON log. It prints only the lines of LogEvents, warnings and errors, in a readable form.
type BriefLog struct{ To io.Writer }

// Write implements io.Writer. Each call must be one line.
func (b BriefLog) Write(line []byte) (int, error) {
	var entry struct {
		Level     zerolog.Level
		Component string
	}
	if err := json.Unmarshal(line, &entry); err != nil {
		return 0, err
	}
	// These two warn even of an ordinary join, and the events already say what they find.
	summarized := entry.Component == "raft" || entry.Component == "gossip"
	if entry.Component != eventComponent && (summarized || entry.Level < zerolog.WarnLevel) {
		return len(line), nil
	}
	return zerolog.ConsoleWriter{
		Out: b.To, NoColor: true, TimeFormat: time.TimeOnly, FieldsExclude: []string{logs.Component, logs.Node},
	}.Write(line)
}

// LogEvents logs the joins, failures and elections that this agent sees, until ctx is canceled.
func (d *DevAgent) LogEvents(ctx context.Context, log zerolog.Logger) {
	log = logs.For(log, eventComponent)
	c, err := d.dir.Client(d.name)
	if err != nil {
		return
	}
	defer c.Close()
	var known []api.Node
	for pause(ctx) == nil {
		members, err := c.Nodes(ctx, api.Stale())
		if err != nil || len(members.Items) == 0 { // The agent is starting or stopping.
			continue
		}
		for _, event := range memberEvents(known, members.Items) {
			log.Info().Msg(event) // Unlike other messages, these are whole sentences, because only people read them.
		}
		known = members.Items
	}
}

// memberEvents describes the differences between two lists of members. before is nil for the first list.
func memberEvents(before, after []api.Node) (events []string) {
	find := func(members []api.Node, id peer.ID) api.Node {
		if i := slices.IndexFunc(members, func(n api.Node) bool { return n.ID == id }); i >= 0 {
			return members[i]
		}
		return api.Node{}
	}
	addIf := func(happened bool, event string) {
		if happened {
			events = append(events, event)
		}
	}
	for _, was := range before {
		addIf(find(after, was.ID).ID == "", was.Name+" has left the cluster")
	}
	for _, n := range after {
		was := find(before, n.ID)
		became := func(s peer.Status) bool { return n.Status == s && was.Status != s }
		wasDown := slices.Contains([]peer.Status{peer.StatusSuspect, peer.StatusFailed, peer.StatusLeft}, was.Status)
		addIf(before == nil, n.Name+" is a member")
		addIf(before != nil && was.ID == "", n.Name+" has joined")
		addIf(before != nil && n.Voter && !was.Voter, n.Name+" is now a voter")
		addIf(became(peer.StatusSuspect) && !wasDown, n.Name+" does not respond")
		addIf(became(peer.StatusFailed), n.Name+" has failed")
		addIf(became(peer.StatusLeft), n.Name+" has stopped")
		addIf(became(peer.StatusAlive) && wasDown, n.Name+" is back")
		addIf(n.Central && !was.Central, n.Name+" is the elected central node")
	}
	isCentral := func(n api.Node) bool { return n.Central }
	hadCentral := before == nil || slices.ContainsFunc(before, isCentral)
	addIf(hadCentral && !slices.ContainsFunc(after, isCentral), "there is no central node; a majority of the voters must elect one")
	return events
}
