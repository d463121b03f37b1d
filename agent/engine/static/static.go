// Package static serves a fixed set of files over HTTP.
package static

import (
	"io"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"
)

const (
	// IndexFile is the file that stands for its folder.
	IndexFile = "index.html"
	// NotFoundFile is the page at the top of a library's served folder that stands for all missing files.
	NotFoundFile = "404.html"
)

// Site is a set of files. Names are relative, and have slashes.
type Site struct {
	Prefix   string // the escaped path at which the client finds the site, without a final slash
	Start    string // the name of the file at that path
	NotFound string // the name of the file that is sent with status 404 if the site has it, or ""

	// Has reports whether a name is exactly that of a file. A file system must not decide this, because it may accept other spellings of a
	// private file's name.
	Has func(name string) bool
	// Open opens a file of the site.
	Open func(name string) (io.ReadSeekCloser, Version, error)
}

// Version identifies the content of a file.
type Version struct {
	Tag       string    // changes with the content
	Published time.Time // must not go back in a rollback; zero if there is no such time
}

// IsHidden reports whether the name of a file, or of a folder above it, begins with a dot. The folder .well-known is meant for the
// public (RFC 8615), so it hides nothing.
func IsHidden(name string) bool {
	for part := range strings.SplitSeq(name, "/") {
		if strings.HasPrefix(part, ".") && part != ".well-known" {
			return true
		}
	}
	return false
}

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
		s.sendNotFound(w, r)
	case s.Has(name):
		return s.send(w, r, name)
	case s.Has(name + "/" + IndexFile): // The page's relative links need the trailing slash.
		h.Set("Location", strings.TrimSuffix(s.Prefix+path+"/?"+r.URL.RawQuery, "?"))
		w.WriteHeader(http.StatusTemporaryRedirect)
	default:
		s.sendNotFound(w, r)
	}
	return nil
}

func (s *Site) send(w http.ResponseWriter, r *http.Request, name string) error {
	f, version, err := s.Open(name)
	if err != nil {
		return err
	}
	defer f.Close()

	// ServeContent would refuse a range of an unknown unit, which a server must ignore (RFC 9110 14.2).
	if !strings.HasPrefix(r.Header.Get("Range"), "bytes=") {
		r.Header.Del("Range")
	}

	describe(w.Header(), name, f)
	w.Header().Set("Etag", `"`+version.Tag+`"`)
	http.ServeContent(w, r, name, version.Published, f)
	return nil
}

// sendNotFound responds with 404. Conditions and ranges do not apply, because they are about the missing file.
func (s *Site) sendNotFound(w http.ResponseWriter, r *http.Request) {
	if s.NotFound == "" || !s.Has(s.NotFound) {
		http.NotFound(w, r)
		return
	}

	// The requested file is missing even if the page is unavailable.
	f, _, err := s.Open(s.NotFound)
	if err != nil {
		http.NotFound(w, r)
		return
	}
	defer f.Close()

	describe(w.Header(), s.NotFound, f)
	size, err := f.Seek(0, io.SeekEnd)
	if err == nil {
		w.Header().Set("Content-Length", strconv.FormatInt(size, 10))
	}

	w.WriteHeader(http.StatusNotFound)
	if r.Method != http.MethodHead {
		_, _ = f.Seek(0, io.SeekStart)
		_, _ = io.Copy(w, f) // The status has been sent, so a failure can only end the response.
	}
}

// describe sets the headers that every file gets. It reads from f, so the caller must seek afterward.
func describe(h http.Header, name string, f io.Reader) {
	var start [startSize]byte
	n, _ := io.ReadFull(f, start[:]) // Most files are shorter, and sending the file meets any other error again.

	h.Set("Content-Type", contentType(name, start[:n]))
	h.Set("Cache-Control", "private, no-cache")
	h.Set("X-Content-Type-Options", "nosniff")
}
