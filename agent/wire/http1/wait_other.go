//go:build !unix

package http1

func (r *Reader) initDirect() {}

func (r *Reader) wait() error { return r.waitByte() }

// TryRead never reads anything here: non-blocking reads are implemented for unix only.
func (r *Reader) TryRead([]byte) (int, error) { return 0, nil }
