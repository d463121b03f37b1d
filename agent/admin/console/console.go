// Package console is the web pages on which people see a cluster and change it.
//
//	browser --> page or change --> api.Client --> the admin API's own handlers, in this process, as whoever signed in
//
// A page asks the API for what it shows, and hands it to templates: nodes.go and pages/nodes.html, and so on. A change is
// a form with an address of its own: GET says what would happen, POST does it. All of that works without script. With it
// forms open as dialogs, and pages follow the cluster (live.go).
//
// Browsers that sign in with the company's account leave these pages for /console/sign-in, which package admin serves.
//
// Nothing here knows more than the API tells, or may do more than the caller. Texts that come from the API become text
// and nothing else: html/template escapes them, and the policy below has the browser hold that no script but the one
// file runs, and that none turns text into elements.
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

// root is the address below which all pages are.
const root = "/console/"

// Config is what the pages work with.
type Config struct {
	// API answers the requests of the admin API, those of browsers by their pass.
	API  http.Handler
	Now  func() time.Time // nil: time.Now
	Rand io.Reader        // of the keys under which changes are repeated; nil: crypto/rand

	// ValidateTask finds what is wrong with a task of a file before any of it is changed; nil: the API does when it is.
	ValidateTask func(fsm.Task) error
}

type console struct {
	cfg           Config
	templates     *template.Template
	style, script string // addresses of the two files
	open          openPages
}

// New serves everything below /console/. Other sites' forms must have been refused before: see http.CrossOriginProtection.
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
		mux.HandleFunc("GET "+root+address, c.serveQuestion(ch))
		mux.HandleFunc("POST "+root+address, c.serveChange(ch))
	}
	mux.HandleFunc("GET "+root+"enter", c.serveSignIn)
	mux.HandleFunc("POST "+root+"enter", c.signIn)
	mux.HandleFunc("POST "+root+"sign-out", c.signOut)
	mux.HandleFunc("GET "+root+"link/{code}", c.serveLink)
	mux.HandleFunc("POST "+root+"link/{code}", c.useLink)
	mux.HandleFunc(root, c.serveNothing)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Security-Policy", policy)
		// With no-referrer, browsers send forms with "Origin: null". Over plain HTTP that header is all that shows where a form
		// comes from, and behind a proxy it shows whether the browser uses TLS.
		w.Header().Set("Referrer-Policy", "same-origin")
		mux.ServeHTTP(w, r)
	})
}

// serveFile serves a file that everybody may see, and returns its address. That changes with the file, so browsers keep it.
func serveFile(mux *http.ServeMux, name, contentType string) string {
	text, err := files.ReadFile("pages/" + name)
	if err != nil {
		panic(err) // it was there when this was built
	}
	text = shorten(name, text)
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

var ( // what browsers do not read
	comments    = regexp.MustCompile(`(?s:/\*.*?\*/)|(?m:^\s*//.*$)`)
	indentation = regexp.MustCompile(`\n\s+`)
	aroundSigns = regexp.MustCompile(`\s*([{};,])\s*`)
)

// shorten leaves comments and indentation out of style and script, and most of the other spaces out of style.
func shorten(name string, text []byte) []byte {
	text = indentation.ReplaceAll(comments.ReplaceAll(text, nil), []byte("\n"))
	if path.Ext(name) == ".css" {
		text = bytes.TrimSpace(bytes.ReplaceAll(aroundSigns.ReplaceAll(text, []byte("$1")), []byte(": "), []byte(":")))
	}
	return text
}

// write sends an answer, compressed if the browser takes that and it is worth it.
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
	_, _ = w.Write(body) // the browser may have gone
}

func compress(text []byte, level int) []byte {
	var b bytes.Buffer
	z, _ := gzip.NewWriterLevel(&b, level) // it is one
	_, _ = z.Write(text)                   // a buffer takes everything
	_ = z.Close()
	return b.Bytes()
}
