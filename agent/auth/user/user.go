package user

import (
	"cmp"
	"errors"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/go-jose/go-jose/v4/jwt"
	"golang.org/x/text/encoding/charmap"
	"golang.org/x/text/unicode/norm"

	"github.com/ushercluster/usher/fsm/unicode15"
)

// ErrName means that the header or claim does not hold a valid name.
var ErrName = errors.New("the name of the user is empty, too long, or has control characters")

// Config says how users are identified.
type Config struct {
	// Token is true if the header holds a token rather than the name itself.
	Token      bool
	Algorithms []string // allowed for tokens
	Claim      string   // the claim with the name, such as sub
	Audience   string   // required in tokens; "" if they must name none
	Issuer     string   // required in tokens; "" for any
	IgnoreCase bool     // see Canonical

	// OnOtherAudience is called with the audiences of a token that is refused only because of them. It may be nil.
	OnOtherAudience func(named []string)
}

// Identifier extracts names from requests. It is immutable, and safe for concurrent use.
type Identifier struct {
	cfg  Config
	keys *KeyStore
	now  func() time.Time
}

// New makes an Identifier; keys may be nil without Token.
func New(cfg Config, keys *KeyStore, now func() time.Time) *Identifier {
	return &Identifier{cfg: cfg, keys: keys, now: now}
}

// Name returns the user's name from the complete value of a header or cookie, and the time until which the result may be cached.
// The zero time means that it never expires. The name is "" if the value holds no token. An error means that the token or name is
// invalid.
func (i *Identifier) Name(value string) (name string, until time.Time, err error) {
	if !i.cfg.Token {
		value = i.canonical(decodeName(value))
		if value != "" && !validName(value) {
			return "", time.Time{}, ErrName
		}
		return value, time.Time{}, nil
	}
	token, ok := bearer(strings.Trim(value, " \t"))
	if !ok {
		return "", time.Time{}, nil
	}
	return i.verify(token)
}

func (i *Identifier) canonical(name string) string { return Canonical(name, i.cfg.IgnoreCase) }

// bearer returns the token in the value of a header or cookie, without the scheme Bearer (RFC 6750 2.1). A value without a scheme is
// the token itself. It returns false if the value is empty or has another scheme.
func bearer(value string) (string, bool) {
	scheme, token, found := strings.Cut(value, " ")
	switch {
	case !found:
		return value, value != ""
	case strings.EqualFold(scheme, "Bearer"):
		return strings.TrimLeft(token, " "), true
	}
	return "", false
}

func (i *Identifier) verify(token string) (string, time.Time, error) {
	c, err := verify(token, i.cfg.Algorithms, i.keys.All())
	if errors.Is(err, errTokenKey) || errors.Is(err, errTokenSignature) {
		i.keys.KeyNotFound() // The issuer may have a new key, possibly with the same ID.
	}
	if err != nil {
		return "", time.Time{}, err
	}
	until, err := c.validate(i.cfg, i.now())
	if errors.Is(err, errTokenAudience) && i.cfg.OnOtherAudience != nil {
		i.cfg.OnOtherAudience(*cmp.Or(c.Audience, new(jwt.Audience)))
	}
	if err != nil {
		return "", time.Time{}, err
	}
	name := i.canonical(c.text(i.cfg.Claim))
	if !validName(name) {
		return "", time.Time{}, ErrName
	}
	return name, until, nil
}

// MaxName is the maximum length of a name in bytes.
const MaxName = 256

// Canonical returns the form of a user's name that sessions, seats and rules use: trimmed, in Unicode NFC, and in lowercase if
// ignoreCase is set. Every name from an external source must go through it.
func Canonical(name string, ignoreCase bool) string {
	if ignoreCase {
		name = unicode15.ToLower(name) // Nodes that different compilers built must agree on its case.
	}
	return norm.NFC.String(strings.TrimSpace(name))
}

// decodeName converts a header value to UTF-8. IIS and Apache send the names of Windows domain users in Windows-1252.
func decodeName(value string) string {
	if utf8.ValidString(value) {
		return value
	}
	text, err := charmap.Windows1252.NewDecoder().String(value)
	if err != nil || strings.ContainsRune(text, utf8.RuneError) {
		return value // The value is neither UTF-8 nor Windows-1252, so it is returned unchanged.
	}
	return text
}

// CheckName returns ErrName if name is not a valid user name.
func CheckName(name string) error {
	if !validName(name) {
		return ErrName
	}
	return nil
}

func validName(s string) bool {
	return s != "" && len(s) <= MaxName && utf8.ValidString(s) && !strings.ContainsFunc(s, unicode.IsControl)
}
