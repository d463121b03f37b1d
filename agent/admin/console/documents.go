package console

import (
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm/peer"
)

// documentsPage says who holds which document, and what reloads it.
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

// documentPage is one document: where it is, how fresh it is, and who has it open.
type documentPage struct {
	*visit
	Document api.Document
	Tasks    []api.Task      // the first of them
	Engines  []peer.EngineID // likewise
}

// documentTasks is how many of its tasks a document's page shows: each is asked for.
const documentTasks = 12

func document(v *visit) (*sheet, error) {
	d, err := v.api.Document(v.ctx(), v.r.PathValue("document"), api.Soon(), api.Page(rowsAtOnce, ""))
	if err != nil {
		return nil, err
	}
	v.know(d.Nodes...)
	p := &documentPage{visit: v, Document: d, Engines: d.Engines[:min(len(d.Engines), rowsAtOnce)]}
	for _, name := range d.Tasks[:min(len(d.Tasks), documentTasks)] {
		if t, err := v.api.Task(v.ctx(), name); err == nil { // else it has just been removed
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

// reloadActs run the tasks that reload a document; with several, somebody has to choose on the document's page.
func (v *visit) reloadActs(tasks []string, colour string) []act {
	if len(tasks) != 1 {
		return nil
	}
	return v.acts(act{Name: v.T("Reload"), Href: at("tasks", tasks[0], "run"), Needs: "runner", Colour: colour})
}

// Reload is for rows.
func (v *visit) Reload(tasks []string) []act { return v.reloadActs(tasks, "quiet") }
