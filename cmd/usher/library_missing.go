package main

import (
	"context"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
)

// missingFiles lists the file versions whose contents are not on any reachable node.
type missingFiles struct {
	Files  int        `json:"files"`
	Bytes  int64      `json:"bytes"`
	Items  []api.File `json:"items"`
	Silent []api.Ref  `json:"silent,omitempty"` // replicas that did not respond, and may have the files
}

// missing finds the files that none of a library's replicas has. It ignores --timeout, because checking many files is slow.
func (c *call) missing(library string, opts ...api.Option) (missingFiles, error) {
	l, err := api.All(c.ctx, func(ctx context.Context, page ...api.Option) (api.List[api.File], error) {
		return c.api.MissingFiles(ctx, library, append(page, opts...)...)
	})
	return missingFiles{Items: l.Items, Silent: l.Missing}.counted(), err
}

// counted returns m with Files and Bytes computed from Items.
func (m missingFiles) counted() missingFiles {
	m.Files, m.Bytes = len(m.Items), 0
	for _, f := range m.Items {
		m.Bytes += f.Size
	}
	return m
}

// without returns the paths that are not in m, which some node can therefore still supply.
func (m missingFiles) without(paths []string) []string {
	nowhere := map[string]bool{}
	for _, f := range m.Items {
		nowhere[f.Path] = true
	}
	return slices.DeleteFunc(slices.Clone(paths), func(path string) bool { return nowhere[path] })
}

// missingFiles prints the missing files and how to recover them.
func (o *printer) missingFiles(m missingFiles) {
	if m.Files == 0 {
		return
	}
	o.line("\nNo reachable node has the contents of %s, %s:", plural(m.Files, "file"), bytesText(uint64(m.Bytes)))
	var rows [][]string
	for _, f := range m.Items[:min(m.Files, maxListed)] {
		rows = append(rows, []string{f.Path, bytesText(uint64(f.Size)), formatTime(f.At)})
	}
	o.table([]string{"FILE", "SIZE", "PUBLISHED"}, rows)
	if more := m.Files - maxListed; more > 0 {
		o.line("and %d more; --output json lists them all", more)
	}
	if len(m.Silent) > 0 {
		names := make([]string, len(m.Silent))
		for i, n := range m.Silent {
			names[i] = nodeName(n)
		}
		o.line("start %s, which may have them", strings.Join(names, ", "))
	}
	o.line("restore them from a backup with usher library restore, or delete them with usher file remove")
}
