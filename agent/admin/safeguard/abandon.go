package safeguard

import (
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/locale"
	"github.com/ushercluster/usher/agent/library"
	"github.com/ushercluster/usher/fsm"
)

// AbandonedWork says what is lost if direct programs and apps no longer wait for a node.
func AbandonedWork(l locale.Locale, v fsm.View, n *fsm.Node) (out []api.Caution) {
	since := map[uint64]uint64{} // by library, the fence of the earliest attempt
	for _, i := range v.InterruptionsOn(n.ID) {
		if i.Released {
			continue
		}

		out = append(out, lockout(l.T("another node repeats whatever task %s has done since %s and node %s has not published; "+
			"if that node returns, it sets aside all its unpublished changes, including people's saves",
			i.Task, i.Started.Time().UTC().Format(time.RFC3339), n.Name))...)
		for _, id := range i.Libraries {
			if since[id] == 0 || i.Fence < since[id] {
				since[id] = i.Fence
			}
		}
	}

	for _, row := range v.Libraries() {
		replica := v.Carrier(row.ID(), n.ID)
		if since[row.ID()] == 0 || replica == nil {
			continue
		}
		if gone := library.DeletedBy(v, row, replica.Number, since[row.ID()], nil); gone.Files > 0 {
			// A restore is not offered, because an importer would book the files again whose results it has published elsewhere.
			out = append(out, Warning(l.T("deletions that node %s has published since then: %d; their results may be missing; "+
				"usher file list --deleted %s shows them", n.Name, gone.Files, gone.Folder))...)
		}
	}

	for _, h := range v.HomesAwaiting(n.ID) {
		out = append(out, lockout(l.T("app %s continues without the changes in its database's journal, which only node %s has",
			h.Document, n.Name))...)
	}
	return out
}
