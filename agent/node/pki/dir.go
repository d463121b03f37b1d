package pki

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/base/acl"
	"github.com/ushercluster/usher/agent/base/durable"
	"github.com/ushercluster/usher/agent/base/hint"
	"github.com/ushercluster/usher/agent/node/datadir"
	"github.com/ushercluster/usher/fsm/peer"
)

// ErrNoIdentity means that a data directory contains no identity: no join has started, or it has
// not finished.
var ErrNoIdentity = errors.New("this data directory holds no node identity")

// ErrHasIdentity means that a data directory already belongs to a node.
var ErrHasIdentity = errors.New("this data directory belongs to a node already")

// Dir gives access to the node files in a data directory. It keeps no file open. Writers must hold
// the Lock; the methods are not safe for concurrent use.
type Dir struct{ path string }

// OpenDir opens a data directory. It creates a missing one with mode 0700, sets that mode on an
// empty one, and returns a ModeError for one that other users can enter or in which they can read
// a secret.
func OpenDir(path string) (*Dir, error) {
	info, err := os.Stat(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		if err := makeDir(path); err != nil {
			return nil, fmt.Errorf("create data directory: %w", hint.ReadOnly(err, path))
		}
	case err != nil:
		return nil, fmt.Errorf("open data directory: %w", err)
	case !info.IsDir():
		return nil, fmt.Errorf("open data directory: %s is not a directory", path)
	case othersHaveAccess(info.Mode()):
		if err := restrictEmptyDir(path, info.Mode()); err != nil {
			return nil, fmt.Errorf("open data directory: %w", hint.ReadOnly(err, path))
		}
	default:
		if err := restrictByList(path); err != nil {
			return nil, fmt.Errorf("open data directory: %w", err)
		}
	}
	d := &Dir{path}
	for _, name := range []string{datadir.NodeKey, datadir.SealKey, datadir.Pending} {
		info, err := os.Stat(d.file(name))
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return nil, fmt.Errorf("open data directory: %w", err)
		}
		if secretExposed(d.file(name), info.Mode()) {
			return nil, fmt.Errorf("open data directory: %w", &ModeError{d.file(name), info.Mode().Perm(), 0o600})
		}
	}
	return d, nil
}

// restrictByList handles a Windows data directory that ordinary users can access. It removes their access if the directory is empty, and
// otherwise returns an error. A directory that already holds a node's key is accepted unchanged, because earlier releases set no access
// control list; usher doctor reports such a directory.
func restrictByList(path string) error {
	l, _ := acl.Read(path) // On systems other than Windows, the access list is empty.
	public := l.Public(acl.AnyAccess)
	if len(public) == 0 {
		return nil
	}
	if _, err := os.Stat(filepath.Join(path, datadir.NodeKey)); err == nil {
		return nil
	}
	if entries, err := os.ReadDir(path); err == nil && len(entries) == 0 {
		return acl.Protect(path)
	}
	return fmt.Errorf("%s can access %s, which is not empty: remove that permission, or use a new directory", acl.Name(public[0]), path)
}

func makeDir(path string) error {
	if err := acl.MkdirAll(path); !errors.Is(err, errors.ErrUnsupported) {
		return err
	}
	if err := os.MkdirAll(path, 0o700); err != nil {
		return err
	}
	return durable.SyncDir(filepath.Dir(path))
}

// restrictEmptyDir removes other users' access to an empty directory, which packages and container
// volumes create. If there are files already, an operator must decide.
func restrictEmptyDir(path string, mode fs.FileMode) error {
	entries, err := os.ReadDir(path)
	if err != nil {
		return err
	}
	if len(entries) > 0 || os.Chmod(path, 0o700) != nil {
		return &ModeError{path, mode.Perm(), 0o700}
	}
	return nil
}

// Path returns the path that was passed to OpenDir.
func (d *Dir) Path() string { return d.path }

func (d *Dir) file(name string) string { return filepath.Join(d.path, name) }

// Load reads the identity. Without one it returns ErrNoIdentity; for a damaged or missing file,
// or files that do not match, a FileError.
func (d *Dir) Load() (Node, error) {
	text, err := readFile(d.path, datadir.Certificate, false)
	if errors.Is(err, fs.ErrNotExist) {
		return Node{}, ErrNoIdentity
	}
	if err != nil {
		return Node{}, fmt.Errorf("load node certificate: %w", err)
	}
	chain, err := parsePEM(text, pemCert)
	if err != nil {
		return Node{}, fmt.Errorf("load node certificate: %w", &FileError{d.file(datadir.Certificate), err})
	}
	p, err := d.loadPending()
	if err != nil {
		return Node{}, err
	}
	roots, err := load(d, datadir.Authorities, false, func(text []byte) ([][]byte, error) { return parsePEM(text, pemCert) })
	if err != nil {
		return Node{}, err
	}
	n, err := p.Node(chain, roots)
	if err != nil {
		return Node{}, fmt.Errorf("load node files: %w",
			&FileError{d.file(datadir.Certificate), fmt.Errorf("it does not match the other node files: %w", err)})
	}
	return n, nil
}

// loadPending reads ID and keys, which must all exist.
func (d *Dir) loadPending() (Pending, error) {
	id, err := load(d, datadir.NodeID, false, parseID)
	if err != nil {
		return Pending{}, err
	}
	key, err := load(d, datadir.NodeKey, true, parseNodeKey)
	if err != nil {
		return Pending{}, err
	}
	sealKey, err := load(d, datadir.SealKey, true, parseSealKey)
	if err != nil {
		return Pending{}, err
	}
	return Pending{ID: id, Key: key, SealKey: sealKey}, nil
}

// Save writes the identity. It writes the certificate last, and first removes an old one that does
// not match the new files: an interrupted save leaves no identity or the old one, never a mixture.
func (d *Dir) Save(n Node) error {
	if _, err := n.check(); err != nil {
		return fmt.Errorf("save node files: %w", err)
	}
	key, err := pemPrivate(n.Key)
	if err != nil {
		return fmt.Errorf("save node files: %w", err)
	}
	sealKey, err := pemPrivate(n.SealKey.key())
	if err != nil {
		return fmt.Errorf("save node files: %w", err)
	}
	var roots [][]byte
	for _, r := range n.Roots {
		roots = append(roots, r.Raw)
	}
	if err := d.removeStaleCertificate(n); err != nil {
		return fmt.Errorf("save node files: %w", err)
	}
	for _, f := range []struct {
		name    string
		content []byte
	}{
		{datadir.NodeID, idText(n.Identity.ID)}, {datadir.NodeKey, key}, {datadir.SealKey, sealKey},
		{datadir.Authorities, pemCerts(roots)}, {datadir.Certificate, pemCerts(n.Chain)},
	} {
		if err := d.replace(f.name, f.content); err != nil {
			return fmt.Errorf("save node files: %w", err)
		}
	}
	if err := removeFile(d.path, datadir.Pending); err != nil {
		return fmt.Errorf("save node files: %w", err)
	}
	return nil
}

// removeStaleCertificate removes the current certificate unless it matches the other files of n.
func (d *Dir) removeStaleCertificate(n Node) error {
	text, err := readFile(d.path, datadir.Certificate, false)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err == nil {
		var chain [][]byte
		if chain, err = parsePEM(text, pemCert); err == nil {
			old := n
			old.Chain = chain
			_, err = old.check()
		}
	}
	if err == nil {
		return nil
	}
	return removeFile(d.path, datadir.Certificate)
}

// replace writes a file unless it already has that content and the right mode.
func (d *Dir) replace(name string, content []byte) error {
	if old, err := readFile(d.path, name, true); err == nil && bytes.Equal(old, content) {
		return nil
	}
	return writeFile(d.path, name, content)
}

// SaveContacts stores the address with which this node has joined, and addresses of other nodes.
func (d *Dir) SaveContacts(own string, others []string) error {
	return writeFile(d.path, datadir.Contacts, []byte(own+"\n"+strings.Join(others, "\n")+"\n"))
}

// Contacts returns what SaveContacts stored, if anything.
func (d *Dir) Contacts() (own string, others []string, err error) {
	text, err := readFile(d.path, datadir.Contacts, false)
	if errors.Is(err, fs.ErrNotExist) { // The node created its cluster, or joined with an earlier release.
		return "", nil, nil
	}
	own, rest, _ := strings.Cut(string(text), "\n")
	return own, strings.Fields(rest), err
}

// Purge removes the node files and nothing else. It removes the certificate first, so that even an
// interrupted purge removes the identity.
func (d *Dir) Purge() error {
	for _, name := range []string{
		datadir.Certificate, datadir.Pending, datadir.NodeKey, datadir.SealKey, datadir.Authorities, datadir.NodeID, datadir.Contacts,
	} {
		if err := errors.Join(removeFile(d.path, name), removeFile(d.path, name+durable.TempSuffix)); err != nil {
			return fmt.Errorf("purge node files: %w", err)
		}
	}
	return nil
}

// load reads and parses a file that must exist.
func load[T any](d *Dir, name string, secret bool, parse func([]byte) (T, error)) (T, error) {
	var v T
	text, err := readFile(d.path, name, secret)
	if errors.Is(err, fs.ErrNotExist) {
		err = missingFileError(d.file(name))
	}
	if err != nil {
		return v, fmt.Errorf("load node files: %w", err)
	}
	if v, err = parse(text); err != nil {
		return v, fmt.Errorf("load node files: %w", &FileError{d.file(name), err})
	}
	return v, nil
}

func idText(id peer.ID) []byte { return []byte(string(id) + "\n") }

func parseID(text []byte) (peer.ID, error) {
	id := peer.ID(strings.TrimSpace(string(text)))
	if !id.Valid() {
		return "", fmt.Errorf("%.40q is not a node ID", id)
	}
	return id, nil
}

// pendingFile is the content of join.pending.
type pendingFile struct {
	Version int       `json:"version"`
	TokenID string    `json:"token_id"`
	Since   time.Time `json:"since"`
}

// Prepare creates the node's ID and keys, or loads those of an earlier attempt. Every attempt therefore sends the same request and
// consumes the token only once, even if responses are lost. tokenID identifies the join token, and is empty for a new cluster. All
// files are durable when Prepare returns. If the directory already has an identity, it returns ErrHasIdentity.
func (d *Dir) Prepare(tokenID string, now time.Time) (Pending, error) {
	_, err := readFile(d.path, datadir.Certificate, false)
	if err == nil {
		return Pending{}, fmt.Errorf("prepare identity in %s: %w", d.path, ErrHasIdentity)
	}
	if !errors.Is(err, fs.ErrNotExist) {
		return Pending{}, fmt.Errorf("prepare identity: %w", err)
	}
	p := Pending{TokenID: tokenID, Since: now}
	if p.ID, err = loadOrCreate(d, datadir.NodeID, parseID, generateID); err != nil {
		return Pending{}, err
	}
	if p.Key, err = loadOrCreate(d, datadir.NodeKey, parseNodeKey, generateKey); err != nil {
		return Pending{}, err
	}
	if p.SealKey, err = loadOrCreate(d, datadir.SealKey, parseSealKey, generateSealKey); err != nil {
		return Pending{}, err
	}
	if tokenID == "" {
		return p, nil
	}
	return d.savePending(p)
}

// savePending writes join.pending, and keeps the time of the first attempt.
func (d *Dir) savePending(p Pending) (Pending, error) {
	var old pendingFile
	text, err := readFile(d.path, datadir.Pending, true)
	if err == nil {
		if err := json.Unmarshal(text, &old); err != nil {
			return Pending{}, fmt.Errorf("prepare identity: %w", &FileError{d.file(datadir.Pending), err})
		}
	} else if !errors.Is(err, fs.ErrNotExist) {
		return Pending{}, fmt.Errorf("prepare identity: %w", err)
	}
	if old.TokenID == p.TokenID {
		p.Since = old.Since
		return p, nil
	}
	text, err = json.Marshal(pendingFile{Version: 1, TokenID: p.TokenID, Since: p.Since.UTC()})
	if err != nil {
		return Pending{}, fmt.Errorf("prepare identity: %w", err)
	}
	if err := writeFile(d.path, datadir.Pending, append(text, '\n')); err != nil {
		return Pending{}, fmt.Errorf("prepare identity: %w", err)
	}
	return p, nil
}

// loadOrCreate reads a file, or creates it with a generated value.
func loadOrCreate[T any](d *Dir, name string, parse func([]byte) (T, error), generate func() ([]byte, error)) (T, error) {
	var zero T
	text, err := readFile(d.path, name, name != datadir.NodeID)
	if errors.Is(err, fs.ErrNotExist) {
		if text, err = generate(); err == nil {
			err = writeFile(d.path, name, text)
		}
	}
	if err != nil {
		return zero, fmt.Errorf("prepare identity: %w", err)
	}
	v, err := parse(text)
	if err != nil {
		return zero, fmt.Errorf("prepare identity: %w", &FileError{d.file(name), err})
	}
	return v, nil
}

func generateID() ([]byte, error) {
	id, err := peer.NewID(rand.Reader)
	return idText(id), err
}

func generateKey() ([]byte, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, fmt.Errorf("generate node key: %w", err)
	}
	return pemPrivate(crypto.Signer(key))
}

func generateSealKey() ([]byte, error) {
	key, err := NewSealKey(rand.Reader)
	if err != nil {
		return nil, err
	}
	return pemPrivate(key.key())
}

// LockedError means that another agent uses the data directory.
type LockedError struct {
	Path string
	PID  int // the process that holds the lock; 0 if unknown
}

func (e *LockedError) Error() string {
	who := "another process"
	if e.PID > 0 {
		who = fmt.Sprintf("process %d", e.PID)
	}
	return fmt.Sprintf("%s is held by %s: only one agent can use a data directory: stop that one, or choose another directory", e.Path, who)
}

// errLockHeld is what tryLock returns when another process holds the lock.
var errLockHeld = errors.New("held by another process")

// Lock is an exclusive lock on a data directory. The operating system releases it when the process
// ends, however it ends.
type Lock struct{ f *os.File }

// LockDir is like Dir.Lock, for a directory that holds no node.
func LockDir(path string) (*Lock, error) { return (&Dir{path}).Lock() }

// Lock takes the directory's lock, or returns a LockedError at once. The LOCK file remains: if it were
// removed, two processes could lock two files of the same name.
func (d *Dir) Lock() (*Lock, error) {
	path := d.file(datadir.Lock)
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, fmt.Errorf("lock data directory: %w", hint.ReadOnly(err, d.path))
	}
	if err := tryLock(f); err != nil {
		pid := readPID(f)
		_ = f.Close()
		if errors.Is(err, errLockHeld) {
			return nil, fmt.Errorf("lock data directory: %w", &LockedError{path, pid})
		}
		return nil, fmt.Errorf("lock data directory: %s: %w", path, err)
	}
	l := &Lock{f}
	if err := l.writePID(os.Getpid()); err != nil {
		_ = l.Close()
		return nil, fmt.Errorf("lock data directory: %w", err)
	}
	return l, nil
}

// IsInPlace reports whether the directory still has the locked file. Where a holder may remove it, the lock counts only if it does.
func (l *Lock) IsInPlace() bool {
	held, err := l.f.Stat()
	if err != nil {
		return false
	}
	current, err := os.Stat(l.f.Name())
	return err == nil && os.SameFile(held, current)
}

// Close releases the lock.
func (l *Lock) Close() error {
	// Closing the file releases the lock; first remove our PID.
	if err := errors.Join(l.f.Truncate(0), l.f.Close()); err != nil {
		return fmt.Errorf("unlock data directory: %w", err)
	}
	return nil
}

func (l *Lock) writePID(pid int) error {
	if err := l.f.Truncate(0); err != nil {
		return err
	}
	_, err := l.f.WriteAt([]byte(strconv.Itoa(pid)+"\n"), 0)
	return err
}

// LockHolder returns the ID of the process that last took the lock of the data directory dir, or 0 if it is unknown or that process has
// released the lock. The process may have been killed since.
func LockHolder(dir string) int {
	f, err := os.Open(filepath.Join(dir, datadir.Lock))
	if err != nil {
		return 0
	}
	defer f.Close()
	return readPID(f)
}

func readPID(f *os.File) int {
	b, err := io.ReadAll(io.NewSectionReader(f, 0, 32))
	if err != nil {
		return 0
	}
	pid, err := strconv.Atoi(strings.TrimSpace(string(b)))
	if err != nil {
		return 0
	}
	return pid
}
