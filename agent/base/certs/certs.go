// Package certs holds the TLS certificates that are presented to users and operators. They are read from files, selected by the
// name that the client requests (RFC 6066 3), and reloaded when the files change, so a renewal tool does not have to notify the
// agent.
//
//	files --Open--> Store --Get--> tls.Config
//	  ^               |
//	  +---- Run ------+   checks every ten seconds, and keeps the old certificate on error
//
// A door without certificate files uses Issued, whose certificate the cluster's own authority signs.
package certs

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/durable"
	"github.com/ushercluster/usher/agent/base/keypair"
)

// reloadEvery is how often the files are checked for changes.
const reloadEvery = 10 * time.Second

// maxFile is the maximum size of a certificate or key file.
const maxFile = 1 << 20

// Files holds the paths of a certificate chain and its private key, both in PEM. If Cert is a PFX file, Key is the path of
// a file with its password, or empty if it has none.
type Files struct{ Cert, Key string }

// Pairs combines the paths of certificates with those of their keys, which may be missing.
func Pairs(certs, keys []string) []Files {
	files := make([]Files, len(certs))
	for i, cert := range certs {
		files[i].Cert = cert
		if i < len(keys) {
			files[i].Key = keys[i]
		}
	}
	return files
}

// Store holds certificates. Its methods are safe for concurrent use.
type Store struct {
	mu    sync.Mutex // guards files, and serializes changes of held
	files []Files
	log   zerolog.Logger
	now   func() time.Time
	held  atomic.Pointer[[]held] // in the order of files
}

// held is a loaded certificate with the metadata of its files.
type held struct {
	cert  *tls.Certificate
	stamp stamp
	names []string // in lowercase; "*.x" matches any single label before x
}

// stamp holds the sizes and modification times by which changed or replaced files are detected.
type stamp struct {
	cert, key fileStamp
}

type fileStamp struct {
	size int64
	at   time.Time
}

// Open loads the certificates. now is the clock for validity checks and defaults to time.Now. Errors name the file.
func Open(files []Files, now func() time.Time, log zerolog.Logger) (*Store, error) {
	if now == nil {
		now = time.Now
	}
	s := &Store{log: log, now: now}
	if err := s.Replace(files); err != nil {
		return nil, err
	}
	return s, nil
}

// Replace switches to other files. If any of them cannot be loaded, it changes nothing.
func (s *Store) Replace(files []Files) error {
	if len(files) == 0 {
		return errors.New("no certificate is given")
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	all := make([]held, len(files))
	for i, f := range files {
		h, err := read(f)
		if err != nil {
			return err
		}
		s.logValidity(f, h)
		all[i] = h
	}
	s.files = files
	s.held.Store(&all)
	return nil
}

// logValidity logs a certificate that has expired or is not valid yet.
func (s *Store) logValidity(f Files, h held) {
	switch now := s.now(); {
	case now.After(h.cert.Leaf.NotAfter):
		s.log.Error().Str("file", f.Cert).Time("ended", h.cert.Leaf.NotAfter).Msg("the certificate has expired: replace it")
	case now.Before(h.cert.Leaf.NotBefore):
		s.log.Warn().Str("file", f.Cert).Time("begins", h.cert.Leaf.NotBefore).Msg("the certificate is not valid yet")
	}
}

// Ended returns the latest expiry time if all certificates have expired, and otherwise the zero time.
func (s *Store) Ended() time.Time {
	var last time.Time
	for _, h := range *s.held.Load() {
		if h.cert.Leaf.NotAfter.After(last) {
			last = h.cert.Leaf.NotAfter
		}
	}
	if s.now().After(last) {
		return last
	}
	return time.Time{}
}

// ExpiredHosts returns the first name of each certificate that has expired, sorted and without duplicates. s may be nil.
func (s *Store) ExpiredHosts() (hosts []string) {
	if s == nil {
		return nil
	}

	for _, h := range *s.held.Load() {
		if len(h.names) > 0 && s.now().After(h.cert.Leaf.NotAfter) {
			hosts = append(hosts, h.names[0])
		}
	}
	slices.Sort(hosts)
	return slices.Compact(hosts)
}

// Ends returns the earliest expiry time of the certificates, or the zero time if s is nil.
func (s *Store) Ends() time.Time { return s.firstEnd(func(*x509.Certificate) bool { return true }) }

// EndsSoon returns the earliest expiry time of the certificates that should have been renewed by now (see Overdue), or the zero time if
// there are none.
func (s *Store) EndsSoon() time.Time {
	return s.firstEnd(func(c *x509.Certificate) bool { return Overdue(c.NotBefore, c.NotAfter, s.now()) })
}

// Overdue reports whether a certificate should have been renewed by now. That is the case in the last quarter of its lifetime, but
// at least in the last 3 days and at most in the last 14. ACME clients renew earlier, when a third is left.
func Overdue(from, until, now time.Time) bool {
	const day = 24 * time.Hour
	return until.Sub(now) < min(max(until.Sub(from)/4, 3*day), 14*day)
}

func (s *Store) firstEnd(counts func(*x509.Certificate) bool) (first time.Time) {
	if s == nil {
		return first
	}
	for _, h := range *s.held.Load() {
		if c := h.cert.Leaf; counts(c) && (first.IsZero() || c.NotAfter.Before(first)) {
			first = c.NotAfter
		}
	}
	return first
}

func read(f Files) (held, error) {
	const maxFile = 1 << 20 // bytes
	st, err := stampOf(f)
	if err != nil {
		return held{}, err
	}
	cert, err := durable.ReadFile(f.Cert, maxFile)
	if err != nil {
		return held{}, fmt.Errorf("read certificate: %w", err)
	}
	var key []byte
	name := f.Cert
	if f.Key != "" {
		name += " with key " + f.Key
		if key, err = durable.ReadFile(f.Key, maxFile); err != nil {
			return held{}, fmt.Errorf("read private key: %w", err)
		}
	}
	pair, err := keypair.Parse(cert, key)
	if err != nil {
		return held{}, fmt.Errorf("certificate %s: %w", name, err)
	}
	return held{cert: &pair, stamp: st, names: NamesOf(pair.Leaf)}, nil
}

func stampOf(f Files) (stamp, error) {
	var st stamp
	for _, one := range []struct {
		name string
		to   *fileStamp
	}{{f.Cert, &st.cert}, {f.Key, &st.key}} {
		if one.name == "" {
			continue
		}
		info, err := os.Stat(one.name)
		switch {
		case err != nil:
			return st, fmt.Errorf("cannot access %s: %w", one.name, errors.Unwrap(err))
		case !info.Mode().IsRegular():
			return st, fmt.Errorf("%s is not a file", one.name)
		case info.Size() > maxFile:
			return st, fmt.Errorf("%s has %d bytes, which is too large for a PEM file", one.name, info.Size())
		}
		*one.to = fileStamp{info.Size(), info.ModTime()}
	}
	return st, nil
}

// NamesOf returns a certificate's host names in lowercase, and its IP addresses.
func NamesOf(leaf *x509.Certificate) []string {
	names := make([]string, 0, len(leaf.DNSNames)+len(leaf.IPAddresses))
	for _, n := range leaf.DNSNames {
		names = append(names, strings.ToLower(n))
	}
	for _, ip := range leaf.IPAddresses {
		names = append(names, ip.String())
	}
	return names
}

// Get implements tls.Config.GetCertificate. It returns the first certificate for the requested name, preferring an exact match to a
// wildcard, and falls back to the first certificate of all. Among the matches it prefers one that the client supports, because an
// old client may lack ECDSA.
func (s *Store) Get(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
	all := *s.held.Load()
	name := strings.ToLower(strings.TrimSuffix(hello.ServerName, "."))
	wild := ""
	if _, rest, ok := strings.Cut(name, "."); ok {
		wild = "*." + rest
	}
	var named *tls.Certificate
	for _, wanted := range [...]string{name, wild} {
		for i := range all {
			if wanted == "" || !slices.Contains(all[i].names, wanted) {
				continue
			}
			if named == nil {
				named = all[i].cert
			}
			if hello.SupportsCertificate(all[i].cert) == nil {
				return all[i].cert, nil
			}
		}
	}
	if named != nil {
		return named, nil
	}
	return all[0].cert, nil
}

// Covers reports whether there is a certificate for host, which may be a wildcard such as *.example.com.
func (s *Store) Covers(host string) bool {
	return slices.ContainsFunc(*s.held.Load(), func(h held) bool { return Matches(h.names, host) })
}

// Matches reports whether a certificate with the given names is valid for host. All must be in lowercase.
func Matches(names []string, host string) bool {
	_, rest, _ := strings.Cut(host, ".")
	return slices.Contains(names, host) || slices.Contains(names, "*."+rest)
}

var dnsName = regexp.MustCompile(`^([a-z0-9][a-z0-9-]*\.)*[a-z][a-z0-9-]*$`)

// Orderable reports whether an ACME server could validate host by connecting to it. This excludes wildcards, IP addresses,
// localhost, and names that are too long for the replicated state.
func Orderable(host string) bool {
	return len(host) <= 116 && dnsName.MatchString(host) && !strings.HasSuffix("."+host, ".localhost")
}

// Run reloads changed files until ctx is canceled.
func (s *Store) Run(ctx context.Context) error {
	t := time.NewTicker(reloadEvery)
	defer t.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-t.C:
			s.Look()
		}
	}
}

// Look reloads the files that have changed. If a certificate cannot be read or does not match its key, the old one stays in use,
// because the two files are often replaced one after the other.
func (s *Store) Look() {
	s.mu.Lock()
	defer s.mu.Unlock()
	old := *s.held.Load()
	all := append([]held(nil), old...)
	changed := false
	for i, f := range s.files {
		if st, err := stampOf(f); err == nil && st == all[i].stamp {
			continue
		}
		h, err := read(f)
		if err != nil {
			s.log.Warn().Err(err).Msg("cannot reload the certificate; the previous one stays in use")
			continue
		}
		s.log.Info().Str("file", f.Cert).Strs("names", h.names).Time("ends", h.cert.Leaf.NotAfter).Msg("loaded a new certificate")
		s.logValidity(f, h)
		all[i], changed = h, true
	}
	if changed {
		s.held.Store(&all)
	}
}
