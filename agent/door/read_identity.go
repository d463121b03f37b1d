package door

import (
	"bytes"
	"net/http"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/door/page"
)

// IdentitySettings control which headers that name a user reach engines. Engines trust such headers, because they expect to be
// reachable only through an authenticating proxy. So the door drops the well-known ones (see identityNames), unless they come from
// a trusted network and the settings list them. Names are compared like CGI variables: X-Remote-User, X_Remote_User and
// X.Remote.User are the same.
//
// The zero value allows only the header in Settings.User.
type IdentitySettings struct {
	// Trusted allows all identity headers from trusted networks. That includes headers forged by users, which most proxies forward.
	Trusted bool

	names []string // normalized by foldName
}

// IdentityHeaders returns settings that accept the named headers only from trusted networks. The names need not be well known.
func IdentityHeaders(names ...string) IdentitySettings {
	var s IdentitySettings
	for _, name := range names {
		s.names = append(s.names, string(foldName(nil, []byte(name))))
	}
	return s
}

// foldName appends a header name normalized for comparison: in lowercase, with "-" for every byte that is not a letter or digit.
func foldName(dst, name []byte) []byte {
	for _, c := range name {
		dst = append(dst, foldByte(c))
	}
	return dst
}

func foldByte(c byte) byte {
	switch {
	case 'a' <= c && c <= 'z', '0' <= c && c <= '9':
		return c
	case 'A' <= c && c <= 'Z':
		return c + 'a' - 'A'
	}
	return '-'
}

// sameName reports whether name, normalized by foldName, equals folded.
func sameName(name []byte, folded string) bool {
	if len(name) != len(folded) {
		return false
	}
	for i, c := range name {
		if foldByte(c) != folded[i] {
			return false
		}
	}
	return true
}

// claimsIdentity reports whether a header must be dropped because an engine might read the user's identity from it and the sender
// may not set it. It is called for headers that the door does not otherwise handle.
func (s *Settings) claimsIdentity(name []byte, trusted bool) bool {
	switch {
	// Keep the header from which the door reads the user, because the door verifies it or a trusted proxy has set it.
	case s.User.reads(name) && (trusted || !s.User.proxied):
		return false
	// Drop other spellings of X-Usher-*, such as X_Usher_User, which an engine could take for the door's own headers.
	case len(name) > len(usherPrefix) && sameName(name[:len(usherPrefix)], "x-usher-"):
		return true
	case s.User.service != nil && s.User.service.controlsHeader(name):
		return true
	}
	named := s.User.proxied && sameName(name, s.User.folded) ||
		slices.ContainsFunc(s.Identity.names, func(folded string) bool { return sameName(name, folded) })
	switch {
	case !trusted:
		return named || isIdentityName(name)
	// Keep all identity headers from the trusted proxy. That does not apply with forward authentication, where no proxy in front
	// identifies users.
	case s.Identity.Trusted && s.User.service == nil:
		return false
	case named:
		// Keep only the plain spelling, which the proxy controls. A client could slip any other spelling past the proxy.
		return !isPlainName(name)
	}
	return isIdentityName(name)
}

// logDroppedIdentity logs that an identity header from a trusted network was dropped, once per change of the settings. That
// explains why an application does not recognize its users.
func (d *Door) logDroppedIdentity(r *request) {
	if r.withheld == 0 || r.set.User.service != nil || d.withheld.Load() == d.settings() {
		return
	}
	d.withheld.Store(d.settings())
	d.log.Info().Bytes("header", r.Name(r.withheld-1)).Bytes(fieldLogClient, r.client.peer.Text).
		Msg("dropped an identity header from a trusted network: if your proxy sets it, add it to door.identity_headers")
}

// isPlainName reports whether a header name has only letters, digits and hyphens.
func isPlainName(name []byte) bool {
	return !slices.ContainsFunc(name, func(c byte) bool { return c != '-' && foldByte(c) == '-' })
}

// longestIdentity exceeds the length of every name in identityNames.
const longestIdentity = 48

// isIdentityName reports whether name is a well-known identity header or an alternative spelling of a header that the door sets.
func isIdentityName(name []byte) bool {
	if len(name) < 4 {
		return false
	}
	known := identityNames(foldByte(name[0]), foldByte(name[1]))
	if known == "" {
		return false
	}
	var buf [longestIdentity]byte
	folded := foldName(buf[:0], name[:min(len(name), longestIdentity)])
	for more := true; more; {
		var pattern string
		pattern, known, more = strings.Cut(known, " ")
		if prefix, family := strings.CutSuffix(pattern, "*"); string(folded) == pattern ||
			family && strings.HasPrefix(string(folded), prefix) {
			return true
		}
	}
	return !isPlainName(name) && fieldOf(folded) != otherField
}

// identityNames returns the well-known identity headers that begin with the two letters. Searching all of them would cost more than
// parsing the rest of the request. A star matches any suffix. Signed tokens such as Cf-Access-Jwt-Assertion are not listed, because
// applications verify them.
func identityNames(first, second byte) string {
	switch string([]byte{first, second}) {
	case "au": // CGI, LemonLDAP::NG
		return "auth-user* auth-type auth-groups auth-mail auth-cn auth-uid authenticated-user authenticated-userid"
	case "ca": // mod_auth_cas
		return "cas-user cas-attr*"
	case "cf": // Cloudflare Access
		return "cf-access-authenticated-user*"
	case "cl": // RFC 9440
		return "client-cert client-cert-chain"
	case "ep": // Shibboleth
		return "eppn"
	case "fo": // X-Forwarded-User and X-Forwarded-Email without the X-
		return "forwarded-user forwarded-email"
	case "hd": // Qlik Sense
		return "hdr-usr"
	case "iv": // IBM Verify Access
		return "iv-user* iv-groups iv-creds"
	case "lo": // IIS
		return "logon-user"
	case "me": // mod_auth_mellon
		return "mellon-*"
	case "ms": // IIS
		return "ms-aspnetcore-*"
	case "oa": // Oracle Access Manager
		return "oam-*"
	case "oi": // mod_auth_openidc
		return "oidc-*"
	case "po", "rs": // Posit Connect and Workbench
		return "posit-connect-* rstudio-connect-*"
	case "qv": // QlikView
		return "qvuser"
	case "re": // Authelia, JupyterHub, Superset, NetBox, and whatever reads CGI's REMOTE_USER
		return "remote-user* remote-group* remote-name remote-email remote-role*"
	case "sf": // Snowflake
		return "sf-context-current-user*"
	case "sh": // Shiny, Shibboleth
		return "shiny-server-credentials shib-*"
	case "sm": // SiteMinder
		return "sm-*"
	case "ss": // ingress-nginx
		return "ssl-client-*"
	case "ta": // Tailscale
		return "tailscale-user-* tailscale-app-capabilities"
	case "x-":
		return "x-forwarded-user* x-forwarded-email x-forwarded-mail x-forwarded-login x-forwarded-name x-forwarded-fullname " +
			"x-forwarded-group* x-forwarded-role* x-forwarded-preferred-username x-forwarded-access-token x-forwarded-id-token " +
			// oauth2-proxy, Envoy, Traefik
			"x-forwarded-remote-user x-forwarded-uuid x-forwarded-client-cert x-forwarded-tls-client-cert* " +
			"x-auth-request-* x-auth-user* x-auth-email x-auth-subject x-auth-roles x-auth-groups " + // oauth2-proxy, Gatekeeper
			"x-authenticated-* x-authentik-* x-consumer-* x-credential-identifier x-credential-username x-userinfo " + // Kong, APISIX
			"x-amzn-oidc-* x-amzn-mtls-* x-goog-authenticated-user-* x-ms-client-principal* x-ms-token-* x-arr-clientcert " + // clouds
			"x-iisnode-* x-jupyterhub-user x-pomerium-claim* x-proxy-user* x-proxy-remote-user x-proxy-roles x-qlik-user " +
			"x-remote-* x-rstudio-user* x-sandstorm-* x-sp-user* x-ssl-client-* x-client-cert* x-sso-* x-streamlit-user* " +
			"x-token-subject x-token-user-* x-user x-username x-vouch-* x-webauth-*" // Caddy, Vouch, Grafana
	}
	return ""
}

// AssertionSettings name the headers in which the door sends the user's identity to engines. The door removes these headers from
// incoming requests, in any spelling (see foldName). So neither a client nor a proxy can name a different user to the engine than
// to the door. The zero value sends nothing.
type AssertionSettings struct {
	names  []string // header names in canonical form
	folded []string // names, normalized by foldName

	groups     []string // the groups that are disclosed to engines, sorted
	value      func(user []byte, groups string) []byte
	lasting    bool
	publicKeys func() (kind string, text []byte)
	except     func(query string, cookies []string) bool // see ExceptWebSockets; may be nil
}

// Assert returns settings that make the door set the named headers for every identified user. value returns the header value, or
// nothing to omit the headers. It is called for each request (but see Lasting), must be safe for concurrent use, and must not
// allocate for a user it has seen before. publicKeys returns the keys, if any, that the door serves under its own path.
func Assert(
	names []string, value func(user []byte, groups string) []byte, publicKeys func() (kind string, text []byte),
) AssertionSettings {
	s := AssertionSettings{value: value, publicKeys: publicKeys}
	for _, name := range names {
		s.names = append(s.names, http.CanonicalHeaderKey(name))
		s.folded = append(s.folded, string(foldName(nil, []byte(name))))
	}
	return s
}

// WithGroups makes the door pass the value function those of groups that the user belongs to, each followed by a newline. groups
// must be sorted and normalized by grant.Group.
func (s AssertionSettings) WithGroups(groups []string) AssertionSettings {
	s.groups = groups
	return s
}

// Lasting declares that the value depends only on the user and the groups. The door then computes it once per sign-in cookie
// instead of once per request.
func (s AssertionSettings) Lasting() AssertionSettings {
	s.lasting = true
	return s
}

// ExceptWebSockets makes the door omit the headers from each WebSocket handshake whose raw query and Cookie headers match.
func (s AssertionSettings) ExceptWebSockets(match func(query string, cookies []string) bool) AssertionSettings {
	s.except = match
	return s
}

// groupsOf returns the user's groups in the format that WithGroups describes.
func (s *AssertionSettings) groupsOf(in func(group string) bool) string {
	var b []byte
	for _, g := range s.groups {
		if len(b)+len(g) < maxAssertedGroups && in(g) {
			b = append(append(b, g...), '\n')
		}
	}
	return string(b)
}

// maxAssertedGroups keeps the header below the usual server limit of 8 KiB, even as a signed token.
const maxAssertedGroups = 2 << 10

// assertsIn reports whether the door's identity headers overwrite or supersede the named header.
func (s *Settings) assertsIn(name []byte) bool {
	if len(s.Assertion.names) == 0 {
		return false
	}
	return s.User.proxied && sameName(name, s.User.folded) ||
		slices.ContainsFunc(s.Assertion.folded, func(folded string) bool { return sameName(name, folded) })
}

// assertion returns the value of the identity headers. It is empty for anonymous users.
func (r *request) assertion() []byte {
	if len(r.set.Assertion.names) == 0 || len(r.user) == 0 {
		return nil
	}
	switch k := r.signedIn; {
	case k == nil:
		return r.set.Assertion.value(r.user, r.groups)
	case r.set.Assertion.lasting:
		return k.asserted
	default:
		return r.set.Assertion.value(r.user, k.groups)
	}
}

// appendAssertion appends the identity headers on the fast path.
func (r *request) appendAssertion(dst []byte) []byte {
	if value := r.assertion(); len(value) > 0 {
		for _, name := range r.set.Assertion.names {
			dst = append(append(append(append(dst, name...), ": "...), value...), '\r', '\n')
		}
	}
	return dst
}

// assert sets the identity headers on the slow path.
func (r *request) assert(h http.Header) {
	if except := r.set.Assertion.except; r.WebSocket && except != nil && except(string(r.Query), h["Cookie"]) {
		return
	}
	if value := r.assertion(); len(value) > 0 {
		for _, name := range r.set.Assertion.names {
			h[name] = []string{string(value)}
		}
	}
}

// sendPublicKeys serves the public keys with which engines verify the identity headers.
func (x *exchange) sendPublicKeys() {
	if x.r.Method != http.MethodGet && x.r.Method != http.MethodHead {
		x.refuse(page.MethodNotAllowed)
		return
	}
	// The door's own pages are outside of all prefixes, so the host's address also serves the applications at its paths.
	candidates := []*Settings{x.set}
	if all := x.set.applications; all != nil && !x.req.asksForKeysAtPrefix() {
		for _, p := range all.paths {
			if p.matchesHost(x.req.client.host) && x.req.reaches(p.set) {
				candidates = append(candidates, p.set)
			}
		}
	}
	for _, s := range candidates {
		if s.Assertion.publicKeys == nil {
			continue
		}
		if kind, text := s.Assertion.publicKeys(); len(text) > 0 {
			x.reply.send(http.StatusOK, kind, text)
			return
		}
	}
	x.refuse(page.NotFound)
}

// asksForKeysAtPrefix reports whether the request is for the keys of an application at a path, such as /grafana/usher/keys. It must
// be called while Path still has the prefix.
func (r *request) asksForKeysAtPrefix() bool {
	if r.set.applications == nil || r.set.Assertion.publicKeys == nil || !bytes.HasSuffix(r.Path, []byte(keysWord)) {
		return false
	}
	p := r.set.applications.pathAt(r.client.host, r.Path)
	return p != nil && string(r.Path[len(p.path)-1:]) == r.set.OwnPath+keysWord
}
