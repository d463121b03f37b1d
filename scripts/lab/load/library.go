//go:build unix

package load

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/library/content"
	"github.com/ushercluster/usher/scripts/lab/history"
)

// Library is the name of the library that the load uses.
const Library = "lab"

const (
	deleteShare = 4        // about every n-th publication deletes
	mostBytes   = 16 << 10 // approximate maximum size of a file
)

// sets returns the library's files, grouped into sets whose files always change together.
func sets() [][]string {
	return [][]string{{"one"}, {"two"}, {"in/a/folder/three"}, {"set/1", "set/2", "set/3"}}
}

// text returns a file's content: a first line with the path and value, and a body derived from that line.
func text(path, value string) string {
	head := "lab " + path + " " + value
	r := rand.NewChaCha8(sha256.Sum256([]byte(head)))
	body := make([]byte, r.Uint64()%(mostBytes/2))
	_, _ = r.Read(body) // it never fails
	return head + "\n" + hex.EncodeToString(body) + "\n"
}

// valueOf returns the value encoded in a file's content. For damaged content, it returns a description that matches no publication.
func valueOf(path, is string) string {
	head, _, _ := strings.Cut(is, "\n")
	value := head[strings.LastIndexByte(head, ' ')+1:]
	if text(path, value) == is {
		return value
	}
	return fmt.Sprintf("not whole: %d bytes that begin with %.60q", len(is), is)
}

// makeLibrary creates the library and waits until every node has a replica.
func (l *Load) makeLibrary(ctx context.Context) error {
	if l.cfg.Publishers == 0 {
		return nil
	}
	err := l.anywhere(ctx, "make library "+Library, func(ctx context.Context, c *api.Client) error {
		_, err := c.PutLibrary(ctx, Library, api.LibrarySpec{})
		return err
	})
	if err != nil {
		return err
	}
	return l.anywhere(ctx, "wait for the folders of library "+Library, func(ctx context.Context, c *api.Client) error {
		row, err := c.Library(ctx, Library)
		if err != nil {
			return err
		}
		ready := 0
		for _, is := range row.Carriers {
			if is.Folder != "" && is.Complete {
				ready++
			}
		}
		if ready != len(l.cfg.Nodes) {
			return fmt.Errorf("%d of %d are ready", ready, len(l.cfg.Nodes))
		}
		return nil
	})
}

// startFiles starts the clients that publish files, read them through the API, and watch each node's folder.
func (l *Load) startFiles() {
	id := 2000
	run := func(n int, f func(*apiClient)) {
		for range n {
			a := l.newAPIClient(id)
			id++
			l.wg.Go(func() {
				defer a.close()
				f(a)
			})
		}
	}
	run(l.cfg.Publishers, (*apiClient).keepPublishing)
	run(l.cfg.FileReaders, (*apiClient).keepReadingFiles)
	if l.cfg.Publishers > 0 {
		for i, n := range l.cfg.Nodes {
			l.wg.Go(func() { l.watchFolder(3000+i, n) })
		}
	}
}

func (a *apiClient) keepPublishing() {
	all := sets()
	for a.l.sleep(a.rng, a.l.pace.Publish) {
		set, node := all[a.rng.IntN(len(all))], a.route.next(a.l.cfg.Rec.Now())
		op := history.Op{Kind: history.Put, Key: strings.Join(set, " "), Value: strconv.FormatInt(a.l.seq.Add(1), 10)}
		if a.rng.IntN(deleteShare) == 0 {
			op.Kind, op.Value = history.Delete, ""
		}
		got := a.publish(&op, set, node)
		var p api.Published
		if op.Outcome == history.OK {
			if err := json.Unmarshal(got.body, &p); err != nil || p.At == 0 {
				op.Outcome, op.Detail = history.Unknown, "the answer is no publication"
			}
			op.Revision = p.At
		}
		a.l.record(op)
		if !a.again(op.Outcome == history.OK || got.status == http.StatusNotFound) { // 404 means that there was nothing to delete
			return
		}
	}
}

// publish makes one attempt to publish a set of files. A single file uses the simpler content endpoint.
func (a *apiClient) publish(op *history.Op, set []string, node int) answer {
	const at = "/v1/libraries/" + Library
	switch {
	case len(set) == 1 && op.Kind == history.Put:
		return a.ask(op, node, http.MethodPut, at+"/content/"+set[0], text(set[0], op.Value))
	case len(set) == 1:
		return a.ask(op, node, http.MethodDelete, at+"/content/"+set[0], "")
	}
	var changes api.FileChanges
	for _, path := range set {
		change := api.FileChange{Path: path, Delete: op.Kind == history.Delete}
		if !change.Delete {
			sent := *op
			got := a.ask(&sent, node, http.MethodPost, at+"/uploads", text(path, op.Value))
			var up api.Upload
			if sent.Outcome != history.OK || json.Unmarshal(got.body, &up) != nil {
				*op = sent
				op.Outcome, op.Detail = history.Refused, "its bytes were not taken: "+sent.Detail // so nothing was published
				return got
			}
			change.Content = up.Content
		}
		changes.Changes = append(changes.Changes, change)
	}
	body, _ := json.Marshal(changes) // cannot fail for strings and numbers
	return a.ask(op, node, http.MethodPost, at+"/changes", string(body))
}

// keepReadingFiles reads files from random nodes, including ones that have just failed.
func (a *apiClient) keepReadingFiles() {
	all := slices.Concat(sets()...)
	if a.l.cfg.Program != "" {
		all = append(all, written()...)
	}
	for a.l.sleep(a.rng, a.l.pace.Setting) {
		op := history.Op{Kind: history.FileRead, Key: all[a.rng.IntN(len(all))]}
		got := a.ask(&op, a.rng.IntN(len(a.l.cfg.Nodes)), http.MethodGet, "/v1/libraries/"+Library+"/content/"+op.Key, "")
		switch {
		case op.Outcome == history.OK:
			op.Value = valueOf(op.Key, string(got.body))
			op.Revision, _ = strconv.ParseUint(strings.Trim(got.header.Get("ETag"), `"`), 10, 64)
		case got.status == http.StatusNotFound:
			op.Outcome, op.Detail = history.OK, ""
		}
		a.l.record(op)
		if op.Outcome != history.OK && !a.l.sleep(a.rng, backoffMin) {
			return
		}
	}
}

// watchFolder repeatedly reads the files in a node's folder, as an engine would, and records each change.
func (l *Load) watchFolder(id int, n Node) {
	rng, all := l.rng(id), slices.Concat(sets()...)
	last, validated := map[string]string{}, map[string]string{} // each path's latest value and content
	for l.sleep(rng, l.pace.Folder) {
		for _, path := range all {
			op := history.Op{Client: id, Kind: history.FolderRead, Node: n.Name, Key: path, Begin: l.cfg.Rec.Now(), Outcome: history.OK}
			is, err := n.readFile(path)
			op.End = l.cfg.Rec.Now()
			switch {
			case err == nil && is != "" && is == validated[path]:
				continue
			case err == nil:
				op.Value = valueOf(path, is)
			case !isMissing(err): // an injected disk fault, which says nothing about the file
				continue
			}
			validated[path] = is
			if was, known := last[path]; !known || was != op.Value {
				l.record(op)
				last[path] = op.Value
			}
		}
	}
}

func isMissing(err error) bool {
	return errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR)
}

func (n *Node) readFile(path string) (string, error) {
	if n.Disk != nil {
		n.Disk.Lock()
		defer n.Disk.Unlock()
	}
	b, err := os.ReadFile(filepath.Join(n.Folder, path))
	return string(b), err
}

// readFolder returns the content of each file in a node's folder by path, except for the .usher directory.
func (n *Node) readFolder() (map[string]string, error) {
	var paths []string
	err := filepath.WalkDir(n.Folder, func(name string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.Name() == ".usher":
			return fs.SkipDir
		case !d.IsDir():
			path, err := filepath.Rel(n.Folder, name)
			paths = append(paths, path)
			return err
		}
		return nil
	})
	out := map[string]string{}
	for _, path := range paths {
		is, e := n.readFile(path)
		out[path], err = is, errors.Join(err, e)
	}
	return out, err
}

// filesOf returns the files in a node's folder. inPlace reports whether they match the node's state.
func (l *Load) filesOf(ctx context.Context, c *api.Client, n Node) (out map[string]history.Setting, inPlace bool, err error) {
	if l.cfg.Publishers == 0 {
		return nil, true, nil
	}
	list, err := c.Files(ctx, Library, api.Stale(), api.WithDeleted(), api.Page(1000, ""))
	if err != nil {
		return nil, false, err
	}
	there, err := n.readFolder()
	if err != nil {
		return nil, false, fmt.Errorf("read the folder of %s: %w", n.Name, err)
	}
	out, inPlace = map[string]history.Setting{}, true
	for path, is := range there {
		out[path] = history.Setting{Value: valueOf(path, is)}
	}
	for _, row := range list.Items {
		is, ok := there[row.Path]
		id, _, _ := content.Sum(strings.NewReader(is)) // reading a string cannot fail
		inPlace = inPlace && ok != row.Deleted && (!ok || id.String() == row.Content)
		out[row.Path] = history.Setting{Value: out[row.Path].Value, Revision: row.Revision}
	}
	return out, inPlace && len(out) == len(list.Items), nil
}
