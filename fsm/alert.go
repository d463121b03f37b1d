package fsm

import (
	"slices"

	"github.com/hashicorp/go-msgpack/v2/codec"

	"github.com/ushercluster/usher/fsm/peer"
)

// Alert is one episode of a warning. It is stored from its beginning until every receiver has been notified of its end.
//
// The beginning and the end of an alert each get a sequence number, called a position. Positions only grow, so the table is also the
// queue of notifications, and one position per receiver says what has been delivered.
type Alert struct {
	Began, Ended uint64 // positions; Ended is 0 while the alert is open
	Key          string // at most one alert with this key is open
	Since, Until Stamp  // Until stays 0 if a later alert with the same key has replaced this one

	Warning, Code, Severity, Kind, Object, Text, Next string // as in api.Warning

	Witness  string   // the name of the only node that can observe the warning; empty if the leader can
	Told     []string // receivers that were notified of the beginning while there was no quorum
	OnlyTold bool     // if set, only the receivers in Told are notified about this alert

	// From feature level 16:
	Causes peer.Causes `json:",omitempty"` // the causes that receivers know of; empty if the warning has only one
}

// CodecEncodeSelf implements codec.Selfer.
func (a *Alert) CodecEncodeSelf(e *codec.Encoder) { packGrown(e, a, "OnlyTold") }

// CodecDecodeSelf implements codec.Selfer.
func (a *Alert) CodecDecodeSelf(d *codec.Decoder) {
	type plain Alert
	d.MustDecode((*plain)(a))
}

// Limits on alerts.
const (
	MaxAlertChanges = 1 << 10 // in one command
	maxAlerts       = 20_000
)

// Alerts returns all alerts in the order in which they began.
func (v View) Alerts() []*Alert { return all[*Alert](v.txn, tableAlerts) }

// Awaits reports whether the receiver has yet to process the end of an alert. It never awaits one that ended before it was added.
func (r *Receiver) Awaits(a *Alert) bool {
	return a.Ended == 0 || a.Ended > max(r.Progress.Done, r.Created*MaxAlertChanges)
}

// RecordAlerts begins and ends alerts. Repeating it has no effect.
type RecordAlerts struct {
	// A change with Until ends the open alert with its Key. Any other begins an alert, which replaces the open one.
	// A change that repeats the open alert only updates its Causes.
	Changes []Alert
}

func (*RecordAlerts) kind() Kind                     { return KindRecordAlerts }
func (*RecordAlerts) auditSummary() (string, string) { return "cluster", "" }

func (c *RecordAlerts) apply(t *tx) *Error {
	if len(c.Changes) > MaxAlertChanges {
		return refuse(CodeLimit, "a command can change at most %d alerts", MaxAlertChanges)
	}
	open := map[string]*Alert{}
	for a := range each[*Alert](t.txn, tableAlerts) {
		if a.Ended == 0 {
			open[a.Key] = a
		}
	}
	for i, change := range c.Changes {
		if levelIn(t.txn) < LevelCauses {
			change.Causes = nil
		}

		position := t.rev*MaxAlertChanges + uint64(i)
		if old := open[change.Key]; old != nil {
			if change.Until == 0 && change.Since == old.Since && change.Severity == old.Severity {
				// The same alert is already open. It keeps its position, so receivers are not notified.
				if !slices.Equal(change.Causes, old.Causes) {
					updated := *old
					updated.Causes = change.Causes
					t.put(tableAlerts, &updated)
					open[change.Key] = &updated
				}
				continue
			}
			ended := *old
			ended.Ended, ended.Until = position, change.Until
			t.put(tableAlerts, &ended)
			delete(open, change.Key)
		}
		if change.Until == 0 {
			change.Began, change.Ended = position, 0
			t.put(tableAlerts, &change)
			open[change.Key] = &change
		}
	}
	t.trimAlerts()
	return nil
}

// trimAlerts deletes the alerts that no receiver awaits. If more than maxAlerts ended alerts remain, it also deletes the oldest, and
// counts each in Progress.Dropped of the receivers that awaited it. Open alerts need no limit, because the number of objects that they
// can be about is limited.
func (t *tx) trimAlerts() {
	receivers := all[*Receiver](t.txn, tableReceivers)
	var ended []*Alert
	for _, a := range all[*Alert](t.txn, tableAlerts) {
		if !slices.ContainsFunc(receivers, func(r *Receiver) bool { return r.Awaits(a) }) {
			t.del(tableAlerts, a)
		} else if a.Ended != 0 {
			ended = append(ended, a)
		}
	}
	for _, a := range ended[:max(len(ended)-maxAlerts, 0)] {
		t.del(tableAlerts, a)
		for _, r := range all[*Receiver](t.txn, tableReceivers) {
			if row := *r; r.Awaits(a) {
				row.Progress.Dropped++
				t.put(tableReceivers, &row)
			}
		}
	}
}
