// Package password keeps passwords as hashes that take time to guess: Argon2id (RFC 9106), in the form of its reference
// implementation.
//
//	$argon2id$v=19$m=65536,t=3,p=1$SALT$HASH
package password

import (
	"context"
	"crypto/subtle"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"strings"

	"golang.org/x/crypto/argon2"
)

// What a new hash costs: about 0.2 s of one core, and so much memory. It is the second choice of RFC 9106 4, on one core.
const (
	memory = 64 << 10 // KiB
	rounds = 3

	saltLen = 16
	hashLen = 32

	maxMemory = 1 << 20 // KiB, of hashes that were made with other costs
	maxRounds = 64
)

// nobody is a hash of no password, for names that do not exist: an answer that comes sooner would tell who does.
var nobody = format(memory, rounds, make([]byte, saltLen), make([]byte, hashLen))

var errHash = errors.New("it is no hash of a password")

// Hasher hashes, one password at a time for each core that it may use, one at least, so that whoever guesses cannot take the machine's memory and
// time. It is safe for concurrent use.
type Hasher struct {
	cores  chan struct{}
	random io.Reader
}

// New makes a Hasher.
func New(cores int, random io.Reader) *Hasher {
	return &Hasher{make(chan struct{}, max(cores, 1)), random}
}

// Hash makes one of a new password.
func (h *Hasher) Hash(ctx context.Context, password string) (string, error) {
	salt := make([]byte, saltLen)
	if _, err := io.ReadFull(h.random, salt); err != nil {
		return "", fmt.Errorf("draw a salt: %w", err)
	}
	sum, err := h.sum(ctx, password, salt, memory, rounds, hashLen)
	return format(memory, rounds, salt, sum), err
}

// Check reports whether a hash is of that password. With "" it takes as long, and the password is wrong.
func (h *Hasher) Check(ctx context.Context, hash, password string) (bool, error) {
	known := hash != ""
	if !known {
		hash = nobody
	}
	m, t, salt, want, err := parse(hash)
	if err != nil {
		return false, err
	}
	got, err := h.sum(ctx, password, salt, m, t, len(want))
	return known && err == nil && subtle.ConstantTimeCompare(got, want) == 1, err
}

func (h *Hasher) sum(ctx context.Context, password string, salt []byte, m, t uint32, n int) ([]byte, error) {
	select {
	case h.cores <- struct{}{}:
	case <-ctx.Done():
		return nil, fmt.Errorf("too many passwords are being checked: %w", ctx.Err())
	}
	defer func() { <-h.cores }()
	return argon2.IDKey([]byte(password), salt, t, m, 1, uint32(n)), nil //nolint:gosec // at most 64
}

func format(m, t uint32, salt, sum []byte) string {
	text := base64.RawStdEncoding.EncodeToString
	return fmt.Sprintf("$argon2id$v=%d$m=%d,t=%d,p=1$%s$%s", argon2.Version, m, t, text(salt), text(sum))
}

func parse(hash string) (m, t uint32, salt, sum []byte, err error) {
	parts := strings.Split(hash, "$")
	if len(parts) != 6 || parts[0] != "" || parts[1] != "argon2id" || parts[2] != fmt.Sprintf("v=%d", argon2.Version) {
		return 0, 0, nil, nil, errHash
	}
	n, err := fmt.Sscanf(parts[3], "m=%d,t=%d,p=1", &m, &t)
	salt, bad := base64.RawStdEncoding.DecodeString(parts[4])
	sum, worse := base64.RawStdEncoding.DecodeString(parts[5])
	if n != 2 || err != nil || bad != nil || worse != nil || m < 8 || m > maxMemory || t < 1 || t > maxRounds || len(salt) < 8 || len(sum) < 16 || len(sum) > 64 {
		return 0, 0, nil, nil, errHash
	}
	return m, t, salt, sum, nil
}
