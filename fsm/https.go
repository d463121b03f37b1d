package fsm

import "slices"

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
