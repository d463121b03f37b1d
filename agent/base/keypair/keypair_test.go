package keypair

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/binary"
	"encoding/pem"
	"math/big"
	"slices"
	"strings"
	"testing"
	"time"
	"unicode/utf16"

	"github.com/ushercluster/usher/agent/base/testkit"
)

// issue creates a certificate and its key. It is self-signed if parent and by are nil.
func issue(
	t *testing.T, name string, parent *x509.Certificate, by *ecdsa.PrivateKey,
) (cert *x509.Certificate, key *ecdsa.PrivateKey, certPEM, keyPEM []byte) {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	testkit.OK(t, err)
	cert = &x509.Certificate{
		SerialNumber: big.NewInt(1), DNSNames: []string{name}, NotAfter: time.Now().Add(time.Hour),
		IsCA: by == nil, BasicConstraintsValid: true,
	}
	if by == nil {
		parent, by = cert, key
	}
	der, err := x509.CreateCertificate(rand.Reader, cert, parent, &key.PublicKey, by)
	testkit.OK(t, err)
	keyDER, err := x509.MarshalPKCS8PrivateKey(key)
	testkit.OK(t, err)
	certPEM = pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
	return cert, key, certPEM, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyDER})
}

func utf16File(b []byte) []byte {
	out := []byte{0xff, 0xfe}
	for _, u := range utf16.Encode([]rune(string(b))) {
		out = binary.LittleEndian.AppendUint16(out, u)
	}
	return out
}

func TestParseAcceptsCommonPEMLayoutsAndExplainsMistakes(t *testing.T) {
	ca, caKey, caPEM, _ := issue(t, "ca", nil, nil)
	_, _, leaf, key := issue(t, "door.example", ca, caKey)
	_, _, _, otherKey := issue(t, "other.example", ca, caKey)
	mark := []byte("\xef\xbb\xbf")
	encrypted := pem.EncodeToMemory(&pem.Block{Type: "ENCRYPTED PRIVATE KEY", Bytes: []byte("x")})
	oldEncrypted := pem.EncodeToMemory(&pem.Block{
		Type: "RSA PRIVATE KEY", Headers: map[string]string{"Proc-Type": "4,ENCRYPTED"}, Bytes: []byte("x"),
	})
	for _, c := range []struct {
		name      string
		cert, key []byte
		want      string // a part of the error; "" for none
	}{
		{"as it should be", slices.Concat(leaf, caPEM), key, ""},
		{"the authority first", slices.Concat(caPEM, leaf), key, ""},
		{"with a byte order mark", slices.Concat(mark, leaf), slices.Concat(mark, key), ""},
		{"as Notepad's Unicode", utf16File(leaf), utf16File(key), ""},
		{"both in one file", slices.Concat(key, leaf), slices.Concat(key, leaf), ""},
		{"with text around it", slices.Concat([]byte("subject=CN = door\r\n"), leaf), key, ""},
		{"another key", slices.Concat(leaf, caPEM), otherKey, "matches none"},
		{"mixed up", key, leaf, "mixed up"},
		{"an encrypted key", leaf, encrypted, "encrypted"},
		{"an encrypted key of old", leaf, oldEncrypted, "encrypted"},
		{"in DER", []byte{0x30, 0x82, 1, 2}, key, "openssl x509"},
		{"empty", nil, key, "contains no PEM certificate"},
		{"no key", leaf, nil, "is missing or contains no PEM key"},
	} {
		pair, err := Parse(c.cert, c.key)
		switch {
		case err == nil && c.want != "", err != nil && (c.want == "" || !strings.Contains(err.Error(), c.want)):
			t.Errorf("%s: Parse = %v, want %q", c.name, err, c.want)
		case err == nil && pair.Leaf.DNSNames[0] != "door.example":
			t.Errorf("%s: the leaf is for %v, want door.example", c.name, pair.Leaf.DNSNames)
		}
	}
}
