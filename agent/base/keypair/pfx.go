package keypair

import (
	"bytes"
	"crypto/tls"
	"errors"
	"fmt"
	"strings"

	"software.sslmate.com/src/go-pkcs12"

	"github.com/ushercluster/usher/agent/base/charset"
)

// IsPFX reports whether a file begins like PKCS #12, with a sequence whose first element is the version 3 (RFC 7292 4).
func IsPFX(file []byte) bool {
	return len(file) > 9 && file[0] == 0x30 && bytes.Contains(file[2:9], []byte{2, 1, 3})
}

// pfxToPEM returns the certificates and the key of a PFX file. Some exporters put the root first, so the leaf may be anywhere.
func pfxToPEM(file, passwordFile []byte) ([]byte, error) {
	password, err := charset.Decode(passwordFile)
	if err != nil {
		return nil, fmt.Errorf("the password: %w", err)
	}
	key, first, others, err := pkcs12.DecodeChain(file, strings.TrimRight(password, "\r\n"))
	if errors.Is(err, pkcs12.ErrIncorrectPassword) { // In cmd.exe, "echo secret > file" appends a space.
		key, first, others, err = pkcs12.DecodeChain(file, strings.TrimSpace(password))
	}
	if errors.Is(err, pkcs12.ErrIncorrectPassword) {
		return nil, errors.New("the password of the PFX file is wrong or missing: give a file with only the password as the key file")
	}
	if err != nil {
		return nil, fmt.Errorf("cannot read the PFX file (%w): export it again with its private key, or convert it with openssl pkcs12", err)
	}
	pair := tls.Certificate{PrivateKey: key, Certificate: [][]byte{first.Raw}}
	for _, c := range others {
		pair.Certificate = append(pair.Certificate, c.Raw)
	}
	return Marshal(pair)
}
