//go:build unix

package main

import (
	"context"
	"crypto/sha256"
	_ "embed"
	"errors"
	"fmt"
	"io"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/coder/websocket"
)

//go:embed try.html
var tryPage string

// serveTry registers the page that tests a browser's HTTP/2 support, and the endpoints that it calls. The results that the page
// posts are printed.
func serveTry(mux *http.ServeMux) {
	mux.HandleFunc("/try", func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, tryPage) })
	mux.HandleFunc("/large", func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write(make([]byte, 8<<20)) })
	mux.HandleFunc("/said", func(_ http.ResponseWriter, r *http.Request) {
		said, _ := io.ReadAll(io.LimitReader(r.Body, 4<<10)) // a truncated result fails the script's check
		fmt.Printf("said %s\n", said)
	})
	mux.HandleFunc("/echo", func(w http.ResponseWriter, r *http.Request) {
		c, err := websocket.Accept(w, r, nil)
		if err != nil {
			return // Accept has sent an error response
		}
		defer c.CloseNow()
		c.SetReadLimit(2 << 20)
		kind, message := websocket.MessageText, []byte("greeted")
		for err == nil && c.Write(r.Context(), kind, message) == nil {
			kind, message, err = c.Read(r.Context())
		}
	})
}

// serveEngine responds to every request with its own name and a summary of the request. At /ws it sends a greeting on a WebSocket
// and closes it.
func serveEngine(ctx context.Context, name, address string) error {
	var requests atomic.Int64
	mux := http.NewServeMux()
	mux.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
		sum := sha256.New()
		n, err := io.Copy(sum, r.Body)
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		_, _ = fmt.Fprintf(w, "engine=%s method=%s bytes=%d length=%d sha256=%x requests=%d\n",
			name, r.Method, n, r.ContentLength, sum.Sum(nil), requests.Add(1))
	})
	// This response is larger than all buffers on its way.
	mux.HandleFunc("/huge", func(w http.ResponseWriter, _ *http.Request) {
		part := make([]byte, 1e6)
		for range 100 {
			_, _ = w.Write(part)
		}
	})
	mux.HandleFunc("/ws", func(w http.ResponseWriter, r *http.Request) {
		c, err := websocket.Accept(w, r, nil)
		if err != nil {
			return // Accept has sent an error response
		}
		defer c.CloseNow()
		if c.Write(r.Context(), websocket.MessageText, []byte("hello from "+name)) == nil {
			_ = c.Close(websocket.StatusNormalClosure, "")
		}
	})
	serveTry(mux)
	s := &http.Server{Addr: address, Handler: mux, ReadHeaderTimeout: 10 * time.Second}
	defer context.AfterFunc(ctx, func() { _ = s.Close() })()
	if err := s.ListenAndServe(); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}
