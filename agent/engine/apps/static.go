package apps

import (
	"context"
	"io"
	"net/http"
	"os"
	"path"
	"path/filepath"
	"strings"

	"github.com/ushercluster/usher/agent/engine/static"
)

// Apps of the kind static have processes like others, so that versions, reloads and the lists work alike. These processes run no
// program and have no port. The engine serves the version's own copy.

// runStatic is the life of a static app's process.
func (s *Server) runStatic(ctx context.Context, p *process) error {
	files, err := listFiles(p.version.publicDir())
	if err != nil {
		return err
	}
	public := map[string]bool{}
	for _, f := range files {
		public[f.path] = !strings.EqualFold(path.Base(f.path), settingsFile)
	}
	s.update(func() {
		if p.public = public; p.ended == nil {
			p.app.started(p)
		}
	})
	<-ctx.Done()
	return context.Cause(ctx)
}

// serveStatic responds with a file.
func serveStatic(w http.ResponseWriter, v *visit) {
	p := v.process
	site := static.Site{
		Prefix: v.prefix, Start: path.Clean(filepath.ToSlash(p.version.File)),
		Has: func(name string) bool { return p.public[name] },
		Open: func(name string) (io.ReadSeekCloser, static.Version, error) {
			f, err := os.OpenInRoot(p.version.publicDir(), name)
			return f, static.Version{Tag: p.version.id}, err // The time of a version goes back in a rollback.
		},
	}

	err := site.Serve(w, v.Request, v.rest)
	if err != nil {
		p.app.log.add("usher: a request failed: " + oneLine(err.Error(), maxLine))
		writePage(w, v, err)
	}
}
