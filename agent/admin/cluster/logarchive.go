package cluster

import (
	"net/http"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/library/logarchive"
	"github.com/ushercluster/usher/fsm"
)

// logOwner finds a node by name or ID. It also finds a removed node, if its log is archived.
func logOwner(v fsm.View, name string) (api.Ref, error) {
	n, err := rest.FindNode(v, name)
	if err == nil {
		return api.Ref{ID: n.ID, Name: n.Name}, nil
	}
	for _, r := range v.RemovedNodes() {
		ref := api.Ref{ID: r.ID, Name: r.Name}
		if (r.Name == name || string(r.ID) == name) && len(logarchive.List(v, ref, logarchive.Agent)) > 0 {
			return ref, nil
		}
	}
	return api.Ref{}, err
}

// archivedLog reads a log from the archive alone. If the archive does not have it, archivedLog returns the error in its last
// argument.
func (h *handlers) archivedLog(c *rest.Call, node string, kind logarchive.Kind, f logFilter, otherwise error) (api.NodeLog, error) {
	files := logarchive.List(c.Backend().View(), api.Ref{Name: node}, kind)
	if len(files) == 0 {
		return api.NodeLog{}, otherwise
	}
	out := api.NodeLog{Lines: []api.LogLine{}, Archived: files[len(files)-1].At.Time()}
	if err := h.appendArchived(c, &out, files, f); err != nil {
		return out, rest.NewProblem(http.StatusBadGateway, api.CodeUnreachable, err.Error(), "run usher library status "+fsm.LogLibrary)
	}
	slices.Reverse(out.Lines)
	return out, nil
}

// appendArchived appends the matching lines of files to out, last line first.
func (h *handlers) appendArchived(c *rest.Call, out *api.NodeLog, files []logarchive.File, f logFilter) error {
	scanned, began := 0, time.Now()
	for _, file := range slices.Backward(files) {
		end := file.Hour.Add(time.Hour)
		if len(out.Lines) == f.lines || end.Before(f.since) {
			break
		}
		if scanned > logarchive.MaxScan || time.Since(began) > rest.PeerTimeout/2 {
			out.Reached = end
			break
		}
		text, err := file.Read(c.BoundedContext(), h.Files)
		if err != nil {
			out.Reached = end
			return err
		}
		scanned += len(text)
		out.Lines = f.appendBackward(out.Lines, text)
	}
	return nil
}
