// Package logarchive keeps the logs of all nodes in a library, so that they outlive a node's disk.
//
//	agent's log ── every 2 s ──────┐
//	task output ────┐              ├──► spool ── every minute ──► NODE/KIND/HOUR-ID.jsonl.gz ──► admin API of any node
//	access records ─┼ every minute ┘
//	engine logs ────┘
//
// Each file has one writer, which appends a gzip member of JSON lines with each publication. The spool is on the local disk, so lines
// wait there while the cluster has no quorum. The central node deletes old files.
package logarchive

import (
	"bytes"
	"cmp"
	"compress/gzip"
	"context"
	"fmt"
	"io"
	"os"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
)

// Kind is a kind of log, and the name of its folder.
type Kind string

// The kinds of logs.
const (
	Agent  Kind = "agent"
	Tasks  Kind = "tasks"
	Access Kind = "access"
	Engine Kind = "engine"
)

const (
	hourFormat = "2006-01-02T15"
	ending     = ".jsonl.gz"
	maxFile    = 32 << 20 // uncompressed bytes in one file
	maxFiles   = fsm.MaxFiles / 5
	// MaxScan is the number of uncompressed bytes after which a search should open no further files.
	MaxScan = 32 << 20
)

func folderOf(node string, kind Kind) string {
	if fsm.CheckPath(node) != nil { // Windows reserves names such as aux.
		node = "_" + node + "_"
	}
	return node + "/" + string(kind) + "/"
}

// pathOf returns the library path of one hour of a node's log. The path includes the node's ID, because a node that replaces another
// takes over its name.
func pathOf(node api.Ref, kind Kind, hour string) string {
	return folderOf(node.Name, kind) + hour + "-" + node.ID.Short() + ending
}

// File is one hour of one log.
type File struct {
	fsm.Version
	Path    string
	Hour    time.Time
	library uint64
}

// List returns a node's files of one kind, oldest first. If node has no ID, it includes earlier nodes of the same name.
func List(v fsm.View, node api.Ref, kind Kind) (out []File) {
	for _, f := range filesBelow(v, folderOf(node.Name, kind)) {
		if node.ID == "" || strings.HasSuffix(f.Path, "-"+node.ID.Short()+ending) {
			out = append(out, f)
		}
	}
	slices.SortFunc(out, func(a, b File) int { return cmp.Or(a.Hour.Compare(b.Hour), cmp.Compare(a.Revision, b.Revision)) })
	return out
}

// filesBelow returns the archived files whose paths start with prefix. It skips names that do not begin with an hour.
func filesBelow(v fsm.View, prefix string) (out []File) {
	l := v.ArchivedLogs()
	if l == nil {
		return nil
	}
	for row := range v.FilesBelow(l.ID(), prefix, "") {
		name := path.Base(row.Path)
		hour, err := time.Parse(hourFormat, name[:min(len(name), len(hourFormat))])
		if version, ok := row.Present(); ok && err == nil {
			out = append(out, File{version, row.Path, hour, l.ID()})
		}
	}
	return out
}

// Opener opens the content of library files. library.Libraries implements it.
type Opener interface {
	Open(ctx context.Context, library uint64, id fsm.Content, size int64) (*os.File, error)
}

// Read returns the file's lines.
func (f File) Read(ctx context.Context, from Opener) ([]byte, error) {
	_, text, err := f.read(ctx, from)
	return text, err
}

func (f File) read(ctx context.Context, from Opener) (packed, text []byte, err error) {
	defer func() {
		if err = cmp.Or(err, ctx.Err()); err != nil {
			err = fmt.Errorf("read %s/%s: %w", fsm.LogLibrary, f.Path, err)
		}
	}()
	file, err := from.Open(ctx, f.library, f.Content, f.Size)
	if err != nil {
		return nil, nil, err
	}
	defer file.Close()
	if packed, err = io.ReadAll(io.LimitReader(file, maxFile)); err != nil {
		return nil, nil, err
	}
	r, err := gzip.NewReader(bytes.NewReader(packed))
	if err != nil {
		return nil, nil, err
	}
	text, err = io.ReadAll(io.LimitReader(r, maxFile))
	return packed, text, err
}

// expired returns the deletions that bring files within the limits. It goes by the cluster's time of their last publication, so a
// node with a wrong clock neither loses its logs nor keeps them forever.
func expired(files []File, before fsm.Stamp, size int64) (out []fsm.FileChange) {
	slices.SortStableFunc(files, func(a, b File) int { return cmp.Compare(b.At, a.At) })
	for i, f := range files {
		if size -= f.Size; size < 0 || i >= maxFiles || f.At < before {
			out = append(out, fsm.FileChange{Path: f.Path, Deleted: true})
		}
	}
	return out[max(0, len(out)-fsm.MaxPublished):] // If they do not fit into one publication, the oldest go first.
}
