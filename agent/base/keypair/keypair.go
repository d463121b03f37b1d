// Package keypair reads a certificate with its private key as people and authorities save them in PEM files.
package keypair

import (
	"bytes"
	"crypto/tls"
	"encoding/pem"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/base/charset"
)

// Parse reads a chain and the private key of its leaf, whatever the order of the chain. The errors say which file to
// correct and how, but not where it is.
func Parse(certFile, keyFile []byte) (tls.Certificate, error) {
	certs, keys, err := blocks(certFile, keyFile)
	if err != nil {
		return tls.Certificate{}, err
	}
	var mismatch error
	for i := range certs { // the leaf is the one that the key fits
		chain := slices.Concat(certs[i:i+1], certs[:i], certs[i+1:])
		pair, err := tls.X509KeyPair(encode(chain), encode(keys[:1]))
		if err == nil {
			return pair, nil
		}
		if mismatch == nil || !strings.Contains(err.Error(), "does not match") {
			mismatch = err
		}
	}
	if len(certs) > 1 || strings.Contains(mismatch.Error(), "does not match") {
		return tls.Certificate{}, errors.New("the private key belongs to none of the certificates in the file: are they of the same renewal?")
	}
	return tls.Certificate{}, mismatch
}

// blocks are the certificates of one file and the keys of the other.
func blocks(certFile, keyFile []byte) (certs, keys []*pem.Block, err error) {
	inCert, err := decode(certFile)
	if err != nil {
		return nil, nil, fmt.Errorf("the certificate: %w", err)
	}
	inKey, err := decode(keyFile)
	if err != nil {
		return nil, nil, fmt.Errorf("the private key: %w", err)
	}
	certs, keys = slices.DeleteFunc(slices.Clone(inCert), isKey), slices.DeleteFunc(slices.Clone(inKey), func(b *pem.Block) bool { return !isKey(b) })
	certs = slices.DeleteFunc(certs, func(b *pem.Block) bool { return b.Type != "CERTIFICATE" })
	switch {
	case len(certs) == 0 && slices.ContainsFunc(inCert, isKey):
		return nil, nil, errors.New("the file of the certificate holds a private key alone: were the two files mixed up?")
	case len(certs) == 0:
		return nil, nil, errors.New("the file of the certificate holds none in PEM form, which begins with -----BEGIN CERTIFICATE-----: convert it with openssl x509 -inform der, or openssl pkcs12 for a .pfx")
	case len(keys) == 0:
		return nil, nil, errors.New("the file of the private key holds none in PEM form, which begins with -----BEGIN PRIVATE KEY-----")
	case keys[0].Type == "ENCRYPTED PRIVATE KEY" || strings.Contains(keys[0].Headers["Proc-Type"], "ENCRYPTED"):
		return nil, nil, errors.New("the private key is encrypted, and an agent that starts by itself can ask nobody for the passphrase: decrypt it with openssl pkey -in KEY -out NEW, and let the agent's user alone read that")
	}
	return certs, keys, nil
}

func isKey(b *pem.Block) bool { return strings.HasSuffix(b.Type, "PRIVATE KEY") }

// decode is the blocks of a file in whatever encoding editors of Windows save it.
func decode(file []byte) ([]*pem.Block, error) {
	text, err := charset.Decode(file)
	if err != nil {
		return nil, err
	}
	var out []*pem.Block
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
		_ = pem.Encode(&b, one) // a buffer takes all
	}
	return b.Bytes()
}
