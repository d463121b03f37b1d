package resume

import (
	"bytes"
	"crypto/sha256"
	_ "embed" // for go:embed
	"fmt"
	"io"
	"net/http"
	"regexp"
	"strconv"
	"strings"
)

// The script is appended to Shiny's own, so that neither the HTML nor an app's Content-Security-Policy has to change.

const maxScript = 16 << 20

var (
	//go:embed resume.js
	script      []byte
	shinyScript = regexp.MustCompile(`/(shiny(-javascript)?-[0-9][0-9a-z.+]*|shared)/shiny(\.min)?\.js$`)
)

// WantsScript reports whether r requests Shiny's script.
func WantsScript(r *http.Request) bool {
	return r.Method == http.MethodGet && shinyScript.MatchString(r.URL.Path)
}

// RequestWhole changes the header of a request for Shiny's script, so that the app sends all of it, uncompressed.
func RequestWhole(h http.Header) {
	for _, name := range []string{"Accept-Encoding", "Range", "If-None-Match", "If-Modified-Since"} {
		h.Del(name)
	}
}

// AppendScript appends resume.js to the app's response. r is the browser's request.
func AppendScript(resp *http.Response, r *http.Request) error {
	h := resp.Header
	fits := resp.ContentLength >= 0 && resp.ContentLength <= maxScript
	if resp.StatusCode != http.StatusOK || !fits || h.Get("Content-Encoding") != "" {
		return nil
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(io.MultiReader(resp.Body, strings.NewReader("\n;"), bytes.NewReader(script)))
	h.Del("Last-Modified")
	h.Del("Accept-Ranges")
	h.Set("Cache-Control", "no-cache") // The URL changes with Shiny's version, but not with usher's.
	h.Set("ETag", fmt.Sprintf(`"%.12x"`, sha256.Sum256(body)))
	if strings.Contains(r.Header.Get("If-None-Match"), h.Get("ETag")) {
		resp.StatusCode, body = http.StatusNotModified, nil
	}
	h.Set("Content-Length", strconv.Itoa(len(body)))
	resp.Body = io.NopCloser(bytes.NewReader(body))
	resp.ContentLength = int64(len(body))
	return err
}
