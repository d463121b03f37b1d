package logs

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"sync"
	"time"
)

// Limits of a Damper.
const (
	dampFor   = time.Minute
	dampKinds = 1024 // kinds of lines that are remembered
)

// Damper limits each kind of log line to one per minute. The zero value is ready to use. It is safe for concurrent use.
type Damper struct {
	mu    sync.Mutex
	kinds map[string]*dampened
}

type dampened struct {
	shown  time.Time
	hidden uint64
}

// See reports whether to show a line, and if so, how many of its kind were suppressed since the last one shown.
func (d *Damper) See(kind string, now time.Time) (show bool, hidden uint64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	k := d.kinds[kind]
	switch {
	case k == nil:
		if len(d.kinds) >= dampKinds || d.kinds == nil {
			d.kinds = map[string]*dampened{}
		}
		d.kinds[kind] = &dampened{shown: now}
		return true, 0
	case now.Sub(k.shown) < dampFor:
		k.hidden++
		return false, 0
	}
	hidden = k.hidden
	*k = dampened{shown: now}
	return true, hidden
}

// network reports whether a line's arguments include a network error, meaning that the peer is unreachable, slow or disconnected.
func network(args []any) bool {
	for _, a := range args {
		var ne net.Error
		var codec interface{ Cause() error } // raft's decoder does not unwrap its errors
		err, ok := a.(error)
		if ok && (errors.As(err, &ne) || errors.As(err, &codec) && network([]any{codec.Cause()})) {
			return true
		}
	}
	return holds(args, []error{io.EOF, io.ErrUnexpectedEOF, io.ErrClosedPipe, context.DeadlineExceeded, os.ErrDeadlineExceeded})
}

// aboutPeer returns the peer that a Raft log line refers to, or "" if there is none.
func aboutPeer(args []any) string {
	for i := 0; i+1 < len(args); i += 2 {
		switch args[i] {
		case "peer", "target", "server-id", "remote-address", "from", "candidate":
			return fmt.Sprint(args[i+1])
		}
	}
	return ""
}
