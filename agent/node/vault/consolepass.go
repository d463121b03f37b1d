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

// ConsolePasses encrypts the sign-in cookies of the console and admin API. Its keys are derived from the session cookie keys with
// HKDF (RFC 5869) and a separate label. Every node therefore has them and they rotate weekly, but neither kind of key can decrypt
// the other kind of cookie.
//
//	key number (8 bytes) | nonce (12) | AES-256-GCM
type ConsolePasses struct {
	Keys func() []cookie.Key // the first key encrypts; all of them decrypt
}

const consoleDomain = "usher admin API: browsers that have signed in" //nolint:gosec // a label

var errConsolePass = errors.New("not encrypted with any of the cluster's keys")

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
		return nil, errors.New("encrypt the console's sign-in cookie: this node has no cookie key yet")
	}
	aead, err := consoleCipher(ring[0])
	if err != nil {
		return nil, fmt.Errorf("encrypt the console's sign-in cookie: %w", err)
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
