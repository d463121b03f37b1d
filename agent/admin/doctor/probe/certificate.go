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

// maxCertificate is the maximum number of bytes read from a certificate file. The leaf certificate comes first.
const maxCertificate = 1 << 20

// Certificates returns a copy of files in which each entry has either its expiration time or an error.
func (m *Machine) Certificates(ctx context.Context, files []doctor.Certificate) []doctor.Certificate {
	if len(files) == 0 {
		return nil
	}
	out, err := bounded(ctx, &m.certificates, func() ([]doctor.Certificate, error) {
		read := make([]doctor.Certificate, len(files))
		for i, c := range files {
			c.Ends, c.Err = leafExpiry(c.Path)
			if p := (*fs.PathError)(nil); errors.As(c.Err, &p) {
				c.Err = p.Err // the report line already includes the path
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

// leafExpiry returns the expiration time of the first certificate in a PEM file.
func leafExpiry(path string) (time.Time, error) {
	info, err := os.Stat(path)
	if err == nil && !info.Mode().IsRegular() { // opening a pipe would block
		err = errors.New("not a regular file")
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
			return time.Time{}, errors.New("the file contains no PEM certificate")
		}
		if block.Type != "CERTIFICATE" {
			continue
		}
		leaf, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			return time.Time{}, fmt.Errorf("parse the first certificate: %w", err)
		}
		return leaf.NotAfter, nil
	}
}
