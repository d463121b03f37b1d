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
	// renewAfter is for how long one token serves a user. It holds for a minute more, for the way and other clocks.
	renewAfter = 5 * time.Minute
	tokenLife  = renewAfter + time.Minute
	// maxUsers bounds what is remembered of an application's users.
	maxUsers = 10_000
)

// Writer writes the value of an application's headers. It is safe for concurrent use.
type Writer struct {
	cfg  Config
	keys func() *Keys
	now  func() time.Time

	mu      sync.Mutex
	written map[member]*value
}

// member is a user's name at the door, and their groups.
type member struct{ user, groups string }

// value is what a user's headers say.
type value struct {
	make  sync.Once
	text  []byte
	renew time.Time // zero: never
	key   *Key      // that signs it; engines reject the token once that key is withdrawn
}

// NewWriter makes a Writer; keys are asked for each new token.
func NewWriter(c Config, keys func() *Keys, now func() time.Time) *Writer {
	return &Writer{cfg: c, keys: keys, now: now, written: map[member]*value{}}
}

// Signs reports whether values are signed tokens. Others never change.
func (w *Writer) Signs() bool { return w.cfg.product.token != nil }

// Value is what the headers say of a user, who is known; empty when engines are not to hear of this one, or there is no
// key yet. Each of the groups is followed by a line end. The value must not be changed. Only what is not remembered costs an allocation.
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
	v.make.Do(func() { v.text = w.write(member{string(user), groups}, k, now) }) // others need not wait for a signature
	return v.text
}

func (w *Writer) write(m member, k *Key, now time.Time) []byte {
	name, groups := w.cfg.Name(m.user), strings.Split(m.groups, "\n")
	groups = groups[:len(groups)-1]
	switch p := w.cfg.product; {
	case name == "":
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
			return nil // no key of ours fails
		}
		if p.bearer {
			token = "Bearer " + token
		}
		return []byte(token)
	}
}

// key is the one that signs now; nil when there is none yet.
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

// PublicKeys are what engines check tokens by, with their media type; nil when there are none.
func (w *Writer) PublicKeys() (kind string, text []byte) {
	if w.cfg.product.token == nil || w.key() == nil {
		return "", nil
	}
	keys := w.keys()
	if !w.cfg.product.holds {
		set, err := keySet(keys.Ring)
		if err != nil {
			return "", nil // strings cannot fail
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
