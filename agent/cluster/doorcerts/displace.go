package doorcerts

import (
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/certs"
)

// Displaced returns the hosts that would lose a valid certificate from ACME or a private CA if an operator added one for the given hosts.
// A wildcard for internal applications may also cover public ones, whose users do not trust its CA.
func Displaced(all []api.DoorCertificate, added []string, now time.Time) (hosts []string) {
	for _, c := range all {
		isOrdered := c.Source == api.CertificateFromACME || c.Source == api.CertificateFromPrivateCA
		isServed := c.State != api.CertificateUnused && now.Before(c.Expires)
		if !isOrdered || !isServed {
			continue
		}
		hosts = append(hosts, slices.DeleteFunc(slices.Clone(c.Hosts), func(host string) bool { return !certs.Matches(added, host) })...)
	}
	return hosts
}

// DescribeDisplaced says what adding a certificate from issuer does to the result of Displaced.
func DescribeDisplaced(hosts []string, issuer string) string {
	return "this replaces the automatic certificates of " + strings.Join(hosts, ", ") + ", so their users must trust " + issuer
}
