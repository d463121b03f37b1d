//go:build unix

package load

import (
	"encoding/json"
	"errors"
	"io"
	"io/fs"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/library/content"
)

// fakeFile is the present version of a file.
type fakeFile struct {
	api.File
	text string // for a deleted file, its last content
}

func (n *fakeNode) libraryRoutes(mux *http.ServeMux) {
	const at = "/v1/libraries/" + Library
	carriers := func(w http.ResponseWriter, _ *http.Request) {
		var l api.Library
		for _, n := range n.c.nodes {
			l.Carriers = append(l.Carriers, api.Carrier{Folder: n.folder, Complete: true})
		}
		n.answer(w, 200, l)
	}
	mux.HandleFunc("PUT "+at, carriers)
	mux.HandleFunc("GET "+at, carriers)
	mux.HandleFunc("GET "+at+"/files", func(w http.ResponseWriter, _ *http.Request) {
		var l api.List[api.File]
		for _, f := range n.c.files {
			l.Items = append(l.Items, f.File)
		}
		n.answer(w, 200, l)
	})
	mux.HandleFunc("GET "+at+"/content/{path...}", func(w http.ResponseWriter, r *http.Request) {
		f := n.c.files[r.PathValue("path")]
		if f.Revision == 0 || f.Deleted {
			n.refuse(w, 404, api.CodeNotFound)
			return
		}
		w.Header().Set("ETag", `"`+strconv.FormatUint(f.Revision, 10)+`"`)
		_, _ = io.WriteString(w, f.text)
	})
	mux.HandleFunc("PUT "+at+"/content/{path...}", func(w http.ResponseWriter, r *http.Request) {
		n.publish(w, api.FileChange{Path: r.PathValue("path"), Content: n.c.upload(r.Body)})
	})
	mux.HandleFunc("DELETE "+at+"/content/{path...}", func(w http.ResponseWriter, r *http.Request) {
		n.publish(w, api.FileChange{Path: r.PathValue("path"), Delete: true})
	})
	mux.HandleFunc("POST "+at+"/uploads", func(w http.ResponseWriter, r *http.Request) {
		n.answer(w, 200, api.Upload{Content: n.c.upload(r.Body)})
	})
	mux.HandleFunc("POST "+at+"/changes", func(w http.ResponseWriter, r *http.Request) {
		var in api.FileChanges
		if err := json.NewDecoder(r.Body).Decode(&in); err != nil {
			n.refuse(w, 400, api.CodeInvalid)
			return
		}
		n.publish(w, in.Changes...)
	})
}

func (c *fakeCluster) upload(body io.Reader) string {
	text, _ := io.ReadAll(body)
	id, _, _ := content.Sum(strings.NewReader(string(text)))
	c.uploads[id.String()] = string(text)
	return id.String()
}

func (n *fakeNode) publish(w http.ResponseWriter, changes ...api.FileChange) {
	n.c.revision++
	for _, change := range changes {
		if f := n.c.files[change.Path]; change.Delete && (f.Deleted || f.Revision == 0) {
			n.refuse(w, 404, api.CodeNotFound)
			return
		}
	}
	n.c.change(changes)
	n.answer(w, 200, api.Published{Files: len(changes), At: n.c.revision})
}

// change applies a publication to the state and to all nodes' folders, with any seeded bugs.
func (c *fakeCluster) change(changes []api.FileChange) {
	before := maps.Clone(c.files)
	for _, change := range changes {
		file := api.File{Path: change.Path, Revision: c.revision, Deleted: change.Delete, Content: change.Content}
		f := fakeFile{file, c.uploads[change.Content]}
		if f.Deleted {
			f.text = before[f.Path].text
		}
		c.files[f.Path] = f
	}
	if c.halves && len(changes) > 1 {
		c.files[changes[0].Path] = before[changes[0].Path]
	}
	if c.lose && c.revision%3 == 0 {
		c.files = before
	}
	for _, o := range c.nodes {
		for _, f := range before {
			if f.Deleted && c.restore {
				f.Deleted = false
				if err := o.show(f); err != nil {
					panic(err)
				}
			}
		}
		for _, change := range changes {
			if err := o.show(c.files[change.Path]); err != nil {
				panic(err)
			}
		}
	}
}

// write publishes the files that the writer task's run with this fencing token would write.
func (c *fakeCluster) write(fence uint64) {
	var changes []api.FileChange
	for _, path := range written() {
		is := text(path, runValue(strconv.FormatUint(fence, 10)))
		changes = append(changes, api.FileChange{Path: path, Content: c.upload(strings.NewReader(is))})
	}
	c.change(changes)
}

// show writes a file to the node's folder, or removes it if it is deleted.
func (n *fakeNode) show(f fakeFile) error {
	name := filepath.Join(n.folder, f.Path)
	switch {
	case f.Path == "":
		return nil
	case f.Deleted:
		if err := os.Remove(name); !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		return nil
	}
	if err := os.MkdirAll(filepath.Dir(name), 0o700); err != nil {
		return err
	}
	if n.c.tear {
		return os.WriteFile(name, []byte(f.text[:len(f.text)/2]), 0o600)
	}
	temp := filepath.Join(n.folder, ".usher", "new")
	return errors.Join(os.MkdirAll(filepath.Dir(temp), 0o700), os.WriteFile(temp, []byte(f.text), 0o600), os.Rename(temp, name))
}
