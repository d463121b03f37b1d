package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
)

func (p *program) catalogueCommand() *cli.Command {
	return &cli.Command{
		Name: "catalogue", Usage: "set how documents appear in the portal",
		Description: "The portal is the page on which users find their documents. See docs/portal.md.",
		Subcommands: []*cli.Command{
			{Name: "list", Usage: "list the documents with titles, categories and pictures", Action: p.action(exactly(0), (*call).catalogueList)},
			{
				Name: "set", Usage: "set a document's title, description, category or picture", ArgsUsage: "DOCUMENT",
				Description: "For example:\n  usher catalogue set sales --title 'Sales today' --category Finance\nOmitted flags keep their values.",
				Flags: []cli.Flag{
					stringFlag("title", "TEXT", "title to show instead of the document's name"),
					stringFlag("text", "TEXT", "one-line description"),
					stringFlag("category", "TEXT", "category under which the portal lists the document"),
					stringFlag("picture", "FILE", "PNG, JPEG, GIF or WebP of at most 32 KiB; '' removes it"),
					boolFlag("hidden", "hide the document in the portal, although users can still open it; --hidden=false shows it again"),
				},
				Action: p.action(exactly(1), (*call).catalogueSet),
			},
			{
				Name: "import", Usage: "import catalogue entries from a file", ArgsUsage: "FILE",
				Description: "FILE has the format of usher catalogue list --output json; - is standard input. The import does not " +
					"change pictures, or documents that are not in the file.",
				Action: p.action(exactly(1), (*call).catalogueImport),
			},
			{
				Name: "remove", Usage: "remove a document's catalogue entry", ArgsUsage: "DOCUMENT",
				Description: "The portal still lists the document by its name if a task, library or engine refers to it.",
				Action:      p.action(exactly(1), (*call).catalogueRemove),
			},
		},
	}
}

func (c *call) catalogueList() error {
	return printList(c, c.api.Catalogue, []string{"DOCUMENT", "TITLE", "CATEGORY", "PICTURE", "SHOWN"}, func(e api.CatalogueEntry) []string {
		return []string{e.Document, e.Title, e.Category, pictureText(e), yesNo(!e.Hidden)}
	})
}

func pictureText(e api.CatalogueEntry) string { return strings.TrimPrefix(e.PictureType, "image/") }

func (c *call) catalogueSet() error {
	change, err := c.catalogueChange()
	if err != nil {
		return err
	}
	old, err := invokeWith(c, c.api.CatalogueEntry, c.arg(0))
	only := api.IfMatch(old.Etag)
	switch {
	case isCode(err, api.CodeNotFound):
		only = api.IfAbsent()
	case err != nil:
		return err
	}
	for name, to := range map[string]*string{"title": &old.Title, "text": &old.Text, "category": &old.Category} {
		if c.cli.IsSet(name) {
			*to = c.cli.String(name)
		}
	}
	if c.cli.IsSet("hidden") {
		old.Hidden = c.cli.Bool("hidden")
	}
	change.CatalogueSpec = old.CatalogueSpec
	e, err := callAPI(c, func(ctx context.Context) (api.CatalogueEntry, error) {
		return c.api.PutCatalogueEntry(ctx, c.arg(0), change, only)
	})
	if err != nil {
		return err
	}
	return c.printResult(e, func(o *printer) {
		o.facts("document", e.Document, "title", e.Title, "text", e.Text, "category", e.Category, "picture", pictureText(e), "shown", yesNo(!e.Hidden))
	})
}

// catalogueChange reads and validates the file in --picture before any request is sent.
func (c *call) catalogueChange() (api.CatalogueChange, error) {
	const flag = "picture"
	change := api.CatalogueChange{}
	if !c.cli.IsSet(flag) {
		return change, nil
	}
	change.Picture = &api.Picture{}
	path := c.cli.String(flag)
	if path == "" {
		return change, nil
	}
	b, err := os.ReadFile(path)
	switch {
	case err != nil:
		return change, err
	case len(b) > fsm.MaxPictureBytes:
		return change, failed("use a smaller image; a width of 320 pixels is enough", "%s is too large: it has %d bytes, and the limit for a picture is %d", path, len(b), fsm.MaxPictureBytes)
	case fsm.PictureType(b) == "":
		return change, failed("save it as PNG, JPEG, GIF or WebP", "%s is not in a supported image format", path)
	}
	*change.Picture = b
	return change, nil
}

// maxCatalogueFile is the size limit of an import in bytes. It is enough for a full catalogue.
const maxCatalogueFile = 32 << 20

func (c *call) catalogueImport() error {
	all, err := c.readCatalogue(c.arg(0))
	if err != nil {
		return err
	}
	now, err := listAll(c, c.api.Catalogue)
	if err != nil {
		return err
	}
	is := map[string]api.CatalogueSpec{}
	for _, e := range now.Items {
		is[e.Document] = e.CatalogueSpec
	}
	all.Items = slices.DeleteFunc(all.Items, func(e api.CatalogueEntry) bool {
		was, known := is[e.Document]
		return known && was == e.CatalogueSpec
	})
	for i, e := range all.Items {
		_, err := callAPI(c, func(ctx context.Context) (api.CatalogueEntry, error) {
			return c.api.PutCatalogueEntry(ctx, e.Document, api.CatalogueChange{CatalogueSpec: e.CatalogueSpec})
		})
		if err != nil {
			return fmt.Errorf("%s: import stopped after %d of %s: %w", c.arg(0), i, plural(len(all.Items), "document"), err)
		}
	}
	return c.printResult(all, func(o *printer) { o.line("%s updated", plural(len(all.Items), "document")) })
}

// readCatalogue reads a file in the format of usher catalogue list --output json.
func (c *call) readCatalogue(path string) (all api.List[api.CatalogueEntry], err error) {
	text, err := c.readImport(path, maxCatalogueFile)
	if err != nil {
		return all, err
	}
	const next = "use the format of usher catalogue list --output json"
	if err := json.Unmarshal(text, &all); err != nil {
		return all, importError(path, next, err)
	}
	if all.Items == nil {
		return all, failed(next, "%s has no documents", path)
	}
	for i, e := range all.Items {
		if e.Document == "" {
			return all, failed(next, "%s: entry %d has no document name", path, i+1)
		}
	}
	return all, nil
}

func (c *call) catalogueRemove() error {
	e, err := invokeWith(c, c.api.CatalogueEntry, c.arg(0))
	if err != nil {
		return err
	}
	_, err = callAPI(c, func(ctx context.Context) (struct{}, error) {
		return struct{}{}, c.api.RemoveCatalogueEntry(ctx, e.Document, api.IfMatch(e.Etag))
	})
	if err != nil {
		return err
	}
	return c.printResult(e, func(o *printer) { o.line("removed %s from the catalogue", e.Document) })
}
