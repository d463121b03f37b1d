package clustertest

import (
	"bytes"
	"crypto/sha256"
	"crypto/x509"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/cluster/setup"
)

// privateCAs returns the doors' private CAs once the leader has signed what it can.
func (n *Node) privateCAs() []api.PrivateCA {
	n.c.T.Helper()
	time.Sleep(2 * time.Second)
	all, err := n.API().PrivateCAs(n.c.T.Context())
	testkit.OK(n.c.T, err)
	return all.Items
}

// trust makes a visitor trust only one root.
func (v *visitor) trust(root api.PrivateRoot) *visitor {
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(root.PEM))
	v.Transport.(*http.Transport).TLSClientConfig.RootCAs = roots
	return v
}

// expectWarning checks a warning's severity. An empty one means that there is no such warning.
func (n *Node) expectWarning(when, id, severity string) {
	n.c.T.Helper()
	all, err := n.API().Warnings(n.c.T.Context())
	testkit.OK(n.c.T, err)
	got := ""
	if i := slices.IndexFunc(all.Items, func(w api.Warning) bool { return w.ID == id }); i >= 0 {
		got = all.Items[i].Severity
	}
	if got != severity {
		n.c.T.Errorf("%s: the warning %s has the severity %q, want %q; all warnings: %v", when, id, got, severity, all.Items)
	}
}

func TestPrivateRootStaysValidThroughRenewalAndRestore(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1, twoEngines(t))
		n, ctx := c.Node(1), t.Context()
		c.putSite("other", "*.wiki.corp.internal")
		if all := n.privateCAs(); len(all) > 0 {
			t.Fatalf("without HTTPS, the private CAs are %v, want none", all)
		}
		c.putSite("wiki", "wiki.corp.internal", "door.https", "true")
		c.putSite("other", "*.wiki.corp.internal", "door.https", "true")
		all := n.privateCAs()
		if len(all) != 1 || all[0].Domain != "wiki.corp.internal" {
			t.Fatalf("the private CAs are %v, want one for wiki.corp.internal", all)
		}
		v := c.newVisitor(n).trust(all[0].Root)
		works := func(when string) {
			t.Helper()
			v.expect(when, "https://wiki.corp.internal/", "200", "https://a.wiki.corp.internal/", "200",
				"http://wiki.corp.internal/usher/ca", "200", "http://wiki.corp.internal/usher/ca-next.crt", "404")
			if _, body := c.fetchAt(v.door.Host.IP()+":80", "http://wiki.corp.internal/usher/ca.crt"); body != all[0].Root.PEM {
				t.Errorf("%s: /usher/ca.crt is %q, want the root", when, body)
			}
			_, body := c.fetchAt(v.door.Host.IP()+":80", "http://wiki.corp.internal/usher/ca.cer")
			if sum := fmt.Sprintf("%x", sha256.Sum256([]byte(body))); sum != all[0].Root.Fingerprint {
				t.Errorf("%s: the hash of /usher/ca.cer is %s, want the fingerprint %s", when, sum, all[0].Root.Fingerprint)
			}
		}
		for _, directory := range []string{"https://down.example/dir", ""} {
			set(t, n, "acme.directory", directory)
			if err := n.API().RemoveCertificate(ctx, "root:wiki.corp.internal"); !strings.Contains(fmt.Sprint(err), "users need root:") {
				t.Errorf("removing the root that users trust, with acme.directory %q: %v, want a refusal", directory, err)
			}
		}
		works("at first")
		c.succeeds(n.API().CreatePrivateCA(ctx, "corp.internal"))
		c.putSite("early", "early.corp.internal", "door.https", "true")
		early := n.privateCAs()[0].Root
		c.succeeds(n.API().CreatePrivateCA(ctx, "early.corp.internal"))
		n.privateCAs()
		v.trust(early).expect("after a CA for a longer domain was added", "https://early.corp.internal/usher/status", "200")
		testkit.OK(t, n.API().RemoveCertificate(ctx, "root:early.corp.internal"))
		v.trust(all[0].Root)

		first := n.Agent.View().Certificate("wiki.corp.internal").Leaf
		if left := first.Until.Time().Sub(first.Renew.Time()).Round(time.Hour); left != 30*24*time.Hour {
			t.Errorf("the renewal is planned %v before the expiry, want 30 days", left)
		}
		c.succeeds(n.API().RenewCertificate(ctx, "wiki.corp.internal"))
		n.privateCAs()
		if n.Agent.View().Certificate("wiki.corp.internal").Leaf.Fingerprint == first.Fingerprint {
			t.Error("the certificate is unchanged after a renewal")
		}
		works("after a renewal")

		var file bytes.Buffer
		testkit.OK(t, n.API().Snapshot(ctx, &file))
		n.Crash()
		v.door = c.Add()
		c.succeeds(setup.Restore(ctx, v.door.Config, setup.RestoreOptions{From: &file, Key: c.Recovery, Drill: true, Now: time.Now}))
		v.door.Start()
		v.door.WaitReady()
		c.succeeds(v.door.API().RenewCertificate(ctx, "wiki.corp.internal"))
		time.Sleep(10 * time.Second)
		if row := v.door.Agent.View().Certificate("wiki.corp.internal"); row.Requested {
			t.Errorf("after a restore, the renewal has not happened: %+v", row.Order)
		}
		works("after a restore")
	})
}

func TestRemovalAdvisesANewRootThatTheRemovedNodeNeverKnew(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const domain = "corp.example"
		c := New(t, 3, twoEngines(t))
		exposed := "root_exposed/root:corp.example/" + c.Node(3).ID().Short()
		n, ctx := c.Node(1), t.Context()
		if _, err := n.API().CreatePrivateCA(ctx, "co.uk"); !strings.Contains(fmt.Sprint(err), "public suffix") {
			t.Errorf("CreatePrivateCA(co.uk) = %v, want a refusal", err)
		}
		c.succeeds(n.API().CreatePrivateCA(ctx, domain))
		c.putSite("wiki", "wiki.corp.example", "door.https", "true")
		rotate := func(to string) (api.PrivateCA, error) {
			return n.API().RotatePrivateCA(ctx, domain, api.PrivateCARotation{SwitchTo: to})
		}
		early, err := rotate("")
		testkit.OK(t, err)
		n.expectWarning("before the removal", exposed, "")
		testkit.OK(t, n.API().RemoveNode(ctx, "n3", true))
		time.Sleep(10 * time.Second)
		_ = c.Node(3).Ended() // A removed node ends with an error.
		n.expectWarning("after the removal", exposed, api.SeverityWarning)
		n.expectWarning("about the prepared root", strings.Replace(exposed, "root:", "root:next:", 1), api.SeverityWarning)
		if _, err := rotate(early.Next.Fingerprint); err == nil {
			t.Error("the doors switched to a root that the removed node knows")
		}
		ca, err := rotate("")
		testkit.OK(t, err)
		if again, err := rotate(""); err != nil || *again.Next != *ca.Next || ca.Next.Fingerprint == early.Next.Fingerprint {
			t.Errorf("preparing again: %v, want the same root, and not the early one", err)
		}
		v := c.newVisitor(c.Node(2))
		n.privateCAs()
		v.trust(ca.Root).expect("before the switch", "https://wiki.corp.example/", "200", "http://wiki.corp.example/usher/ca-next.crt", "200")
		c.succeeds(rotate(ca.Next.Fingerprint))
		if all := n.privateCAs(); len(all) != 1 || all[0].Root != *ca.Next || all[0].Next != nil {
			t.Errorf("after the switch, the CAs are %+v, want only the new root", all)
		}
		v.expect("with the old root", "https://wiki.corp.example/", "closed")
		v.trust(*ca.Next).expect("with the new root", "https://wiki.corp.example/", "200")
		n.expectWarning("after the switch", exposed, "")
	})
}

func TestRedirectsWaitForTheFirstCertificateOnly(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const plain, redirected = "http://wiki.example:8080/", "308 https://wiki.example/"
		c := New(t, 2, twoEngines(t))
		n, ctx := c.Node(2), t.Context()
		v := c.newVisitor(n)
		testkit.OK(t, n.API().RemoveCertificate(ctx, "_.example"))
		c.putSite("wiki", "wiki.example")
		c.setACME("root", c.serveDirectory(http.NotFound), "directory", "https://ca/absent")
		c.putSite("wiki", "wiki.example", "door.https", "true")
		c.putSite("other", "other.example", "door.https", "true")
		time.Sleep(time.Minute)
		// Port 80 may be open to other networks than the door's own, and the new application has never been served in cleartext.
		v.expect("after a failed order", plain, "200", "http://wiki.example/", redirected, "http://other.example:8080/", "308 https://other.example/")
		n.expectWarning("after a failed order", "https_pending/wiki", api.SeverityWarning)

		file, _ := c.selfSignedPFX("", time.Minute, "wiki.example")
		c.succeeds(n.API().AddCertificate(ctx, api.CertificateFiles{Certificate: file}))
		c.Settle()
		v.expect("with a certificate", plain, redirected)
		n.expectWarning("with a certificate", "https_pending/wiki", "")
		time.Sleep(2 * time.Minute)
		c.putSite("wiki", "wiki.example", "door.https", "true", "site.title", "Wiki")
		v.expect("after it has expired", plain, redirected)
		testkit.OK(t, n.API().RemoveCertificate(ctx, "wiki.example"))
		c.Settle()
		v.expect("after it was removed", plain, redirected)
	})
}

func TestApplicationThatRequiresSignInGetsHTTPSOrAWarning(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const unreachable = "sign_in_unreachable/other"
		c := New(t, 1, twoEngines(t))
		n, ctx := c.Node(1), t.Context()
		c.putSite("wiki", "wiki.lan", "door.https", "true")
		c.succeeds(n.API().PutProvider(ctx, "own", api.ProviderChange{ProviderSpec: api.ProviderSpec{Kind: "local"}}))
		c.succeeds(n.API().PutUser(ctx, "ada", api.UserChange{Password: "ada's password"}))
		c.succeeds(n.API().UseProvider(ctx, "own", api.ProviderUse{}))
		add := func(when, host, https string, needs bool) {
			t.Helper()
			_ = n.API().RemoveApplication(ctx, "other") // At first there is none.
			if a := c.putSite("other", host); a.Settings["door.https"] != https || a.NeedsHTTPS != needs {
				t.Errorf("%s: settings %v, needs HTTPS: %t; want door.https %q, %t", when, a.Settings, a.NeedsHTTPS, https, needs)
			}
		}
		add("a private name", "other.lan", "true", false)
		n.expectWarning("with HTTPS", unreachable, "")
		if a := c.putSite("other", "other.lan"); a.Settings["door.https"] != "" {
			t.Errorf("after door.https was removed, the settings are %v, want it to stay off", a.Settings)
		}
		add("a public name without consent", "other.example", "", true)
		n.expectWarning("without HTTPS", unreachable, api.SeverityCritical)
		set(t, n, "door.trusted_networks", "10.9.9.0/24")
		add("behind a proxy", "other.lan", "", false)
		n.expectWarning("behind a proxy", unreachable, "")

		c.putSite("apps", "wiki.lan/apps/")
		n.expectWarning("with apps at the sign-in host", "sign_in_shared/apps", api.SeverityWarning)
		set(t, n, "api.host", "admin.wiki.lan")
		c.succeeds(n.API().UseProvider(ctx, "own", api.ProviderUse{URL: "https://admin.wiki.lan"}))
		n.expectWarning("with the form at the console", "sign_in_shared/apps", "")
	})
}

func TestHostKeepsItsCAThroughARotationDespiteALongDomain(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1, twoEngines(t))
		n, ctx, domain := c.Node(1), t.Context(), strings.Repeat("d", 34)+".internal"
		c.succeeds(n.API().CreatePrivateCA(ctx, domain))
		c.putSite("wiki", "a.t."+domain, "door.https", "true")
		n.privateCAs()
		c.succeeds(n.API().CreatePrivateCA(ctx, "t."+domain))
		ca, err := n.API().RotatePrivateCA(ctx, domain, api.PrivateCARotation{})
		testkit.OK(t, err)
		c.succeeds(n.API().RotatePrivateCA(ctx, domain, api.PrivateCARotation{SwitchTo: ca.Next.Fingerprint}))
		n.privateCAs()
		c.newVisitor(n).trust(*ca.Next).expect("after the rotation", "https://a.t."+domain+"/", "200")
	})
}

func TestDownloadPageOffersTheRootOfTheSignInHost(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1, twoEngines(t))
		n, ctx := c.Node(1), t.Context()
		c.putSite("wiki", "wiki.corp.internal", "door.https", "true")
		c.putSite("other", "other.corp.internal", "door.https", "true")
		set(t, n, "api.host", "admin.corp.internal")
		wiki := n.privateCAs()[2].Root
		c.succeeds(n.API().PutProvider(ctx, "own", api.ProviderChange{ProviderSpec: api.ProviderSpec{Kind: "local"}}))
		c.succeeds(n.API().PutUser(ctx, "ada", api.UserChange{Password: "a password"}))
		c.succeeds(n.API().UseProvider(ctx, "own", api.ProviderUse{URL: "https://wiki.corp.internal"}))
		c.Settle()
		for host, want := range map[string]bool{"other": true, "admin": true, "wiki": false} {
			_, page := c.fetchAt(n.Host.IP()+":80", "http://"+host+".corp.internal/usher/ca")
			_, file := c.fetchAt(n.Host.IP()+":80", "http://"+host+".corp.internal/usher/ca-sign-in.crt")
			if strings.Contains(page, "ca-sign-in.cer") != want || (file == wiki.PEM) != want {
				t.Errorf("%s: the file is %.40q; want a second root, also on the page: %v", host, file, want)
			}
		}
	})
}

func TestWildcardBelowASingleLabelGetsNoCertificate(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1, twoEngines(t))
		a := c.putSite("wiki", "*.lan", "door.https", "true")
		if all := c.Node(1).privateCAs(); len(all) > 0 || !strings.Contains(fmt.Sprint(a.HostProblems), "browsers will refuse") {
			t.Errorf("there are %d private CAs and the problems %q, want no CA and a problem", len(all), a.HostProblems)
		}
	})
}

func TestAddedWildcardNamesTheHostsWhoseCertificatesItReplaces(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1, twoEngines(t))
		c.putSite("wiki", "wiki.corp.internal", "door.https", "true")
		for _, step := range []struct {
			what, host string
			warns      bool
		}{
			{"a wildcard for another domain", "*.other.internal", false},
			{"a wildcard that covers the host", "*.corp.internal", true},
			{"its renewal", "*.corp.internal", false},
		} {
			file, _ := c.selfSignedPFX("", time.Hour, step.host)
			added, err := c.Node(1).API().AddCertificate(t.Context(), api.CertificateFiles{Certificate: file})
			testkit.OK(t, err)
			if got := fmt.Sprint(added.Cautions); strings.Contains(got, "certificates of wiki.corp.internal,") != step.warns {
				t.Errorf("the warnings of %s are %q, want one about wiki.corp.internal: %t", step.what, got, step.warns)
			}
		}
	})
}
