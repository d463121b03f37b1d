package applications

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/certs"
	"github.com/ushercluster/usher/agent/cluster/doorcerts"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
	"github.com/ushercluster/usher/fsm"
)

// CertificateFlags returns the flags that PrepareCertificates reads. with names the flag that they belong to.
func CertificateFlags(with string) []cli.Flag {
	return []cli.Flag{
		command.BoolFlag("accept-terms", "with "+with+": accept the terms of Let's Encrypt without being asked"),
		command.StringFlag("private-ca", "DOMAIN", "with "+with+": let the cluster certify this domain and its subdomains itself"),
	}
}

// Certificates are the certificates that a change is about to need.
type Certificates struct {
	c        *command.Call
	again    string            // the command that repeats the orders
	hosts    []string          // the hosts whose certificates the cluster must obtain
	failed   []string          // those of them whose last order has failed
	roots    map[string]string // for those that a private CA certifies: the fingerprint of its root
	created  []string          // the domains of the private CAs that have just been created
	replaced []string          // the hosts whose certificates --private-ca replaces
	unused   []string          // the same for leftovers, whose replacement needs no question
}

// PrepareCertificates finds a CA for each of the lowercase hosts. It asks about the terms of Let's Encrypt if they are needed and not
// yet accepted. It records that consent, and creates private CAs. Neither replaces a certificate. New CAs are removed when the
// command ends, unless it has called AwaitCertificates or KeepRoots. again is the command that repeats the orders.
func PrepareCertificates(c *command.Call, hosts []string, again string) (h Certificates, _ error) {
	all, err := c.InvokeWith(c.API.ExportSettings, false)
	if err != nil {
		return h, err
	}
	have, err := c.ListAll(c.API.Certificates)
	if err != nil {
		return h, err
	}
	h = Certificates{c: c, again: again, roots: map[string]string{}}
	ownACME, public := all.Settings[string(fsm.ACMEDirectory)] != "", false
	slices.SortStableFunc(hosts, func(a, b string) int { return len(a) - len(b) }) // The CA of one host may cover the others.
	if err := checkPrivateCA(c, hosts, ownACME); err != nil {
		return h, err
	}
	for _, host := range hosts {
		added := func(x api.DoorCertificate) bool {
			return x.Source == api.CertificateFromOperator && certs.Matches(x.Hosts, host)
		}
		if slices.ContainsFunc(have.Items, added) {
			continue
		}
		if !ownACME || !certs.Orderable(host) {
			if err := h.findRoot(&have.Items, host); err != nil {
				return h, err
			}
			h.comparePresent(have.Items, host)
		}
		if h.roots[host] == "" && !certs.Orderable(host) {
			continue
		}
		h.hosts, public = append(h.hosts, host), public || h.roots[host] == ""
		if slices.ContainsFunc(have.Items, func(x api.DoorCertificate) bool { return x.Name == host && x.State == api.CertificateFailed }) {
			h.failed = append(h.failed, host)
		}
	}
	if len(h.replaced) > 0 {
		if err := c.Confirm("browsers will refuse %s unless they have the root that usher cluster ca --doors prints. Replace the present "+
			"certificate", strings.Join(h.replaced, ", ")); err != nil {
			h.KeepRoots() // The question has told the user to distribute them first.
			return h, err
		}
	}
	if !public || ownACME || all.Settings[string(fsm.ACMEAcceptTerms)] == "true" {
		return h, nil
	}
	return h, acceptTerms(c)
}

// acceptTerms obtains and records the consent to Let's Encrypt. That must precede door.https, whose redirects wait only if the
// cluster can expect a certificate.
func acceptTerms(c *command.Call) (err error) {
	switch {
	case c.CLI.Bool("accept-terms"):
	case !c.Terminal.In || c.CLI.Bool("yes"): // --yes is in many scripts for other reasons, so it does not enter into an agreement.
		err = command.Usage("add --accept-terms, or on an intranet --private-ca DOMAIN; or first set acme.directory to another CA, "+
			"or run usher cluster certificate add",
			"a certificate from Let's Encrypt requires accepting its terms (%s), and makes the host name public", fsm.LetsEncryptTerms)
	default:
		err = c.Confirm("Let's Encrypt publishes the host names that it certifies, and must reach them (on an intranet, use "+
			"--private-ca DOMAIN). Accept its terms (%s)", fsm.LetsEncryptTerms)
	}
	if err == nil {
		_, err = c.Request(func(ctx context.Context) (api.Setting, error) {
			return c.API.SetSetting(ctx, string(fsm.ACMEAcceptTerms), "true")
		})
	}
	return err
}

func checkPrivateCA(c *command.Call, hosts []string, ownACME bool) error {
	switch domain := strings.ToLower(c.CLI.String("private-ca")); {
	case !c.CLI.IsSet("private-ca"):
		return nil
	case ownACME:
		return command.Usage("omit --private-ca, or run usher setting unset acme.directory", "acme.directory takes precedence over a private CA")
	case !slices.ContainsFunc(hosts, func(host string) bool { return doorcerts.Within(host, domain) }):
		return command.Usage("give the host name, or a domain above it", "--private-ca %q covers none of: %s", domain, strings.Join(hosts, ", "))
	}
	return nil
}

// findRoot notes the private CA that will certify a host, if any. If it creates one, it adds that to have.
func (h *Certificates) findRoot(have *[]api.DoorCertificate, host string) error {
	c, domain, fingerprint := h.c, "", ""
	if doorcerts.IsBareWildcard(host) && !isListed(*have, doorcerts.RowName(host)) {
		c.Warn("%s gets no certificate, because browsers refuse a wildcard directly below a single label; use *.team%s", host, host[1:])
		return nil
	}
	for _, x := range *have {
		if x.Source == api.CertificateIsRoot && x.Name == doorcerts.RootName(x.Hosts[0]) && doorcerts.Within(host, x.Hosts[0]) &&
			len(x.Hosts[0]) > len(domain) {
			domain, fingerprint = x.Hosts[0], x.Fingerprint
		}
	}
	wanted := strings.ToLower(c.CLI.String("private-ca"))
	switch {
	case wanted != "" && doorcerts.Within(host, wanted) && len(wanted) > len(domain):
	case wanted != "" && doorcerts.Within(host, wanted) && wanted != domain:
		h.roots[host] = fingerprint
		return prepareWiderRoot(c, *have, host, domain, wanted)
	case domain == "" && doorcerts.IsPrivateName(host):
		wanted = strings.TrimPrefix(host, "*.")
	default:
		h.roots[host] = fingerprint
		return nil
	}
	ca, err := createRoot(c, *have, wanted)
	h.roots[host], h.created = ca.Root.Fingerprint, append(h.created, wanted)
	*have = append(*have, api.DoorCertificate{
		Name: doorcerts.RootName(wanted), Source: api.CertificateIsRoot, Hosts: []string{wanted}, Fingerprint: ca.Root.Fingerprint,
	})
	return err
}

func isListed(have []api.DoorCertificate, name string) bool {
	return slices.ContainsFunc(have, func(x api.DoorCertificate) bool { return x.Name == name })
}

// createRoot returns the private CA for a domain. A new one is removed if the change is refused, because later hosts would silently use it.
func createRoot(c *command.Call, have []api.DoorCertificate, domain string) (api.PrivateCA, error) {
	name := doorcerts.RootName(domain)
	ca, err := c.InvokeWith(c.API.CreatePrivateCA, domain)
	if err != nil || isListed(have, name) {
		return ca, err
	}
	c.Undo = append(c.Undo, func() {
		err := c.Do(func(ctx context.Context) error { return c.API.RemoveCertificate(ctx, name) })
		if err == nil {
			fmt.Fprintf(c.Stderr, "the new private CA for %s is removed again\n", domain)
		} else if !command.IsCode(err, api.CodeNotFound) {
			c.Warn("cannot remove the new private CA for %s (%v); if it is unused, run usher cluster certificate remove %s", domain, err, name)
		}
	})
	return ca, nil
}

// KeepRoots keeps the new private CAs even if the command fails from now on.
func (h Certificates) KeepRoots() { h.c.Undo = nil }

// prepareWiderRoot creates the CA for a domain above that of a host's CA, and says how to move the host. Moving it at once would lock out
// the users, who do not have the new root yet.
func prepareWiderRoot(c *command.Call, have []api.DoorCertificate, host, present, wider string) error {
	ca, err := createRoot(c, have, wider)
	if err == nil {
		fmt.Fprintln(c.Stderr, output.Printable(fmt.Sprintf("warning: %s keeps the CA for %s. Give users the root for %s, whose SHA-256 "+
			"fingerprint is %s, from usher cluster ca --doors. Then run usher cluster certificate remove %s",
			host, present, wider, ca.Root.Fingerprint, doorcerts.RootName(present))))
	}
	return err
}

// comparePresent handles a host that already has a certificate from another CA. The cluster keeps that CA unless --private-ca asks
// for the change.
func (h *Certificates) comparePresent(have []api.DoorCertificate, host string) {
	i := slices.IndexFunc(have, func(x api.DoorCertificate) bool { return x.Name == doorcerts.RowName(host) && !x.Expires.IsZero() })
	wantsChange := doorcerts.Within(host, strings.ToLower(h.c.CLI.String("private-ca")))
	switch {
	case i < 0 || have[i].Root == h.roots[host]:
	case wantsChange && isLeftOver(have, have[i]):
		h.unused = append(h.unused, host)
	case wantsChange:
		h.replaced = append(h.replaced, host)
	case !have[i].NextOrder.IsZero(): // Otherwise its CA no longer exists.
		h.roots[host] = have[i].Root
	}
}

// isLeftOver reports whether no user depends on a host's certificate. A refused --https leaves one behind, whose new root is removed again.
func isLeftOver(have []api.DoorCertificate, x api.DoorCertificate) bool {
	hasRoot := slices.ContainsFunc(have, func(root api.DoorCertificate) bool { return root.Fingerprint == x.Root })
	isOrphan := x.Source == api.CertificateFromPrivateCA && !hasRoot && x.NextOrder.IsZero()
	return isOrphan || x.State == api.CertificateUnused
}

// ExplainRoots says how users come to trust the hosts of private CAs.
func (h Certificates) ExplainRoots() {
	for _, host := range h.hosts {
		if h.roots[host] != "" {
			fmt.Fprintf(h.c.Stderr, "browsers trust %s once they have the root of the cluster's private CA, with the SHA-256 fingerprint\n  %s\n"+
				"usher cluster ca --doors prints the root, and the page /usher/ca at that host tells users how to install it\n",
				host, output.Printable(h.roots[host]))
		}
	}
	if h.roots == nil || h.c.CLI.IsSet("private-ca") { // The roots have been explained, or the user has chosen the domain.
		return
	}
	for _, domain := range h.created {
		if shared := doorcerts.SharedDomain(domain); shared != "" {
			fmt.Fprintf(h.c.Stderr, "the root can certify only %s and its subdomains; to give users one root, which can certify every name "+
				"below %s, run\n  %s --private-ca %[2]s\n", domain, shared, h.again)
		}
	}
}

// AwaitCertificates shows progress until each host has a certificate or an order has failed. stored names
// what the caller has stored.
func (h Certificates) AwaitCertificates(stored string) error {
	h.KeepRoots()
	c := h.c
	err := c.Do(func(ctx context.Context) (err error) {
		for _, host := range slices.Concat(h.replaced, h.unused) {
			err = cmp.Or(err, c.API.RemoveCertificate(ctx, doorcerts.RowName(host)))
		}
		for _, host := range h.failed { // The cause may have been fixed, so do not wait for the backoff.
			if err == nil {
				_, err = c.API.RenewCertificate(ctx, host)
			}
		}
		return err
	})
	if err != nil {
		return command.Failed("run "+h.again, "%s is stored, but its certificate may not be ordered: %w", stored, err)
	}
	for _, host := range h.hosts {
		x, err := AwaitOrder(c, host)
		if err != nil {
			return command.ExplainInterrupt(err, stored+" is stored, and the order continues", "usher cluster certificate list")
		}
		if x.Root != "" && h.roots != nil { // Another command may have created the root at the same moment.
			h.roots[host] = x.Root
		}
		if x.Error != "" {
			return command.Failed(fmt.Sprintf("make sure that %s resolves to a door that the CA can reach on port 443 or 80, wait if the "+
				"CA reports a limit, then run %s; on an intranet, add --private-ca DOMAIN", host, h.again),
				"%s is stored, but the order of a certificate for %s failed: %s", stored, host, output.Printable(x.Error))
		}
	}
	h.ExplainRoots()
	return nil
}

// AwaitOrder shows progress until a host has a certificate, or its order has failed or is on hold.
func AwaitOrder(c *command.Call, host string) (x api.DoorCertificate, err error) {
	err = c.PollUntil(func(g *command.Progress) (bool, error) {
		all, err := c.ListAll(c.API.Certificates)
		i := slices.IndexFunc(all.Items, func(x api.DoorCertificate) bool { return x.Name == doorcerts.RowName(host) })
		if err != nil || i < 0 {
			return true, cmp.Or(err, command.Failed("usher cluster certificate list", "the cluster orders no certificate for %s", host))
		}
		x = all.Items[i]
		if x.State == api.CertificatePending && x.Source == api.CertificateFromACME {
			// An error is ignored, because the next poll reports it.
			if hold, _ := c.InvokeWith(c.API.Setting, string(fsm.ClusterHold)); hold.Value == "true" {
				g.Show("no certificate is ordered for %s while %s is set", host, fsm.ClusterHold)
				return true, nil
			}
		}
		if x.State == api.CertificatePending {
			g.Show("ordering a certificate for %s", host)
		} else if x.Error == "" {
			g.Show("%s has a certificate from %s", host, x.Issuer)
		}
		return x.State != api.CertificatePending, nil
	})
	return x, err
}
