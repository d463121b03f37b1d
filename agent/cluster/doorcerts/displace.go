package doorcerts

import (
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/certs"
)

// DisplacedText is the format of a sentence about the results of Displaced.
const DisplacedText = "this replaces the automatic certificates of %s, so their users must trust %s"

// Displaced lists the hosts that would lose a valid certificate from ACME or a private CA if an operator added these files, and returns
// the new issuer. A wildcard for internal applications may also cover public ones, whose users do not trust its CA. The list is "" if
// there are no such hosts, or if the files are invalid.
func Displaced(all []api.DoorCertificate, files api.CertificateFiles, now time.Time) (hosts, issuer string) {
	leaf, _, err := Parse(files.Certificate, files.Key, now)
	if err != nil {
		return "", ""
	}

	var names []string
	for _, c := range all {
		isOrdered := c.Source == api.CertificateFromACME || c.Source == api.CertificateFromPrivateCA
		isServed := c.State != api.CertificateUnused && now.Before(c.Expires)
		if isOrdered && isServed && certs.Matches(leaf.Hosts, c.Hosts[0]) { // Each host has its own order.
			names = append(names, c.Hosts[0])
		}
	}
	return strings.Join(names, ", "), leaf.Issuer
}
