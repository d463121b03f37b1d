package main

import (
	"io"
	"io/fs"
	"os"
	"slices"

	"github.com/ushercluster/usher/agent/base/keypair"
	"github.com/ushercluster/usher/agent/node/config"
)

// checkCertificates validates the configured TLS certificates and keys. It skips files that it cannot read, because the
// configuration may be meant for another machine.
func checkCertificates(cfg config.Config) error {
	certs, keys := slices.Clone(cfg.Door.TLSCerts), slices.Clone(cfg.Door.TLSKeys)
	if cfg.API.TLSCert != "" {
		certs, keys = append(certs, cfg.API.TLSCert), append(keys, cfg.API.TLSKey)
	}
	for i, path := range certs {
		cert, errCert := readLimited(path)
		key, errKey := readLimited(keys[i])
		if errCert != nil || errKey != nil {
			continue
		}
		if _, err := keypair.Parse(cert, key); err != nil {
			return permanent("correct the files, then check again", "certificate %s with key %s: %w", path, keys[i], err)
		}
	}
	return nil
}

// readLimited reads up to 1 MiB of a regular file, which is enough for any certificate.
func readLimited(path string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	if info, err := f.Stat(); err != nil || !info.Mode().IsRegular() {
		return nil, fs.ErrInvalid
	}
	return io.ReadAll(io.LimitReader(f, 1<<20))
}
