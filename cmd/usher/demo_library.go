package main

import (
	"context"
	"errors"
	"fmt"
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
	demoSaved   = "cities" // the document that a printed command saves
	demoQuota   = 1 << 30  // bytes; keeps the demo from filling the user's disk
)

// fillLibrary creates the library and uploads generated documents to it.
func (d *demo) fillLibrary(ctx context.Context, c *api.Client) (err error) {
	copies := min(2, len(d.nodes))
	if _, err := c.PutLibrary(ctx, demoLibrary, api.LibrarySpec{Mode: fsm.ModeFolder, Copies: &copies, Quota: demoQuota}); err != nil {
		return fmt.Errorf("create library %s: %w", demoLibrary, err)
	}
	err = d.waitUntil(ctx, "creating a documents folder on each node", func(ctx context.Context) bool {
		l, err := c.Library(ctx, demoLibrary)
		return err == nil && len(l.Carriers) >= len(d.nodes) && !slices.ContainsFunc(l.Carriers, func(n api.Carrier) bool { return n.Folder == "" })
	})
	if err != nil {
		return err
	}
	d.progress.show("writing documents")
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
