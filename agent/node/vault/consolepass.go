package vault

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/hkdf"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/ushercluster/usher/agent/auth/cookie"
)

// ConsolePasses seals what browsers hold that have signed in to the admin API. Its keys are made from
// those of session cookies (HKDF, RFC 5869), in a domain of their own: every node has them, they
// are replaced every week, and none of the one sort opens anything of the other.
//
//	number of the key (8 bytes) | nonce (12) | AES-256-GCM
type ConsolePasses struct {
	Keys func() []cookie.Key // the first one seals
}

const consoleDomain = "usher admin API: browsers that have signed in" //nolint:gosec // a label

var errConsolePass = errors.New("sealed by none of the cluster's keys")

func consoleCipher(k cookie.Key) (cipher.AEAD, error) {
	key, err := hkdf.Key(sha256.New, k.Key[:], nil, consoleDomain, 32)
	if err != nil {
		return nil, err
	}
	block, err := aes.NewCipher(key)
	if err != nil {
		return nil, err
	}
	return cipher.NewGCMWithRandomNonce(block)
}

// Seal implements admin.Sealer.
func (p ConsolePasses) Seal(plain []byte) ([]byte, error) {
	ring := p.Keys()
	if len(ring) == 0 {
		return nil, errors.New("seal a browser's pass: this node has no key for cookies yet")
	}
	aead, err := consoleCipher(ring[0])
	if err != nil {
		return nil, fmt.Errorf("seal a browser's pass: %w", err)
	}
	number := binary.BigEndian.AppendUint64(nil, ring[0].ID)
	return aead.Seal(number, nil, plain, number), nil
}

// Open implements admin.Sealer.
func (p ConsolePasses) Open(sealed []byte) ([]byte, error) {
	if len(sealed) < 8 {
		return nil, errConsolePass
	}
	number, rest := sealed[:8], sealed[8:]
	for _, k := range p.Keys() {
		if k.ID != binary.BigEndian.Uint64(number) {
			continue
		}
		aead, err := consoleCipher(k)
		if err != nil {
			return nil, err
		}
		plain, err := aead.Open(nil, nil, rest, number)
		if err != nil {
			return nil, errConsolePass
		}
		return plain, nil
	}
	return nil, errConsolePass
}
