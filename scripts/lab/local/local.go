//go:build linux

// Package local tests whole clusters on loopback, with one scenario per file. The scenarios do not need root.
package local

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"slices"

	"github.com/ushercluster/usher/scripts/kit/cluster"
)

// onCluster starts a cluster with the given engine URLs, or with built-in engines, calls f, and stops the cluster.
func onCluster(ctx context.Context, binary string, nodes int, engines []string, f func(c *cluster.Cluster) error) (err error) {
	dir, err := os.MkdirTemp("", "usher-lab-local-")
	if err != nil {
		return fmt.Errorf("make a directory: %w", err)
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	cfg := cluster.Config{Binary: binary, Dir: dir, Nodes: nodes, Engines: engines}
	if engines == nil {
		cfg.Engines, cfg.Flags = slices.Repeat([]string{"builtin"}, nodes), []string{"--documents", dir}
	}
	c, err := cluster.Open(ctx, cfg)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.Close()) }()
	return f(c)
}

func get(ctx context.Context, client *http.Client, url string) error {
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, url, http.NoBody)
	if err != nil {
		return err
	}
	resp, err := client.Do(r)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	return expectOK(resp)
}

// expectOK reads a response, and returns an error unless it is complete and has the status 200.
func expectOK(resp *http.Response) error {
	if text, err := io.ReadAll(io.LimitReader(resp.Body, 64<<10)); err != nil || resp.StatusCode != http.StatusOK {
		return fmt.Errorf("%s, %w: %.200s", resp.Status, err, text)
	}
	return nil
}
