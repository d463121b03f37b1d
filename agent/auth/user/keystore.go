package user

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const (
	maxKeyFile         = 1 << 20
	fetchTimeout       = 10 * time.Second
	fileInterval       = time.Minute // between reloads of a key file
	fetchInterval      = 15 * time.Minute
	firstRetry         = 5 * time.Second // after a failure, doubled up to fetchInterval
	missingKeyInterval = time.Minute     // between reloads for unknown keys
)

// KeyStore has the keys from one source, and reloads them regularly. It is safe for concurrent use.
type KeyStore struct {
	client *http.Client
	now    func() time.Time
	report func(error) // called after each attempt; nil means success

	all    atomic.Pointer[[]Key] // the keys in read and in secret together, for verifying without the lock
	reload chan struct{}         // wakes Run: the source has changed, or a key is unknown

	mu          sync.Mutex
	read        []Key // the keys that were last loaded from source
	secret      []Key // see SetSecret
	source      string
	lastMissing time.Time // last reload for an unknown key
}

// NewKeyStore makes an empty KeyStore; Run loads the keys. report is called after each attempt, and
// may be nil.
func NewKeyStore(client *http.Client, now func() time.Time, report func(error)) *KeyStore {
	k := &KeyStore{client: client, now: now, report: report, reload: make(chan struct{}, 1)}
	k.all.Store(new([]Key))
	return k
}

// All returns the keys that were loaded last; none before that.
func (k *KeyStore) All() []Key { return *k.all.Load() }

// CheckSource validates a source of keys: the absolute path of a file, an https:// URL, or an
// http:// URL on this machine.
func CheckSource(source string) error {
	if !strings.Contains(source, "://") {
		if !filepath.IsAbs(source) {
			return fmt.Errorf("%.128q: use the absolute path of a file, or an https address", source)
		}
		return nil
	}
	u, err := url.Parse(source)
	switch {
	case err != nil || u.Host == "" || u.User != nil || u.Fragment != "":
		return fmt.Errorf("%.128q is not a valid URL for a JWK set", source)
	case u.Scheme == "https":
		return nil
	case u.Scheme == "http":
		if a, err := netip.ParseAddr(u.Hostname()); u.Hostname() == "localhost" || err == nil && a.IsLoopback() {
			return nil
		}
	}
	return fmt.Errorf("%.128q must use https or be on this machine, "+
		"because an attacker who intercepts the connection could sign in as any user", source)
}

// SetSource changes the source of the keys; "" is none. The keys of the old source are dropped
// immediately.
func (k *KeyStore) SetSource(source string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if source == k.source {
		return
	}
	k.source, k.lastMissing = source, time.Time{}
	k.read = nil
	k.publish()
	k.wakeUp()
}

// SetSecret adds a shared secret for HS256 to the keys; an empty one removes it. The caller must
// not change the secret afterwards.
func (k *KeyStore) SetSecret(secret []byte) error {
	var shared []Key
	if len(secret) > 0 {
		key, err := secretKey("", secret)
		if err != nil {
			return err
		}
		shared = []Key{key}
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	k.secret = shared
	k.publish()
	return nil
}

// CheckSecret validates a secret for SetSecret.
func CheckSecret(secret []byte) error {
	_, err := secretKey("", secret)
	return err
}

// publish updates k.all. The caller holds k.mu.
func (k *KeyStore) publish() {
	all := slices.Concat(k.read, k.secret)
	k.all.Store(&all)
}

// KeyNotFound reloads the keys because a token names an unknown one, but at most once a minute:
// anyone can send such tokens.
func (k *KeyStore) KeyNotFound() {
	k.mu.Lock()
	defer k.mu.Unlock()
	now := k.now()
	// If the clock has been set back, the last reload seems to lie in the future, and must not block this one.
	if !k.lastMissing.IsZero() && now.Sub(k.lastMissing) < missingKeyInterval && !now.Before(k.lastMissing) {
		return
	}
	k.lastMissing = now
	k.wakeUp()
}

// Reload loads the keys now, for instance because the network has changed.
func (k *KeyStore) Reload() { k.wakeUp() }

func (k *KeyStore) wakeUp() {
	select {
	case k.reload <- struct{}{}:
	default:
	}
}

// Run loads the keys until ctx ends. After a failure the old keys remain.
func (k *KeyStore) Run(ctx context.Context) error {
	failures := 0
	for {
		source := k.currentSource()
		wait := fileInterval
		if source != "" {
			err := k.load(ctx, source)
			if ctx.Err() != nil {
				return nil
			}
			if k.report != nil {
				k.report(err)
			}
			switch {
			case err != nil:
				wait = min(fetchInterval, firstRetry<<min(failures, 10))
				failures++
			case strings.Contains(source, "://"):
				wait, failures = fetchInterval, 0
			default:
				failures = 0
			}
		}
		timer := time.NewTimer(wait)
		select {
		case <-timer.C:
		case <-k.reload:
			timer.Stop()
		case <-ctx.Done():
			timer.Stop()
			return nil
		}
	}
}

func (k *KeyStore) currentSource() string {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.source
}

func (k *KeyStore) load(ctx context.Context, source string) error {
	remote := strings.Contains(source, "://")
	get := readFile
	if remote {
		get = func(source string) ([]byte, error) { return k.fetch(ctx, source) }
	}
	b, err := get(source)
	if err != nil {
		return fmt.Errorf("read the keys for user tokens: %w", err)
	}
	keys, err := ParseKeys(b, !remote)
	if err != nil {
		return fmt.Errorf("read the keys for user tokens from %s: %w", source, err)
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.source == source { // Discard the keys if SetSource has changed the source in the meantime.
		k.read = keys
		k.publish()
	}
	return nil
}

func readFile(path string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer func() { _ = f.Close() }() // it was only read
	return readLimited(f)
}

func (k *KeyStore) fetch(ctx context.Context, source string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, fetchTimeout)
	defer cancel()
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, source, nil)
	if err != nil {
		return nil, err
	}
	r.Header.Set("Accept", "application/jwk-set+json, application/json")
	resp, err := k.client.Do(r)
	if err != nil {
		return nil, err
	}
	defer func() { _ = resp.Body.Close() }() // the rest is not needed
	if resp.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("%s responded with %s", source, resp.Status)
	}
	return readLimited(resp.Body)
}

func readLimited(r io.Reader) ([]byte, error) {
	b, err := io.ReadAll(io.LimitReader(r, maxKeyFile+1))
	if err == nil && len(b) > maxKeyFile {
		err = errors.New("the keys take more than 1 MiB")
	}
	return b, err
}
