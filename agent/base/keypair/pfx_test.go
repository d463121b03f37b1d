package keypair

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"slices"
	"strings"
	"testing"

	"software.sslmate.com/src/go-pkcs12"

	"github.com/ushercluster/usher/agent/base/testkit"
)

// rootFirst returns a root, an intermediate and a leaf, and the leaf's key.
func rootFirst(tb testing.TB) (chain []*x509.Certificate, key *ecdsa.PrivateKey) {
	tb.Helper()
	var parent *x509.Certificate
	for _, name := range []string{"root", "intermediate", "leaf"} {
		own, _ := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
		c := &x509.Certificate{Subject: pkix.Name{CommonName: name}}
		if parent == nil {
			parent, key = c, own
		}
		der, _ := x509.CreateCertificate(rand.Reader, c, parent, own.Public(), key)
		c, err := x509.ParseCertificate(der)
		testkit.OK(tb, err)
		chain, parent, key = append(chain, c), c, own
	}
	return chain, key
}

func TestParseReadsPFXFilesAndExplainsFailures(t *testing.T) {
	chain, key := rootFirst(t)
	pfx := func(e *pkcs12.Encoder, password string) []byte {
		file, err := e.Encode(key, chain[0], chain[1:], password)
		testkit.OK(t, err)
		return file
	}
	type macData struct {
		Digest     struct{ Value []byte }
		Salt       []byte
		Iterations int64
	}
	endless, _ := asn1.Marshal(struct {
		Version int
		MAC     macData
	}{3, macData{Salt: []byte("salt"), Iterations: 1 << 40}})
	if got := iterations(pfx(pkcs12.Modern.WithIterations(1000), "x"), 0); got != 3000 {
		t.Errorf("counted %d iterations, want 1000 each for the MAC, the certificates and the key", got)
	}
	keyless, _ := pkcs12.Modern.EncodeTrustStore(chain, "")
	for _, c := range []struct {
		name           string
		file           []byte
		password, want string
	}{
		{"AES", pfx(pkcs12.Modern, "x"), "x\n", ""},
		{"password saved by cmd.exe", pfx(pkcs12.Modern, "x"), "x \r\n", ""},
		{"3DES, password saved by PowerShell", pfx(pkcs12.LegacyDES, "grün"), string(utf16File([]byte("grün\r\n"))), ""},
		{"byte order mark and spaces", pfx(pkcs12.Modern, " ä b "), "\ufeff ä b \r\n", ""},
		{"empty password", pfx(pkcs12.Modern, ""), "", ""},
		{"not encrypted", pfx(pkcs12.Passwordless, ""), "", ""},
		{"wrong password", pfx(pkcs12.Modern, "x"), "y", "password of the PFX file is wrong"},
		{"exported without the key", keyless, "", "with its private key"},
		{"endless key derivation", endless, "", "more than 5000000 iterations"},
		{"truncated", pfx(pkcs12.Modern, "")[:200], "", "cannot read the PFX file"},
	} {
		pair, err := Parse(c.file, []byte(c.password))
		if c.want != "" {
			if err == nil || !strings.Contains(err.Error(), c.want) {
				t.Errorf("%s: Parse = %v, want %q", c.name, err, c.want)
			}
		} else if !slices.EqualFunc(pair.Certificate, [][]byte{chain[2].Raw, chain[1].Raw, chain[0].Raw}, bytes.Equal) {
			t.Errorf("%s: the chain does not lead from the leaf to the root: %v", c.name, err)
		}
	}
}

func TestParseRootsAcceptsOnlyCertificatesInPEMOrDER(t *testing.T) {
	chain, _ := rootFirst(t)
	_, _, cert, key := issue(t, "root", nil, nil)
	text := string(cert)
	for file, want := range map[string]int{
		text + "# second\n" + text: 2, string(utf16File(cert)): 1, strings.ReplaceAll(text, "\n", " "): 1, string(chain[0].Raw): 1,
		FormatRoots(chain): 3, "": 0, "root.pem": 0, text + string(key): 0, strings.Replace(text, "MII", "MI", 1): 0,
	} {
		if got, err := ParseRoots([]byte(file)); len(got) != want || (err != nil) != (want == 0) {
			t.Errorf("ParseRoots(%q) found %d roots (%v), want %d", file, len(got), err, want)
		}
	}
}

func FuzzFiles(f *testing.F) {
	chain, key := rootFirst(f)
	pfx, _ := pkcs12.Passwordless.Encode(key, chain[0], chain[1:], "")
	f.Add(pfx)
	f.Add([]byte(FormatRoots(chain)))
	f.Fuzz(func(t *testing.T, file []byte) {
		if roots, err := ParseRoots(file); err == nil {
			if again, err := ParseRoots([]byte(FormatRoots(roots))); !slices.EqualFunc(roots, again, (*x509.Certificate).Equal) {
				t.Errorf("formatting and parsing changed the roots (%v), want them unchanged", err)
			}
		}
		if pair, err := Parse(file, nil); err == nil {
			bundle, _ := Marshal(pair)
			if again, err := Parse(bundle, nil); err != nil || !again.Leaf.Equal(pair.Leaf) {
				t.Errorf("Marshal and Parse changed the leaf (%v), want it unchanged", err)
			}
		}
	})
}
