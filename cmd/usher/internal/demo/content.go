package demo

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"image"
	"image/color"
	"image/png"
	"os"
	"path/filepath"
	"slices"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/engine/builtin"
	"github.com/ushercluster/usher/fsm"
)

// demoLibrary is the library that holds the demo's documents.
const (
	demoLibrary = "documents"
	demoQuota   = 1 << 30 // bytes; keeps the demo from filling the user's disk
)

// addLibrary creates a library, and waits until every node has a folder for it.
func (d *demo) addLibrary(ctx context.Context, c *api.Client, name string, spec api.LibrarySpec) error {
	spec.Quota = demoQuota
	if _, err := c.PutLibrary(ctx, name, spec); err != nil {
		return fmt.Errorf("create library %s: %w", name, err)
	}
	return d.waitUntil(ctx, "creating the "+name+" folder on each node", func(ctx context.Context) bool {
		l, err := c.Library(ctx, name)
		return err == nil && len(l.Carriers) >= len(d.nodes) && !slices.ContainsFunc(l.Carriers, func(n api.Carrier) bool {
			return n.Folder == ""
		})
	})
}

// fillLibrary creates the library and uploads generated documents to it.
func (d *demo) fillLibrary(ctx context.Context, c *api.Client) (err error) {
	if err := d.addLibrary(ctx, c, demoLibrary, api.LibrarySpec{Mode: fsm.ModeFolder}); err != nil {
		return err
	}
	d.progress.Show("writing documents")
	dir := filepath.Join(d.dir, "generated")
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	if err := builtin.WriteDemoDocuments(dir, demoSeed); err != nil {
		return err
	}
	if d.signIn {
		if err := os.WriteFile(filepath.Join(dir, demoFinance+".csv"), []byte(demoFinanceCSV), 0o600); err != nil {
			return fmt.Errorf("write document: %w", err)
		}
	}
	files, err := os.ReadDir(dir)
	if err != nil {
		return fmt.Errorf("list documents: %w", err)
	}
	var changes []api.FileChange
	for _, f := range files {
		up, err := upload(ctx, c, filepath.Join(dir, f.Name()))
		if err != nil {
			return fmt.Errorf("put %s into library %s: %w", f.Name(), demoLibrary, err)
		}
		changes = append(changes, api.FileChange{Path: f.Name(), Content: up.Content, Size: up.Size})
	}
	if _, err := c.ChangeFiles(ctx, demoLibrary, changes, nil); err != nil {
		return fmt.Errorf("put documents into library %s: %w", demoLibrary, err)
	}
	return nil
}

func upload(ctx context.Context, c *api.Client, path string) (api.Upload, error) {
	f, err := os.Open(path)
	if err != nil {
		return api.Upload{}, err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return api.Upload{}, err
	}
	return c.Upload(ctx, demoLibrary, f, info.Size())
}

// demoFinance is a document that only Ada may open.
const (
	demoFinance    = "finance"
	demoFinanceCSV = `quarter,department,budget,spent
Q1,Sales,120000,118400
Q1,Research,310000,322950
Q2,Sales,125000,119720
Q2,Research,305000,298110
Q3,Sales,125000,131060
Q3,Research,305000,301870
Q4,Sales,140000,138900
Q4,Research,320000,317640
`
)

// grantDocuments gives the demo's users different permissions. A document without a grant is closed to everyone.
func (d *demo) grantDocuments(ctx context.Context, c *api.Client) error {
	for name, g := range map[string]api.GrantSpec{
		demoFinance: {Document: demoFinance, To: []string{"group:finance"}},
		d.task:      {Document: d.task, To: []string{"group:finance", "group:sales"}},
		"inventory": {Document: "inventory", To: []string{"signed-in"}},
	} {
		if _, err := c.PutGrant(ctx, name, g); err != nil {
			return fmt.Errorf("grant %s: %w", g.Document, err)
		}
	}
	return nil
}

// demoDescriptions returns the catalogue entries for the generated documents.
func demoDescriptions() map[string]api.CatalogueSpec {
	return map[string]api.CatalogueSpec{
		"sales":     {Title: "Sales", Text: "20,000 orders by region, product and channel", Category: "Business"},
		"inventory": {Title: "Inventory", Text: "Stock levels and reorder points for four warehouses", Category: "Business"},
		"flights":   {Title: "Flights", Text: "Departures, delays and passengers", Category: "Travel"},
		"people":    {Title: "People", Text: "2,000 fictional employees", Category: "Business"},
		demoFinance: {Title: "Finance", Text: "Planned and actual spending", Category: "Finance"},
	}
}

// openPortal enables the portal at /usher/ and lists all documents in it.
func (d *demo) openPortal(ctx context.Context, c *api.Client) error {
	described := demoDescriptions()
	if !d.signIn {
		delete(described, demoFinance)
	}
	if d.documents != "" {
		described = map[string]api.CatalogueSpec{}
		files, err := os.ReadDir(d.documents)
		if err != nil {
			return fmt.Errorf("list documents: %w", err)
		}
		for _, f := range files {
			if key, err := builtin.DocumentKey(f.Name()); err == nil {
				described[key] = api.CatalogueSpec{}
			}
		}
	}
	for document, spec := range described {
		change := api.CatalogueChange{CatalogueSpec: spec}
		if spec.Title != "" {
			picture, err := demoPicture(document)
			if err != nil {
				return err
			}
			change.Picture = &picture
		}
		if _, err := c.PutCatalogueEntry(ctx, document, change); err != nil {
			return fmt.Errorf("describe %s: %w", document, err)
		}
	}
	settings := [][2]string{{"portal.libraries", demoLibrary + "/*.csv"}, {"portal.enabled", "true"}}
	// Documents link back to /. Show the portal there, because the engine's own page lists every user's documents and has no
	// sign-out link.
	if d.signIn {
		settings = append(settings, [2]string{"portal.at_root", "true"})
	}
	for _, s := range settings {
		if _, err := c.SetSetting(ctx, s[0], s[1]); err != nil {
			return fmt.Errorf("set %s: %w", s[0], err)
		}
	}
	return nil
}

// demoPicture draws a bar chart whose bars depend on name.
func demoPicture(name string) (api.Picture, error) {
	const side, bars = 128, 5
	m := image.NewPaletted(image.Rect(0, 0, side, side), color.Palette{
		color.RGBA{0xd6, 0xe8, 0xe5, 0xff}, color.RGBA{0x35, 0x85, 0x7d, 0xff},
	})
	for x := range side {
		bar, within := x*bars/side, x%(side/bars)
		height := 30 + int(name[bar%len(name)]*7+byte(bar*41))%80
		for y := side - height; y < side-12 && within > 5; y++ {
			m.SetColorIndex(x, y, 1)
		}
	}
	var b bytes.Buffer
	if err := png.Encode(&b, m); err != nil {
		return nil, fmt.Errorf("draw a picture: %w", err)
	}
	return b.Bytes(), nil
}
