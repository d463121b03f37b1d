package doorcerts

import (
	"crypto/tls"
	"crypto/x509"
	"net"
	"net/url"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/keypair"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestOnlyPrivateNamesGetAPrivateCAByDefault(t *testing.T) {
	for host, want := range map[string]string{
		"shinybox": "shinybox", "wiki.corp.internal": "wiki.corp.internal", "*.apps.lan": "apps.lan", "nas.home.arpa": "nas.home.arpa",
		"bi.local": "bi.local", "bi.corp": "bi.corp",
		"dev": "", "com": "", "*.dev": "", "bi.example.com": "", "bi.notinternal": "", "10.0.0.1": "", "localhost": "", "": "",
	} {
		if got := PrivateDomain(host); got != want {
			t.Errorf("PrivateDomain(%q) = %q, want %q", host, got, want)
		}
	}
	for domain, allowed := range map[string]bool{
		"corp.example.com": true, "internal": true, "co.uk": false, "github.io": false, "dev": false, ".example.com": false, "a:b": false,
	} {
		if err := CheckDomain(domain); (err == nil) != allowed {
			t.Errorf("CheckDomain(%q) = %v, want it allowed: %t", domain, err, allowed)
		}
	}
}

// The test signs with the intermediate's key, as someone who has stolen it could.
func TestPrivateCACertifiesOnlyServersOfItsDomain(t *testing.T) {
	now := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	_, bundle, err := NewRoot("apps.corp.internal", now)
	testkit.OK(t, err)
	issuer, err := tls.X509KeyPair(bundle, bundle)
	testkit.OK(t, err)
	root, err := RootIn(bundle)
	testkit.OK(t, err)
	if !root.PermittedDNSDomainsCritical || !issuer.Leaf.PermittedDNSDomainsCritical || root.Equal(issuer.Leaf) {
		t.Error("want critical name constraints in the root and in a separate intermediate")
	}
	lax := *root // a client that ignores the constraints of a root
	lax.PermittedDNSDomains, lax.ExcludedIPRanges, lax.PermittedEmailAddresses, lax.PermittedURIDomains = nil, nil, nil, nil
	own := []string{"apps.corp.internal"}
	for name, c := range map[string]struct {
		leaf  x509.Certificate
		valid bool
	}{
		"the domain":   {x509.Certificate{DNSNames: own}, true},
		"a subdomain":  {x509.Certificate{DNSNames: []string{"a.b.apps.corp.internal"}}, true},
		"a sibling":    {x509.Certificate{DNSNames: []string{"hr.corp.internal"}}, false},
		"a suffix":     {x509.Certificate{DNSNames: []string{"myapps.corp.internal"}}, false},
		"a second one": {x509.Certificate{DNSNames: append(own, "bank.example")}, false},
		"IPv4":         {x509.Certificate{IPAddresses: []net.IP{net.IPv4(10, 0, 0, 1)}}, false},
		"IPv6":         {x509.Certificate{IPAddresses: []net.IP{net.IPv6loopback}}, false},
		"e-mail":       {x509.Certificate{EmailAddresses: []string{"ada@apps.corp.internal"}}, false},
		"a URI":        {x509.Certificate{URIs: []*url.URL{{Scheme: "spiffe", Host: "apps.corp.internal"}}}, false},
		"a client":     {x509.Certificate{DNSNames: own, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}}, false},
	} {
		c.leaf.NotBefore, c.leaf.NotAfter = now, now.Add(time.Hour)
		pair, err := issue(&c.leaf, issuer)
		testkit.OK(t, err)
		for _, trusted := range []*x509.Certificate{root, &lax} {
			check := x509.VerifyOptions{Roots: x509.NewCertPool(), Intermediates: x509.NewCertPool(), CurrentTime: now, KeyUsages: c.leaf.ExtKeyUsage}
			check.Roots.AddCert(trusted)
			check.Intermediates.AddCert(issuer.Leaf)
			if _, err := pair.Leaf.Verify(check); (err == nil) != c.valid {
				t.Errorf("a certificate for %s: %v, want it valid: %t", name, err, c.valid)
			}
		}
	}
}

func TestCertificateWithoutIntermediateKeepsTheFormerOneOrIsReported(t *testing.T) {
	chain := func(issuer tls.Certificate, length int) []byte {
		pair, err := issue(&x509.Certificate{DNSNames: []string{"bi.lan"}}, issuer)
		testkit.OK(t, err)
		pair.Certificate = pair.Certificate[:length]
		bundle, err := keypair.Marshal(pair)
		testkit.OK(t, err)
		return bundle
	}
	var issuers [2]tls.Certificate
	for i := range issuers {
		_, bundle, err := NewRoot("bi.lan", time.Now())
		testkit.OK(t, err)
		issuers[i], err = tls.X509KeyPair(bundle, bundle)
		testkit.OK(t, err)
	}
	for name, c := range map[string]struct {
		added, former []byte
		length        int
	}{
		"complete":       {chain(issuers[0], 2), nil, 2},
		"the first":      {chain(issuers[0], 1), nil, 1},
		"the same CA":    {chain(issuers[0], 1), chain(issuers[0], 2), 2},
		"a different CA": {chain(issuers[0], 1), chain(issuers[1], 2), 1},
	} {
		bundle, lacks, err := CompleteChain(c.added, c.former)
		testkit.OK(t, err)
		if pair, err := tls.X509KeyPair(bundle, bundle); err != nil || len(pair.Certificate) != c.length || lacks != (c.length == 1) {
			t.Errorf("%s: %d certificates, reported: %t, %v; want %d, and a report if it is alone", name, len(pair.Certificate), lacks, err, c.length)
		}
	}
}

func TestNewPrivateCALeavesACertificateFromLetsEncryptAlone(t *testing.T) {
	const host = "wiki.example.com"
	v := viewAfter(t,
		&fsm.SetSetting{Key: string(fsm.ACMEAcceptTerms), Value: "true"},
		&fsm.PutCertificate{Name: RootName("example.com"), Leaf: fsm.Leaf{Fingerprint: "f1"}, KeyID: 1, Sealed: []byte("x")},
		&fsm.RecordOrder{Host: host, Leaf: fsm.Leaf{Hosts: []string{host}, Directory: fsm.LetsEncrypt}, KeyID: 1, Sealed: []byte("x")},
	)
	for host, want := range map[string]string{host: fsm.LetsEncrypt, "new.example.com": "private:f1"} {
		if got := issuerOf(v, host, true); got != want {
			t.Errorf("issuerOf(%s) = %q, want %q", host, got, want)
		}
	}
}

func TestHostKeepsItsPrivateCAThroughARotation(t *testing.T) {
	const host = "apps.corp.internal"
	leaf := fsm.Leaf{Hosts: []string{host}, Directory: "private:former"}
	wide := Replacing(&fsm.Certificate{Leaf: fsm.Leaf{Fingerprint: "former"}}, &fsm.Certificate{Leaf: fsm.Leaf{Fingerprint: "wide"}})
	v := viewAfter(t,
		&fsm.PutCertificate{Name: RootName("corp.internal"), Leaf: wide, KeyID: 1, Sealed: []byte("x")},
		&fsm.PutCertificate{Name: RootName(host), Leaf: fsm.Leaf{Fingerprint: "narrow"}, KeyID: 1, Sealed: []byte("x")},
		&fsm.RecordOrder{Host: host, Leaf: leaf, KeyID: 1, Sealed: []byte("x")},
	)
	if got := issuerOf(v, host, true); got != "private:wide" {
		t.Errorf("issuerOf(%s) = %q, want the successor of its CA, private:wide", host, got)
	}
}

// viewAfter returns the state of a new cluster after some commands.
func viewAfter(t *testing.T, commands ...fsm.Command) fsm.View {
	v, err := fsm.New(fsm.Options{}).View().Preview(append([]fsm.Command{&fsm.InitCluster{
		UUID: "1", Name: "test", DataKey: fsm.DataKey{ID: 1},
		Node: fsm.Node{ID: "aaaaaaaaaaaaaaaa", Name: "n1", Class: peer.ClassServer, Weight: 100, FeatureLevel: fsm.FeatureLevel},
	}}, commands...)...)
	testkit.OK(t, err)
	return v
}

func TestSharedDomainIsNeverASingleLabelOrAPublicSuffix(t *testing.T) {
	for domain, want := range map[string]string{"a.corp.internal": "corp.internal", "a.lan": "", "a": "", "a.home.arpa": "", "a.co.uk": ""} {
		if got := SharedDomain(domain); got != want {
			t.Errorf("SharedDomain(%q) = %q, want %q", domain, got, want)
		}
	}
}
