package pki

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/ecdh"
	"crypto/hmac"
	"crypto/hpke"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
)

// ErrSealed means that decryption failed: wrong key, wrong name or purpose, or modified data.
var ErrSealed = errors.New("the value cannot be decrypted with this key")

// DataKey is the key that encrypts secrets in the replicated state. It is unencrypted only in memory; on
// disk it is always wrapped.
type DataKey [32]byte

// NewDataKey returns a key from random, which must be a cryptographic source.
func NewDataKey(random io.Reader) (DataKey, error) {
	var dk DataKey
	if _, err := io.ReadFull(random, dk[:]); err != nil {
		return DataKey{}, fmt.Errorf("generate data key: %w", err)
	}
	return dk, nil
}

// Format implements fmt.Formatter. It never prints the key.
func (dk DataKey) Format(f fmt.State, _ rune) { redact(f, "DataKey") }

// MarshalText implements encoding.TextMarshaler and always fails: only Wrap may export a data key.
func (dk DataKey) MarshalText() ([]byte, error) {
	return nil, errors.New("a data key must not be encoded: wrap it")
}

// Seal encrypts plain with AES-256-GCM under a fresh 96-bit nonce from random and returns nonce ||
// ciphertext. The name is authenticated, so that sealed values cannot be swapped. One key must not seal
// more than 2^32 values (NIST SP 800-38D, 8.3).
func (dk DataKey) Seal(random io.Reader, name string, plain []byte) ([]byte, error) {
	aead, err := dk.aead()
	if err != nil {
		return nil, fmt.Errorf("seal %s: %w", name, err)
	}
	nonce := make([]byte, aead.NonceSize(), aead.NonceSize()+len(plain)+aead.Overhead())
	if _, err := io.ReadFull(random, nonce); err != nil {
		return nil, fmt.Errorf("seal %s: generate nonce: %w", name, err)
	}
	return aead.Seal(nonce, nonce, plain, []byte(name)), nil
}

// Open decrypts the output of Seal for the same name. Its error is ErrSealed.
func (dk DataKey) Open(name string, sealed []byte) ([]byte, error) {
	aead, err := dk.aead()
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", name, err)
	}
	if len(sealed) < aead.NonceSize()+aead.Overhead() {
		return nil, fmt.Errorf("open %s: %d bytes are too few: %w", name, len(sealed), ErrSealed)
	}
	nonce, ct := sealed[:aead.NonceSize()], sealed[aead.NonceSize():]
	plain, err := aead.Open(nil, nonce, ct, []byte(name))
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", name, ErrSealed)
	}
	return plain, nil
}

func (dk DataKey) aead() (cipher.AEAD, error) {
	if dk == (DataKey{}) {
		return nil, errors.New("the data key is zero: it was never generated or unwrapped")
	}
	block, err := aes.NewCipher(dk[:])
	if err != nil {
		return nil, err
	}
	return cipher.NewGCM(block)
}

// SealKey is a node's own X25519 key, for which data keys are wrapped. It is immutable. The zero SealKey decrypts nothing.
type SealKey struct{ secret func() *ecdh.PrivateKey } // a closure keeps the key out of fmt's output; see hidden

func sealKeyOf(key *ecdh.PrivateKey) SealKey {
	return SealKey{func() *ecdh.PrivateKey { return key }}
}

// key returns the private key, or nil for the zero SealKey.
func (k SealKey) key() *ecdh.PrivateKey {
	if k.secret == nil {
		return nil
	}
	return k.secret()
}

// NewSealKey returns a key from random, which must be a cryptographic source.
func NewSealKey(random io.Reader) (SealKey, error) {
	seed := make([]byte, 32)
	if _, err := io.ReadFull(random, seed); err != nil {
		return SealKey{}, fmt.Errorf("generate seal key: %w", err)
	}
	return sealKeyFrom(seed)
}

func sealKeyFrom(seed []byte) (SealKey, error) {
	key, err := ecdh.X25519().NewPrivateKey(seed)
	if err != nil {
		return SealKey{}, fmt.Errorf("create seal key: %w", err)
	}
	return sealKeyOf(key), nil
}

// Public returns the 32-byte public key, or nil for the zero SealKey.
func (k SealKey) Public() []byte {
	if key := k.key(); key != nil {
		return key.PublicKey().Bytes()
	}
	return nil
}

// Derive returns a secret key for the given purpose that only this node has. The zero SealKey gives one that is not secret.
func (k SealKey) Derive(purpose string) [32]byte {
	var secret []byte
	if key := k.key(); key != nil {
		secret = key.Bytes()
	}
	mac := hmac.New(sha256.New, secret)
	mac.Write([]byte(purpose))
	return [32]byte(mac.Sum(nil))
}

// Agree returns the secret that this node shares with the holder of another SealKey. It is no key by itself: derive one with HKDF.
func (k SealKey) Agree(public []byte) ([]byte, error) {
	theirs, err := ecdh.X25519().NewPublicKey(public)
	if err != nil {
		return nil, err
	}
	if k.key() == nil {
		return nil, errors.New("this node has no seal key")
	}
	return k.key().ECDH(theirs)
}

// Format implements fmt.Formatter. It never prints the key.
func (k SealKey) Format(f fmt.State, _ rune) { redact(f, "SealKey") }

// Wrap encrypts a data key for the SealKey with the given public half. info is the purpose of the copy and
// must be the same to unwrap it.
func Wrap(pub []byte, dk DataKey, info string) ([]byte, error) {
	if dk == (DataKey{}) {
		return nil, errors.New("wrap data key: the key is zero")
	}
	sealed, err := sealTo(pub, wrapDomain+info, dk[:])
	if err != nil {
		return nil, fmt.Errorf("wrap data key: %w", err)
	}
	return sealed, nil
}

// Unwrap decrypts the output of Wrap for this key and the same info. Its error is ErrSealed.
func (k SealKey) Unwrap(wrapped []byte, info string) (DataKey, error) {
	plain, err := k.open(wrapDomain+info, wrapped)
	if err != nil {
		return DataKey{}, fmt.Errorf("unwrap data key: %w", err)
	}
	if len(plain) != len(DataKey{}) {
		return DataKey{}, fmt.Errorf("unwrap data key: %d bytes: %w", len(plain), ErrSealed)
	}
	return DataKey(plain), nil
}

// The HPKE suite (RFC 9180) is always DHKEM(X25519, HKDF-SHA256), HKDF-SHA256, AES-256-GCM. The domain
// before info also identifies the suite, so that it can be changed.
const (
	wrapDomain     = "usher/data-key/1 "
	recoveryDomain = "usher/recovery/1 "
)

// sealTo returns the encapsulated key followed by the ciphertext.
func sealTo(pub []byte, info string, plain []byte) ([]byte, error) {
	pk, err := hpke.DHKEM(ecdh.X25519()).NewPublicKey(pub)
	if err != nil {
		return nil, fmt.Errorf("read public key: %w", err)
	}
	return hpke.Seal(pk, hpke.HKDFSHA256(), hpke.AES256GCM(), []byte(info), plain)
}

func (k SealKey) open(info string, sealed []byte) ([]byte, error) {
	if k.key() == nil {
		return nil, fmt.Errorf("there is no key: %w", ErrSealed)
	}
	key, err := hpke.NewDHKEMPrivateKey(k.key())
	if err != nil {
		return nil, err
	}
	plain, err := hpke.Open(key, hpke.HKDFSHA256(), hpke.AES256GCM(), []byte(info), sealed)
	if err != nil {
		return nil, ErrSealed
	}
	return plain, nil
}
