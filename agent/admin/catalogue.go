package admin

import (
	"net/http"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
)

func catalogueRoutes() []route {
	const one = "/v1/catalogue/{document}"
	return []route{
		readRoute("/v1/catalogue", fsm.RoleViewer, "List the portal's catalogue entries", listCatalogue, withTables(fsm.InCatalogue), withFind("document", "title", "category")),
		readRoute(one, fsm.RoleViewer, "Show a document's catalogue entry", showCatalogueEntry, withTables(fsm.InCatalogue)),
		writeRoute(http.MethodPut, one, fsm.KindPutCatalogueEntry, "Set how the portal shows a document", putCatalogueEntry, withCondition),
		writeRoute(http.MethodDelete, one, fsm.KindRemoveCatalogueEntry, "Remove a catalogue entry; the portal then shows only the document's name", removeCatalogueEntry, withCondition),
	}
}

func listCatalogue(c *call) (api.List[api.CatalogueEntry], error) {
	q, err := c.parseFind()
	if err != nil {
		return api.List[api.CatalogueEntry]{}, err
	}
	v, err := c.read()
	if err != nil {
		return api.List[api.CatalogueEntry]{}, err
	}
	return find(q, v.Catalogue(), finder[*fsm.CatalogueEntry]{
		key: func(e *fsm.CatalogueEntry) string { return e.Document },
		text: func(e *fsm.CatalogueEntry) string {
			return strings.Join([]string{e.Document, e.Title, e.Text, e.Category}, "\n")
		},
		known: []string{"shown", "hidden"},
		states: func(e *fsm.CatalogueEntry, in func(string)) {
			if e.Hidden {
				in("hidden")
			} else {
				in("shown")
			}
		},
		columns: map[string]func(*fsm.CatalogueEntry) string{
			"document": func(e *fsm.CatalogueEntry) string { return e.Document },
			"title":    func(e *fsm.CatalogueEntry) string { return strings.ToLower(e.Title) },
			"category": func(e *fsm.CatalogueEntry) string { return strings.ToLower(e.Category) },
		},
	}, catalogueEntryOf)
}

func showCatalogueEntry(c *call) (api.CatalogueEntry, error) {
	v, err := c.read()
	if err != nil {
		return api.CatalogueEntry{}, err
	}
	return catalogueEntryIn(v, documentKey(v, c.r.PathValue("document")))
}

func catalogueEntryIn(v fsm.View, document string) (api.CatalogueEntry, error) {
	row := v.CatalogueEntry(document)
	if row == nil {
		p := notFound("the catalogue has no document %q", truncate(document, 64))
		p.Next = "add it with usher catalogue set"
		return api.CatalogueEntry{}, p
	}
	return catalogueEntryOf(row), nil
}

func catalogueEntryOf(e *fsm.CatalogueEntry) api.CatalogueEntry {
	return api.CatalogueEntry{
		Row: rowOf(e.Meta), Document: e.Document, By: e.By, At: e.At.Time(), PictureType: fsm.PictureType(e.Picture), PictureBytes: len(e.Picture),
		CatalogueSpec: api.CatalogueSpec{Title: e.Title, Text: e.Text, Category: e.Category, Hidden: e.Hidden},
	}
}

func putCatalogueEntry(c *call, in api.CatalogueChange) (api.CatalogueEntry, error) {
	v, err := c.read()
	if err != nil {
		return api.CatalogueEntry{}, err
	}
	document := documentKey(v, c.r.PathValue("document"))
	row := fsm.CatalogueEntry{Document: document, Title: in.Title, Text: in.Text, Category: in.Category, Hidden: in.Hidden}
	if in.Picture != nil {
		row.Picture = *in.Picture
	}
	if _, err := c.propose(&fsm.PutCatalogueEntry{Entry: row, KeepPicture: in.Picture == nil, If: c.condition.match}); err != nil {
		return api.CatalogueEntry{}, err
	}
	return catalogueEntryIn(c.view, document)
}

func removeCatalogueEntry(c *call, _ api.Nothing) (api.Nothing, error) {
	v, err := c.read()
	if err != nil {
		return api.Nothing{}, err
	}
	_, err = c.propose(&fsm.RemoveCatalogueEntry{Document: documentKey(v, c.r.PathValue("document")), If: c.condition.match})
	return api.Nothing{}, err
}
