package engine

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"sync"
	"time"
)

const (
	changedTimeout    = 10 * time.Second // per call
	changedFirstPause = time.Second      // delay after a failure; doubles with each retry
	changedMaxPause   = 5 * time.Minute
)

// FilesChanged notifies an engine that files in a library's folder were added, replaced or deleted. It is also the body of POST
// changed.
type FilesChanged struct {
	Library string   `json:"library"`
	Folder  string   `json:"folder"`          // local path on the node
	Paths   []string `json:"paths,omitempty"` // slash-separated and relative to Folder; if empty, any file may have changed
}

// changeQueue queues the file changes that the engine has not been notified of yet. Its size is limited to one request body per folder.
type changeQueue struct {
	mu      sync.Mutex
	wake    chan struct{} // wakes RunChanges; holds at most one value
	refused bool          // the engine does not support notifications; reset when it restarts
	folders map[string]*folderChanges
}

type folderChanges struct {
	library string
	paths   map[string]bool
	size    int // encoded size of the paths in bytes
}

// add queues changes. If a folder's paths no longer fit in one request, they are dropped, and the whole folder is reported as
// changed.
func (u *changeQueue) add(c FilesChanged) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.refused {
		return
	}
	f := u.folders[c.Folder]
	if f == nil {
		f = &folderChanges{library: c.Library, paths: map[string]bool{}}
		u.folders[c.Folder] = f
	}
	if len(c.Paths) == 0 {
		f.size = maxBody + 1 // No paths means that any file may have changed. A size over the limit reports the whole folder.
	}
	for _, p := range c.Paths {
		if f.size <= maxBody && !f.paths[p] {
			f.paths[p] = true
			f.size += len(p) + len(`"",`)
		}
	}
	if f.size > maxBody {
		f.paths = nil
	}
}

// take removes and returns the changes of one folder.
func (u *changeQueue) take() (c FilesChanged, ok bool) {
	u.mu.Lock()
	defer u.mu.Unlock()
	for dir, f := range u.folders {
		delete(u.folders, dir)
		return FilesChanged{Library: f.library, Folder: dir, Paths: slices.Sorted(maps.Keys(f.paths))}, true
	}
	return FilesChanged{}, false
}

func (u *changeQueue) setRefused(refused bool) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.refused = refused; refused {
		clear(u.folders)
	}
}

// FilesChanged queues a notification for RunChanges to deliver. It does not block.
func (e *Engine) FilesChanged(c FilesChanged) {
	if !e.cfg.API.Off {
		e.changeQueue.add(c)
		signal(e.changeQueue.wake)
	}
}

// RunChanges notifies the engine of changed files until ctx ends. A failed notification is retried together with any newer changes.
// Call it once.
func (e *Engine) RunChanges(ctx context.Context) error {
	pause := changedFirstPause
	for {
		c, ok := e.changeQueue.take()
		var retry <-chan time.Time
		if ok {
			err := e.notifyChanged(ctx, c)
			switch {
			case err == nil:
				pause = changedFirstPause
				continue
			case ctx.Err() != nil:
				return nil
			case errors.Is(err, errNotOffered):
				e.changeQueue.setRefused(true)
				continue
			}
			e.log.Debug().Err(err).Msg("cannot notify engine of changed files; will retry")
			e.changeQueue.add(c)
			retry = time.After(pause)
			pause = min(2*pause, changedMaxPause)
		}
		select {
		case <-ctx.Done():
			return nil
		case <-e.changeQueue.wake:
		case <-retry:
		}
	}
}

// errNotOffered means that the engine has no such call.
var errNotOffered = errors.New("the engine does not offer the call")

func (e *Engine) notifyChanged(ctx context.Context, c FilesChanged) error {
	body, err := json.Marshal(c)
	if err == nil && len(body) > maxBody { // The paths do not fit into one request, so report the whole folder instead.
		c.Paths = nil
		body, err = json.Marshal(c)
	}
	if err != nil {
		return fmt.Errorf("encode changed files: %w", err)
	}
	ctx, cancel := context.WithTimeout(ctx, changedTimeout)
	defer cancel()
	resp, err := e.roundTrip(ctx, request{method: http.MethodPost, target: e.cfg.API.Prefix + "changed", body: body, secret: true})
	switch {
	case err != nil:
		return err
	case resp.status/100 == 2:
		return nil
	// The engine offers the call but refuses it for now, so return an error that is retried.
	case resp.status == http.StatusTooManyRequests, resp.denied() && e.cfg.API.SecretFile != "":
	case resp.status < 500 || resp.status == http.StatusNotImplemented:
		return errNotOffered
	}
	return fmt.Errorf("the engine returned status %d", resp.status)
}
