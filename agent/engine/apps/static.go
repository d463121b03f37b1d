package apps

import (
	"context"
	"net/http"
	"net/url"
	"os"
	"path"
	"path/filepath"
	"strings"
	"time"
)

// Apps of the kind static have processes like others, so that versions, reloads and the lists work alike. These processes run no
// program and have no port. The engine serves the version's own copy.

// runStatic is the life of a static app's process.
func (s *Server) runStatic(ctx context.Context, p *process) error {
	files, err := listFiles(p.version.publicDir())
	if err != nil {
		return err
	}
	// Requests must match this list exactly, because a file system may accept other spellings of a private file's name.
	public := map[string]bool{}
	for _, f := range files {
		public[f.path] = !strings.Contains("/"+f.path, "/.") && !strings.EqualFold(path.Base(f.path), settingsFile)
	}
	s.update(func() {
		if p.public = public; p.ended == nil {
			p.app.started(p)
		}
	})
	<-ctx.Done()
	return context.Cause(ctx)
}

// serveStatic responds with a file. It lists no directories.
func serveStatic(w http.ResponseWriter, v *visit) {
	p, h := v.process, w.Header()
	name, _ := url.PathUnescape(v.rest[1:]) // EscapedPath is valid
	if name == "" {
		name = path.Clean(filepath.ToSlash(p.version.File))
	} else if strings.HasSuffix(name, "/") {
		name += "index.html"
	}
	switch {
	case v.Method != http.MethodGet && v.Method != http.MethodHead:
		h.Set("Allow", "GET, HEAD")
		http.Error(w, "This app only has files to download.", http.StatusMethodNotAllowed)
	case p.public[name+"/index.html"]: // The page's relative links need the trailing slash.
		h.Set("Location", strings.TrimSuffix(v.prefix+v.rest+"/?"+v.URL.RawQuery, "?"))
		w.WriteHeader(http.StatusTemporaryRedirect)
	case !p.public[name]:
		http.NotFound(w, v.Request)
	default:
		f, err := os.OpenInRoot(p.version.publicDir(), name)
		if err != nil {
			p.app.log.add("usher: a request failed: " + oneLine(err.Error(), maxLine))
			writePage(w, v, err)
			return
		}
		defer f.Close()
		// The version identifies the content, because a file's time goes back in a rollback.
		h.Set("Etag", `"`+p.version.id+`"`)
		h.Set("Cache-Control", "private, no-cache")
		h.Set("X-Content-Type-Options", "nosniff")
		http.ServeContent(w, v.Request, name, time.Time{}, f)
	}
}
