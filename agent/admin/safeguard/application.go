package safeguard

import (
	"crypto/x509"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/base/certs"
	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/agent/base/locale"
	"github.com/ushercluster/usher/agent/cluster/doorcerts"
	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/fsm"
)

// removal says what an application's removal deletes and leaves behind.
func (t Trial) removal(application string) (out []api.Caution) {
	var grants []string
	for _, g := range t.Before.GrantsOf(application) {
		grants = append(grants, g.Name)
	}
	if len(grants) > 0 {
		out = Warning(t.T("this deletes the grants of application %s, so a new application of that name does not have them: %s",
			application, excerpt.List(grants, 10, ", ")))
	}

	for _, e := range t.Entries() {
		name, isOwn := strings.CutPrefix(e.Document, application+":")
		if isOwn && name != "" && !e.Hidden {
			return append(out, Warning(t.T("users of the default application may see the catalog entries of application %s, such as %s; "+
				"remove them too", application, e.Document))...)
		}
	}
	return out
}

// uselessRules warns of the changed rules that apply only to an unused default application.
func (t Trial) uselessRules() (out []api.Caution) {
	for _, r := range t.After.Rules() {
		old := t.Before.Rule(r.Name)
		isChanged := old == nil || old.Resource != r.Resource
		if !isChanged || r.Action != fsm.RuleOpen {
			continue
		}

		if keys := grant.ApplicationsOf(t.After).KeysInstead(r.Resource); len(keys) > 0 {
			out = append(out, Warning(t.T("rule %s has no effect, because application default has no engine; name the application, as in %s",
				r.Name, excerpt.List(keys, 5, " / ")))...)
		}
	}
	return out
}

// uselessEntry warns of a new catalog entry for an unused default application. An import gets the same text for all of its entries.
func (t Trial) uselessEntry(document string) []api.Caution {
	known := grant.ApplicationsOf(t.After)
	if t.Before.CatalogueEntry(document) != nil || len(known.KeysInstead(document)) == 0 {
		return nil
	}
	return Warning(t.T("a catalog entry without an application has no effect, because application default has no engine; "+
		"name the application, as in %s", excerpt.List(known.KeysInstead("DOCUMENT"), 5, " / ")))
}

// publicApps asks before a new application serves the first apps to anonymous users. That is no widening, because nothing was protected.
func (t Trial) publicApps() []api.Caution {
	a := fsm.OwnerOf(t.After.Applications(), fsm.AppsEngine)
	isNew := a != nil && t.Before.Application(a.Name) == nil
	if !isNew || !t.Before.BeforeFirstApp(fsm.AppsEngine) || !grant.IsPublic(t.After, a) {
		return nil
	}
	return question(t.T("anyone who reaches the doors can use %s until you set up sign-in (usher provider --help)", a.Name))
}

// hiddenDefault refuses to give an application every host while the default application, which has them so far, has engines.
func (t Trial) hiddenDefault() *Refusal {
	for _, a := range t.After.Applications() {
		isNew := slices.Contains(a.Hosts, fsm.AnyHost) && !slices.Contains(orZero(t.Before.Application(a.Name)).Hosts, fsm.AnyHost)
		if !isNew || t.IsRestore {
			continue
		}

		// The nodes still list the engines whose URLs this change drops.
		engines := slices.DeleteFunc(grant.Engines(t.After), func(name string) bool {
			return fsm.OwnerOf(t.After.Owners(), name) != nil || fsm.OwnerOf(t.Before.Applications(), name).EngineURL(name) != ""
		})
		if len(engines) > 0 {
			return &Refusal{
				Section: "applications", Name: a.Name, IsConflict: true,
				Text: "the host * is ambiguous, because application default serves the same hosts with the engines " + excerpt.List(engines, 5, ", "),
				Next: "name a host or a prefix, or give those engines to an application",
			}
		}
	}
	return nil
}

// RemovedEngines asks before applications stop defining engines that have sessions. nodes is the cluster before the change.
func (t Trial) RemovedEngines(nodes []api.Node) []api.Caution {
	sessions := 0
	for _, n := range nodes {
		for _, e := range n.Engines {
			if t.removes(e, t.After.Node(n.ID)) {
				sessions += e.Sessions
			}
		}
	}

	if sessions == 0 {
		return nil
	}
	return question(t.T("this removes engines with %s and disconnects their pages; to avoid that, first run usher node drain NODE "+
		"--engine ENGINE", t.Count(sessions, "1 session", "%s sessions")))
}

// SeveralAddresses warns of engine URLs whose names stand for several machines. rivals has their addresses by URL.
func (t Trial) SeveralAddresses(rivals map[string][]string) (out []api.Caution) {
	for _, url := range slices.Sorted(maps.Keys(rivals)) {
		out = append(out, Warning(t.T("%s has the addresses %s, and usher uses only one while that responds; if they are different "+
			"servers, add each as an engine", url, strings.Join(rivals[url], ", ")))...)
	}
	return out
}

// removes reports whether an application that stays has defined the engine e on node n, and no longer does.
func (t Trial) removes(e api.Engine, n *fsm.Node) bool {
	old, kept := t.Before.Application(e.Application), t.After.Application(e.Application)
	if old == nil || kept == nil || e.Origin != api.OriginCluster {
		return false
	}

	isListed := slices.ContainsFunc(kept.EngineURLs, func(url string) bool { return engine.SameURL(url, old.EngineURL(e.Name)) })
	staysShared := e.Shared && len(kept.SharedURLs) > 0 // Its sessions do not depend on any one node.
	return !isListed || !staysShared && !kept.Selects(n)
}

// DisplacedCertificates asks before the added certificate of a name replaces automatic ones. A wildcard for internal applications may
// also cover public ones, whose users do not trust its CA.
func DisplacedCertificates(l locale.Locale, v fsm.View, name string, leaf fsm.Leaf) []api.Caution {
	var hosts []string
	plan := doorcerts.PlanOf(v)
	for _, row := range plan.Rows {
		c := plan.Describe(row, l.Now)
		isOrdered := c.Source == api.CertificateFromACME || c.Source == api.CertificateFromPrivateCA
		isServed := c.State != api.CertificateUnused && l.Now.Before(c.Expires)
		if isOrdered && isServed && certs.Matches(leaf.Hosts, c.Hosts[0]) { // Each host has its own order.
			hosts = append(hosts, c.Hosts[0])
		}
	}

	if len(hosts) == 0 {
		return nil
	}
	return question(l.T("this replaces the automatic certificates of %s, so their users must trust %s; usher cluster certificate remove %s "+
		"undoes that", strings.Join(hosts, ", "), leaf.Issuer, name))
}

// unreadableByOldNodes refuses what the state machine stores as text, but nodes of an earlier release cannot read. A certificate that they
// cannot parse would keep them from starting.
func (t Trial) unreadableByOldNodes() *Refusal {
	level := t.Before.FeatureLevel()
	if level >= max(fsm.LevelNegativeSerials, fsm.LevelWellKnown) {
		return nil
	}

	for _, a := range t.After.ApplicationsAndDefault() {
		trusted, _ := engine.ParseAuthorities(fsm.EngineCertificateAuthorities.In(t.After.For(a))) // The setting has been validated.
		isNegative := func(c *x509.Certificate) bool { return c.SerialNumber.Sign() < 0 }
		_, folder := a.Library()

		refusal := &Refusal{Section: "applications", Name: fsm.ApplicationName(a), Next: "upgrade usher on every node first"}
		switch {
		case slices.ContainsFunc(trusted, isNegative):
			refusal.Text = fmt.Sprintf("a certificate with a negative serial number needs feature level %d", fsm.LevelNegativeSerials)
		case strings.Contains("/"+folder, "/.well-known/"):
			refusal.Text = fmt.Sprintf("serving the folder .well-known by itself needs feature level %d", fsm.LevelWellKnown)
		default:
			continue
		}
		return refusal
	}
	return nil
}
