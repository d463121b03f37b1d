package assertion

import (
	"bytes"
	"fmt"
	"strings"
	"sync"
	"time"
)

const (
	issuer = "usher"
	// renewAfter is how long a user's token is reused. It stays valid for one more minute, to allow for latency and clock skew.
	renewAfter = 5 * time.Minute
	tokenLife  = renewAfter + time.Minute
	// maxUsers limits the number of cached values per application.
	maxUsers = 10_000
)

// Writer produces the value of an application's identity headers. It is safe for concurrent use.
type Writer struct {
	OnUnnamed func() // if set, it is called for a user who has no name for engines, but not for each of their requests

	cfg  Config
	keys func() *Keys
	now  func() time.Time

	mu      sync.Mutex
	written map[member]*value
}

// member is a user's name at the door, and their groups.
type member struct{ user, groups string }

// value is the cached header value for one user.
type value struct {
	make  sync.Once
	text  []byte
	renew time.Time // zero if the value never expires
	key   *Key      // the signing key; engines reject the token once it is withdrawn
}

// NewWriter returns a Writer that calls keys to get the current signing keys.
func NewWriter(c Config, keys func() *Keys, now func() time.Time) *Writer {
	return &Writer{cfg: c, keys: keys, now: now, written: map[member]*value{}}
}

// Signs reports whether the values are signed tokens. If they are not, a user's value never changes.
func (w *Writer) Signs() bool { return w.cfg.product.token != nil }

// Value returns the header value for an identified user. It is empty if the user has no name for engines or there is no signing key
// yet. In groups, each name ends with a newline. The caller must not modify the result. Cached values cost no allocation.
func (w *Writer) Value(user []byte, groups string) []byte {
	var now time.Time
	var k *Key
	if w.Signs() {
		if k = w.key(); k == nil {
			return nil
		}
		now = w.now()
	}
	w.mu.Lock()
	v := w.written[member{string(user), groups}]
	// A cached value is replaced if another key signs now, or if its token is due for renewal.
	if v == nil || v.key != k || !v.renew.IsZero() && !now.Before(v.renew) {
		if v = (&value{key: k}); k != nil {
			v.renew = now.Add(renewAfter)
		}
		if len(w.written) >= maxUsers {
			clear(w.written)
		}
		w.written[member{string(user), groups}] = v
	}
	w.mu.Unlock()
	v.make.Do(func() { v.text = w.write(member{string(user), groups}, k, now) }) // Sign outside the lock, so that other users do not wait.
	return v.text
}

func (w *Writer) write(m member, k *Key, now time.Time) []byte {
	name, groups := w.cfg.Name(m.user), strings.Split(m.groups, "\n")
	groups = groups[:len(groups)-1]
	switch p := w.cfg.product; {
	case name == "":
		if w.OnUnnamed != nil {
			w.OnUnnamed()
		}
		return nil
	case p.write != nil:
		return []byte(p.write(name, groups))
	case p.token == nil:
		return []byte(name)
	default:
		c := p.token(name, groups)
		c.Issuer, c.Audience, c.IssuedAt, c.Expiry = issuer, w.cfg.audience, now.Unix(), now.Add(tokenLife).Unix()
		token, err := k.sign(c)
		if err != nil {
			return nil // Signing does not fail with keys from NewKey.
		}
		if p.bearer {
			token = "Bearer " + token
		}
		return []byte(token)
	}
}

// key returns the current signing key, or nil if there is none yet.
func (w *Writer) key() *Key {
	keys := w.keys()
	switch {
	case keys == nil:
		return nil
	case w.cfg.product.holds:
		return keys.Certificates[w.cfg.certificate]
	case len(keys.Ring) == 0:
		return nil
	}
	return keys.Ring[0]
}

// PublicKeys returns the media type and text of the keys with which engines verify tokens. The text is nil if there are none.
func (w *Writer) PublicKeys() (kind string, text []byte) {
	if w.cfg.product.token == nil || w.key() == nil {
		return "", nil
	}
	keys := w.keys()
	if !w.cfg.product.holds {
		set, err := keySet(keys.Ring)
		if err != nil {
			return "", nil // Encoding strings cannot fail.
		}
		return "application/json", set
	}
	var b bytes.Buffer
	n := w.cfg.certificate
	fmt.Fprintf(&b, "Certificate %d, whose key signs now:\n%s", n, keys.Certificates[n].certificate)
	if next := keys.Certificates[n+1]; next != nil {
		fmt.Fprintf(&b, "\nCertificate %d, whose key signs with engine.identity_certificate=%d:\n%s", n+1, n+1, next.certificate)
	}
	return "text/plain; charset=utf-8", b.Bytes()
}
