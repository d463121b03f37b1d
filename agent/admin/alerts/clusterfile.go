package alerts

import (
	"cmp"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
)

// ReceiverRow validates the definition of a receiver and converts it to its row. An empty address means the one stored in v.
func ReceiverRow(v fsm.View, name, address string, in api.ReceiverSpec) (fsm.Receiver, error) {
	format, err := formatOf(in.Format, address, v.Receiver(name))
	row := fsm.Receiver{Name: name, Format: format, Severity: in.Severity, Codes: in.Codes, Objects: in.Objects, CA: in.CA}
	return row, cmp.Or(err, checkSpec(in))
}

// ReceiverSpec is the reverse of ReceiverRow.
func ReceiverSpec(v fsm.View, r *fsm.Receiver) api.ReceiverSpec { return receiverOf(v, r).ReceiverSpec }
