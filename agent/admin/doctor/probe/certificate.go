package probe

import (
	"context"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"time"

	"github.com/ushercluster/usher/agent/admin/doctor"
)

// maxCertificate bounds what is read of a file; the leaf stands first in it.
const maxCertificate = 1 << 20

// Certificates are these with the end of each, or why it is not known.
func (m *Machine) Certificates(ctx context.Context, files []doctor.Certificate) []doctor.Certificate {
	if len(files) == 0 {
		return nil
	}
	out, err := bounded(ctx, &m.certificates, func() ([]doctor.Certificate, error) {
		read := make([]doctor.Certificate, len(files))
		for i, c := range files {
			c.Ends, c.Err = leafEnds(c.Path)
			if p := (*fs.PathError)(nil); errors.As(c.Err, &p) {
				c.Err = p.Err // the line names the file
			}
			read[i] = c
		}
		return read, nil
	})
	if err == nil {
		return out
	}
	for _, c := range files {
		c.Err = err
		out = append(out, c)
	}
	return out
}

// leafEnds is until when the first certificate of a PEM file is valid.
func leafEnds(path string) (time.Time, error) {
	info, err := os.Stat(path)
	if err == nil && !info.Mode().IsRegular() { // a pipe would wait
		err = errors.New("it is no file")
	}
	if err != nil {
		return time.Time{}, err
	}
	f, err := os.Open(path)
	if err != nil {
		return time.Time{}, err
	}
	defer f.Close()
	text, err := io.ReadAll(io.LimitReader(f, maxCertificate))
	if err != nil {
		return time.Time{}, err
	}
	for {
		var block *pem.Block
		if block, text = pem.Decode(text); block == nil {
			return time.Time{}, errors.New("it holds no certificate in PEM form")
		}
		if block.Type != "CERTIFICATE" {
			continue
		}
		leaf, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			return time.Time{}, fmt.Errorf("the first certificate in it: %w", err)
		}
		return leaf.NotAfter, nil
	}
}
