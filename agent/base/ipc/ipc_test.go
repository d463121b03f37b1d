package ipc

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"os"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
)

func listen(t *testing.T) (string, net.Listener) {
	t.Helper()
	dir, err := os.MkdirTemp("", "k") // the path of a socket must be short
	testkit.OK(t, err)
	path := Path(dir, "s")
	ln, err := Listen(path)
	testkit.OK(t, err)
	t.Cleanup(func() { _, _ = ln.Close(), os.RemoveAll(dir) })
	return path, ln
}

func TestConcurrentLargeRequestsArriveIntact(t *testing.T) {
	path, ln := listen(t)
	testkit.OK(t, Find(path)) // a client that leaves before Accept must not end the server
	server := &http.Server{ReadHeaderTimeout: time.Minute, Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if body, _ := io.ReadAll(r.Body); r.Context().Err() == nil {
			_, _ = w.Write(body)
		}
	})}
	served := make(chan error)
	go func() { served <- server.Serve(ln) }()
	client := &http.Client{Transport: &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return Dial(ctx, "unix", path)
	}}}
	var wg sync.WaitGroup
	for n := range 8 {
		wg.Go(func() {
			for range 4 {
				want := strings.Repeat(fmt.Sprint(n), 200_000)
				r, err := client.Post("http://localhost", "", strings.NewReader(want))
				if err != nil {
					t.Error(err)
					return
				}
				if got, err := io.ReadAll(r.Body); errors.Join(err, r.Body.Close()) != nil || string(got) != want {
					t.Errorf("the echo has %d bytes (%v), want the %d that were sent", len(got), err, len(want))
				}
			}
		})
	}
	wg.Wait()
	testkit.OK(t, server.Close())
	if err := <-served; !errors.Is(err, http.ErrServerClosed) {
		t.Errorf("Serve = %v, want ErrServerClosed", err)
	}
}

func TestPathHasOneListenerAtATime(t *testing.T) {
	path, ln := listen(t)
	if _, err := Listen(path); !errors.Is(err, syscall.EADDRINUSE) {
		t.Errorf("second Listen = %v, want EADDRINUSE", err)
	}
	testkit.OK(t, ln.Close())
	if _, err := ln.Accept(); !errors.Is(err, net.ErrClosed) {
		t.Errorf("Accept after Close = %v, want ErrClosed", err)
	}
	if err := Find(path); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("Find after Close = %v, want ErrNotExist", err)
	}
}
