//go:build unix

package main

import (
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"time"

	"github.com/coder/websocket"
)

const size = 20 << 20 // bytes in the upload and in the download

// data returns the incompressible payload for uploads and downloads.
func data() []byte {
	b := make([]byte, size)
	_, _ = rand.NewChaCha8([32]byte{1}).Read(b)
	return b
}

// engine is a test application. Every response includes its name, and the scheme and host that it was told the user requested.
type engine struct {
	name  string
	data  []byte
	seen  <-chan struct{} // signals that the user has received the first event
	pause time.Duration   // delay before the second event
}

// open starts the engine on loopback. It serves until ctx ends.
func (e *engine) open(ctx context.Context) (url string, err error) {
	mux := http.NewServeMux()
	mux.HandleFunc("/", e.page)
	mux.HandleFunc("/ws", e.socket)
	mux.HandleFunc("/upload", e.upload)
	mux.HandleFunc("/download", func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write(e.data) })
	mux.HandleFunc("/events", e.events)
	l, err := new(net.ListenConfig).Listen(ctx, "tcp", "127.0.0.1:0")
	if err != nil {
		return "", fmt.Errorf("open the engine %s: %w", e.name, err)
	}
	s := &http.Server{ReadHeaderTimeout: 10 * time.Second, Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Engine", e.name)
		w.Header().Set("Asked-As", r.Header.Get("X-Forwarded-Proto")+"://"+r.Host)
		mux.ServeHTTP(w, r)
	})}
	context.AfterFunc(ctx, func() { _ = s.Close() })
	go func() { _ = s.Serve(l) }()
	return "http://" + l.Addr().String(), nil
}

func (e *engine) page(w http.ResponseWriter, _ *http.Request) {
	_, _ = fmt.Fprintf(w, "<!doctype html><title>%s</title>\n", e.name)
}

func (e *engine) upload(w http.ResponseWriter, r *http.Request) {
	sum := sha256.New()
	if _, err := io.Copy(sum, r.Body); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	_, _ = fmt.Fprintf(w, "%x", sum.Sum(nil))
}

// socket replies to one message with the engine's name. It leaves origin checks to the door, because a proxy may have changed the
// host.
func (e *engine) socket(w http.ResponseWriter, r *http.Request) {
	c, err := websocket.Accept(w, r, &websocket.AcceptOptions{InsecureSkipVerify: true})
	if err != nil {
		return // Accept has sent an error response
	}
	defer c.CloseNow()
	if _, _, err := c.Read(r.Context()); err != nil {
		return
	}
	if c.Write(r.Context(), websocket.MessageText, []byte(e.name)) == nil {
		_ = c.Close(websocket.StatusNormalClosure, "")
	}
}

// events sends the second event only after the user has received the first, so a proxy that buffers events fails the test. With the
// query "nginx", it disables nginx's buffering, as applications behind nginx do.
func (e *engine) events(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Type", "text/event-stream")
	if r.URL.RawQuery == "nginx" {
		w.Header().Set("X-Accel-Buffering", "no")
	}
	_, _ = fmt.Fprint(w, "data: first\n\n")
	_ = http.NewResponseController(w).Flush()
	select {
	case <-e.seen:
	case <-r.Context().Done():
		return
	}
	select {
	case <-time.After(e.pause):
	case <-r.Context().Done():
		return
	}
	_, _ = fmt.Fprint(w, "data: second\n\n")
}
