package user

import (
	"crypto/ed25519"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"strings"
	"testing"
)

func identifierOf(t *testing.T, set []byte) *Identifier {
	t.Helper()
	keys, err := ParseKeys(set, false)
	if err != nil {
		t.Fatal(err)
	}
	k := NewKeyStore(nil, at, nil)
	k.all.Store(&keys)
	return New(Config{Token: true, Algorithms: []string{RS256, ES256, EdDSA}, Claim: "sub"}, k, at)
}

func TestKeysAndTokensThatTheLibraryTreatsDifferently(t *testing.T) {
	i := newIssuer(t)
	rsaKey := func(name string, value any) map[string]any {
		k := map[string]any{"kty": "RSA", "kid": "r", "n": b64(i.rsa.N.Bytes()), "e": "AQAB"}
		k[name] = value
		return k
	}
	setOf := func(keys ...any) []byte { return mustJSON(t, map[string]any{"keys": keys}) }
	token := i.token(map[string]any{"alg": RS256, "kid": "r"}, validClaims())
	accepts := func(t *testing.T, set []byte) {
		t.Helper()
		if name, _, err := identifierOf(t, set).Name(token); name != "ada" || err != nil {
			t.Errorf("%s: %q, %v", set, name, err)
		}
	}

	t.Run("an unknown curve does not void the set", func(t *testing.T) {
		zero := b64(make([]byte, 32))
		for _, other := range []map[string]any{
			{"kty": "EC", "crv": "secp256k1", "x": zero, "y": zero}, {"kty": "EC", "crv": "BP-256", "alg": "ES256", "x": zero, "y": zero},
			{"kty": "OKP", "crv": "Ed448", "x": b64(make([]byte, 57))},
		} {
			accepts(t, setOf(other, rsaKey("use", "sig"), other))
		}
	})
	t.Run("members that verification does not need are ignored", func(t *testing.T) {
		for name, value := range map[string]any{"x5c": []string{"no certificate"}, "x5t": "a+b=", "d": "AQAB"} {
			accepts(t, setOf(rsaKey(name, value)))
		}
	})
	t.Run("a PEM key verifies a token with a key ID", func(t *testing.T) {
		der, err := x509.MarshalPKIXPublicKey(&i.rsa.PublicKey)
		if err != nil {
			t.Fatal(err)
		}
		accepts(t, pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: der}))
	})
	t.Run("weak keys are refused", func(t *testing.T) {
		identity := append([]byte{1}, make([]byte, ed25519.PublicKeySize-1)...) // a point of low order
		for _, k := range []any{rsaKey("e", "AQ"), rsaKey("e", "BA"), rsaKey("e", "AQAAAAE"), map[string]any{"kty": "OKP", "crv": "Ed25519", "x": b64(identity)}} {
			if _, err := ParseKeys(setOf(k), false); err == nil {
				t.Errorf("accepted %v", k)
			}
		}
	})
	t.Run("a token has one spelling and no extensions", func(t *testing.T) {
		const alphabet = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_"
		last := len(token) - 1
		spareBit := token[:last] + string(alphabet[strings.IndexByte(alphabet, token[last])+1])
		for token, want := range map[string]error{
			spareBit: errTokenForm,
			i.token(map[string]any{"alg": RS256, "crit": []string{"b64"}, "b64": true}, validClaims()): errTokenExtension,
			i.token(map[string]any{"alg": RS256, "b64": false}, validClaims()):                         errTokenExtension,
		} {
			if _, _, err := i.identifier().Name(token); !errors.Is(err, want) {
				t.Errorf("got %v, want %v", err, want)
			}
		}
	})
	t.Run("a replaced key without a new ID causes a reload", func(t *testing.T) {
		id := i.identifier()
		other := *i
		other.ed = ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
		if _, _, err := id.Name(other.token(map[string]any{"alg": EdDSA}, validClaims())); !errors.Is(err, errTokenSignature) || len(id.keys.reload) != 1 {
			t.Errorf("%v, %d reloads", err, len(id.keys.reload))
		}
	})
}
