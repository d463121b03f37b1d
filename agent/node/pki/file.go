package pki

import (
	"bytes"
	"crypto"
	"crypto/ecdh"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/ushercluster/usher/agent/base/durable"
)

// maxFileBytes bounds a node file. The largest, ca.pem, takes about 1 KiB a CA.
const maxFileBytes = 64 << 10

// FileError reports a node file that is missing, damaged or inconsistent with the others. Its text names the file and says what to
// do.
type FileError struct {
	Path string
	Err  error
}

func (e *FileError) Error() string {
	return fmt.Sprintf("%s: %s: restore it from a backup or, if the cluster has other nodes, "+
		"clear this one with usher leave --purge and join again", e.Path, e.Err)
}

// Unwrap returns the cause.
func (e *FileError) Unwrap() error { return e.Err }

// ModeError is a file or directory that other users of the machine can read or write. Its text
// contains the command that fixes it.
type ModeError struct {
	Path string
	Mode fs.FileMode
	Want fs.FileMode
}

func (e *ModeError) Error() string {
	return fmt.Sprintf("%s has mode %04o, so other users can access its secrets: run: chmod %o %s", e.Path, e.Mode, e.Want, e.Path)
}

// writeFile replaces dir/name durably.
func writeFile(dir, name string, content []byte) error {
	if err := durable.WriteFile(filepath.Join(dir, name), content); err != nil {
		return fmt.Errorf("write %s: %w", name, err)
	}
	return nil
}

// removeFile removes dir/name durably; it may be missing.
func removeFile(dir, name string) error {
	err := durable.Remove(filepath.Join(dir, name))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err == nil {
		err = durable.SyncDir(dir)
	}
	if err != nil {
		return fmt.Errorf("remove %s: %w", name, err)
	}
	return nil
}

// secretExposed reports whether other users can access a secret file.
func secretExposed(path string, m fs.FileMode) bool {
	if !othersHaveAccess(m) {
		return false
	}
	target, err := filepath.EvalSymlinks(path)
	return err != nil || !heldBySystemd(target, m)
}

// heldBySystemd reports whether a file is a systemd credential. Since systemd 254, an ACL lets the service's user read such a file.
// Its mode then appears as 0440, although no other user has access (systemd issue 29435).
func heldBySystemd(path string, m fs.FileMode) bool {
	return m.Perm() == 0o440 && strings.HasPrefix(path, credentialsDir)
}

// credentialsDir is where systemd puts the files of LoadCredentialEncrypted=, in a directory for
// each service that only the service can enter.
const credentialsDir = "/run/credentials/"

// missingFileError returns the error for a required node file that is missing. A dangling symlink gets its own message, because its
// target may be a systemd credential, which exists only while the service runs.
func missingFileError(path string) error {
	if target, err := os.Readlink(path); err == nil {
		return fmt.Errorf("%s is a link to %s, which does not exist: a systemd credential exists only while the service runs; to put "+
			"the file back, see docs/reference/nodes.md#keys-that-systemd-holds", path, target)
	}
	return &FileError{path, errors.New("it is missing")}
}

// readFile reads a node file. It returns fs.ErrNotExist for a missing one, a FileError for one that
// is too large, and a ModeError for a secret that other users can read; errors by the operating
// system contain the path.
func readFile(dir, name string, secret bool) ([]byte, error) {
	path := filepath.Join(dir, name)
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return nil, err
	}
	if secret && secretExposed(path, info.Mode()) {
		return nil, &ModeError{path, info.Mode().Perm(), 0o600}
	}
	b, err := io.ReadAll(io.LimitReader(f, maxFileBytes+1))
	if err != nil {
		return nil, err
	}
	if len(b) > maxFileBytes {
		return nil, &FileError{path, fmt.Errorf("it is larger than %d bytes", maxFileBytes)}
	}
	return b, nil
}

const (
	pemKey  = "PRIVATE KEY"
	pemCert = "CERTIFICATE"
)

// pemPrivate encodes an ECDSA or X25519 key as PKCS #8, which openssl reads too.
func pemPrivate(key any) ([]byte, error) {
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, fmt.Errorf("encode private key: %w", err)
	}
	return pem.EncodeToMemory(&pem.Block{Type: pemKey, Bytes: der}), nil
}

func pemCerts(chain [][]byte) []byte {
	var b bytes.Buffer
	for _, der := range chain {
		b.Write(pem.EncodeToMemory(&pem.Block{Type: pemCert, Bytes: der}))
	}
	return b.Bytes()
}

// parsePEM returns the contents of the blocks, which must all be of one type. Anything else is an
// error: a truncated file must not pass for a shorter one.
func parsePEM(text []byte, blockType string) ([][]byte, error) {
	var out [][]byte
	for {
		block, rest := pem.Decode(text)
		if block == nil {
			break
		}
		if block.Type != blockType {
			return nil, fmt.Errorf("it contains a PEM block %q instead of %q", block.Type, blockType)
		}
		out, text = append(out, block.Bytes), rest
	}
	if len(out) == 0 || len(bytes.TrimSpace(text)) > 0 {
		return nil, fmt.Errorf("it is not a complete PEM file of type %q", blockType)
	}
	return out, nil
}

func parseNodeKey(text []byte) (crypto.Signer, error) {
	blocks, err := parsePEM(text, pemKey)
	if err != nil {
		return nil, err
	}
	key, err := parseKey(blocks[0])
	if err != nil {
		return nil, err
	}
	return key, nil
}

func parseSealKey(text []byte) (SealKey, error) {
	blocks, err := parsePEM(text, pemKey)
	if err != nil {
		return SealKey{}, err
	}
	parsed, err := x509.ParsePKCS8PrivateKey(blocks[0])
	if err != nil {
		return SealKey{}, err
	}
	key, ok := parsed.(*ecdh.PrivateKey)
	if !ok || key.Curve() != ecdh.X25519() {
		return SealKey{}, errors.New("it is not an X25519 key")
	}
	return sealKeyOf(key), nil
}
