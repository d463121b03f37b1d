package fsm

import (
	"cmp"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/ushercluster/usher/fsm/unicode15"
)

// The CA that acme.accept_terms is about.
const (
	LetsEncrypt      = "https://acme-v02.api.letsencrypt.org/directory"
	LetsEncryptTerms = "https://letsencrypt.org/repository/"
)

// HTTPS reports whether an application is served only over HTTPS; nil is the default application. Other applications do not inherit
// door.https from the cluster, so that adding an application does not by itself publish its host name.
func (v View) HTTPS(a *Application) bool {
	return DoorHTTPS.In(v.For(a)) && (a == nil || a.HasSetting(string(DoorHTTPS)))
}

// HTTPSPending reports whether an application with door.https is still served over plain HTTP, because it has never had certificates.
func (v View) HTTPSPending(a *Application) bool {
	return a != nil && v.HTTPS(a) && slices.Contains(DoorHTTPSPending.In(v), a.Name)
}

// delayHTTPS records whether the redirects of a changed application wait for its certificates. They wait only if the application was
// served over plain HTTP until now, so HTTPS never falls back to cleartext. They do not wait if a proxy may have the certificate.
func (t *tx) delayHTTPS(old, a *Application) {
	v := viewOf(t.txn)
	names := DoorHTTPSPending.In(v)
	wasPlain := old != nil && (!v.HTTPS(old) || slices.Contains(names, a.Name))
	proxied := len(DoorTrustedNetworks.In(v)) > 0 && v.CA() == ""
	if names = slices.DeleteFunc(names, func(name string) bool { return name == a.Name }); wasPlain && !proxied {
		names = append(names, a.Name)
	}
	t.setPendingHTTPS(names)
}

// setPendingHTTPS stores those of the named applications that have door.https and lack a certificate in door.https_pending.
func (t *tx) setPendingHTTPS(names []string) {
	if levelIn(t.txn) < LevelIntranet {
		return
	}
	v := viewOf(t.txn)
	names = slices.DeleteFunc(names, func(name string) bool {
		a := v.Application(name)
		return a == nil || !v.HTTPS(a) || !slices.ContainsFunc(a.HostNames(), func(host string) bool { return !v.HasCertificate(host, t.now) })
	})
	switch old, value := v.SettingRow(string(DoorHTTPSPending)), strings.Join(sortedUnique(names), ","); {
	case value == "" && old != nil:
		t.del(tableSettings, old)
	case value != "" && (old == nil || old.Value != value):
		t.putSetting(old, string(DoorHTTPSPending), value)
	}
}

// HasCertificate reports whether the doors share a certificate for a lowercase host that has not expired.
func (v View) HasCertificate(host string, now Stamp) bool {
	_, parent, _ := strings.Cut(host, ".")
	return slices.ContainsFunc(v.Certificates(), func(c *Certificate) bool {
		return now < c.Leaf.Until && (slices.Contains(c.Leaf.Hosts, host) || slices.Contains(c.Leaf.Hosts, "*."+parent))
	})
}

// ConsoleHost returns the lowercase host at which the doors serve the console and the admin API, or "".
func (v View) ConsoleHost() string { return unicode15.ToLower(APIHost.In(v)) }

// ConsoleOrigin returns the URL, without a path, of ConsoleHost, or "". For tlsPort, see PublicPort.
func (v View) ConsoleOrigin(tlsPort int) string {
	if v.ConsoleHost() == "" {
		return ""
	}
	return v.HTTPSOrigin(nil, v.ConsoleHost(), tlsPort)
}

// HTTPSPorts returns the ports that doors without TLS of their own open for the console and the applications with door.https. 0 means
// none.
func (v View) HTTPSPorts() (secure, plain int) {
	if v.ConsoleHost() == "" && !v.HTTPS(nil) && !slices.ContainsFunc(v.Applications(), v.HTTPS) {
		return 0, 0
	}
	return int(DoorHTTPSPort.In(v)), int(DoorHTTPPort.In(v))
}

// CA returns the URL of the ACME directory from which the cluster orders certificates, or "" if it orders none.
func (v View) CA() string {
	if own := ACMEDirectory.In(v); own != "" || !ACMEAcceptTerms.In(v) {
		return own
	}
	return LetsEncrypt
}

// HTTPSHosts returns the sorted, lowercase hosts of the console and the applications with door.https, and those at which their users
// sign in.
func (v View) HTTPSHosts() []string {
	return sortedUnique(append(v.hostsOf(v.HTTPS), splitList(v.ConsoleHost())...))
}

// RedirectedHosts returns those of HTTPSHosts that users cannot do without: it leaves out the console and pending applications.
func (v View) RedirectedHosts() []string {
	return v.hostsOf(func(a *Application) bool { return v.HTTPS(a) && !v.HTTPSPending(a) })
}

func (v View) hostsOf(wanted func(*Application) bool) (hosts []string) {
	for _, a := range v.ApplicationsAndDefault() {
		switch {
		case !wanted(a):
			continue
		case a == nil:
			hosts = slices.Concat(hosts, ACMEHosts.In(v), SignInHosts.In(v))
		default:
			hosts = append(hosts, a.HostNames()...)
		}
		if u, err := url.Parse(SignInURL.In(v.For(a))); err == nil && u.Scheme == "https" && u.Hostname() != "" &&
			(a == nil || UserSource.In(v.For(a)) == SourceSignIn) {
			hosts = append(hosts, u.Hostname())
		}
	}
	for i, host := range hosts {
		hosts[i] = unicode15.ToLower(host)
	}
	return sortedUnique(hosts)
}

// PublicPort returns the port at which users reach an application with door.https. tlsPort is the port of a door that has TLS of its
// own, or 0.
func (v View) PublicPort(a *Application, tlsPort int) string {
	return strconv.Itoa(cmp.Or(int(DoorPublicPort.In(v.For(a))), tlsPort, int(DoorHTTPSPort.In(v))))
}

// HTTPSOrigin returns the URL, without a path, of a host of an application with door.https, at its PublicPort.
func (v View) HTTPSOrigin(a *Application, host string, tlsPort int) string {
	return "https://" + strings.TrimSuffix(host+":"+v.PublicPort(a, tlsPort), ":443")
}
