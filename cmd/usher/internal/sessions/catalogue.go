package sessions

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/charset"
	"github.com/ushercluster/usher/agent/base/durable"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
	"github.com/ushercluster/usher/fsm"
)

func catalogueCommand(p *command.Program) *cli.Command {
	return &cli.Command{
		Name: "catalogue", Usage: "set how documents appear in the portal",
		Description: "The portal is the page on which users find their documents. See docs/serve/applications.md#the-portal.",
		Subcommands: []*cli.Command{
			{Name: "list", Usage: "list the documents with titles, categories and pictures", Action: p.Action(command.Exactly(0), catalogueList)},
			{
				Name: "set", Usage: "set a document's title, description, category or picture", ArgsUsage: "[DOCUMENT]",
				Description: "For example:\n  usher catalogue set --app sales --title 'Sales today' --category Finance\nOmitted flags " +
					"keep their values.",
				Flags: []cli.Flag{
					command.AppFlag("a deployed app, instead of DOCUMENT"),
					command.StringFlag("title", "TEXT", "title to show instead of the document's name"),
					command.StringFlag("text", "TEXT", "one-line description"),
					command.StringFlag("category", "TEXT", "category under which the portal lists the document"),
					command.StringFlag("picture", "FILE", "PNG, JPEG, GIF or WebP of at most 32 KiB; '' removes it"),
					command.BoolFlag("hidden",
						"hide the document in the portal, although users can still open it; --hidden=false shows it again"),
				},
				Action: p.Action(command.Between(0, 1), catalogueSet),
			},
			{
				Name: "import", Usage: "import catalogue entries from a file", ArgsUsage: "FILE",
				Description: "FILE has the format of usher catalogue list --output json; - is standard input. The import does not " +
					"change pictures, or documents that are not in the file.",
				Action: p.Action(command.Exactly(1), catalogueImport),
			},
			{
				Name: "remove", Usage: "remove a document's catalogue entry", ArgsUsage: "[DOCUMENT]",
				Description: "The portal still lists the document by its name if a task, library or engine refers to it.",
				Flags:       []cli.Flag{command.AppFlag("a deployed app, instead of DOCUMENT")},
				Action:      p.Action(command.Between(0, 1), catalogueRemove),
			},
		},
	}
}

func catalogueList(c *command.Call) error {
	return c.PrintList(c.API.Catalogue, []string{"DOCUMENT", "TITLE", "CATEGORY", "PICTURE", "SHOWN"},
		func(e api.CatalogueEntry) []string {
			return []string{e.Document, e.Title, e.Category, pictureText(e), output.YesNo(!e.Hidden)}
		})
}

func pictureText(e api.CatalogueEntry) string { return strings.TrimPrefix(e.PictureType, "image/") }

func catalogueSet(c *command.Call) error {
	key, err := c.DocumentArg()
	if err != nil {
		return err
	}
	change, err := catalogueChange(c)
	if err != nil {
		return err
	}
	old, err := c.InvokeWith(c.API.CatalogueEntry, key)
	only := api.IfMatch(old.Etag)
	switch {
	case command.IsCode(err, api.CodeNotFound):
		only = api.IfAbsent()
	case err != nil:
		return err
	}
	for name, to := range map[string]*string{"title": &old.Title, "text": &old.Text, "category": &old.Category} {
		if c.CLI.IsSet(name) {
			*to = c.CLI.String(name)
		}
	}
	if c.CLI.IsSet("hidden") {
		old.Hidden = c.CLI.Bool("hidden")
	}
	change.CatalogueSpec = old.CatalogueSpec
	e, err := c.Request(func(ctx context.Context) (api.CatalogueEntry, error) {
		return c.API.PutCatalogueEntry(ctx, key, change, only)
	})
	if err != nil {
		return err
	}

	noun, name := api.DescribeKey(e.Document)
	return c.Print(e, func(o *output.Printer) {
		o.Facts(noun, name, "title", e.Title, "text", e.Text, "category", e.Category, "picture", pictureText(e),
			"shown", output.YesNo(!e.Hidden))
	})
}

// catalogueChange returns a catalogue change that holds the validated image from --picture. An empty path yields an empty picture.
// Without the flag, the change has no picture.
func catalogueChange(c *command.Call) (api.CatalogueChange, error) {
	const flag = "picture"
	change := api.CatalogueChange{}
	if !c.CLI.IsSet(flag) {
		return change, nil
	}
	change.Picture = &api.Picture{}
	path := c.CLI.String(flag)
	if path == "" {
		return change, nil
	}
	b, err := durable.ReadFile(path, maxCatalogueFile)
	switch {
	case err != nil:
		return change, err
	case len(b) > fsm.MaxPictureBytes:
		return change, command.Failed("use a smaller image; a width of 320 pixels is enough",
			"%s is too large: it has %d bytes, and the limit for a picture is %d", path, len(b), fsm.MaxPictureBytes)
	case fsm.PictureType(b) == "":
		return change, command.Failed("save it as PNG, JPEG, GIF or WebP", "%s is not in a supported image format", path)
	}
	*change.Picture = b
	return change, nil
}

// maxCatalogueFile is the size limit of an import in bytes. It is enough for a full catalogue.
const maxCatalogueFile = 32 << 20

func catalogueImport(c *command.Call) error {
	all, err := readCatalogue(c, c.Arg(0))
	if err != nil {
		return err
	}
	now, err := c.ListAll(c.API.Catalogue)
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
		_, err := c.Request(func(ctx context.Context) (api.CatalogueEntry, error) {
			return c.API.PutCatalogueEntry(ctx, e.Document, api.CatalogueChange{CatalogueSpec: e.CatalogueSpec})
		})
		if err != nil {
			return fmt.Errorf("%s: import stopped after %d of %s: %w", c.Arg(0), i, output.Plural(len(all.Items), "document"), err)
		}
	}
	return c.Print(all, func(o *output.Printer) { o.Line("%s updated", output.Plural(len(all.Items), "document")) })
}

// readCatalogue reads a file in the format of usher catalogue list --output json.
func readCatalogue(c *command.Call, path string) (all api.List[api.CatalogueEntry], err error) {
	file, err := c.ReadImport(path, maxCatalogueFile)
	if err != nil {
		return all, err
	}
	const next = "use the format of usher catalogue list --output json"
	text, err := charset.Text(file)
	if err == nil {
		err = json.Unmarshal([]byte(text), &all)
	}
	if err != nil {
		return all, command.ImportError(path, next, err)
	}
	if all.Items == nil {
		return all, command.Failed(next, "%s has no documents", path)
	}
	for i, e := range all.Items {
		if e.Document == "" {
			return all, command.Failed(next, "%s: entry %d has no document name", path, i+1)
		}
	}
	return all, nil
}

func catalogueRemove(c *command.Call) error {
	key, err := c.DocumentArg()
	if err != nil {
		return err
	}
	e, err := c.InvokeWith(c.API.CatalogueEntry, key)
	if err != nil {
		return err
	}
	err = c.Do(func(ctx context.Context) error {
		return c.API.RemoveCatalogueEntry(ctx, e.Document, api.IfMatch(e.Etag))
	})
	if err != nil {
		return err
	}
	return c.Print(e, func(o *output.Printer) { o.Line("removed %s from the catalogue", e.Document) })
}
