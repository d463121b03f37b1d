package admin

import (
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/agent/placement/document"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

func listDocuments(c *call) (api.List[api.Document], error) {
	q, err := c.parseFind()
	if err != nil {
		return api.List[api.Document]{}, err
	}
	v, err := c.read()
	if err != nil {
		return api.List[api.Document]{}, err
	}
	return find(q, c.documents(v), finder[*api.Document]{
		key: func(d *api.Document) string { return d.Key }, text: func(d *api.Document) string { return d.Key + "\n" + strings.Join(d.Tasks, "\n") },
		known: []string{"loaded", "idle"},
		states: func(d *api.Document, in func(string)) {
			if len(d.Engines) > 0 {
				in("loaded")
			} else {
				in("idle")
			}
		},
		columns: map[string]func(*api.Document) string{
			"key":     func(d *api.Document) string { return d.Key },
			"engines": func(d *api.Document) string { return numberKey(int64(len(d.Engines))) },
		},
	}, func(d *api.Document) api.Document { return c.describeDocument(v, *d) })
}

// documents returns the documents that the caller may see, sorted by key. They must not be modified.
func (c *call) documents(v fsm.View) []*api.Document {
	all := c.clusterState(v).documents()
	if c.caller.scope == nil {
		return all
	}
	var out []*api.Document
	for _, d := range all {
		if own := *d; c.caller.scope.filterDocument(v, &own) {
			out = append(out, &own)
		}
	}
	return out
}

func showDocument(c *call) (api.Document, error) {
	limit, err := c.limitOr(api.MaxPage)
	if err != nil {
		return api.Document{}, err
	}
	v, err := c.read()
	if err != nil {
		return api.Document{}, err
	}
	key := documentKey(v, c.r.PathValue("key"))
	out := api.Document{Key: key, Engines: []peer.EngineID{}, Tasks: []string{}}
	all := c.documents(v)
	if at, ok := slices.BinarySearchFunc(all, key, func(d *api.Document, key string) int { return strings.Compare(d.Key, key) }); ok {
		out = c.describeDocument(v, *all[at])
	}
	sessions, err := c.gatherOrSoon(v, c.clusterState(v).sessionNodes(), sessionQuery{SessionFilter: rpc.SessionFilter{Document: key}, findRequest: findRequest{pageRequest: pageRequest{limit: limit}}})
	if err != nil {
		return api.Document{}, err
	}
	out.Sessions, out.Missing = sessions.Items, sessions.Missing
	if sessions.Totals != nil {
		out.Open = sessions.Totals.Rows
	}
	if len(out.Engines)+len(out.Tasks)+len(out.Sessions) == 0 && !sessions.Gathering {
		p := notFound("no engine has document %q loaded, no session uses it, and no task reloads it", truncate(key, 64))
		p.Next = "engines only report documents that they have in memory; open the document once"
		return api.Document{}, p
	}
	return out, nil
}

// maxReloadsScanned limits the search for a task's last successful run, because a task that fails every minute has a long history.
const maxReloadsScanned = 100

// describeDocument adds the nodes that have the document loaded, and the time of its last reload.
func (c *call) describeDocument(v fsm.View, d api.Document) api.Document {
	for _, e := range d.Engines { // The engines of a node are adjacent.
		if n := len(d.Nodes); c.caller.scope == nil && (n == 0 || d.Nodes[n-1].ID != e.Node()) {
			d.Nodes = append(d.Nodes, refOf(v, e.Node()))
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

// documentsOf returns the documents that engines have loaded or tasks reload, sorted by key.
func documentsOf(s clusterState) []*api.Document {
	loaded, names, nodes := map[string][]peer.EngineID{}, document.NamesIn(s.view), s.nodes()
	for i := range nodes {
		if n := &nodes[i]; n.Status != peer.StatusFailed && n.Status != peer.StatusLeft {
			for _, e := range n.Engines {
				for _, name := range e.Documents {
					if key := names.Key(name); !slices.Contains(loaded[key], e.ID) {
						loaded[key] = append(loaded[key], e.ID)
					}
				}
			}
		}
	}
	out := slices.Clone(s.taskRows.documents(s.view))
	for i, d := range out {
		if engines := loaded[d.Key]; engines != nil {
			out[i] = &api.Document{Key: d.Key, Engines: engines, Tasks: d.Tasks}
			delete(loaded, d.Key)
		}
	}
	for key, engines := range loaded {
		out = append(out, &api.Document{Key: key, Engines: engines, Tasks: []string{}})
	}
	slices.SortFunc(out, byDocumentKey)
	return out
}

// reloadedBy returns the documents that the tasks reload, sorted by key. Their lists of engines are empty.
func reloadedBy(v fsm.View, tasks []*taskRow) []*api.Document {
	by, names, applications := map[string][]string{}, document.NamesIn(v), v.Applications()
	for _, t := range tasks {
		if t.Action == fsm.ActionReload {
			key := names.Key(fsm.OwnerOf(applications, t.Engine).DocumentKey(t.Document))
			by[key] = append(by[key], t.Name)
		}
	}
	out := make([]*api.Document, 0, len(by))
	for key, tasks := range by {
		out = append(out, &api.Document{Key: key, Engines: []peer.EngineID{}, Tasks: tasks})
	}
	slices.SortFunc(out, byDocumentKey)
	return out
}

func byDocumentKey(a, b *api.Document) int { return strings.Compare(a.Key, b.Key) }
