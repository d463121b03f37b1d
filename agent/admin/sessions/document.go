package sessions

import (
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

func (h *handlers) listDocuments(c *rest.Call, v fsm.View, q rest.FindRequest) (api.List[api.Document], error) {
	all, missing := h.documents(c, v)
	out, err := rest.Find(q, all, rest.Finder[*api.Document]{
		Key: func(d *api.Document) string { return d.Key }, Text: func(d *api.Document) string {
			return d.Key + "\n" + strings.Join(d.Tasks, "\n")
		},
		Known: []string{"loaded", "idle"},
		States: func(d *api.Document, in func(string)) {
			if len(d.Engines) > 0 {
				in("loaded")
			} else {
				in("idle")
			}
		},
		Columns: map[string]func(*api.Document) string{
			"key":     func(d *api.Document) string { return d.Key },
			"engines": func(d *api.Document) string { return rest.NumberKey(int64(len(d.Engines))) },
		},
	}, func(d *api.Document) api.Document { return describeDocument(c, v, *d) })
	out.Missing = missing
	return out, err
}

// DocumentKeys returns the keys of the documents that the caller may see.
func (d Deps) DocumentKeys(c *rest.Call, v fsm.View) (keys []string) {
	all, _ := (&handlers{Deps: d}).documents(c, v)
	for _, document := range all {
		keys = append(keys, document.Key)
	}
	return keys
}

// documents returns the documents that the caller may see, sorted by key. They must not be modified. It also returns the nodes
// whose numbers are missing.
func (h *handlers) documents(c *rest.Call, v fsm.View) ([]*api.Document, []api.Ref) {
	all := h.Overview.State(v).Documents()
	var loaded api.List[api.Document]
	if listed := h.Inventory.Current().Documents(v); len(listed) > 0 {
		loaded = h.collectLoaded(c, v)
		all = mergeDocuments(all, listed, loaded.Items)
	}
	if c.Caller.Scope == nil {
		return all, loaded.Missing
	}
	var out []*api.Document
	for _, d := range all {
		if own := *d; c.Caller.Scope.FilterDocument(v, &own) {
			out = append(out, &own)
		}
	}
	return out, loaded.Missing
}

func (h *handlers) showDocument(c *rest.Call) (api.Document, error) {
	limit, err := c.LimitOr(api.MaxPage)
	if err != nil {
		return api.Document{}, err
	}
	v, err := c.Read()
	if err != nil {
		return api.Document{}, err
	}
	key := rest.DocumentKey(v, c.Request.PathValue("key"))
	out := api.Document{Key: key, Engines: []peer.EngineID{}, Tasks: []string{}}
	all, _ := h.documents(c, v)
	at, known := slices.BinarySearchFunc(all, key, func(d *api.Document, key string) int { return strings.Compare(d.Key, key) })
	if known {
		out = describeDocument(c, v, *all[at])
	}
	sessions, err := h.gatherOrSoon(c, v, h.Overview.State(v).SessionNodes(), sessionQuery{
		SessionFilter: rpc.SessionFilter{Document: key}, FindRequest: rest.FindRequest{PageRequest: rest.PageRequest{Limit: limit}},
	})
	if err != nil {
		return api.Document{}, err
	}
	out.Sessions, out.Missing = sessions.Items, sessions.Missing
	if sessions.Totals != nil {
		out.Open = sessions.Totals.Rows
	}
	if !known && len(out.Sessions) == 0 && !sessions.Gathering {
		p := rest.NotFound("no engine has document %q loaded, no session uses it, and no task reloads it", excerpt.Of(key, 64))
		p.Next = "engines only report documents that they have in memory; open the document once"
		return api.Document{}, p
	}
	return out, nil
}

// maxReloadsScanned limits the search for a task's last successful run, because a task that fails every minute has a long history.
const maxReloadsScanned = 100

// describeDocument adds the nodes that have the document loaded, and the time of its last reload.
func describeDocument(c *rest.Call, v fsm.View, d api.Document) api.Document {
	for _, e := range d.Engines { // The engines of a node are adjacent, so comparing with the last node avoids duplicates.
		if n := len(d.Nodes); c.Caller.Scope == nil && (n == 0 || d.Nodes[n-1].ID != e.Node()) {
			d.Nodes = append(d.Nodes, rest.RefOf(v, e.Node()))
		}
	}
	for _, task := range d.Tasks {
		looked := 0
		for o := range v.LatestOccurrences(task) {
			if o.State == fsm.OccurrenceSucceeded && o.Ended.Time().After(d.Reloaded) {
				d.Reloaded = o.Ended.Time()
			}
			if looked++; o.State == fsm.OccurrenceSucceeded || looked == maxReloadsScanned {
				break
			}
		}
	}
	return d
}

func catalogueRoutes() []rest.Route {
	const one = "/v1/catalogue/{document}"
	return []rest.Route{
		rest.FindRoute("/v1/catalogue", fsm.RoleViewer, "List the portal's catalogue entries",
			listCatalogue, rest.WithTables(fsm.InCatalogue), rest.WithFind("document", "title", "category")),
		rest.ShowRoute(one, fsm.RoleViewer, "Show a document's catalogue entry", showCatalogueEntry, rest.WithTables(fsm.InCatalogue)),
		rest.WriteRoute(http.MethodPut, one, fsm.KindPutCatalogueEntry, "Set how the portal shows a document", putCatalogueEntry,
			rest.WithCondition),
		rest.WriteRoute(http.MethodDelete, one, fsm.KindRemoveCatalogueEntry,
			"Remove a catalogue entry; the portal then shows only the document's name", removeCatalogueEntry, rest.WithCondition),
	}
}

func listCatalogue(_ *rest.Call, v fsm.View, q rest.FindRequest) (api.List[api.CatalogueEntry], error) {
	return rest.Find(q, v.Catalogue(), rest.Finder[*fsm.CatalogueEntry]{
		Key: func(e *fsm.CatalogueEntry) string { return e.Document },
		Text: func(e *fsm.CatalogueEntry) string {
			return strings.Join([]string{e.Document, e.Title, e.Text, e.Category}, "\n")
		},
		Known: []string{"shown", "hidden"},
		States: func(e *fsm.CatalogueEntry, in func(string)) {
			if e.Hidden {
				in("hidden")
			} else {
				in("shown")
			}
		},
		Columns: map[string]func(*fsm.CatalogueEntry) string{
			"document": func(e *fsm.CatalogueEntry) string { return e.Document },
			"title":    func(e *fsm.CatalogueEntry) string { return strings.ToLower(e.Title) },
			"category": func(e *fsm.CatalogueEntry) string { return strings.ToLower(e.Category) },
		},
	}, catalogueEntryOf)
}

func showCatalogueEntry(c *rest.Call, v fsm.View) (api.CatalogueEntry, error) {
	return catalogueEntryIn(v, rest.DocumentKey(v, c.Request.PathValue("document")))
}

func catalogueEntryIn(v fsm.View, document string) (api.CatalogueEntry, error) {
	row := v.CatalogueEntry(document)
	if row == nil {
		p := rest.NotFound("the catalogue has no document %q", excerpt.Of(document, 64))
		p.Next = "add it with usher catalogue set"
		return api.CatalogueEntry{}, p
	}
	return catalogueEntryOf(row), nil
}

func catalogueEntryOf(e *fsm.CatalogueEntry) api.CatalogueEntry {
	return api.CatalogueEntry{
		Row: rest.RowOf(e.Meta), Document: e.Document, By: e.By, At: e.At.Time(), PictureType: fsm.PictureType(e.Picture),
		PictureBytes:  len(e.Picture),
		CatalogueSpec: api.CatalogueSpec{Title: e.Title, Text: e.Text, Category: e.Category, Hidden: e.Hidden},
	}
}

func putCatalogueEntry(c *rest.Call, in api.CatalogueChange) (api.CatalogueEntry, error) {
	v, err := c.Read()
	if err != nil {
		return api.CatalogueEntry{}, err
	}
	document := rest.DocumentKey(v, c.Request.PathValue("document"))
	row := fsm.CatalogueEntry{Document: document, Title: in.Title, Text: in.Text, Category: in.Category, Hidden: in.Hidden}
	if in.Picture != nil {
		row.Picture = *in.Picture
	}
	// The state machine checks this too, but a much larger image would first exceed the size limit of a command.
	if len(row.Picture) > fsm.MaxPictureBytes {
		return api.CatalogueEntry{}, rest.Invalid(
			fmt.Sprintf("the picture has %d bytes, but the limit is %d KiB", len(row.Picture), fsm.MaxPictureBytes>>10), "use a smaller one")
	}

	if _, err := c.Propose(&fsm.PutCatalogueEntry{Entry: row, KeepPicture: in.Picture == nil, If: c.Condition.Match}); err != nil {
		return api.CatalogueEntry{}, err
	}
	return catalogueEntryIn(c.View, document)
}

func removeCatalogueEntry(c *rest.Call, _ api.Nothing) (api.Nothing, error) {
	v, err := c.Read()
	if err != nil {
		return api.Nothing{}, err
	}
	_, err = c.Propose(&fsm.RemoveCatalogueEntry{Document: rest.DocumentKey(v, c.Request.PathValue("document")), If: c.Condition.Match})
	return api.Nothing{}, err
}
