package cluster

import (
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/admin/overview"
	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/admin/safeguard"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/certs"
	"github.com/ushercluster/usher/agent/cluster/doorcerts"
	"github.com/ushercluster/usher/fsm"
)

func (h *handlers) certificateRoutes() []rest.Route {
	const all, one = "/v1/certificates", "/v1/certificates/{name}"
	return []rest.Route{
		rest.ListRoute(all, fsm.RoleViewer, "List the certificates that the doors share",
			listCertificates, rest.WithTables(doorcerts.Tables), rest.WithFallback),
		rest.WriteRoute(http.MethodPost, all, fsm.KindPutCertificate, "Give a certificate to all doors", h.addCertificate),
		rest.WriteRoute(http.MethodPost, one+"/renew", fsm.KindRenewCertificate, "Order a certificate through ACME now", renewCertificate),
		rest.WriteRoute(http.MethodDelete, one, fsm.KindRemoveCertificate, "Delete a certificate and its key", removeCertificate),
		rest.ListRoute("/v1/ca/doors", fsm.RoleViewer, "List the private CAs that certify the doors, with their roots",
			h.listPrivateCAs, rest.WithTables(fsm.InCertificates), rest.WithFallback),
		rest.WriteRoute(http.MethodPost, "/v1/ca/doors/{name}", fsm.KindPutCertificate,
			"Create a private CA for a domain, unless it exists", h.createPrivateCA),
		rest.WriteRoute(http.MethodPost, "/v1/ca/doors/{name}/rotate", fsm.KindPutCertificate,
			"Prepare a new root for a private CA, or switch to it", h.rotatePrivateCA, rest.WithOptionalBody),
	}
}

func listCertificates(c *rest.Call, v fsm.View, page rest.PageRequest) (api.List[api.DoorCertificate], error) {
	p := doorcerts.PlanOf(v)
	return rest.ListOf(page, p.Rows, func(row *fsm.Certificate) string { return row.Name },
		func(row *fsm.Certificate) api.DoorCertificate { return p.Describe(row, c.Now()) }), nil
}

func (h *handlers) addCertificate(c *rest.Call, in api.CertificateFiles) (none api.DoorCertificate, err error) {
	leaf, bundle, err := doorcerts.Parse(in.Certificate, in.Key, c.Now())
	if err != nil {
		return none, rest.Invalid(err.Error(), "give a valid PEM certificate with its key, or a PFX file with its password")
	}
	v, err := c.Read()
	if err != nil {
		return none, err
	}
	// The name is the alphabetically first host, because CAs may reorder the hosts in a renewal.
	cmd := &fsm.PutCertificate{Name: doorcerts.RowName(slices.Min(leaf.Hosts)), Leaf: leaf}
	if strings.HasPrefix(cmd.Name, fsm.RootPrefix) {
		return none, rest.Invalid("the certificate's host name is malformed", "request a new certificate")
	}
	if old := v.Certificate(cmd.Name); old != nil && !in.Force {
		if i := slices.IndexFunc(old.Leaf.Hosts, func(host string) bool { return !certs.Matches(leaf.Hosts, host) }); i >= 0 {
			return none, rest.NewProblem(http.StatusConflict, api.CodeConflict,
				fmt.Sprintf("the new certificate would replace %s, but does not cover its host %s", old.Name, old.Leaf.Hosts[i]),
				"to replace it anyway, use usher cluster certificate add --force").With(api.Action{Command: "cluster certificate", Name: "add"})
		}
	}
	former, _ := h.Open(fsm.CertificateSecret(cmd.Name)) // Usually there is none.
	bundle, lacks, err := doorcerts.CompleteChain(bundle, former)
	if err != nil {
		return none, err
	}
	if cmd.KeyID, cmd.Sealed, err = h.Seal(fsm.CertificateSecret(cmd.Name), bundle); err != nil {
		return none, err
	}

	c.Caution(safeguard.DisplacedCertificates(c.Locale(), v, cmd.Name, leaf)...)
	out, err := changeCertificate(c, cmd.Name, cmd)
	if lacks {
		out.Warnings = []string{"the file has no intermediate certificate, so clients refuse it unless they trust " + leaf.Issuer +
			" directly; if that is not a root, add the full chain"}
	}
	return out, err
}

func renewCertificate(c *rest.Call, _ api.Nothing) (none api.DoorCertificate, err error) {
	v, err := c.Read()
	if err != nil {
		return none, err
	}
	name := strings.ToLower(c.Request.PathValue("name"))
	switch row, p := v.Certificate(name), doorcerts.PlanOf(v); {
	case row == nil && p.Orders(name): // The first ACME order for this host is already due, so nothing needs to be requested.
		return p.Describe(&fsm.Certificate{Name: name, ACME: true}, c.Now()), nil
	case row != nil && row.ACME && !p.Orders(name):
		return none, rest.NewProblem(http.StatusConflict, api.CodeConflict, "the cluster no longer orders certificates for "+name,
			"check acme.directory, acme.accept_terms, acme.hosts and --https, and whether an added certificate covers the host")
	}
	return changeCertificate(c, name, &fsm.RenewCertificate{Name: name})
}

// changeCertificate proposes cmd and returns the certificate that it changed.
func changeCertificate(c *rest.Call, name string, cmd fsm.Command) (none api.DoorCertificate, err error) {
	if _, err := c.Propose(cmd); err != nil {
		return none, err
	}
	row := c.View.Certificate(name)
	if row == nil {
		return none, rest.NotFound("certificate %s has been removed in the meantime", name)
	}
	return doorcerts.PlanOf(c.View).Describe(row, c.Now()), nil
}

func removeCertificate(c *rest.Call, _ api.Nothing) (api.Nothing, error) {
	name := strings.ToLower(c.Request.PathValue("name"))
	v, err := c.Read()
	if err != nil {
		return api.Nothing{}, err
	}
	if host := doorcerts.DependentHost(v, name); host != "" {
		return api.Nothing{}, rest.NewProblem(http.StatusConflict, api.CodeConflict, "users need "+name+" to trust "+host,
			"usher ca rotate --doors replaces a root; to do without it, first give that host another certificate")
	}
	_, err = c.Propose(&fsm.RemoveCertificate{Name: name})
	return api.Nothing{}, err
}

// CertificateWarnings reports failed orders, and shared certificates that expire soon. A warning is critical if browsers already
// refuse the certificate.
func CertificateWarnings(s overview.State) []api.Warning {
	var out []api.Warning
	p, now := doorcerts.PlanOf(s.View), s.Now.Time()
	for _, row := range p.Rows {
		c, about := p.Describe(row, now), api.WarningObject{Kind: "certificate", Name: row.Name}
		next := "replace it with usher cluster certificate add, or remove it"
		actions := []api.Action{{Command: "cluster certificate", Name: "add"}}
		if p.Orders(c.Name) {
			const page = "docs/operate/runbook.md#a-door-certificate-cannot-be-obtained"
			next, actions = "see "+page, []api.Action{{Page: page}}
		}
		if c.Source == api.CertificateIsRoot {
			next, actions = "run usher ca rotate --doors, and give users the new root", nil
			if n := doorcerts.ExposedTo(s.View, row); n != nil {
				out = append(out, exposedWarning(row, n, next))
			}
		}
		if c.Error != "" {
			w := overview.NewWarning(api.WarnCertificateFailed, about,
				"cannot obtain a certificate for "+c.Name+": "+c.Error, next, actions...)
			// acme.directory also orders certificates for hosts that still use plain HTTP, whose users are not affected.
			if row.Leaf.Until == 0 && slices.Contains(s.View.RedirectedHosts(), c.Name) {
				w.Severity = api.SeverityCritical
			}
			out = append(out, w)
		}
		if p.Expiring(row, now) {
			w := overview.NewWarning(api.WarnCertificateEnds, about,
				"the door certificate "+c.Name+" is valid only until "+c.Expires.Format(overview.TimeFormat), next, actions...)
			if now.After(c.Expires) {
				w.Severity = api.SeverityCritical
			}
			out = append(out, w)
		}
	}
	return out
}

// exposedWarning has the node in its ID, so that a silence for a node whose disk was erased does not hide the next removal.
func exposedWarning(root *fsm.Certificate, n *fsm.Removed, next string) api.Warning {
	domain := doorcerts.Domain(root)
	what := "the next root for " + domain + ", so users must delete that root"
	if root.Name == doorcerts.RootName(domain) {
		what, next = "the private CA for "+domain, "unless its disk was erased, "+next
	}
	w := overview.NewWarning(api.WarnRootExposed, api.WarningObject{Kind: "certificate", Name: root.Name},
		"the removed node "+n.Name+" knows the key of "+what, next)
	w.ID += "/" + n.ID.Short()
	return w
}
