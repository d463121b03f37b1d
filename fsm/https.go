package fsm

import (
	"cmp"
	"net/url"
	"slices"
	"strconv"
	"strings"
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

// HTTPSPorts returns the ports that doors without TLS of their own open for the applications with door.https. 0 means none.
func (v View) HTTPSPorts() (secure, plain int) {
	if !v.HTTPS(nil) && !slices.ContainsFunc(v.Applications(), v.HTTPS) {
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

// HTTPSHosts returns the sorted, lowercase hosts of the applications with door.https, and those at which their users sign in.
func (v View) HTTPSHosts() (hosts []string) {
	for _, a := range append(v.Applications(), nil) {
		switch {
		case !v.HTTPS(a):
			continue
		case a == nil:
			hosts = slices.Concat(hosts, ACMEHosts.In(v), SignInHosts.In(v))
		default:
			hosts = append(hosts, a.HostNames()...)
		}
		if u, err := url.Parse(SignInURL.In(v.For(a))); err == nil && u.Scheme == "https" && u.Hostname() != "" &&
			(a == nil || UserSource.In(v.For(a)) == "sign-in") {
			hosts = append(hosts, u.Hostname())
		}
	}
	for i, host := range hosts {
		hosts[i] = strings.ToLower(host)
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
