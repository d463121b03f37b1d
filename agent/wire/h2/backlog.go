package h2

import (
	"sync/atomic"
	"time"
)

// backlog estimates how much written data has not reached the client yet, because network buffers can hold megabytes. Until that
// data arrives, the client cannot respond to a ping. Unlike with HTTP/1.1, the connection cannot be closed either: the client's
// next frame, such as a window update, would make the kernel reset the connection and drop the remaining data.
//
// The real amount is unknown, so the estimate assumes a slow link. The methods are safe for concurrent use, except that add and end
// each allow only one caller at a time.
type backlog struct {
	until    atomic.Int64  // when a slow link would have delivered everything, in Unix nanoseconds
	pingSent atomic.Bool   // lastPing was sent
	taken    chan struct{} // closed when lastPing is acknowledged or the connection ends
}

const (
	slowLine    = 16 << 10 // bytes per second
	longestRead = 2 * time.Minute
	lastPing    = "good-bye" // payload of the ping that follows the last response
)

// add counts n bytes that are written now.
func (b *backlog) add(n int, now time.Time) {
	left := max(0, time.Duration(b.until.Load()-now.UnixNano())) + time.Duration(n)*time.Second/slowLine
	b.until.Store(now.UnixNano() + int64(min(left, longestRead)))
}

// left returns how much longer the client may be reading. It is not positive once the client has everything.
func (b *backlog) left(now time.Time) time.Duration {
	select {
	case <-b.taken:
		return 0
	default:
		return min(time.Duration(b.until.Load()-now.UnixNano()), longestRead)
	}
}

// appendLastPing appends lastPing, unless it was sent before. Its acknowledgment proves that the client has received everything.
func (b *backlog) appendLastPing(dst []byte) []byte {
	if b.pingSent.Swap(true) {
		return dst
	}
	return append(appendHeader(dst, len(lastPing), framePing, 0, 0), lastPing...)
}

// end records that no more data is in transit.
func (b *backlog) end() {
	select {
	case <-b.taken:
	default:
		close(b.taken)
	}
}
