package doorcerts

import (
	"cmp"
	"context"
	"crypto/ecdsa"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"golang.org/x/net/publicsuffix"

	"github.com/ushercluster/usher/agent/base/certs"
	"github.com/ushercluster/usher/agent/base/keypair"
	"github.com/ushercluster/usher/fsm"
)

// A private CA certifies the hosts that no public CA can. Users install its root, so it is limited to one domain, and has nothing to do
// with the CA of the nodes. See ADR 0100.
//
//	root (key discarded) --> intermediate (key sealed in the state) --> a certificate for each host

const (
	rootLife    = 10 * 365 * 24 * time.Hour
	rootNotice  = 180 * 24 * time.Hour // how long before a root's expiry users should begin to install the next one
	privateLife = 90 * 24 * time.Hour
	backdate    = time.Hour // for clients whose clocks are slow

	maxDomain      = 100 // leaves room for the prefixes of a row's name
	privatePrefix  = "private:"
	replacesPrefix = "replaces:"
	nextPrefix     = fsm.RootPrefix + "next:"
)

// RootName returns the name of the row of a domain's private CA.
func RootName(domain string) string { return fsm.RootPrefix + domain }

// NextRootName returns the name of the row of the CA that will replace it, which signs nothing.
func NextRootName(domain string) string { return nextPrefix + domain }

// Domain returns the domain of a private CA, or "" for any other row.
func Domain(c *fsm.Certificate) string {
	if !strings.HasPrefix(c.Name, fsm.RootPrefix) {
		return ""
	}
	return c.Name[strings.LastIndexByte(c.Name, ':')+1:]
}

// privateIssuer identifies a private CA in fsm.Leaf.Directory, so that certificates are replaced together with their root.
func privateIssuer(root *fsm.Certificate) string { return privatePrefix + root.Leaf.Fingerprint }

// Replacing returns the facts about the next root for when it replaces old. They record old, so that its hosts move to this CA.
func Replacing(old, next *fsm.Certificate) fsm.Leaf {
	leaf := next.Leaf
	leaf.Directory = replacesPrefix + privateIssuer(old)
	return leaf
}

func isPrivate(issuer string) bool { return strings.HasPrefix(issuer, privatePrefix) }

// CheckDomain returns an error unless a private CA may be limited to a lowercase domain.
func CheckDomain(domain string) error {
	malformed := func(label string) bool { return len(label) > 63 || strings.Trim(label, "-") != label } // RFC 5280 4.2.1.6
	if !certs.Orderable(domain) || len(domain) > maxDomain || slices.ContainsFunc(strings.Split(domain, "."), malformed) {
		return fmt.Errorf("%.64q is not a domain name such as corp.example.com", domain)
	}
	// The list's fallback makes every unknown single label a suffix, but no one can register names below those.
	if suffix, icann := publicsuffix.PublicSuffix(domain); suffix == domain && (icann || strings.Contains(domain, ".")) {
		return fmt.Errorf("%s is a public suffix on the internet, so its CA could certify other people's sites, such as example.%[1]s", domain)
	}
	return nil
}

// IsPrivateName reports whether a lowercase host is a single label, or is below a suffix that is not used on the internet.
func IsPrivateName(host string) bool {
	host = strings.TrimPrefix(host, "*.")
	below := func(suffix string) bool { return Within(host, suffix) }
	reserved := slices.ContainsFunc([]string{"internal", "local", "lan", "corp", "home.arpa"}, below)
	return certs.Orderable(host) && (reserved || !strings.Contains(host, "."))
}

// PrivateDomain returns the domain of the CA that a lowercase host gets by default, or "" if it gets none.
func PrivateDomain(host string) string {
	if domain := strings.TrimPrefix(host, "*."); IsPrivateName(host) && !IsBareWildcard(host) && CheckDomain(domain) == nil {
		return domain
	}
	return ""
}

// IsBareWildcard reports whether a host is a wildcard directly below a single label, such as *.lan. Browsers refuse its certificate.
func IsBareWildcard(host string) bool {
	return strings.HasPrefix(host, "*.") && strings.Count(host, ".") == 1
}

// SharedDomain returns the parent of a domain, for which one CA could also certify its siblings. It returns "" if the parent is a single
// label or a public suffix, below which other people have sites too.
func SharedDomain(domain string) string {
	_, parent, _ := strings.Cut(domain, ".")
	if !strings.Contains(parent, ".") || parent == "home.arpa" || CheckDomain(parent) != nil {
		return ""
	}
	return parent
}

// Within reports whether a host satisfies the name constraint of a domain: it is the domain with zero or more labels in front
// (RFC 5280 4.2.1.10).
func Within(host, domain string) bool { return strings.HasSuffix("."+host, "."+domain) }

// RootFor returns the private CA for a lowercase host, or nil. That is the one that has certified it so far, because users trust that
// one, or else the one with the longest domain.
func RootFor(v fsm.View, host string) (longest *fsm.Certificate) {
	present, row := presentIssuer(v, host), v.Certificate(RowName(host))
	if IsBareWildcard(host) && present == "" { // Some programs accept a certificate from an earlier release, so that is still renewed.
		return nil
	}
	if host = strings.TrimPrefix(host, "*."); !certs.Orderable(host) {
		return nil
	}
	for more := true; more; _, host, more = strings.Cut(host, ".") {
		root := v.Certificate(RootName(host))
		if root != nil && (privateIssuer(root) == present || root.Leaf.Directory == replacesPrefix+present) {
			return root
		}
		// A rotation by 0.5.0 does not record which root it replaces, so only the name of the certificate's issuer shows that.
		unrecorded := root != nil && root.Leaf.Directory == "" && isPrivate(present)
		if unrecorded && strings.HasSuffix(row.Leaf.Issuer, " for "+host) {
			return root
		}
		longest = cmp.Or(longest, root)
	}
	return longest
}

// ExposedTo returns the last node that was removed after it had received a private CA's key, or nil.
func ExposedTo(v fsm.View, root *fsm.Certificate) (last *fsm.Removed) {
	for _, n := range v.RemovedNodes() {
		if n.Created > root.Modified && (last == nil || n.Created > last.Created) {
			last = n
		}
	}
	return last
}

// NewRoot creates a private CA. It returns the facts about the root, and the intermediate's key with both certificates to seal.
func NewRoot(domain string, now time.Time) (fsm.Leaf, []byte, error) {
	id := rand.Text()[:8] // Clients find an issuer by its name, so a CA must not share that with its successor.
	template := func(role string) *x509.Certificate {
		return &x509.Certificate{
			Subject:   pkix.Name{CommonName: fmt.Sprintf("%.64s", "usher "+role+" "+id+" for "+domain)},
			NotBefore: now.Add(-backdate), NotAfter: now.Add(rootLife),
			IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
			// A type of name without a constraint is unrestricted (RFC 5280 4.2.1.10), so the other types of addresses get one too.
			PermittedDNSDomainsCritical: true, PermittedDNSDomains: []string{domain},
			PermittedEmailAddresses: []string{"invalid"}, PermittedURIDomains: []string{"invalid"},
			ExcludedIPRanges: []*net.IPNet{
				{IP: make(net.IP, net.IPv4len), Mask: make(net.IPMask, net.IPv4len)},
				{IP: make(net.IP, net.IPv6len), Mask: make(net.IPMask, net.IPv6len)},
			},
		}
	}
	top, below := template("root"), template("issuer")
	top.MaxPathLen = 1
	below.MaxPathLenZero, below.ExtKeyUsage = true, []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}
	// The root's key is dropped, because some clients ignore the constraints of a root, but not those of an intermediate.
	root, err := issue(top, tls.Certificate{})
	if err != nil {
		return fsm.Leaf{}, nil, err
	}
	intermediate, err := issue(below, root)
	if err != nil {
		return fsm.Leaf{}, nil, err
	}
	bundle, err := keypair.Marshal(intermediate)
	return factsOf(root.Leaf), bundle, err
}

// issue returns a certificate for a new key, followed by its issuer's chain. Without an issuer, it is self-signed.
func issue(template *x509.Certificate, issuer tls.Certificate) (tls.Certificate, error) {
	key, err := newKey()
	if err != nil {
		return tls.Certificate{}, err
	}
	point, err := key.PublicKey.Bytes()
	if err != nil {
		return tls.Certificate{}, err
	}
	id := sha256.Sum256(point)
	template.SubjectKeyId = id[:20] // Go adds one only for a CA, but RFC 5280 4.2.1.2 recommends it for all.
	if issuer.Leaf == nil {
		issuer.Leaf, issuer.PrivateKey = template, key
	}
	der, err := x509.CreateCertificate(rand.Reader, template, issuer.Leaf, &key.PublicKey, issuer.PrivateKey.(*ecdsa.PrivateKey))
	if err != nil {
		return tls.Certificate{}, fmt.Errorf("sign a certificate: %w", err)
	}
	leaf, err := x509.ParseCertificate(der)
	return tls.Certificate{Certificate: append([][]byte{der}, issuer.Certificate...), PrivateKey: key, Leaf: leaf}, err
}

// RootIn returns the root in what NewRoot has returned to seal.
func RootIn(bundle []byte) (*x509.Certificate, error) {
	pair, err := tls.X509KeyPair(bundle, bundle)
	if err != nil {
		return nil, err
	}
	return x509.ParseCertificate(pair.Certificate[len(pair.Certificate)-1])
}

func (o *Orderer) createRoot(ctx context.Context, v fsm.View, domain string) error {
	leaf, bundle, err := NewRoot(domain, o.Now())
	if err != nil {
		return err
	}
	secret, err := o.Vault.Seal(v, fsm.CertificateSecret(RootName(domain)), bundle)
	if err != nil {
		return err
	}
	_, err = o.Propose(ctx, &fsm.PutCertificate{Name: RootName(domain), Leaf: leaf, KeyID: secret.KeyID, Sealed: secret.Sealed})
	return err
}

// sign certifies the host with its private CA. The chain includes the root, so that usher login can show its fingerprint.
func (a *attempt) sign(ctx context.Context) error {
	bundle, err := a.Vault.Secret(a.view, fsm.CertificateSecret(RootFor(a.view, a.host).Name))
	if err != nil {
		return err
	}
	issuer, err := tls.X509KeyPair(bundle, bundle)
	if err != nil {
		return err
	}
	now := a.Now()
	template := &x509.Certificate{
		Subject:  pkix.Name{Organization: []string{"usher"}, OrganizationalUnit: []string{fmt.Sprintf("%.64s", a.host)}},
		DNSNames: []string{a.host}, NotBefore: now.Add(-backdate), NotAfter: now.Add(privateLife),
		KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}
	if !now.Before(issuer.Leaf.NotAfter) {
		return errors.New("the private CA has expired: run usher ca rotate --doors")
	}
	pair, err := issue(template, issuer)
	if err == nil {
		a.key, err = keypair.Marshal(pair)
	}
	if err != nil {
		return err
	}
	return a.store(ctx, a.key)
}

// Roots implements door.Config.Roots.
func (s *Server) Roots(host string) (out []*x509.Certificate) {
	v := s.View()
	row := RootFor(v, host)
	if row == nil {
		return nil
	}
	for _, c := range []*fsm.Certificate{row, v.Certificate(NextRootName(Domain(row)))} {
		if c == nil || c != row && ExposedTo(v, c) != nil { // Such a next root will never be used.
			break
		}
		pair, err := s.open(v, c)
		if err != nil { // Get reports that this node cannot open certificates.
			break
		}
		if root, err := x509.ParseCertificate(pair.Certificate[len(pair.Certificate)-1]); err == nil {
			out = append(out, root)
		}
	}
	return out
}
