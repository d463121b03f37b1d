package library

import (
	"fmt"
	"io"
	"sync"

	"github.com/ushercluster/usher/fsm"
)

// quotaReader stops an upload that no publication could accept, before it fills the disk.
type quotaReader struct {
	from    io.Reader
	row     *fsm.Library
	read    int64
	largest func() int64 // the size that is acceptable even beyond the quota
}

func newQuotaReader(v fsm.View, row *fsm.Library, from io.Reader) *quotaReader {
	// A change that shrinks the library is always accepted, and a restore uploads the content of past versions.
	largest := sync.OnceValue(func() int64 {
		size := row.Bytes
		for file := range v.FilesSince(row.ID(), 0) {
			for _, version := range file.Versions() {
				size = max(size, version.Size)
			}
		}
		return size
	})
	return &quotaReader{from: from, row: row, largest: largest}
}

// check fails if a file of this size is too large.
func (q *quotaReader) check(size int64) error {
	if q.row.Quota == 0 || size <= q.row.Quota || size <= q.largest() {
		return nil
	}
	return &fsm.Error{
		Code: fsm.CodeLimit, Message: fmt.Sprintf("the file is larger than the quota of library %s, which is %d bytes", q.row.Name, q.row.Quota),
	}
}

// Read implements io.Reader.
func (q *quotaReader) Read(b []byte) (int, error) {
	n, err := q.from.Read(b)
	q.read += int64(n)
	if refused := q.check(q.read); refused != nil {
		return 0, refused
	}
	return n, err
}
