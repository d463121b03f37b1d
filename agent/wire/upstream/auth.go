package upstream

import (
	"net/http"
	"strings"
)

// authenticates reports whether an exchange involves connection-based authentication: the request has NTLM or Negotiate
// credentials, or the response asks for them.
func authenticates(request http.Header, response responseHead) bool {
	for _, v := range request["Authorization"] {
		if connectionScheme(v) {
			return true
		}
	}
	switch response.status {
	case http.StatusUnauthorized:
		return offersConnectionAuth(response.header["Www-Authenticate"])
	case http.StatusProxyAuthRequired:
		return offersConnectionAuth(response.header["Proxy-Authenticate"])
	}
	return false
}

// offersConnectionAuth reports whether any challenge is NTLM or Negotiate. It also splits at commas inside quoted strings, which
// can pin a connection needlessly but never misses a challenge.
func offersConnectionAuth(challenges []string) bool {
	found := false
	eachElement(challenges, func(e string) bool {
		found = connectionScheme(e)
		return !found
	})
	return found
}

func connectionScheme(s string) bool {
	scheme := trimOWS(s)
	if i := strings.IndexAny(scheme, " \t,;"); i >= 0 {
		scheme = scheme[:i]
	}
	return strings.EqualFold(scheme, "NTLM") || strings.EqualFold(scheme, "Negotiate")
}
