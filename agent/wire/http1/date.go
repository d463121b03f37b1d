package http1

import (
	"net/http"
	"sync/atomic"
	"time"
)

// Date writes Date headers and formats the time at most once a second. The zero value is ready to use.
type Date struct{ last atomic.Pointer[dateText] }

type dateText struct {
	second int64
	field  string
}

// Append appends the Date header line.
func (d *Date) Append(dst []byte, now time.Time) []byte {
	last := d.last.Load()
	if second := now.Unix(); last == nil || last.second != second {
		last = &dateText{second, "Date: " + now.UTC().Format(http.TimeFormat) + "\r\n"}
		d.last.Store(last)
	}
	return append(dst, last.field...)
}
