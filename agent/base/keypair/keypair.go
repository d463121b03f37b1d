// Package keypair parses a certificate chain and its private key from PEM or PFX files, tolerating the ways in which users and
// authorities save them.
package keypair

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/base/charset"
)

// Parse parses a chain, in any order, and the private key of its leaf. Errors say which of the two files to correct and how, but
// contain no paths. If certFile is a PFX file, keyFile holds its password. Otherwise keyFile may be empty if certFile contains the key.
func Parse(certFile, keyFile []byte) (tls.Certificate, error) {
	if IsPFX(certFile) {
		bundle, err := pfxToPEM(certFile, keyFile)
		if err != nil {
			return tls.Certificate{}, err
		}
		certFile, keyFile = bundle, bundle
	} else if len(keyFile) == 0 {
		keyFile = certFile
	}
	certs, keys, err := blocks(certFile, keyFile)
	if err != nil {
		return tls.Certificate{}, err
	}
	var mismatch error
	for i := range certs { // The leaf is the certificate that matches the key.
		chain := slices.Concat(certs[i:i+1], certs[:i], certs[i+1:])
		pair, err := tls.X509KeyPair(encode(chain), encode(keys[:1]))
		if err == nil {
			sortChain(pair.Certificate)
			return pair, nil
		}
		// All certificates but one are expected not to match, so any other error is more informative.
		if mismatch == nil || !strings.Contains(err.Error(), "does not match") {
			mismatch = err
		}
	}
	if len(certs) > 1 || strings.Contains(mismatch.Error(), "does not match") {
		return tls.Certificate{}, errors.New("the private key matches none of the certificates in the file: " +
			"are both files from the same renewal?")
	}
	return tls.Certificate{}, mismatch
}

// sortChain moves each certificate's issuer directly behind it, as strict clients require.
func sortChain(chain [][]byte) {
	for ; len(chain) > 2; chain = chain[1:] {
		child, err := x509.ParseCertificate(chain[0])
		if err != nil {
			return
		}
		i := 1 + slices.IndexFunc(chain[1:], func(der []byte) bool {
			c, err := x509.ParseCertificate(der)
			return err == nil && bytes.Equal(c.RawSubject, child.RawIssuer)
		})
		if i > 1 {
			chain[1], chain[i] = chain[i], chain[1]
		}
	}
}

// Marshal returns a key and its chain as one PEM file.
func Marshal(pair tls.Certificate) ([]byte, error) {
	key, err := x509.MarshalPKCS8PrivateKey(pair.PrivateKey)
	if err != nil {
		return nil, fmt.Errorf("encode the private key: %w", err)
	}
	all := []*pem.Block{{Type: "PRIVATE KEY", Bytes: key}}
	for _, der := range pair.Certificate {
		all = append(all, &pem.Block{Type: "CERTIFICATE", Bytes: der})
	}
	return encode(all), nil
}

// blocks returns the certificates in certFile and the private keys in keyFile.
func blocks(certFile, keyFile []byte) (certs, keys []*pem.Block, err error) {
	inCert, err := decode(certFile)
	if err != nil {
		return nil, nil, fmt.Errorf("the certificate: %w", err)
	}
	inKey, err := decode(keyFile)
	if err != nil {
		return nil, nil, fmt.Errorf("the private key: %w", err)
	}
	certs = slices.DeleteFunc(slices.Clone(inCert), isKey)
	keys = slices.DeleteFunc(slices.Clone(inKey), func(b *pem.Block) bool { return !isKey(b) })
	certs = slices.DeleteFunc(certs, func(b *pem.Block) bool { return b.Type != "CERTIFICATE" })
	switch {
	case len(certs) == 0 && slices.ContainsFunc(inCert, isKey):
		return nil, nil, errors.New("the certificate file contains only a private key: were the two files mixed up?")
	case len(certs) == 0:
		return nil, nil, errors.New("the certificate file contains no PEM certificate, which begins with -----BEGIN " +
			"CERTIFICATE-----: convert it with openssl x509 -inform der")
	case len(keys) == 0:
		return nil, nil, errors.New("the private key file is missing or contains no PEM key, which begins with -----BEGIN PRIVATE KEY-----")
	case keys[0].Type == "ENCRYPTED PRIVATE KEY" || strings.Contains(keys[0].Headers["Proc-Type"], "ENCRYPTED"):
		return nil, nil, errors.New("the private key is encrypted, and the agent cannot prompt for a passphrase: decrypt it with " +
			"openssl pkey -in KEY -out NEW, and make the new file readable only by the agent's user")
	}
	return certs, keys, nil
}

// Certificates returns the certificates in a PEM file, or in a DER file as Windows exports it.
func Certificates(file []byte) ([]*x509.Certificate, error) {
	if certs, err := x509.ParseCertificates(file); err == nil && len(certs) > 0 {
		return certs, nil
	}
	all, _ := decode(file) // A file that is not text has no certificate.
	var der []byte
	for _, b := range all {
		if b.Type == "CERTIFICATE" {
			der = append(der, b.Bytes...)
		}
	}
	if len(der) == 0 {
		return nil, errors.New("the file contains no certificate in PEM or DER format; convert a .p7b with openssl pkcs7 -print_certs")
	}
	return x509.ParseCertificates(der)
}

func isKey(b *pem.Block) bool { return strings.HasSuffix(b.Type, "PRIVATE KEY") }

// decode returns the PEM blocks of a file in any encoding that Windows editors use.
func decode(file []byte) ([]*pem.Block, error) {
	text, err := charset.Decode(file)
	if err != nil {
		return nil, err
	}
	var out []*pem.Block
	text = strings.ReplaceAll(text, "\ufeff", "") // Each of several concatenated files may have a byte order mark.
	for rest := []byte(text); ; {
		var b *pem.Block
		if b, rest = pem.Decode(rest); b == nil {
			return out, nil
		}
		out = append(out, b)
	}
}

func encode(blocks []*pem.Block) []byte {
	var b bytes.Buffer
	for _, one := range blocks {
		_ = pem.Encode(&b, one) // Writing to a buffer cannot fail.
	}
	return b.Bytes()
}
