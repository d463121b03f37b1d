package pki

import (
	"bytes"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/base32"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/ushercluster/usher/agent/base/charset"
)

const (
	joinSecretLen = 20
	apiSecretLen  = 24
)

func joinKind() tokenKind {
	return tokenKind{name: "a join token", prefix: joinPrefix, body: joinSecretLen + sha256.Size}
}

func apiKind() tokenKind {
	return tokenKind{name: "an API token", prefix: apiPrefix, body: apiSecretLen}
}

func userKind() tokenKind {
	return tokenKind{name: "a user's token", prefix: userPrefix, body: apiSecretLen}
}

// JoinToken lets a machine join: its secret authenticates the machine, and the SHA-256 of the CA's
// certificate authenticates the cluster. It is immutable. The zero JoinToken matches nothing.
type JoinToken struct {
	id     string
	secret hidden
	ca     [32]byte
}

// NewJoinToken returns a token from random, which must be a cryptographic source, for the cluster whose CA
// has the fingerprint.
func NewJoinToken(random io.Reader, fingerprint [32]byte) (JoinToken, error) {
	id, secret, err := generateToken(random, joinSecretLen)
	if err != nil {
		return JoinToken{}, fmt.Errorf("create join token: %w", err)
	}
	return JoinToken{id: id, secret: secret, ca: fingerprint}, nil
}

// ParseJoinToken parses the output of Reveal; white space around it is ignored. Its errors wrap one of the
// ErrToken... errors below and never contain the secret.
func ParseJoinToken(text string) (JoinToken, error) {
	id, body, err := joinKind().parse(text)
	if err != nil {
		return JoinToken{}, fmt.Errorf("join token: %w", err)
	}
	return JoinToken{id: id, secret: hide(body[:joinSecretLen]), ca: [32]byte(body[joinSecretLen:])}, nil
}

// ID returns the token's identifier, which is not secret.
func (t JoinToken) ID() string { return t.id }

// Fingerprint is the SHA-256 of the CA certificate of the token's cluster.
func (t JoinToken) Fingerprint() [32]byte { return t.ca }

// Hash is what the cluster stores: a domain-separated SHA-256 of the secret. A plain hash is enough, because
// the secret is 160 random bits.
func (t JoinToken) Hash() [32]byte { return hashSecret(joinPrefix, t.secret.bytes()) }

// MatchHash reports in constant time whether hash is the token's Hash.
func (t JoinToken) MatchHash(hash []byte) bool {
	return matchSecret(joinPrefix, t.secret.bytes(), hash)
}

// Reveal returns the whole token including its secret.
func (t JoinToken) Reveal() string {
	if t.secret == nil {
		return ""
	}
	return joinKind().encode(t.id, append(append([]byte(nil), t.secret.bytes()...), t.ca[:]...))
}

// String returns the token without its secret.
func (t JoinToken) String() string { return joinPrefix + t.id + "_..." }

// Format implements fmt.Formatter: every verb prints String.
func (t JoinToken) Format(f fmt.State, _ rune) { redact(f, t.String()) }

// APIToken gives a person or a program access to the admin API. It is immutable. The zero APIToken matches
// nothing.
type APIToken struct {
	id     string
	secret hidden
}

// NewAPIToken returns a token from random, which must be a cryptographic source.
func NewAPIToken(random io.Reader) (APIToken, error) {
	id, secret, err := generateToken(random, apiSecretLen)
	if err != nil {
		return APIToken{}, fmt.Errorf("create api token: %w", err)
	}
	return APIToken{id: id, secret: secret}, nil
}

// ParseAPIToken parses the output of Reveal, as ParseJoinToken does.
func ParseAPIToken(text string) (APIToken, error) {
	id, body, err := apiKind().parse(text)
	if err != nil {
		return APIToken{}, fmt.Errorf("api token: %w", err)
	}
	return APIToken{id: id, secret: hide(body)}, nil
}

// ID returns the token's identifier, which is not secret.
func (t APIToken) ID() string { return t.id }

// Hash is what the cluster stores: a domain-separated SHA-256 of the secret. A plain hash is enough, because
// the secret is 192 random bits.
func (t APIToken) Hash() [32]byte { return hashSecret(apiPrefix, t.secret.bytes()) }

// MatchHash reports in constant time whether hash is the token's Hash.
func (t APIToken) MatchHash(hash []byte) bool {
	return matchSecret(apiPrefix, t.secret.bytes(), hash)
}

// Reveal returns the whole token including its secret.
func (t APIToken) Reveal() string {
	if t.secret == nil {
		return ""
	}
	return apiKind().encode(t.id, t.secret.bytes())
}

// String returns the token without its secret.
func (t APIToken) String() string { return apiPrefix + t.id + "_..." }

// Format implements fmt.Formatter: every verb prints String.
func (t APIToken) Format(f fmt.State, _ rune) { redact(f, t.String()) }

// NewUserToken generates a token with which a program accesses the door on behalf of a user. It returns the token's text, and the
// ID and hash that the cluster stores. random must be a cryptographic source.
func NewUserToken(random io.Reader) (text, id string, hash [32]byte, err error) {
	id, secret, err := generateToken(random, apiSecretLen)
	if err != nil {
		return "", "", hash, fmt.Errorf("create a user's token: %w", err)
	}
	return userKind().encode(id, secret.bytes()), id, hashSecret(userPrefix, secret.bytes()), nil
}

// ParseUserToken returns the ID and hash of a token from NewUserToken. Its errors are those of ParseAPIToken.
func ParseUserToken(text string) (id string, hash [32]byte, err error) {
	id, secret, err := userKind().parse(text)
	if err != nil {
		return "", hash, err
	}
	return id, hashSecret(userPrefix, secret), nil
}

func generateToken(random io.Reader, secretLen int) (string, hidden, error) {
	id, err := newTokenID(random)
	if err != nil {
		return "", nil, err
	}
	secret := make([]byte, secretLen)
	if _, err := io.ReadFull(random, secret); err != nil {
		return "", nil, fmt.Errorf("generate secret: %w", err)
	}
	return id, hide(secret), nil
}

// matchSecret compares in constant time. An empty secret matches nothing.
func matchSecret(kind string, secret, hash []byte) bool {
	if len(secret) == 0 {
		return false
	}
	h := hashSecret(kind, secret)
	return subtle.ConstantTimeCompare(h[:], hash) == 1
}

// Errors of ParseJoinToken and ParseAPIToken, which wrap them in a message without the secret.
var (
	ErrTokenKind      = errors.New("not the right kind of token")
	ErrTokenTruncated = errors.New("the token is truncated")
	ErrTokenForm      = errors.New("the token is malformed")
	ErrTokenCheckSum  = errors.New("the token's checksum is wrong")
)

const (
	tokenIDLen  = 8 // base32 characters, 40 bits
	checkSumLen = 4

	joinPrefix = "ushj_"
	apiPrefix  = "usht_"
	userPrefix = "ushd_" // for the door

	checkSumDomain = "usher token check sum\x00"
	hashDomain     = "usher token secret\x00"
)

// tokenKind is the format of one kind of token:
//
//	PREFIX_ID_PAYLOAD    payload = base32(body || checksum)
//
// The checksum covers the prefix, the ID and the body. It only distinguishes a copying error from a token that the cluster does not
// know, and provides no security.
type tokenKind struct {
	name   string // for messages, including "a" or "an"
	prefix string // including the underscore
	body   int    // bytes
}

// base32Lower is RFC 4648 in lower case, as in node IDs: it needs no quoting in shells and URLs, and a double
// click selects all of it.
func base32Lower() *base32.Encoding {
	return base32.NewEncoding("abcdefghijklmnopqrstuvwxyz234567").WithPadding(base32.NoPadding)
}

func (k tokenKind) length() int {
	return len(k.prefix) + tokenIDLen + 1 + base32Lower().EncodedLen(k.body+checkSumLen)
}

func (k tokenKind) encode(id string, body []byte) string {
	head := k.prefix + id + "_"
	payload := append(bytes.Clone(body), checkSum(head, body)...)
	return head + base32Lower().EncodeToString(payload)
}

// parse decodes a token. Apart from surrounding white space, it accepts only the canonical encoding.
func (k tokenKind) parse(text string) (id string, body []byte, err error) {
	text = strings.TrimSpace(text)
	if err := k.checkForm(text); err != nil {
		return "", nil, err
	}
	head := text[:len(k.prefix)+tokenIDLen+1]
	id = head[len(k.prefix) : len(head)-1]
	payload, err := base32Lower().DecodeString(text[len(head):])
	if err != nil || !validTokenID(id) || head[len(head)-1] != '_' {
		return "", nil, fmt.Errorf("%w: %s is %sID_PAYLOAD in the characters a-z and 2-7: copy it again", ErrTokenForm, k.name, k.prefix)
	}
	body, sum := payload[:k.body], payload[k.body:]
	// Comparing the re-encoded text rejects nonzero padding bits in the last character, which the decoder ignores.
	if !bytes.Equal(sum, checkSum(head, body)) || k.encode(id, body) != text {
		return "", nil, fmt.Errorf("%w: at least one character of it was changed: copy it again", ErrTokenCheckSum)
	}
	return id, body, nil
}

// checkForm validates prefix and length.
func (k tokenKind) checkForm(text string) error {
	want := k.length()
	for _, other := range []tokenKind{joinKind(), apiKind(), userKind()} {
		if other.prefix != k.prefix && strings.HasPrefix(text, other.prefix) {
			return fmt.Errorf("%w: this is %s, and %s is needed, which begins with %q", ErrTokenKind, other.name, k.name, k.prefix)
		}
	}
	switch {
	case text == "":
		return fmt.Errorf("%w: it is empty, and %s is needed, which begins with %q", ErrTokenTruncated, k.name, k.prefix)
	case strings.HasPrefix(k.prefix, text):
		return fmt.Errorf("%w: it has %d of %d characters: copy it again", ErrTokenTruncated, len(text), want)
	case !strings.HasPrefix(text, k.prefix):
		return fmt.Errorf("%w: %s begins with %q", ErrTokenKind, k.name, k.prefix)
	case strings.ContainsAny(text, " \t\r\n"):
		return fmt.Errorf("%w: there is white space inside it: copy it as one line", ErrTokenForm)
	case len(text) < want:
		return fmt.Errorf("%w: it has %d of %d characters: copy it again", ErrTokenTruncated, len(text), want)
	case len(text) > want:
		return fmt.Errorf("%w: it has %d characters and should have %d: was something pasted after it?", ErrTokenForm, len(text), want)
	}
	return nil
}

func checkSum(head string, body []byte) []byte {
	h := sha256.New()
	_, _ = io.WriteString(h, checkSumDomain+head)
	_, _ = h.Write(body)
	return h.Sum(nil)[:checkSumLen]
}

func newTokenID(random io.Reader) (string, error) {
	var b [tokenIDLen * 5 / 8]byte
	if _, err := io.ReadFull(random, b[:]); err != nil {
		return "", fmt.Errorf("generate token id: %w", err)
	}
	return base32Lower().EncodeToString(b[:]), nil
}

func validTokenID(id string) bool {
	if len(id) != tokenIDLen {
		return false
	}
	for _, c := range []byte(id) {
		if (c < 'a' || c > 'z') && (c < '2' || c > '7') {
			return false
		}
	}
	return true
}

// hashSecret is what the cluster stores of a secret. Secrets have at least 160 random bits, so they cannot be
// guessed and need no slow key derivation function; the domain makes the hash useless elsewhere.
func hashSecret(kind string, secret []byte) [32]byte {
	h := sha256.New()
	_, _ = io.WriteString(h, hashDomain+kind+"\x00")
	_, _ = h.Write(secret)
	return [32]byte(h.Sum(nil))
}

// MaxSecretBytes bounds what ReadSecret reads.
const MaxSecretBytes = 4 << 10

// ErrNoSecret means that neither a file nor the environment contains a secret.
var ErrNoSecret = errors.New("no secret was given")

// ReadSecret reads a secret from file if that is given ("-" means stdin), or else from value, which the caller took from the
// environment. There is deliberately no way to pass a secret as an argument, because process lists would show it.
//
// It accepts UTF-8 or UTF-16 that decodes to at most MaxSecretBytes, and trims white space and a byte order mark. Reading stdin or
// a pipe blocks until the writer closes it.
func ReadSecret(file, value string, stdin io.Reader) (string, error) {
	if file == "" {
		if strings.TrimSpace(value) == "" {
			return "", ErrNoSecret
		}
		return readSecret(strings.NewReader(value), "the environment's value")
	}
	if file == "-" {
		return readSecret(stdin, "standard input")
	}
	f, err := os.Open(file)
	if err != nil {
		return "", fmt.Errorf("read secret: %w", err)
	}
	defer f.Close()
	return readSecret(f, file)
}

func readSecret(r io.Reader, from string) (string, error) {
	b, err := io.ReadAll(io.LimitReader(r, 2*MaxSecretBytes+3))
	if err != nil {
		return "", fmt.Errorf("read secret from %s: %w", from, err)
	}
	text, err := charset.Decode(b)
	if len(text) > MaxSecretBytes || len(b) > 2*MaxSecretBytes+2 { // UTF-16: two bytes per character, plus a BOM
		return "", fmt.Errorf("read secret from %s: over %d bytes: is it the right file?", from, MaxSecretBytes)
	}
	if err != nil {
		return "", fmt.Errorf("read secret from %s: %w", from, err)
	}
	if charset.FaultyLine(text) > 0 {
		return "", fmt.Errorf("read secret from %s: it is not UTF-8: save it as UTF-8", from)
	}
	s := strings.TrimSpace(text)
	if s == "" {
		return "", fmt.Errorf("read secret from %s: it is empty", from)
	}
	return s, nil
}

// hidden keeps secret bytes in a closure. A Format method is not enough: fmt cannot call it on an
// unexported field of another package's struct, and follows pointers there when the verb does not fit.
type hidden func() []byte

func hide(b []byte) hidden { return func() []byte { return b } }

func (h hidden) bytes() []byte {
	if h == nil {
		return nil
	}
	return h()
}

// redact writes a placeholder for a secret, whatever the verb.
func redact(f fmt.State, what string) { _, _ = io.WriteString(f, what) }
