// Package console implements the web interface for monitoring and managing a cluster.
//
//	browser --> page or change --> api.Client --> the admin API's handlers, in this process, as the signed-in user
//
// A page fetches its data from the API and passes it to templates; for example, nodes.go goes with pages/nodes.html. A change is a
// form with its own URL: GET explains what will happen, and POST applies it. Everything works without JavaScript. With JavaScript,
// forms open as dialogs and pages update live (see live.go).
//
// Single sign-on starts at /console/sign-in, which package admin serves.
//
// The console knows only what the API returns and has only the caller's permissions. Strings from the API are never interpreted as
// markup: html/template escapes them, and the Content-Security-Policy allows only the console's script file and forbids scripts
// from turning strings into elements.
package console

import (
	"bytes"
	"compress/gzip"
	"crypto/rand"
	"crypto/sha256"
	"embed"
	"encoding/hex"
	"html/template"
	"io"
	"net/http"
	"path"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/ushercluster/usher/fsm"
)

//go:embed pages
var files embed.FS

const policy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'; " +
	"require-trusted-types-for 'script'; trusted-types 'none'"

// root is the path prefix of all pages.
const root = "/console/"

// Config holds the console's dependencies.
type Config struct {
	// API serves the admin API. It authenticates browsers by their sign-in cookie.
	API  http.Handler
	Now  func() time.Time // nil means time.Now
	Rand io.Reader        // source of idempotency keys; nil means crypto/rand

	// ValidateTask checks each task of an imported file before any task is changed. If it is nil, errors appear only when the API
	// saves the task.
	ValidateTask func(fsm.Task) error
}

type console struct {
	cfg           Config
	templates     *template.Template
	style, script string // URLs of the style sheet and the script
	open          openPages
	parsing       sync.Mutex // held while a task file is parsed, so that uploads do not add up in memory
}

// New returns the handler for all paths under /console/. The caller must reject cross-site form submissions first; see
// http.CrossOriginProtection.
func New(cfg Config) http.Handler {
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	if cfg.Rand == nil {
		cfg.Rand = rand.Reader
	}
	if cfg.ValidateTask == nil {
		cfg.ValidateTask = func(fsm.Task) error { return nil }
	}
	c := &console{cfg: cfg, templates: parseTemplates()}
	mux := http.NewServeMux()
	c.style = serveFile(mux, "console.css", "text/css; charset=utf-8")
	c.script = serveFile(mux, "console.js", "text/javascript; charset=utf-8")
	serveFile(mux, "icon.svg", "image/svg+xml")
	for address, p := range pages() {
		mux.HandleFunc("GET "+root+address, c.servePage(p))
	}
	for address, ch := range changes() {
		mux.HandleFunc("GET "+root+address, c.serveDialog(ch))
		mux.HandleFunc("POST "+root+address, c.serveChange(ch, importRoles()[address]))
	}
	mux.HandleFunc("GET "+root+"enter", c.serveSignIn)
	mux.HandleFunc("POST "+root+"enter", c.signIn)
	mux.HandleFunc("POST "+root+"sign-out", c.signOut)
	mux.HandleFunc("GET "+root+"link/{code}", c.serveLink)
	mux.HandleFunc("POST "+root+"link/{code}", c.useLink)
	mux.HandleFunc(root, c.serveNotFound)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Security-Policy", policy)
		// With no-referrer, browsers send forms with "Origin: null". Over plain HTTP that header is all that shows where a form
		// comes from, and behind a proxy it shows whether the browser uses TLS.
		w.Header().Set("Referrer-Policy", "same-origin")
		mux.ServeHTTP(w, r)
	})
}

// serveFile registers a public static file and returns its URL. The URL includes a hash of the content, so browsers can cache it.
func serveFile(mux *http.ServeMux, name, contentType string) string {
	text, err := files.ReadFile("pages/" + name)
	if err != nil {
		panic(err) // the file is embedded at build time
	}
	text = minify(name, text)
	sum := sha256.Sum256(text)
	version := hex.EncodeToString(sum[:4])
	small := sync.OnceValue(func() []byte { return compress(text, gzip.BestCompression) })
	mux.HandleFunc("GET "+root+name, func(w http.ResponseWriter, r *http.Request) {
		if r.URL.RawQuery == version {
			w.Header().Set("Cache-Control", "private, max-age=31536000, immutable")
		}
		send(w, r, http.StatusOK, contentType, text, small)
	})
	return root + name + "?" + version
}

var ( // text that minification removes
	comments    = regexp.MustCompile(`(?s:/\*.*?\*/)|(?m:^\s*//.*$)`)
	indentation = regexp.MustCompile(`\n\s+`)
	aroundSigns = regexp.MustCompile(`\s*([{};,])\s*`)
)

// minify strips comments and indentation from a style sheet or script. It also strips most other whitespace from a style sheet.
func minify(name string, text []byte) []byte {
	text = indentation.ReplaceAll(comments.ReplaceAll(text, nil), []byte("\n"))
	if path.Ext(name) == ".css" {
		text = bytes.TrimSpace(bytes.ReplaceAll(aroundSigns.ReplaceAll(text, []byte("$1")), []byte(": "), []byte(":")))
	}
	return text
}

// write sends a response. It compresses the body if the browser accepts gzip and the body is large enough.
func write(w http.ResponseWriter, r *http.Request, status int, contentType string, body []byte) {
	send(w, r, status, contentType, body, func() []byte { return compress(body, gzip.BestSpeed) })
}

func send(w http.ResponseWriter, r *http.Request, status int, contentType string, body []byte, small func() []byte) {
	h := w.Header()
	h.Set("Content-Type", contentType)
	h.Set("Vary", "Accept-Encoding")
	if len(body) > 1024 && strings.Contains(r.Header.Get("Accept-Encoding"), "gzip") {
		h.Set("Content-Encoding", "gzip")
		body = small()
	}
	h.Set("Content-Length", strconv.Itoa(len(body)))
	w.WriteHeader(status)
	_, _ = w.Write(body) // A write fails only if the browser has disconnected, so the error is ignored.
}

func compress(text []byte, level int) []byte {
	var b bytes.Buffer
	z, _ := gzip.NewWriterLevel(&b, level) // the level is valid
	_, _ = z.Write(text)                   // writing to a buffer cannot fail
	_ = z.Close()
	return b.Bytes()
}
