package sessions

import (
	"cmp"
	"context"
	"maps"
	"net/http"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/admin/fanout"
	"github.com/ushercluster/usher/agent/admin/overview"
	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/agent/engine/inventory"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// Some engines list all their documents, and know each one's processes, users and output. Every node has the lists: see package
// inventory. The processes, users and output change all the time, so they are collected for each request.

const defaultLogLines = 100

func (h *handlers) listingRoutes() []rest.Route {
	return []rest.Route{
		rest.ReadRoute("/v1/documents/{key}/log", fsm.RoleOperator,
			"Show the last lines of a document's output on all nodes", h.documentLog,
			rest.WithScope, rest.WithFallback, rest.WithQuery("limit", "number of lines, 1 to 1000; 100 by default")),
		rest.InternalRoute(http.MethodGet, "/v1/internal/document-log", "Show a document's output on this node", h.internalLog,
			rest.WithQuery("document", ""), rest.WithQuery("limit", "")),
		rest.InternalRoute(http.MethodGet, "/v1/internal/listed-documents", "List all documents of a local engine", h.internalListed,
			rest.WithQuery("engine", "")),
		rest.InternalRoute(http.MethodGet, "/v1/internal/loaded-documents", "List the documents that run on this node", h.internalLoaded),
	}
}

func (h *handlers) internalListed(c *rest.Call, _ api.Nothing) (out rpc.ListedDocuments, _ error) {
	for _, e := range h.Engines() {
		if e.Name() == c.Param("engine") {
			out.Documents = e.Status().Listing.Documents
		}
	}
	return out, nil
}

func (h *handlers) internalLoaded(c *rest.Call, _ api.Nothing) (out api.List[api.Document], _ error) {
	v := c.Backend().View()
	for _, e := range h.Engines() {
		st, owner := e.Status(), fsm.OwnerOf(v.Owners(), e.Name())
		if st.Listing.Hash == 0 || st.Report == nil || st.Health == peer.Dead {
			continue
		}
		for _, d := range st.Report.Documents {
			out.Items = append(out.Items, api.Document{
				Key: rest.DocumentKey(v, owner.DocumentKey(d.Key)), Engines: []peer.EngineID{peer.MakeEngineID(c.Self(), e.Name())},
				Processes: d.Processes, Users: d.Users, Bytes: d.Bytes,
			})
		}
	}
	return out, nil
}

// collectFrom concatenates the lists of those nodes that are in the caller's scope.
func collectFrom[T any](c *rest.Call, v fsm.View, nodes []peer.ID, query func(context.Context, api.Ref) (api.List[T], error)) api.List[T] {
	nodes = rest.InScope(c.Caller.Scope, nodes, func(id peer.ID) bool { return c.Caller.Scope.MatchesNode(v, id) })
	return fanout.Collect(c, rest.RefsOf(v, nodes), nil, query, func(parts []api.List[T]) api.List[T] {
		out := api.List[T]{Items: []T{}}
		for _, part := range parts {
			out.Items = append(out.Items, part.Items...)
		}
		return out
	})
}

func (h *handlers) collectLoaded(c *rest.Call, v fsm.View) api.List[api.Document] {
	return collectFrom(c, v, h.Inventory.Current().Nodes(), func(ctx context.Context, n api.Ref) (api.List[api.Document], error) {
		if n.ID == c.Self() {
			return h.internalLoaded(c, api.Nothing{})
		}
		return c.Peers().LoadedDocuments(ctx, n.ID)
	})
}

// mergeDocuments adds the engines' lists and numbers to the documents that gossip and tasks name. It does not modify its arguments.
func mergeDocuments(known []*api.Document, listed map[string]inventory.Document, loaded []api.Document) []*api.Document {
	all := map[string]*api.Document{}
	find := func(key string) *api.Document {
		if all[key] == nil {
			all[key] = &api.Document{Key: key, Engines: []peer.EngineID{}, Tasks: []string{}}
		}
		return all[key]
	}
	for _, d := range known {
		*find(d.Key) = *d
	}
	for key, l := range listed {
		d := find(key)
		d.Title, d.Versions, d.Error = cmp.Or(l.Title, l.Name), l.Versions, l.Error
	}
	for _, l := range loaded {
		d := find(l.Key)
		d.Processes, d.Users, d.Bytes = d.Processes+l.Processes, d.Users+l.Users, d.Bytes+l.Bytes
		d.Engines = slices.Compact(slices.Sorted(slices.Values(slices.Concat(d.Engines, l.Engines))))
	}
	return slices.SortedFunc(maps.Values(all), overview.ByDocumentKey)
}

func (h *handlers) documentLog(c *rest.Call) (out api.List[api.DocumentLine], _ error) {
	limit, err := c.LimitOr(defaultLogLines)
	if err != nil {
		return out, err
	}
	v, err := c.Read()
	if err != nil {
		return out, err
	}
	key, lists := rest.DocumentKey(v, c.Request.PathValue("key")), h.Inventory.Current()
	if _, ok := lists.Documents(v)[key]; !ok || !c.Caller.Scope.IncludesDocument(v, key) {
		p := rest.NotFound("no running engine keeps a log for document %q", excerpt.Of(key, 64))
		p.Next = "usher document list shows the documents; for a deployed app, use usher app log"
		return out, p
	}
	out = collectFrom(c, v, lists.Nodes(), func(ctx context.Context, n api.Ref) (api.List[api.DocumentLine], error) {
		if n.ID == c.Self() {
			return h.localLog(ctx, c, key, limit)
		}
		return c.Peers().DocumentLog(ctx, n.ID, key, limit)
	})
	slices.SortStableFunc(out.Items, func(a, b api.DocumentLine) int { return cmp.Or(a.Time.Compare(b.Time), rest.ByName(a.Node, b.Node)) })
	out.Items = out.Items[max(0, len(out.Items)-limit):]
	return out, nil
}

func (h *handlers) internalLog(c *rest.Call, _ api.Nothing) (api.List[api.DocumentLine], error) {
	limit, err := c.LimitOr(defaultLogLines)
	if err != nil {
		return api.List[api.DocumentLine]{}, err
	}
	return h.localLog(c.BoundedContext(), c, c.Param("document"), limit)
}

func (h *handlers) localLog(ctx context.Context, c *rest.Call, key string, limit int) (out api.List[api.DocumentLine], _ error) {
	v := c.Backend().View()
	for _, e := range h.Engines() {
		listed, owner := e.Status().Listing.Documents, fsm.OwnerOf(v.Owners(), e.Name())
		i := slices.IndexFunc(listed, func(d engine.ListedDocument) bool { return rest.DocumentKey(v, owner.DocumentKey(d.Key)) == key })
		if i < 0 {
			continue
		}
		lines, err := e.Log(ctx, listed[i].Key, limit, time.Time{})
		if err != nil {
			return out, err
		}
		for _, l := range lines {
			out.Items = append(out.Items, api.DocumentLine{Time: l.Time, Node: rest.RefOf(v, c.Self()), Text: l.Text})
		}
	}
	return out, nil
}
