package console

import (
	"net/url"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm/peer"
)

// documentsPage lists the documents, the engines that have them loaded, and their reload tasks.
type documentsPage struct {
	*view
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
		Title: v.T("Documents"), Lead: v.T("Documents that are loaded on engines or reloaded by tasks."),
		Parts: []string{"finder", "documents"}, Data: &documentsPage{&v.view, f, list},
	}, nil
}

// documentPage shows one document's engines, reloads and open sessions.
type documentPage struct {
	*view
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
	p := &documentPage{view: &v.view, Document: d, Engines: d.Engines[:min(len(d.Engines), pageSize)]}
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
	if running := v.Running(d); running != "" {
		lead += " " + sentence(running)
	}
	if !d.Reloaded.IsZero() {
		lead += " " + v.T("Last reload: %s.", v.When(d.Reloaded))
	}
	return &pageModel{
		Title: d.Key, Lead: lead, Up: &link{v.T("Documents"), at("documents")}, Parts: []string{"document-page"}, Data: p,
		Buttons: append(v.appButtons(d), v.reloadButtons(d.Tasks, "main")...),
	}, nil
}

// Running describes an app's version, processes and error. It returns "" for other documents.
func (v *view) Running(d api.Document) string {
	var parts []string
	if len(d.Versions) > 0 {
		parts = append(parts, v.T("Version")+" "+strings.Join(d.Versions, ", "))
	}
	if d.Processes > 0 {
		parts = append(parts, v.Count(d.Processes, "1 process", "%s processes"), v.Count(d.Users, "1 user", "%s users"), v.Size(d.Bytes))
	}
	if d.Error != "" {
		parts = append(parts, d.Error)
	}
	return strings.Join(parts, " · ")
}

// reloadButtons returns a Reload button if exactly one task reloads the document. If several do, the user picks one on the document's
// page.
func (v *view) reloadButtons(tasks []string, style string) []button {
	if len(tasks) != 1 {
		return nil
	}
	return v.buttons(button{Name: v.T("Reload"), Href: at("tasks", tasks[0], "run"), Needs: "runner", Class: style})
}

// Reload returns the Reload button for a table row.
func (v *view) Reload(tasks []string) []button { return v.reloadButtons(tasks, "quiet") }

// portalPage lists the catalog entries, which control how documents appear in the portal.
type portalPage struct {
	*view
	Finder *finder
	Tables []table
}

func portal(v *request) (*pageModel, error) {
	enabled, err := v.api.Setting(v.ctx(), "portal.enabled")
	if err != nil {
		return nil, err
	}
	s := &pageModel{
		Title: v.T("Portal"), Lead: v.T("The portal shows users the documents that they can open. Customize how documents appear in it."),
		Parts:   []string{"finder", "tables"},
		Buttons: v.buttons(button{Name: v.T("Add document details"), Href: at("describe-document"), Needs: "operator", Class: "main"}),
	}
	if enabled.Value != "true" {
		s.Lead = v.T("The portal is disabled, except in applications whose own settings enable it, as the preset apps does.")
		s.Buttons = append(v.buttons(button{Name: v.T("Enable portal"), Href: at("settings", "portal.enabled", "set"), Needs: "admin"}),
			s.Buttons...)
	}
	list, f, err := find(v, v.api.Catalogue, "document", v.T("Document"))
	if err != nil {
		return nil, err
	}
	f.state("shown", v.T("Visible"), false)
	f.state("hidden", v.T("Hidden"), false)
	t := table{
		Title: v.T("Documents"), Note: v.T("with custom details"), Of: v.T("Document"),
		Head: []string{v.T("Title"), v.T("Category"), v.T("Image"), v.T("State")},
		None: v.T("No documents have custom details. The portal shows the document names that it finds in tasks, libraries and engines."),
	}
	for _, e := range list {
		state := cell{Badge: badge{"on", "on", v.T("visible")}}
		if e.Hidden {
			state = cell{Text: v.T("hidden")}
		}
		t.Rows = append(t.Rows, row{
			Name: e.Document,
			Cells: []cell{
				{Text: e.Title, More: e.Text}, {Text: e.Category},
				{Text: strings.ToUpper(strings.TrimPrefix(e.PictureType, "image/"))}, state,
			},
			Buttons: v.buttons(
				button{Name: v.T("Edit"), Href: at("portal", e.Document, "edit"), Needs: "operator", Class: "quiet"},
				button{Name: v.T("Remove"), Href: at("portal", e.Document, "forget"), Needs: "operator", Class: "quiet"},
			),
		})
	}
	s.Data = &portalPage{&v.view, f, []table{t}}
	return s, nil
}

func describeDialog(v *request) (*dialog, error) {
	name := v.r.PathValue("document")
	q := &dialog{
		Title:   v.T("Add document details"),
		Command: command("usher", "catalogue", "set", "DOCUMENT", "--title", "TITLE", "--category", "CATEGORY", "--picture", "FILE"),
		Do:      v.T("Save"), Back: at("portal"),
		Fields: []field{
			{
				Name: "document", Label: v.T("Document"), Value: v.Query("document"), Help: v.T("The document's name on the engines."),
				Required: true, Offer: offerKeys,
			},
			{Name: "title", Label: v.T("Title"), Help: v.T("Shown to users instead of the document name.")},
			{Name: "text", Label: v.T("Description")},
			{Name: "category", Label: v.T("Category")},
			{
				Name: "picture", Label: v.T("Image"), Kind: "file",
				Help: v.T("PNG, JPEG, GIF or WebP, up to 32 KiB. Leave empty to keep the current image."),
			},
			{Name: "none", Label: v.T("Remove image"), Kind: "check"},
			{Name: "hidden", Label: v.T("Hide from the portal (users can still open it)"), Kind: "check"},
		},
	}
	if name == "" {
		return q, nil
	}
	e, err := v.api.CatalogueEntry(v.ctx(), name)
	if err != nil {
		return nil, err
	}
	q.Title, q.Command = v.T("Edit %s", name), command("usher", "catalogue", "set", name, "--title", "TITLE")
	q.Fields[0] = field{Name: "etag", Kind: "hidden", Value: e.Etag}
	for i, value := range []string{e.Title, e.Text, e.Category} {
		q.Fields[i+1].Value = value
	}
	if e.Hidden {
		q.Fields[len(q.Fields)-1].Value = "yes"
	}
	return q, nil
}

func describe(v *request, form url.Values) (*pageModel, error) {
	name, only := v.r.PathValue("document"), api.IfMatch(form.Get("etag"))
	if name == "" {
		name, only = strings.TrimSpace(form.Get("document")), api.IfAbsent()
	}
	change := api.CatalogueChange{CatalogueSpec: api.CatalogueSpec{
		Title: strings.TrimSpace(form.Get("title")), Text: strings.TrimSpace(form.Get("text")),
		Category: strings.TrimSpace(form.Get("category")), Hidden: form.Get("hidden") != "",
	}}
	if b := api.Picture(form.Get("picture")); len(b) > 0 || form.Get("none") != "" {
		change.Picture = &b
	}
	_, err := v.api.PutCatalogueEntry(v.ctx(), name, change, only)
	return redirectTo(at("portal")), err
}

func removeDetailsDialog(v *request) (*dialog, error) {
	name := v.r.PathValue("document")
	return &dialog{
		Title:   v.T("Remove the portal details of %s?", name),
		Text:    []string{v.T("The portal will show the document's name without an image. The document itself is not deleted.")},
		Command: command("usher", "catalogue", "remove", name), Do: v.T("Remove"), Danger: true, Back: at("portal"),
	}, nil
}

func removeDetails(v *request, _ url.Values) (*pageModel, error) {
	return redirectTo(at("portal")), v.api.RemoveCatalogueEntry(v.ctx(), v.r.PathValue("document"))
}
