package door

import (
	"bytes"
	"encoding/base64"

	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/wire/http1"
)

// Many programs, such as Git and package managers, can send only a name and a password. A user token can be either. The other is
// ignored, because the token names its user.

// tokenIn returns the token in an Authorization header: a bearer token, or a token of this cluster that is the password or the name of Basic
// authentication (RFC 7617). It returns nil for all other credentials.
func (r *request) tokenIn(value []byte) []byte {
	scheme, encoded, _ := bytes.Cut(value, []byte(" "))
	if !http1.EqualFold(scheme, "basic") {
		return bearerToken(value)
	}

	// What precedes an error is enough to recognize a token, which must not reach an engine even if its encoding is faulty.
	begin := len(r.scratch)
	r.scratch, _ = base64.RawStdEncoding.AppendDecode(r.scratch, bytes.TrimRight(trimBlank(encoded), "="))

	// A token has no colon, but a careless client may send a name that does. The password takes precedence.
	var token []byte
	for part := range bytes.SplitSeq(r.scratchSince(begin), []byte(":")) {
		if isClusterToken(part) {
			token = part
		}
	}
	return token
}

// isClusterToken reports whether a token is for a door or for the admin API. Neither may reach an engine.
func isClusterToken(token []byte) bool {
	has := func(prefix string) bool { return bytes.HasPrefix(token, []byte(prefix)) }
	return has(userTokenPrefix) || has(apiTokenPrefix) || has(loginPrefix)
}

// offerBasic returns pr with a challenge for Basic authentication if that helps the client. Git, Wget and others send their password only
// after one. A browser would show a dialog, in which users might type their real password.
func (r *request) offerBasic(pr *page.Problem) *page.Problem {
	agent, _ := r.Get("user-agent")
	_, hasFetchMetadata := r.Get("sec-fetch-site")
	isBrowser := bytes.HasPrefix(agent, []byte("Mozilla/")) || hasFetchMetadata

	takesTokens := r.signIn != nil && r.signIn.Programs != nil
	needsToken := pr == page.SignInRequired || pr.Code == page.BadToken.Code
	if !needsToken || isBrowser || !takesTokens {
		return pr
	}

	offer := *pr
	offer.OffersBasic = true
	return &offer
}
