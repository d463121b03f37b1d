package console

import (
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm/peer"
)

// documentsPage lists the documents, the engines that have them loaded, and their reload tasks.
type documentsPage struct {
	*request
	Finder    *finder
	Documents []api.Document
}

func documents(v *request) (*pageModel, error) {
	list, f, err := find(v, v.api.Documents, "key", v.T("Document"))
	if err != nil {
		return nil, err
	}
	for _, d := range list {
		v.cacheNames(d.Nodes...)
	}
	f.state("loaded", v.T("Loaded"), false)
	f.state("idle", v.T("Not loaded"), false)
	return &pageModel{
		Title: v.T("Documents"), Lead: v.T("Documents that are loaded on engines or reloaded by tasks."), Parts: []string{"finder", "documents"}, Data: &documentsPage{v, f, list},
	}, nil
}

// documentPage shows one document's engines, reloads and open sessions.
type documentPage struct {
	*request
	Document api.Document
	Tasks    []api.Task      // at most documentTasks
	Engines  []peer.EngineID // at most pageSize
}

// documentTasks limits the tasks shown on a document's page, because each one requires an API call.
const documentTasks = 12

func document(v *request) (*pageModel, error) {
	d, err := v.api.Document(v.ctx(), v.r.PathValue("document"), api.Soon(), api.Page(pageSize, ""))
	if err != nil {
		return nil, err
	}
	v.cacheNames(d.Nodes...)
	p := &documentPage{request: v, Document: d, Engines: d.Engines[:min(len(d.Engines), pageSize)]}
	for _, name := range d.Tasks[:min(len(d.Tasks), documentTasks)] {
		if t, err := v.api.Task(v.ctx(), name); err == nil { // an error means that the task was just deleted
			p.Tasks = append(p.Tasks, t)
		}
	}
	lead := v.T("Not loaded on any engine.")
	if n := len(d.Engines); n > 0 {
		lead = v.Count(n, "Loaded on one engine.", "Loaded on %s engines.")
	}
	if n := max(d.Open, len(d.Sessions)); n > 0 {
		lead += " " + v.Count(n, "One user has it open.", "%s users have it open.")
	}
	if !d.Reloaded.IsZero() {
		lead += " " + v.T("Last reload: %s.", v.When(d.Reloaded))
	}
	return &pageModel{Title: d.Key, Lead: lead, Up: &link{v.T("Documents"), at("documents")}, Buttons: v.reloadButtons(d.Tasks, "main"), Parts: []string{"document-page"}, Data: p}, nil
}

// reloadButtons returns a Reload button if exactly one task reloads the document. If several do, the user picks one on the document's
// page.
func (v *request) reloadButtons(tasks []string, style string) []button {
	if len(tasks) != 1 {
		return nil
	}
	return v.buttons(button{Name: v.T("Reload"), Href: at("tasks", tasks[0], "run"), Needs: "runner", Class: style})
}

// Reload returns the Reload button for a table row.
func (v *request) Reload(tasks []string) []button { return v.reloadButtons(tasks, "quiet") }
