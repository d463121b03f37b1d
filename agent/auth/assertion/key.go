package assertion

import (
	"crypto"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"math/big"
	"time"
)

const keyBits = 2048 // RFC 7518 3.3

// Key signs tokens.
type Key struct {
	private     *rsa.PrivateKey
	id          string // kid
	certificate []byte // in PEM; set only by ParseCertified
}

// Keys holds the signing keys available on this node. It is immutable.
type Keys struct {
	Ring         []*Key          // keys that engines fetch from a door; the first one signs
	Certificates map[uint64]*Key // keys for engines that are configured with a certificate, by number
}

// NewKey generates a key in the format that ParseKey accepts.
func NewKey() ([]byte, error) {
	k, err := rsa.GenerateKey(rand.Reader, keyBits)
	if err != nil {
		return nil, fmt.Errorf("generate a signing key for engine tokens: %w", err)
	}
	return x509.MarshalPKCS8PrivateKey(k)
}

// ParseKey parses an RSA key in PKCS #8 form.
func ParseKey(der []byte) (*Key, error) {
	parsed, err := x509.ParsePKCS8PrivateKey(der)
	if err != nil {
		return nil, err
	}
	private, ok := parsed.(*rsa.PrivateKey)
	if !ok {
		return nil, errors.New("the key is not an RSA key, which RS256 requires")
	}
	sum := sha256.Sum256(x509.MarshalPKCS1PublicKey(&private.PublicKey))
	return &Key{private: private, id: hex.EncodeToString(sum[:8])}, nil
}

// ParseCertified parses a key and creates a self-signed certificate for it. Every node creates the same certificate, because the
// signature is deterministic. The certificate never expires, because engines use only its key.
func ParseCertified(der []byte, number uint64) (*Key, error) {
	k, err := ParseKey(der)
	if err != nil {
		return nil, err
	}
	t := &x509.Certificate{
		SerialNumber: new(big.Int).SetUint64(number), Subject: pkix.Name{CommonName: fmt.Sprintf("usher tells who users are, %d", number)},
		NotBefore: time.Date(2020, 1, 1, 0, 0, 0, 0, time.UTC), NotAfter: time.Date(9999, 12, 31, 23, 59, 59, 0, time.UTC), // RFC 5280 4.1.2.5
		KeyUsage: x509.KeyUsageDigitalSignature, SignatureAlgorithm: x509.SHA256WithRSA,
	}
	cert, err := x509.CreateCertificate(rand.Reader, t, t, &k.private.PublicKey, k.private)
	if err != nil {
		return nil, err
	}
	k.certificate = pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert})
	return k, nil
}

// claims holds the standard claims of a token (RFC 7519 4.1) and those that Qlik Sense reads.
type claims struct {
	Issuer        string   `json:"iss"`
	Audience      string   `json:"aud"`
	Subject       string   `json:"sub,omitempty"`
	UserID        string   `json:"userId,omitempty"`
	UserDirectory string   `json:"userDirectory,omitempty"`
	Groups        []string `json:"groups,omitempty"`
	IssuedAt      int64    `json:"iat"`
	Expiry        int64    `json:"exp"`
}

// sign returns a signed token (RFC 7515 3.1).
func (k *Key) sign(c claims) (string, error) {
	head, err := json.Marshal(map[string]string{"alg": "RS256", "typ": "JWT", "kid": k.id})
	if err != nil {
		return "", err
	}
	body, err := json.Marshal(c)
	if err != nil {
		return "", err
	}
	input := encode(head) + "." + encode(body)
	sum := sha256.Sum256([]byte(input))
	signature, err := rsa.SignPKCS1v15(rand.Reader, k.private, crypto.SHA256, sum[:])
	if err != nil {
		return "", err
	}
	return input + "." + encode(signature), nil
}

func encode(b []byte) string { return base64.RawURLEncoding.EncodeToString(b) }

// keySet returns the public keys as a JWK set (RFC 7517).
func keySet(keys []*Key) ([]byte, error) {
	type jwk struct {
		Type      string `json:"kty"`
		Use       string `json:"use"`
		Algorithm string `json:"alg"`
		ID        string `json:"kid"`
		N         string `json:"n"`
		E         string `json:"e"`
	}
	set := struct {
		Keys []jwk `json:"keys"`
	}{[]jwk{}}
	for _, k := range keys {
		p := &k.private.PublicKey
		set.Keys = append(set.Keys, jwk{"RSA", "sig", "RS256", k.id, encode(p.N.Bytes()), encode(big.NewInt(int64(p.E)).Bytes())})
	}
	return json.Marshal(set)
}
