package durable

import (
	"fmt"
	"io"
	"os"
)

// ReadFile is like os.ReadFile, but fails if the file has more than limit bytes.
func ReadFile(path string, limit int64) ([]byte, error) {
	b, err := ReadStart(path, limit+1)
	if int64(len(b)) > limit {
		return nil, fmt.Errorf("%s is larger than %d bytes: is it the right file?", path, limit)
	}
	return b, err
}

// ReadStart returns the first n bytes of a file, or all of a shorter one. It is for callers that check the size themselves.
func ReadStart(path string, n int64) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return io.ReadAll(io.LimitReader(f, n))
}
