package library

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strconv"

	"github.com/ushercluster/usher/agent/library/content"
	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// Missing returns the content in all that neither this node nor any responding node has. silent lists the nodes with a replica that
// did not respond and may therefore have it.
func (l *Libraries) Missing(ctx context.Context, library uint64, all []fsm.Content) (missing map[fsm.Content]bool, silent []peer.ID, err error) {
	r, err := l.replicaOf(library)
	if err != nil {
		return nil, nil, err
	}
	f := r.folder.Load()
	if f == nil {
		return nil, nil, ErrNotHere
	}
	ids := make([]content.ID, len(all))
	for i := range all {
		ids[i] = content.ID(all[i])
	}
	ids = lackedBy(f, ids)
	for _, c := range l.cfg.Node.View().Carriers(library) {
		if len(ids) == 0 || c.Node == l.cfg.Node.Self {
			continue
		}
		err := errors.New("the node is unreachable")
		if l.cfg.Alive(c.Node) {
			ids, err = l.client.lackedBy(ctx, c.Node, library, ids)
		}
		if ctx.Err() != nil {
			return nil, nil, context.Cause(ctx)
		}
		if err != nil {
			r.log.Debug().Err(err).Str("node", string(c.Node)).Msg("cannot query a node for missing files")
			silent = append(silent, c.Node)
		}
	}
	missing = map[fsm.Content]bool{}
	for _, id := range ids {
		missing[fsm.Content(id)] = true
	}
	return missing, silent, nil
}

// lackedBy returns the content IDs that the folder does not have.
func lackedBy(f *folder.Folder, ids []content.ID) []content.ID {
	return slices.DeleteFunc(slices.Clone(ids), f.Has)
}

// lackedBy returns the content IDs that another node does not have. On error it returns all of them.
func (c *client) lackedBy(ctx context.Context, node peer.ID, library uint64, ids []content.ID) ([]content.ID, error) {
	var out []content.ID
	for some := range slices.Chunk(ids, batchFiles) {
		resp, err := c.do(ctx, node, http.MethodPost, fmt.Sprintf("/missing/%d", library), some, nil)
		if err != nil {
			return ids, err
		}
		var lacked []content.ID
		err = json.NewDecoder(io.LimitReader(resp.Body, maxRequest)).Decode(&lacked)
		resp.Body.Close()
		if err != nil {
			return ids, fmt.Errorf("query node %s for missing files: %w", node, err)
		}
		out = append(out, lacked...)
	}
	return out, nil
}

func (l *Libraries) serveMissing(w http.ResponseWriter, r *http.Request) {
	library, err := strconv.ParseUint(r.PathValue("library"), 10, 64)
	var ids []content.ID
	if err == nil {
		err = json.NewDecoder(io.LimitReader(r.Body, maxRequest)).Decode(&ids)
	}
	if err != nil || len(ids) > batchFiles {
		http.Error(w, "malformed", http.StatusBadRequest)
		return
	}
	c, ok := l.admit(w, r, library)
	if !ok {
		return
	}
	f := c.folder.Load()
	if f == nil {
		http.Error(w, ErrNotHere.Error(), http.StatusNotFound)
		return
	}
	_ = json.NewEncoder(w).Encode(lackedBy(f, ids)) // The client detects a truncated response.
}
