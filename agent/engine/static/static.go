// Package static serves a fixed set of files over HTTP.
package static

import (
	"net/http"
	"net/url"
	"os"
	"strings"
	"time"
)

// IndexFile is the file that stands for its folder.
const IndexFile = "index.html"

// Site is a set of files. Names are relative, and have slashes.
type Site struct {
	Prefix string // the escaped path at which the client finds the site, without a final slash
	Start  string // the name of the file at that path

	// Has reports whether a name is exactly that of a file. A file system must not decide this, because it may accept other spellings of a
	// private file's name.
	Has func(name string) bool
	// Open opens a file of the site. version changes with its content.
	Open func(name string) (f *os.File, version string, err error)
}

// IsHidden reports whether the name of a file, or of a folder above it, begins with a dot.
func IsHidden(name string) bool { return strings.HasPrefix(name, ".") || strings.Contains(name, "/.") }

// Serve responds with the file at a valid, escaped path that begins with a slash. It lists no folder, and serves no hidden file. If it
// returns the error of Open, it has written nothing.
func (s *Site) Serve(w http.ResponseWriter, r *http.Request, path string) error {
	name, _ := url.PathUnescape(path[1:]) // The path is valid.
	if name == "" {
		name = s.Start
	} else if strings.HasSuffix(name, "/") {
		name += IndexFile
	}

	h := w.Header()
	switch {
	case r.Method != http.MethodGet && r.Method != http.MethodHead:
		h.Set("Allow", "GET, HEAD")
		http.Error(w, "This address only has files to download.", http.StatusMethodNotAllowed)
	case IsHidden(name):
		http.NotFound(w, r)
	case s.Has(name):
		return s.send(w, r, name)
	case s.Has(name + "/" + IndexFile): // The page's relative links need the trailing slash.
		h.Set("Location", strings.TrimSuffix(s.Prefix+path+"/?"+r.URL.RawQuery, "?"))
		w.WriteHeader(http.StatusTemporaryRedirect)
	default:
		http.NotFound(w, r)
	}
	return nil
}

func (s *Site) send(w http.ResponseWriter, r *http.Request, name string) error {
	f, version, err := s.Open(name)
	if err != nil {
		return err
	}
	defer f.Close()

	// The version identifies the content, because a file's time goes back in a rollback.
	h := w.Header()
	h.Set("Etag", `"`+version+`"`)
	h.Set("Cache-Control", "private, no-cache")
	h.Set("X-Content-Type-Options", "nosniff")
	http.ServeContent(w, r, name, time.Time{}, f)
	return nil
}
