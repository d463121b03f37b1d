package fsm

import (
	"slices"
	"strings"
)

// Receiver is a webhook or mailbox that is notified of warnings. Its address is the secret ReceiverSecret(Name).
type Receiver struct {
	Meta
	Name     string
	Format   string
	Severity string   // the lowest severity that it receives; empty for all
	Codes    []string // patterns; empty for all
	Objects  []string // patterns; empty for all
	CA       string   // PEM; empty for the system's roots
	Progress Progress // changes to it leave Modified alone, so that they do not conflict with an operator's edit
}

// Progress records how far a receiver has been notified. Its positions are those of Alert.
type Progress struct {
	Done      uint64 // all changes up to this position were delivered or filtered out
	Tried     uint64 // the highest position that the latest delivery attempt included
	Delivered Stamp  // when the last message was accepted
	Failure   string // why the latest attempt failed; empty if it succeeded
	Failing   Stamp  // when the failures began
	Dropped   int    // alerts that were dropped undelivered, which the next message reports
}

// Limits on receivers.
const (
	maxReceivers   = 32
	maxFilterBytes = 4 << 10
	maxReceiverCA  = 16 << 10
)

// ReceiverSecret returns the name of the secret that holds a receiver's URL or e-mail address.
func ReceiverSecret(name string) string { return "receiver/" + name }

// Receiver returns a receiver, or nil.
func (v View) Receiver(name string) *Receiver { return get[*Receiver](v.txn, tableReceivers, name) }

// Receivers returns all receivers, sorted by name.
func (v View) Receivers() []*Receiver { return all[*Receiver](v.txn, tableReceivers) }

func (r *Receiver) auditFields() []auditField {
	return []auditField{
		{"format", r.Format}, {"severity", r.Severity}, {"codes", strings.Join(r.Codes, ",")}, {"objects", strings.Join(r.Objects, ",")},
		{"ca", r.CA},
	}
}

// PutReceiver creates or updates a receiver. The node that received the request has sealed the address under the name
// ReceiverSecret(Name). If Sealed is empty, the stored address is kept.
type PutReceiver struct {
	Receiver Receiver // Meta and Progress are ignored
	KeyID    uint64
	Sealed   []byte
	If       Match
}

func (*PutReceiver) kind() Kind { return KindPutReceiver }
func (c *PutReceiver) auditSummary() (string, string) {
	if len(c.Sealed) > 0 {
		return clip(c.Receiver.Name, 64), "address " + SealedValue
	}
	return clip(c.Receiver.Name, 64), ""
}

func (c *PutReceiver) apply(t *tx) *Error {
	row := c.Receiver
	if err := checkName("name of a receiver", row.Name); err != nil {
		return err
	}
	row.Meta, row.Progress = Meta{}, Progress{}
	old := get[*Receiver](t.txn, tableReceivers, row.Name)
	if old != nil {
		row.Meta, row.Progress = old.Meta, old.Progress
	}
	if err := match(c.If, row.Meta, "receiver "+row.Name); err != nil {
		return err
	}
	filters := strings.Join(slices.Concat(row.Codes, row.Objects), ",")
	switch {
	case old == nil && len(c.Sealed) == 0 || len(c.Sealed) > MaxSecretBytes+64:
		return refuse(CodeInvalid, "receiver %s needs an address of at most %d bytes", row.Name, MaxSecretBytes)
	case len(filters) > maxFilterBytes || len(row.CA) > maxReceiverCA:
		return refuse(CodeInvalid, "receiver %s: filters are limited to %d bytes, and the CA to %d",
			row.Name, maxFilterBytes, maxReceiverCA)
	case old == nil && count(t.txn, tableReceivers) >= maxReceivers:
		return refuse(CodeLimit, "the limit of %d receivers is reached: remove one first", maxReceivers)
	case len(c.Sealed) > 0 && get[*DataKey](t.txn, tableDataKeys, c.KeyID) == nil:
		return refuse(CodeConflict, "data key %d has just been replaced: try again", c.KeyID)
	}
	row.Meta = t.changed(row.Meta)
	t.put(tableReceivers, &row)
	if len(c.Sealed) > 0 {
		t.putSecret(ReceiverSecret(row.Name), c.KeyID, c.Sealed)
	}
	return nil
}

// RemoveReceiver deletes a receiver, its address, and the alerts that only it was waiting for.
type RemoveReceiver struct {
	Name string
	If   Match
}

func (*RemoveReceiver) kind() Kind                       { return KindRemoveReceiver }
func (c *RemoveReceiver) auditSummary() (string, string) { return clip(c.Name, 64), "" }

func (c *RemoveReceiver) apply(t *tx) *Error {
	old := get[*Receiver](t.txn, tableReceivers, c.Name)
	if old == nil {
		return refuse(CodeNotFound, "there is no receiver %q", clip(c.Name, 64))
	}
	if err := match(c.If, old.Meta, "receiver "+c.Name); err != nil {
		return err
	}
	t.del(tableReceivers, old)
	t.dropSecret(ReceiverSecret(c.Name))
	t.trimAlerts()
	return nil
}

// RecordDelivery records an attempt to notify a receiver of the changes up to a position.
type RecordDelivery struct {
	Name    string
	Created uint64 // distinguishes the receiver from a later one with the same name
	Through uint64
	Sent    bool   // false if the filters left nothing to send
	Failure string // empty on success
	Dropped int    // the number of dropped alerts that the message reported
}

func (*RecordDelivery) kind() Kind                       { return KindRecordDelivery }
func (c *RecordDelivery) auditSummary() (string, string) { return clip(c.Name, 64), "" }

func (c *RecordDelivery) apply(t *tx) *Error {
	old := get[*Receiver](t.txn, tableReceivers, c.Name)
	if old == nil || old.Created != c.Created {
		return refuse(CodeNotFound, "there is no receiver %q", clip(c.Name, 64))
	}
	row := *old
	p := &row.Progress
	p.Tried, p.Failure = c.Through, clip(c.Failure, maxWarningID)
	if c.Failure == "" {
		p.Done, p.Failing, p.Dropped = max(p.Done, c.Through), 0, max(p.Dropped-c.Dropped, 0)
		if c.Sent {
			p.Delivered = t.now
		}
	} else if p.Failing == 0 || p.Failing > t.now {
		// Start the period of failures now, also if its recorded start is in the future because the clock was set back.
		p.Failing = t.now
	}
	t.put(tableReceivers, &row)
	t.trimAlerts()
	return nil
}

// ActiveReceivers returns the receivers to notify, which are none while cluster.hold is set.
func (v View) ActiveReceivers() []*Receiver {
	if ClusterHold.In(v) {
		return nil
	}
	return v.Receivers()
}
