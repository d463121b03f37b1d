// Package doorcerts manages the certificates that all doors share. Operators add them, or the leader orders them through ACME
// (RFC 8555), or it signs them with a private CA of the cluster (see private.go).
//
//	Orderer (leader) --challenge, then the sealed certificate--> replicated state --> Server (every door)
//	       |                                                                            ^
//	       +--order--> CA ------------- HTTP-01 or TLS-ALPN-01, at any door ------------+
//
// Each host has its own certificate, so one wrong DNS record does not block the others.
package doorcerts

import (
	"cmp"
	"maps"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/certs"
	"github.com/ushercluster/usher/fsm"
)

// Tables are the tables that a Plan depends on.
const Tables = fsm.InCertificates | fsm.InSettings | fsm.InApplications

// Plan holds the facts that decide which certificates to order, and when.
type Plan struct {
	// Rows are sorted by name. They include an empty row for each host whose first order has not begun.
	Rows []*fsm.Certificate

	issuers  map[string]string // by row name: an ACME directory, or the result of privateIssuer; absent if nothing is ordered
	settings uint64            // changes with every setting that could fix a failed order
	needed   map[string]bool   // by row name: hosts that a CA could certify and that no operator's certificate covers
	held     bool              // cluster.hold is set
	newRoot  string            // a domain for which the leader must create a private CA, or ""
}

// PlanOf returns the plan for a state.
func PlanOf(v fsm.View) Plan {
	p := Plan{Rows: v.Certificates(), issuers: map[string]string{}, needed: map[string]bool{}, held: fsm.ClusterHold.In(v)}
	secure := v.HTTPSHosts()
	for _, s := range v.SettingRows() {
		if strings.HasPrefix(s.Key, "acme.") || strings.HasPrefix(s.Key, "egress.") ||
			s.Key == string(fsm.DoorHTTPSPort) || s.Key == string(fsm.DoorHTTPPort) {
			p.settings += s.Modified
		}
	}
	for _, host := range hostsIn(v) {
		host = strings.ToLower(host)
		name := RowName(host)
		added := func(c *fsm.Certificate) bool { return !c.ACME && certs.Matches(c.Leaf.Hosts, host) }
		if p.needed[name] || slices.ContainsFunc(p.Rows, added) {
			continue
		}
		issuer := issuerOf(v, host, slices.Contains(secure, host))
		if p.needed[name] = issuer != "" || certs.Orderable(host); issuer == "" {
			continue
		}
		p.issuers[name] = issuer
		// The shortest domain comes first, because its CA may cover the others.
		if domain := PrivateDomain(host); issuer == privatePrefix && (p.newRoot == "" || len(domain) < len(p.newRoot)) {
			p.newRoot = domain
		}
		if v.Certificate(name) == nil && len(p.Rows) < fsm.MaxCertificates {
			p.Rows = append(p.Rows, &fsm.Certificate{Name: name, ACME: true})
		}
	}
	slices.SortFunc(p.Rows, func(a, b *fsm.Certificate) int { return cmp.Compare(a.Name, b.Name) })
	return p
}

// issuerOf returns who certifies a host that has no operator's certificate, or "". It returns privatePrefix alone for a private CA
// that has yet to be created. secure means that the host is served over HTTPS.
func issuerOf(v fsm.View, host string, secure bool) string {
	root := RootFor(v, host)
	switch {
	case certs.Orderable(host) && fsm.ACMEDirectory.In(v) != "":
		return v.CA()
	case secure && v.CA() != "" && presentIssuer(v, host) == v.CA(): // A new private CA must not replace what browsers trust.
		return v.CA()
	case root != nil:
		return privateIssuer(root)
	case !secure: // A public CA publishes host names, so the consent to Let's Encrypt covers only the hosts that ask for HTTPS.
		return ""
	case PrivateDomain(host) != "":
		return privatePrefix
	case certs.Orderable(host):
		return v.CA()
	}
	return ""
}

// DependentHost returns a host with HTTPS that no existing CA would certify if the named private CA were removed, or "".
func DependentHost(v fsm.View, name string) string {
	root, p := v.Certificate(name), PlanOf(v)
	if root == nil || name != RootName(Domain(root)) {
		return ""
	}
	for _, host := range v.HTTPSHosts() {
		otherRoot := func(c *fsm.Certificate) bool {
			return c.Name != name && c.Name == RootName(Domain(c)) && Within(host, Domain(c))
		}
		public := v.CA() != "" && certs.Orderable(host) && !IsPrivateName(host)
		switch next := p.issuers[RowName(host)]; {
		case next == privateIssuer(root) && !public && !slices.ContainsFunc(p.Rows, otherRoot),
			next != "" && !isPrivate(next) && presentIssuer(v, host) == privateIssuer(root): // The other CA has issued nothing yet.
			return host
		}
	}
	return ""
}

// presentIssuer returns who has issued the certificate that the cluster has obtained for a host, or "".
func presentIssuer(v fsm.View, host string) string {
	if c := v.Certificate(RowName(host)); c != nil {
		return c.Leaf.Directory
	}
	return ""
}

// CanCertify reports whether a lowercase host has a certificate, or would get one with door.https.
func CanCertify(v fsm.View, host string, now time.Time) bool {
	return v.HasCertificate(host, fsm.StampOf(now)) || issuerOf(v, host, true) != ""
}

// RowName returns the name of a host's certificate. An asterisk is replaced, because shells expand it.
func RowName(host string) string { return strings.ReplaceAll(host, "*", "_") }

// hostOf reverses RowName for a certificate that the cluster orders.
func hostOf(name string) string { return strings.ReplaceAll(name, "_", "*") }

// hostsIn returns the configured hosts at which users reach the doors, possibly with duplicates.
func hostsIn(v fsm.View) []string {
	hosts := slices.Concat(fsm.ACMEHosts.In(v), fsm.SignInHosts.In(v), []string{v.ConsoleHost()})
	signIns := []string{fsm.SignInURL.In(v)}
	for _, a := range v.Applications() {
		hosts, signIns = append(hosts, a.HostNames()...), append(signIns, fsm.SignInURL.In(v.For(a)))
	}
	for _, text := range signIns {
		if u, err := url.Parse(text); err == nil && u.Scheme == "https" {
			hosts = append(hosts, u.Hostname())
		}
	}
	return hosts
}

// Orders reports whether the cluster obtains and renews a certificate for host, which may also be given by its RowName.
func (p Plan) Orders(host string) bool { return p.issuers[RowName(host)] != "" }

// renewal returns the time from which c needs a new order. It is zero if c needs one regardless of its age.
func (p Plan) renewal(c *fsm.Certificate) fsm.Stamp {
	if c.Requested || c.Leaf.Directory != p.issuers[c.Name] {
		return 0
	}
	return c.Leaf.Renew
}

// due returns the time of c's next order, including the backoff.
func (p Plan) due(c *fsm.Certificate) fsm.Stamp {
	// The last failure happened under other settings, so its backoff does not apply.
	if c.Order.Settings != p.settings {
		return p.renewal(c)
	}
	return max(p.renewal(c), c.Order.Retry)
}

// next returns the certificate to order next, or nil.
func (p Plan) next() (first *fsm.Certificate) {
	for _, c := range p.Rows {
		if p.held && !isPrivate(p.issuers[c.Name]) { // A private CA has no effect outside the cluster.
			continue
		}
		if p.Orders(c.Name) && (first == nil || p.due(c) < p.due(first)) {
			first = c
		}
	}
	return first
}

// obsolete reports whether c can be deleted. An unused certificate stays until it expires, because its host may return and CAs
// limit the number of orders.
func (p Plan) obsolete(c *fsm.Certificate, now time.Time) bool {
	return c.ACME && !p.Orders(c.Name) && (c.Leaf.Until == 0 || !p.needed[c.Name] && now.After(c.Leaf.Until.Time()))
}

// inUse reports whether a host depends on c. A leftover from ACME does not supersede an operator's certificate, because it is not
// renewed while that one exists.
func (p Plan) inUse(c *fsm.Certificate, now time.Time) bool {
	if c.ACME {
		return p.needed[c.Name]
	}
	if Domain(c) != "" { // The doors serve a root's certificates until another CA has replaced them.
		serves := func(row *fsm.Certificate) bool { return p.needed[row.Name] && row.Leaf.Directory == privateIssuer(c) }
		return slices.Contains(slices.Collect(maps.Values(p.issuers)), privateIssuer(c)) || slices.ContainsFunc(p.Rows, serves)
	}
	return slices.ContainsFunc(c.Leaf.Hosts, func(host string) bool {
		served := choose(p.Rows, host, now)
		return served == c || served.ACME
	})
}

// Ends returns the earliest expiry among the certificates in use, or the zero time.
func (p Plan) Ends(now time.Time) time.Time {
	var first fsm.Stamp
	for _, c := range p.Rows {
		if until := c.Leaf.Until; until != 0 && (first == 0 || until < first) && p.inUse(c, now) {
			first = until
		}
	}
	return first.Time()
}

// Expiring reports whether c is in use and has expired or is overdue for renewal.
func (p Plan) Expiring(c *fsm.Certificate, now time.Time) bool {
	l := c.Leaf
	if Domain(c) != "" {
		return l.Until.Time().Sub(now) < rootNotice && p.inUse(c, now)
	}
	if c.ACME && (l.Until == 0 || fsm.StampOf(now) < l.Renew+(l.Until-l.Renew)/4) {
		// An ACME certificate is not overdue until a quarter of the time from its planned renewal to its expiry has passed. Otherwise
		// certs.Overdue would always report the one-day certificates that private CAs issue.
		return false
	}
	return certs.Overdue(l.From.Time(), l.Until.Time(), now) && p.inUse(c, now)
}

// Describe returns c as the API shows it.
func (p Plan) Describe(c *fsm.Certificate, now time.Time) api.DoorCertificate {
	out := api.DoorCertificate{
		Name: c.Name, Source: api.CertificateFromOperator, State: api.CertificateValid, Hosts: c.Leaf.Hosts, Issuer: c.Leaf.Issuer,
		Fingerprint: c.Leaf.Fingerprint, Expires: c.Leaf.Until.Time(),
	}
	if c.ACME {
		out.Source, out.Hosts = api.CertificateFromACME, []string{hostOf(c.Name)}
	}
	if root, ok := strings.CutPrefix(cmp.Or(p.issuers[c.Name], c.Leaf.Directory), privatePrefix); ok {
		out.Source, out.Root = api.CertificateFromPrivateCA, root
	}
	if Domain(c) != "" {
		out.Source, out.Hosts = api.CertificateIsRoot, []string{Domain(c)}
	}
	if p.Orders(c.Name) {
		out.NextOrder = max(p.due(c), fsm.StampOf(now)).Time()
		// Show the last error only while an order is due. It no longer matters once the reason for the order, such as a mistyped
		// directory, is gone.
		if p.renewal(c) <= fsm.StampOf(now) {
			out.Error = c.Order.Error
		}
	}
	switch {
	case !p.inUse(c, now):
		out.State = api.CertificateUnused
	case out.Error != "":
		out.State = api.CertificateFailed
	case p.Orders(c.Name) && p.due(c) == 0:
		out.State = api.CertificatePending
	case now.After(out.Expires):
		out.State = api.CertificateExpired
	case p.Expiring(c, now):
		out.State = api.CertificateExpiring
	}
	return out
}

// backoff returns the delay after a number of consecutive failures. until is the end of the current certificate, or zero if there is
// none. Attempts are most frequent around that time, when users are about to be locked out or have just been.
func backoff(failures uint32, until, now fsm.Stamp) time.Duration {
	const (
		shortest, longest = 2 * time.Minute, 6 * time.Hour
		longestExpired    = 30 * time.Minute // no less, because CAs limit the failed validations per hour
	)
	wait := min(shortest<<(2*min(failures-1, 4)), longest)
	if until == 0 {
		return wait
	}
	if now >= until {
		wait = min(wait, longestExpired)
	}
	return min(wait, max(until.Time().Sub(now.Time()).Abs()/4, shortest))
}

// choose returns the certificate to serve for host, or nil. It prefers one that has not expired, then an operator's, then one that
// names the host exactly, and then the one that was added last.
func choose(rows []*fsm.Certificate, host string, now time.Time) (best *fsm.Certificate) {
	rank := func(c *fsm.Certificate) (n int) {
		for _, preferred := range []bool{now.Before(c.Leaf.Until.Time()), !c.ACME, slices.Contains(c.Leaf.Hosts, host)} {
			if n *= 2; preferred {
				n++
			}
		}
		return n
	}
	for _, c := range rows {
		if certs.Matches(c.Leaf.Hosts, host) && (best == nil || cmp.Or(rank(c)-rank(best), cmp.Compare(c.Modified, best.Modified)) > 0) {
			best = c
		}
	}
	return best
}
