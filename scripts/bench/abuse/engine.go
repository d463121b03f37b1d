//go:build linux

package abuse

import (
	"bytes"
	"context"
	"errors"
	"net/http"
	"strconv"
	"time"
)

// beEngine serves precomputed responses of the same sizes as the built-in engine's. Under a crowd, the built-in engine would use
// more CPU than the door, and the benchmark would measure the engine instead.
func beEngine(ctx context.Context, address string) error {
	large := bytes.Repeat([]byte("note "), 22<<10)
	s := &http.Server{Addr: address, ReadHeaderTimeout: time.Minute, Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body := large[:1500]
		if r.RequestURI == largePath {
			body = large
		}
		w.Header().Set("Content-Type", "text/plain")
		w.Header().Set("Content-Length", strconv.Itoa(len(body)))
		_, _ = w.Write(body) // the door may have given up
	})}
	defer context.AfterFunc(ctx, func() { _ = s.Close() })()
	if err := s.ListenAndServe(); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}
