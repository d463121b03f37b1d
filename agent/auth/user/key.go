package user

import (
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rsa"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/go-jose/go-jose/v4"
	"github.com/go-jose/go-jose/v4/json" // unlike encoding/json, it matches names exactly
)

// Supported signature algorithms.
const (
	HS256 = "HS256"
	RS256 = "RS256"
	ES256 = "ES256"
	EdDSA = "EdDSA"
)

// ed25519Name is the name that RFC 9864 gives to EdDSA with Ed25519.
const ed25519Name = "Ed25519"

const (
	minModulus = 2048 // bits (RFC 7518 3.3)
	maxModulus = 8192
	minSecret  = 32 // bytes (RFC 7518 3.2)
	maxKeys    = 100
)

// Key verifies signatures of one algorithm.
type Key struct {
	ID        string // kid; "" for none
	Algorithm string
	verifier  any // for jose.JSONWebSignature.Verify
}

// ParseKeys parses a JWK set, a single JWK, or PEM blocks (PUBLIC KEY, CERTIFICATE). It skips unusable keys in a set (RFC 7517 5),
// because a key that the issuer adds for another client must not lock out all users. If no key is usable, the error says why.
// Unless secrets is true, a shared secret is an error, so that the operator learns that it has been published.
func ParseKeys(b []byte, secrets bool) ([]Key, error) {
	var keys []Key
	var err error
	if block, _ := pem.Decode(b); block != nil {
		keys, err = parsePEM(b)
	} else {
		keys, err = parseSet(b)
	}
	switch {
	case err != nil:
		return nil, err
	case !secrets && slices.ContainsFunc(keys, func(k Key) bool { return k.Algorithm == HS256 }):
		return nil, errors.New("a shared secret (kty oct) must come from a file, not from a URL")
	case len(keys) == 0:
		return nil, errors.New("there is no key for HS256, RS256, ES256 or EdDSA")
	case len(keys) > maxKeys:
		return nil, fmt.Errorf("%d keys are too many, use at most %d", len(keys), maxKeys)
	}
	return keys, nil
}

func parsePEM(b []byte) ([]Key, error) {
	var keys []Key
	for {
		block, rest := pem.Decode(b)
		if block == nil {
			return keys, nil
		}
		b = rest
		var public any
		var err error
		switch block.Type {
		case "PUBLIC KEY":
			public, err = x509.ParsePKIXPublicKey(block.Bytes)
		case "CERTIFICATE":
			var cert *x509.Certificate
			if cert, err = x509.ParseCertificate(block.Bytes); err == nil {
				public = cert.PublicKey
			}
		default:
			return nil, fmt.Errorf("a PEM block of type %.32q is not a public key: use PUBLIC KEY or CERTIFICATE", block.Type)
		}
		if err != nil {
			return nil, fmt.Errorf("PEM block %s: %w", block.Type, err)
		}
		k, err := publicKey("", public)
		if err != nil {
			return nil, err
		}
		keys = append(keys, k)
	}
}

// publicKey makes a Key from a public key that is strong enough. The key's type decides the algorithm.
func publicKey(id string, public any) (Key, error) {
	switch p := public.(type) {
	case *rsa.PublicKey:
		if n := p.N.BitLen(); n < minModulus || n > maxModulus {
			return Key{}, fmt.Errorf("the RSA key has %d bits: use %d to %d", n, minModulus, maxModulus)
		}
		if p.E < 3 || p.E > math.MaxInt32 || p.E%2 == 0 {
			return Key{}, fmt.Errorf("the RSA key has the invalid exponent %d", p.E)
		}
		return Key{id, RS256, p}, nil
	case *ecdsa.PublicKey:
		if p.Curve != elliptic.P256() {
			return Key{}, errors.New("the elliptic curve key does not use P-256")
		}
		return Key{id, ES256, p}, nil
	case ed25519.PublicKey:
		return Key{id, EdDSA, ed25519Verifier(p)}, nil
	}
	return Key{}, fmt.Errorf("a key of type %T cannot be used for RS256, ES256 or EdDSA", public)
}

// ed25519Verifier verifies signatures under both names of the algorithm, because go-jose knows only EdDSA.
type ed25519Verifier ed25519.PublicKey

// VerifyPayload implements jose.OpaqueVerifier.
func (k ed25519Verifier) VerifyPayload(payload, signature []byte, _ jose.SignatureAlgorithm) error {
	if !ed25519.Verify(ed25519.PublicKey(k), payload, signature) {
		return errTokenSignature
	}
	return nil
}

func secretKey(id string, secret []byte) (Key, error) {
	if len(secret) < minSecret {
		return Key{}, fmt.Errorf("the shared secret has only %d bytes: use at least %d", len(secret), minSecret)
	}
	return Key{id, HS256, secret}, nil
}

// parseSet returns the usable keys. If there are none, it returns the error for the first invalid key.
func parseSet(b []byte) ([]Key, error) {
	var set struct {
		Keys *[]json.RawMessage `json:"keys"`
	}
	if err := json.Unmarshal(b, &set); err != nil {
		return nil, errors.New("it is neither PEM nor a JWK set")
	}
	all := []json.RawMessage{b}
	if set.Keys != nil {
		all = *set.Keys
	}
	var keys []Key
	var unusable error
	for i, text := range all {
		k, err := parseJWK(text)
		switch {
		case err == nil:
			keys = append(keys, k)
		case unusable == nil && !errors.Is(err, errUnusedKeyType):
			unusable = fmt.Errorf("key %d of the set: %w", i+1, err)
		}
	}
	if len(keys) == 0 {
		return nil, unusable
	}
	return keys, nil
}

func parseJWK(text []byte) (Key, error) {
	var j jose.JSONWebKey
	text, err := verificationMembers(text)
	if err == nil {
		err = j.UnmarshalJSON(text)
	}
	switch {
	case errors.Is(err, jose.ErrUnsupportedKeyType), j.Use != "" && j.Use != "sig":
		return Key{}, errUnusedKeyType
	case err != nil:
		return Key{}, fmt.Errorf("it is not a valid JWK: %w", err)
	}
	var k Key
	if secret, ok := j.Key.([]byte); ok {
		k, err = secretKey(j.KeyID, secret)
	} else {
		k, err = publicKey(j.KeyID, j.Key)
	}
	if err == nil && j.Algorithm != "" && algorithm(j.Algorithm) != k.Algorithm {
		return Key{}, errUnusedKeyType
	}
	return k, err
}

// verificationMembers returns a JWK with only the members that verification needs, and without base64 padding. Some issuers
// publish padded numbers or malformed certificates, for which go-jose would reject a usable key.
func verificationMembers(text []byte) ([]byte, error) {
	var all map[string]any
	if err := json.Unmarshal(text, &all); err != nil {
		return nil, err
	}
	kept := map[string]any{}
	for _, name := range []string{"kty", "use", "alg", "kid", "crv"} {
		kept[name] = all[name]
	}
	for _, name := range []string{"n", "e", "x", "y", "k"} {
		if value, ok := all[name].(string); ok {
			kept[name] = strings.TrimRight(value, "=")
		}
	}
	return json.Marshal(kept)
}

// algorithm returns the canonical name of an algorithm. RFC 9864 gave EdDSA an additional name for each curve.
func algorithm(name string) string {
	if name == ed25519Name {
		return EdDSA
	}
	return name
}

var errUnusedKeyType = errors.New("unsupported key type")
