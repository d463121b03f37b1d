package console

import (
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm/peer"
)

// documentsPage lists the documents, the engines that have them loaded, and their reload tasks.
type documentsPage struct {
	*visit
	Finder    *finder
	Documents []api.Document
}

func documents(v *visit) (*sheet, error) {
	list, f, err := find(v, v.api.Documents, "key", v.T("Document"))
	if err != nil {
		return nil, err
	}
	for _, d := range list {
		v.know(d.Nodes...)
	}
	f.state("loaded", v.T("Loaded"), false)
	f.state("idle", v.T("Not loaded"), false)
	return &sheet{
		Title: v.T("Documents"), Lead: v.T("Documents that are loaded on engines or reloaded by tasks."), Parts: []string{"finder", "documents"}, Data: &documentsPage{v, f, list},
	}, nil
}

// documentPage shows one document's engines, reloads and open sessions.
type documentPage struct {
	*visit
	Document api.Document
	Tasks    []api.Task      // at most documentTasks
	Engines  []peer.EngineID // at most rowsAtOnce
}

// documentTasks limits the tasks shown on a document's page, because each one requires an API call.
const documentTasks = 12

func document(v *visit) (*sheet, error) {
	d, err := v.api.Document(v.ctx(), v.r.PathValue("document"), api.Soon(), api.Page(rowsAtOnce, ""))
	if err != nil {
		return nil, err
	}
	v.know(d.Nodes...)
	p := &documentPage{visit: v, Document: d, Engines: d.Engines[:min(len(d.Engines), rowsAtOnce)]}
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
	return &sheet{Title: d.Key, Lead: lead, Up: &link{v.T("Documents"), at("documents")}, Acts: v.reloadActs(d.Tasks, "main"), Parts: []string{"document-page"}, Data: p}, nil
}

// reloadActs returns a Reload button if exactly one task reloads the document. If several do, the user picks one on the document's
// page.
func (v *visit) reloadActs(tasks []string, colour string) []act {
	if len(tasks) != 1 {
		return nil
	}
	return v.acts(act{Name: v.T("Reload"), Href: at("tasks", tasks[0], "run"), Needs: "runner", Colour: colour})
}

// Reload returns the Reload button for a table row.
func (v *visit) Reload(tasks []string) []act { return v.reloadActs(tasks, "quiet") }
