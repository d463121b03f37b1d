package keypair

import (
	"bytes"
	"crypto/tls"
	"encoding/asn1"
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
	if iterations(file, 0) > maxIterations {
		return nil, fmt.Errorf("the PFX file needs more than %d iterations to derive its keys: export it again with fewer", maxIterations)
	}
	key, first, others, err := pkcs12.DecodeChain(file, strings.TrimRight(password, "\r\n"))
	if errors.Is(err, pkcs12.ErrIncorrectPassword) { // In cmd.exe, "echo secret > file" appends a space.
		key, first, others, err = pkcs12.DecodeChain(file, strings.TrimSpace(password))
	}
	if errors.Is(err, pkcs12.ErrIncorrectPassword) {
		return nil, errors.New("the password of the PFX file is wrong or missing: give a file with only the password as the key file")
	}
	if err != nil {
		return nil, fmt.Errorf(
			"cannot read the PFX file (%w): export it again with its private key, or convert it with openssl pkcs12", err)
	}
	pair := tls.Certificate{PrivateKey: key, Certificate: [][]byte{first.Raw}}
	for _, c := range others {
		pair.Certificate = append(pair.Certificate, c.Raw)
	}
	return Marshal(pair)
}

// maxIterations limits the work of opening a PFX file, which the file itself dictates. Exporters use between 2,000 and 600,000 for
// each of three keys.
const maxIterations = 5_000_000

// iterations returns the sum of the iteration counts in the unencrypted parts of a PFX file. In every scheme of PKCS #12, the count
// is an integer that directly follows an octet string, the salt.
func iterations(der []byte, depth int) (sum int64) {
	const maxDepth = 32
	for afterSalt := false; len(der) > 0 && depth < maxDepth; {
		var v asn1.RawValue
		var err error
		// The data may be the content of an octet string, which need not be DER, so an error only ends the search.
		if der, err = asn1.Unmarshal(der, &v); err != nil {
			break
		}
		var n int64
		if afterSalt && v.Tag == asn1.TagInteger {
			_, _ = asn1.Unmarshal(v.FullBytes, &n) // The error is ignored, because the PFX decoder later rejects a count that overflows.
		} else if v.IsCompound || v.Tag == asn1.TagOctetString {
			n = iterations(v.Bytes, depth+1)
		}
		sum += min(max(n, 0), maxIterations+1)
		afterSalt = v.Tag == asn1.TagOctetString
	}
	return sum
}
