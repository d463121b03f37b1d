package user

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/hmac"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
)

func b64(b []byte) string { return base64.RawURLEncoding.EncodeToString(b) }

func mustJSON(t testing.TB, v any) []byte {
	t.Helper()
	b, err := json.Marshal(v)
	testkit.OK(t, err)
	return b
}

// testIssuer signs tokens with one key of each type.
type testIssuer struct {
	t      testing.TB
	rsa    *rsa.PrivateKey
	ec     *ecdsa.PrivateKey
	ed     ed25519.PrivateKey
	secret []byte
}

func newIssuer(t testing.TB) *testIssuer {
	t.Helper()
	r, err := rsa.GenerateKey(rand.Reader, minModulus)
	testkit.OK(t, err)
	e, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	testkit.OK(t, err)
	_, d, err := ed25519.GenerateKey(rand.Reader)
	testkit.OK(t, err)
	return &testIssuer{t, r, e, d, []byte(strings.Repeat("s", minSecret))}
}

// set is a JWK set of the public keys, and the secret.
func (i *testIssuer) set() []byte {
	point, err := i.ec.PublicKey.Bytes()
	testkit.OK(i.t, err)
	return mustJSON(i.t, map[string]any{"keys": []map[string]any{
		{"kty": "RSA", "kid": "r", "use": "sig", "alg": "RS256", "n": b64(i.rsa.N.Bytes()), "e": "AQAB"},
		{"kty": "EC", "crv": "P-256", "kid": "e", "x": b64(point[1:33]), "y": b64(point[33:])},
		{"kty": "OKP", "crv": "Ed25519", "kid": "d", "x": b64(i.ed.Public().(ed25519.PublicKey))},
		{"kty": "oct", "kid": "s", "k": b64(i.secret)},
		{"kty": "RSA", "kid": "for encryption", "use": "enc", "n": "AQAB", "e": "AQAB"},
		{"kty": "EC", "crv": "P-521", "kid": "other curve", "x": "AQAB", "y": "AQAB"},
	}})
}

func (i *testIssuer) sign(algorithm string, input []byte) []byte {
	sum := sha256.Sum256(input)
	var out []byte
	var err error
	switch algorithm {
	case RS256:
		out, err = rsa.SignPKCS1v15(rand.Reader, i.rsa, crypto.SHA256, sum[:])
	case ES256:
		r, s, e := ecdsa.Sign(rand.Reader, i.ec, sum[:])
		if err = e; err == nil {
			out = append(r.FillBytes(make([]byte, 32)), s.FillBytes(make([]byte, 32))...)
		}
	case EdDSA:
		out = ed25519.Sign(i.ed, input)
	case HS256:
		mac := hmac.New(sha256.New, i.secret)
		mac.Write(input)
		out = mac.Sum(nil)
	}
	testkit.OK(i.t, err)
	return out
}

func (i *testIssuer) token(head, claims map[string]any) string {
	algorithm, _ := head["alg"].(string)
	input := b64(mustJSON(i.t, head)) + "." + b64(mustJSON(i.t, claims))
	return input + "." + b64(i.sign(algorithm, []byte(input)))
}

func at() time.Time { return time.Unix(1_800_000_000, 0) }

func validClaims() map[string]any {
	return map[string]any{"sub": "ada", "iss": "https://id.example", "aud": "bi", "exp": at().Add(time.Hour).Unix(), "nbf": at().Unix()}
}

func claimsWith(name string, value any) map[string]any {
	c := validClaims()
	if c[name] = value; value == nil {
		delete(c, name)
	}
	return c
}

func (i *testIssuer) identifier(change ...func(*Config)) *Identifier {
	keys, err := ParseKeys(i.set(), true)
	testkit.OK(i.t, err)
	k := NewKeyStore(nil, at, nil)
	k.all.Store(&keys)
	cfg := Config{Token: true, Algorithms: []string{HS256, RS256, ES256, EdDSA}, Claim: "sub", Audience: "bi", Issuer: "https://id.example"}
	for _, f := range change {
		f(&cfg)
	}
	return New(cfg, k, at)
}

func TestSignedTokensNameTheirUserUnlessModified(t *testing.T) {
	i := newIssuer(t)
	id := i.identifier()
	for _, alg := range []string{HS256, RS256, ES256, EdDSA} {
		for _, head := range []map[string]any{
			{"alg": alg}, {"alg": alg, "kid": map[string]string{HS256: "s", RS256: "r", ES256: "e", EdDSA: "d"}[alg], "typ": "JWT"},
		} {
			token := i.token(head, validClaims())
			name, until, err := id.Name("Bearer " + token)
			if name != "ada" || err != nil || !until.Equal(at().Add(time.Hour+leeway)) {
				t.Errorf("header %v: Name = %q until %s, %v, want ada until the expiry plus the leeway", head, name, until, err)
			}
			if name, _, err := id.Name(token); name != "ada" || err != nil {
				t.Errorf("header %v: Name without the Bearer prefix = %q, %v, want ada", head, name, err)
			}
			for n := range len(token) { // Changing any character must invalidate the token.
				other := byte('A')
				if token[n] == 'A' {
					other = 'B'
				}
				if name, _, err := id.Name(token[:n] + string(other) + token[n+1:]); err == nil {
					t.Fatalf("header %v: Name with character %d changed = %q, want an error", head, n, name)
				}
			}
		}
	}
}

// TestEd25519AlgorithmNameIsAccepted checks that the algorithm name from RFC 9864 is accepted.
func TestEd25519AlgorithmNameIsAccepted(t *testing.T) {
	i := newIssuer(t)
	input := b64([]byte(`{"alg":"Ed25519","kid":"d"}`)) + "." + b64(mustJSON(t, validClaims()))
	if name, _, err := i.identifier().Name(input + "." + b64(i.sign(EdDSA, []byte(input)))); name != "ada" || err != nil {
		t.Errorf("Name = %q, %v, want ada", name, err)
	}
	set := mustJSON(t, map[string]any{"kty": "OKP", "crv": "Ed25519", "alg": "Ed25519", "x": b64(i.ed.Public().(ed25519.PublicKey))})
	if keys, err := ParseKeys(set, false); len(keys) != 1 || err != nil {
		t.Errorf("ParseKeys found %d keys (%v), want 1", len(keys), err)
	}
}

func TestUnusableKeysInASetAreSkipped(t *testing.T) {
	i := newIssuer(t)
	// This key is usable, although its modulus has base64 padding and it has a member "Use", which must not be read as "use".
	good := map[string]any{"kty": "RSA", "kid": "r", "n": b64(i.rsa.N.Bytes()) + "==", "e": "AQAB", "Use": "enc"}
	for name, bad := range map[string]any{
		"short RSA":     map[string]any{"kty": "RSA", "n": b64(make([]byte, 64)), "e": "AQAB"},
		"no n":          map[string]any{"kty": "RSA", "e": "AQAB"},
		"another curve": map[string]any{"kty": "EC", "crv": "P-521", "x": "AQAB", "y": "AQAB"},
		"no point":      map[string]any{"kty": "EC", "crv": "P-256", "x": b64(make([]byte, 32)), "y": b64(make([]byte, 32))},
		"n is a number": map[string]any{"kty": "RSA", "n": 7, "e": "AQAB"}, "no object": "key",
		"a short secret": map[string]any{"kty": "oct", "k": "AQAB"},
		"no base64":      map[string]any{"kty": "OKP", "crv": "Ed25519", "x": "!"}, "unknown type": map[string]any{"kty": "AKP"},
	} {
		keys, err := ParseKeys(mustJSON(t, map[string]any{"keys": []any{bad, good}}), false)
		if err != nil || len(keys) != 1 || keys[0].ID != "r" {
			t.Errorf("%s and a good key: ParseKeys found %d keys (%v), want only the good one", name, len(keys), err)
		}
		if keys, err := ParseKeys(mustJSON(t, map[string]any{"keys": []any{bad}}), false); err == nil {
			t.Errorf("%s alone: ParseKeys found %d keys, want an error", name, len(keys))
		}
	}
}

func TestInvalidTokensAreRejectedWithTheirReason(t *testing.T) {
	i := newIssuer(t)
	id := i.identifier()
	alg := map[string]any{"alg": ES256}
	none := b64([]byte(`{"alg":"none"}`)) + "." + b64(mustJSON(t, validClaims())) + "."
	for _, c := range []struct {
		name, token string
		want        error
	}{
		{"no end", i.token(alg, claimsWith("exp", nil)), errTokenNoExpiry},
		{"over", i.token(alg, claimsWith("exp", at().Add(-leeway).Unix())), errTokenExpired},
		{"end is text", i.token(alg, claimsWith("exp", "tomorrow")), errTokenForm},
		{"end is far too far", i.token(alg, claimsWith("exp", 1e300)), errTokenForm},
		{"early", i.token(alg, claimsWith("nbf", at().Add(leeway+time.Second).Unix())), errTokenNotYetValid},
		{"another issuer", i.token(alg, claimsWith("iss", "https://id.example/")), errTokenIssuer},
		{"no issuer", i.token(alg, claimsWith("iss", nil)), errTokenIssuer},
		{"another audience", i.token(alg, claimsWith("aud", []string{"mail", "wiki"})), errTokenAudience},
		{"no audience", i.token(alg, claimsWith("aud", nil)), errTokenAudience},
		{"audience is a number", i.token(alg, claimsWith("aud", 7)), errTokenForm},
		{"no name", i.token(alg, claimsWith("sub", nil)), ErrName},
		{"name is a number", i.token(alg, claimsWith("sub", 7)), ErrName},
		{"empty name", i.token(alg, claimsWith("sub", "")), ErrName},
		{"name with a line", i.token(alg, claimsWith("sub", "a\nb")), ErrName},
		{"long name", i.token(alg, claimsWith("sub", strings.Repeat("a", MaxName+1))), ErrName},
		{"unsigned", none, errTokenAlgorithm},
		{"unknown algorithm", i.token(map[string]any{"alg": "RS512"}, validClaims()), errTokenAlgorithm},
		{"extension", i.token(map[string]any{"alg": ES256, "crit": []string{"exp"}}, validClaims()), errTokenExtension},
		{"unknown key", i.token(map[string]any{"alg": ES256, "kid": "x"}, validClaims()), errTokenKey},
		{"key of another type", i.token(map[string]any{"alg": ES256, "kid": "r"}, validClaims()), errTokenKey},
		{"two parts", "a.b", errTokenForm},
		{"four parts", i.token(alg, validClaims()) + ".x", errTokenForm},
		{"padded", strings.Replace(none, ".", "=.", 1), errTokenForm},
		{"no JSON", b64([]byte("x")) + "." + b64([]byte("y")) + "." + b64([]byte("z")), errTokenForm},
		{"end under another name", i.token(alg, map[string]any{"sub": "ada", "iss": "https://id.example", "aud": "bi", "Exp": at().Add(time.Hour).Unix()}), errTokenNoExpiry},
		{"a claim exP next to exp", i.token(alg, map[string]any{
			"sub": "ada", "iss": "https://id.example", "aud": "bi", "exp": at().Add(-time.Hour).Unix(), "exP": at().Add(time.Hour).Unix(),
		}), errTokenExpired},
		{"issuer in odd letters", i.token(alg, map[string]any{
			"sub": "ada", "i\u017f\u017f": "https://id.example", "aud": "bi", "exp": at().Add(time.Hour).Unix(),
		}), errTokenIssuer},
		{"a list", b64([]byte("[]")) + "." + b64([]byte("{}")) + ".", errTokenForm},
		{"too long", strings.Repeat("a", maxToken+1), errTokenSize},
	} {
		t.Run(c.name, func(t *testing.T) {
			name, _, err := id.Name("bearer " + c.token)
			if !errors.Is(err, c.want) || name != "" {
				t.Errorf("Name = %q, %v, want %v", name, err, c.want)
			}
		})
	}
}

func TestPublicKeyCannotServeAsSharedSecret(t *testing.T) {
	i := newIssuer(t)
	der, err := x509.MarshalPKIXPublicKey(&i.rsa.PublicKey)
	testkit.OK(t, err)
	public := pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: der})
	keys, err := ParseKeys(public, true)
	testkit.OK(t, err)
	k := NewKeyStore(nil, at, nil)
	k.all.Store(&keys)
	id := New(Config{Token: true, Algorithms: []string{HS256, RS256}, Claim: "sub", Audience: "bi"}, k, at)
	for _, secret := range [][]byte{public, der, i.rsa.N.Bytes()} {
		i.secret = secret
		if name, _, err := id.Name(i.token(map[string]any{"alg": HS256}, validClaims())); !errors.Is(err, errTokenKey) {
			t.Errorf("Name of a token signed with the public key = %q, %v, want errTokenKey", name, err)
		}
	}
	if name, _, err := id.Name(i.token(map[string]any{"alg": RS256, "kid": "any"}, validClaims())); name != "ada" || err != nil {
		t.Errorf("Name with a key that has no ID = %q, %v, want ada", name, err)
	}
}

func TestOnlyConfiguredAlgorithmsAreAccepted(t *testing.T) {
	i := newIssuer(t)
	id := i.identifier(func(c *Config) { c.Algorithms, c.Audience, c.Issuer, c.Claim = []string{ES256}, "", "", "email" })
	claims := map[string]any{"email": "ada@example.com", "exp": at().Add(time.Minute).Unix()}
	if name, _, err := id.Name(i.token(map[string]any{"alg": ES256}, claims)); name != "ada@example.com" || err != nil {
		t.Errorf("Name = %q, %v, want ada@example.com", name, err)
	}
	if _, _, err := id.Name(i.token(map[string]any{"alg": RS256}, claims)); !errors.Is(err, errTokenAlgorithm) {
		t.Errorf("Name with an algorithm that is not allowed = %v, want errTokenAlgorithm", err)
	}
	for _, nobody := range []string{"", " ", "Basic YTpi", "NTLM xyz", "Negotiate abc"} {
		if name, _, err := id.Name(nobody); name != "" || err != nil {
			t.Errorf("Name(%q) = %q, %v, want no user and no error", nobody, name, err)
		}
	}
}

func TestUserNamesFromHeadersAreTrimmedDecodedAndValidated(t *testing.T) {
	id := New(Config{}, nil, at)
	for value, want := range map[string]string{"ada": "ada", " ada@example.com\t": "ada@example.com", "": "", "Zoë": "Zoë", `DOMAIN\ada`: `DOMAIN\ada`,
		"Zo\xeb M\xfcller": "Zoë Müller", "\x8aimon": "Šimon"} {
		if name, until, err := id.Name(value); name != want || err != nil || !until.IsZero() {
			t.Errorf("Name(%q) = %q, %v, want %q without an expiry", value, name, err, want)
		}
	}
	if name, _, err := New(Config{IgnoreCase: true}, nil, at).Name(`CORP\Zoë.ADA`); name != `corp\zoë.ada` || err != nil {
		t.Errorf("Name with IgnoreCase = %q, %v, want it in lower case", name, err)
	}
	for _, value := range []string{"a\x00b", "a\x7f", "\xeb\x81", strings.Repeat("a", MaxName+1)} {
		if name, _, err := id.Name(value); !errors.Is(err, ErrName) {
			t.Errorf("Name(%q) = %q, %v, want ErrName", value, name, err)
		}
	}
}

// TestRFC7515ExamplesVerifyButHaveExpired has the examples of appendices A.1 and A.3: the signatures are valid, but
// the tokens expired in 2011.
func TestRFC7515ExamplesVerifyButHaveExpired(t *testing.T) {
	const payload = "eyJpc3MiOiJqb2UiLA0KICJleHAiOjEzMDA4MTkzODAsDQogImh0dHA6Ly9leGFtcGxlLmNvbS9pc19yb290Ijp0cnVlfQ"
	for _, c := range []struct{ name, token, key string }{
		{"A.1", "eyJ0eXAiOiJKV1QiLA0KICJhbGciOiJIUzI1NiJ9." + payload + ".dBjftJeZ4CVP-mB92K27uhbUJU1p1r_wW1gFWFOEjXk",
			`{"kty":"oct","k":"AyM1SysPpbyDfgZld3umj1qzKObwVMkoqQ-EstJQLr_T-1qS0gZH75aKtMN3Yj0iPS4hcgUuTwjAzZr1Z9CAow"}`},
		{"A.3", "eyJhbGciOiJFUzI1NiJ9." + payload + ".DtEhU3ljbEg8L38VWAfUAqOyKAM6-Xx-F4GawxaepmXFCgfTjDxw5djxLa8ISlSApmWQxfKTUJqPP3-Kg6NU1Q",
			`{"kty":"EC","crv":"P-256","x":"f83OJ3D2xF1Bg8vub9tLe1gHMzV76e8Tus9uPHvRVEU","y":"x_FEzRu9m36HLN_tue659LNpXW6pCyStikYjKIWI5a0"}`},
	} {
		keys, err := ParseKeys([]byte(c.key), true)
		if err != nil {
			t.Fatalf("%s: ParseKeys: %v", c.name, err)
		}
		got, err := verify(c.token, []string{HS256, ES256}, keys)
		if err != nil || got.Issuer != "joe" {
			t.Errorf("%s: verify = %+v, %v, want the issuer joe", c.name, got, err)
		}
		if _, err := got.validate(Config{}, at()); !errors.Is(err, errTokenExpired) {
			t.Errorf("%s: validate = %v, want errTokenExpired", c.name, err)
		}
	}
}

func FuzzName(f *testing.F) {
	i := newIssuer(f)
	id := i.identifier()
	f.Add("Bearer " + i.token(map[string]any{"alg": EdDSA}, validClaims()))
	f.Add(b64([]byte(`{"alg":"HS256","crit":null}`)) + "." + b64([]byte(`{"exp":1e18}`)) + ".AA")
	f.Fuzz(func(t *testing.T, value string) {
		name, _, err := id.Name(value)
		if name != "" && (err != nil || name != "ada") {
			t.Fatalf("Name(%q) = %q, %v, want ada or no user", value, name, err)
		}
	})
}

func FuzzParseKeys(f *testing.F) {
	f.Add(newIssuer(f).set())
	f.Add([]byte("-----BEGIN PUBLIC KEY-----\nAAAA\n-----END PUBLIC KEY-----\n"))
	f.Fuzz(func(t *testing.T, b []byte) {
		keys, err := ParseKeys(b, false)
		if (err == nil) != (len(keys) > 0) {
			t.Fatalf("ParseKeys returned %d keys and %v, want either keys or an error", len(keys), err)
		}
		for _, k := range keys {
			forged := b64([]byte(`{"alg":"`+k.Algorithm+`"}`)) + "." + b64([]byte("{}")) + "." + b64(make([]byte, 64))
			if _, err := verify(forged, []string{k.Algorithm}, []Key{k}); k.Algorithm == HS256 || err == nil {
				t.Fatalf("ParseKeys accepted %+v, want no shared secret and no key that verifies a zero signature", k)
			}
		}
	})
}

// TestUserNamesHaveOneCanonicalSpelling checks that a user is the same one however a proxy, a token or an operator writes the name.
func TestUserNamesHaveOneCanonicalSpelling(t *testing.T) {
	for _, tt := range []struct {
		in         string
		ignoreCase bool
		want       string
	}{
		{"ada", false, "ada"}, {" Ada \t", false, "Ada"}, {"ada\u00a0", false, "ada"}, {`CORP\Ada `, true, `corp\ada`},
		{"Ju\u0308rgen", false, "J\u00fcrgen"}, {"JU\u0308RGEN", true, "j\u00fcrgen"},
		{"ada lovelace", false, "ada lovelace"}, {" ", false, ""},
	} {
		if got := Canonical(tt.in, tt.ignoreCase); got != tt.want {
			t.Errorf("Canonical(%q) = %q, want %q", tt.in, got, tt.want)
		}
		i := New(Config{IgnoreCase: tt.ignoreCase}, nil, time.Now)
		if got, _, err := i.Name(tt.in); got != tt.want || err != nil {
			t.Errorf("Name(%q) = %q, %v, want %q", tt.in, got, err, tt.want)
		}
	}
}

func identifierOf(t *testing.T, set []byte) *Identifier {
	t.Helper()
	keys, err := ParseKeys(set, false)
	testkit.OK(t, err)
	k := NewKeyStore(nil, at, nil)
	k.all.Store(&keys)
	return New(Config{Token: true, Algorithms: []string{RS256, ES256, EdDSA}, Claim: "sub", Audience: "bi"}, k, at)
}

func TestHarmlessKeyQuirksAreAcceptedButWeakKeysAndOddTokensAreNot(t *testing.T) {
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
			t.Errorf("with the keys %s: Name = %q, %v, want ada", set, name, err)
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
		testkit.OK(t, err)
		accepts(t, pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: der}))
	})
	t.Run("weak keys are refused", func(t *testing.T) {
		identity := append([]byte{1}, make([]byte, ed25519.PublicKeySize-1)...) // a point of low order
		for _, k := range []any{
			rsaKey("e", "AQ"), rsaKey("e", "BA"), rsaKey("e", "AQAAAAE"),
			map[string]any{"kty": "OKP", "crv": "Ed25519", "x": b64(identity)},
		} {
			if _, err := ParseKeys(setOf(k), false); err == nil {
				t.Errorf("ParseKeys accepted %v, want an error", k)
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
				t.Errorf("Name = %v, want %v", err, want)
			}
		}
	})
	t.Run("a replaced key without a new ID causes a reload", func(t *testing.T) {
		id := i.identifier()
		other := *i
		other.ed = ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
		if _, _, err := id.Name(other.token(map[string]any{"alg": EdDSA}, validClaims())); !errors.Is(err, errTokenSignature) ||
			len(id.keys.reload) != 1 {
			t.Errorf("Name = %v with %d reloads, want errTokenSignature and 1", err, len(id.keys.reload))
		}
	})
}

func TestWithoutAConfiguredAudienceOnlyTokensThatNameNoneAreAccepted(t *testing.T) {
	i := newIssuer(t)
	reports := 0
	id := i.identifier(func(c *Config) { c.Audience, c.OnOtherAudience = "", func([]string) { reports++ } })
	for _, c := range []struct {
		audience any
		want     error
	}{{nil, nil}, {"canteen", errTokenAudience}, {[]string{"canteen", "bi"}, errTokenAudience}, {[]string{}, errTokenAudience}} {
		_, _, err := id.Name(i.token(map[string]any{"alg": HS256}, claimsWith("aud", c.audience)))
		if !errors.Is(err, c.want) {
			t.Errorf("Name of a token with aud %v: %v, want %v", c.audience, err, c.want)
		}
	}
	if reports != 3 {
		t.Errorf("%d refusals were reported, want 3", reports)
	}
}

func TestAudienceThatDiffersFromTheConfiguredOneIsReported(t *testing.T) {
	i := newIssuer(t)
	var reports [][]string
	id := i.identifier(func(c *Config) { c.OnOtherAudience = func(named []string) { reports = append(reports, named) } })

	for _, claims := range []map[string]any{validClaims(), claimsWith("aud", "canteen"), claimsWith("aud", nil), claimsWith("iss", "other")} {
		_, _, _ = id.Name(i.token(map[string]any{"alg": HS256}, claims))
	}
	if got := fmt.Sprint(reports); got != "[[canteen] []]" {
		t.Errorf("the reported audiences are %s, want the other one and the missing one", got)
	}
}

func TestTokenWithAllGroupsThatEntraSendsIsAccepted(t *testing.T) {
	i := newIssuer(t)
	groups := slices.Repeat([]string{"3f2504e0-4f89-11d3-9a0c-0305e82c3301"}, 200)

	token := i.token(map[string]any{"alg": HS256}, claimsWith("groups", groups))
	if name, _, err := i.identifier().Name(token); name == "" || len(token) < 10_000 {
		t.Errorf("a token of %d bytes gave the name %q and %v, want a user", len(token), name, err)
	}
}
