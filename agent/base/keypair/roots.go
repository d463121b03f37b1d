package keypair

import (
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"errors"
	"fmt"
	"regexp"
	"strings"

	"github.com/ushercluster/usher/agent/base/charset"
)

var certificateBlock = regexp.MustCompile(`-----BEGIN CERTIFICATE-----([^-]*)-----END CERTIFICATE-----`)

// ParseRoots parses CA certificates in DER or PEM. Line breaks are optional, because a setting cannot hold them.
func ParseRoots(file []byte) ([]*x509.Certificate, error) {
	if roots, err := x509.ParseCertificates(file); err == nil && len(roots) > 0 {
		return roots, nil
	}
	text, err := charset.Decode(file)
	if err != nil {
		return nil, err
	}
	var der []byte
	for i, block := range certificateBlock.FindAllStringSubmatch(text, -1) {
		if der, err = base64.StdEncoding.AppendDecode(der, []byte(strings.Join(strings.Fields(block[1]), ""))); err != nil {
			return nil, fmt.Errorf("certificate %d is damaged: %w", i+1, err)
		}
	}
	if len(der) == 0 || strings.Contains(text, "PRIVATE KEY") {
		return nil, errors.New("expected certificates that begin with -----BEGIN CERTIFICATE-----, and no private key")
	}
	return x509.ParseCertificates(der)
}

// FormatRoots returns certificates as PEM on one line, with spaces at which tables can wrap it.
func FormatRoots(roots []*x509.Certificate) string {
	var out strings.Builder
	for _, c := range roots {
		out.Write(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: c.Raw}))
	}
	return strings.Join(strings.Fields(out.String()), " ")
}
