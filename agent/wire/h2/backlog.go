package h2

import (
	"sync/atomic"
	"time"
)

// backlog is what was written to a client, and may still wait in the buffers of systems on the way, which hold megabytes. Meanwhile
// the client cannot answer a ping. Nor may the connection be closed, as one of HTTP/1.1 may: the next frame that the client sends,
// such as a window, would have our system reset the connection and drop the rest.
//
// Nobody tells how much it is, so it is reckoned with a slow line. Its methods are safe for concurrent use, add and end by one goroutine
// at a time each.
type backlog struct {
	until atomic.Int64  // when a slow line has carried all, Unix nanoseconds
	asked atomic.Bool   // lastPing was sent
	taken chan struct{} // closed when that was answered, or the connection has ended
}

const (
	slowLine    = 16 << 10 // bytes a second
	longestRead = 2 * time.Minute
	lastPing    = "good-bye" // behind the last answer
)

// add counts n bytes that are written now.
func (b *backlog) add(n int, now time.Time) {
	left := max(0, time.Duration(b.until.Load()-now.UnixNano())) + time.Duration(n)*time.Second/slowLine
	b.until.Store(now.UnixNano() + int64(min(left, longestRead)))
}

// left is for how long the client may still be reading; not positive if it has all.
func (b *backlog) left(now time.Time) time.Duration {
	select {
	case <-b.taken:
		return 0
	default:
		return min(time.Duration(b.until.Load()-now.UnixNano()), longestRead)
	}
}

// ask appends the ping whose answer shows that the client has all, unless it was sent before.
func (b *backlog) ask(dst []byte) []byte {
	if b.asked.Swap(true) {
		return dst
	}
	return append(appendHeader(dst, len(lastPing), framePing, 0, 0), lastPing...)
}

// end says that there is nothing to wait for.
func (b *backlog) end() {
	select {
	case <-b.taken:
	default:
		close(b.taken)
	}
}
