package main

import (
	"bytes"
	"context"
	"fmt"
	"image"
	"image/color"
	"image/png"
	"os"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/engine/builtin"
)

// demoDescriptions returns the catalogue entries for the generated documents.
func demoDescriptions() map[string]api.CatalogueSpec {
	return map[string]api.CatalogueSpec{
		"sales":     {Title: "Sales", Text: "20,000 orders by region, product and channel", Category: "Business"},
		"inventory": {Title: "Inventory", Text: "Stock levels and reorder points for five warehouses", Category: "Business"},
		"flights":   {Title: "Flights", Text: "Departures, delays and passengers", Category: "Travel"},
		"people":    {Title: "People", Text: "2,000 fictional employees", Category: "Business"},
		demoFinance: {Title: "Budget", Text: "Planned and actual spending", Category: "Finance"},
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
	m := image.NewPaletted(image.Rect(0, 0, side, side), color.Palette{color.RGBA{0xd6, 0xe8, 0xe5, 0xff}, color.RGBA{0x35, 0x85, 0x7d, 0xff}})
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
