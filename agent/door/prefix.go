package door

import (
	"bytes"
	"net/http"
	"slices"

	"github.com/ushercluster/usher/agent/door/internal/hostname"
	"github.com/ushercluster/usher/agent/door/signin"
	"github.com/ushercluster/usher/agent/wire/http1"
)

// An application can be served under a path, such as /wiki/. Most engines can be configured for that path and receive it unchanged.
// For other engines the door strips the prefix from requests and adds it to redirects and cookies in responses. It does not rewrite
// bodies.

const fieldPrefix = "X-Forwarded-Prefix"

// wholePath returns the path including the stripped prefix.
func (r *request) wholePath() []byte {
	if r.prefix == nil {
		return r.Path
	}
	return slices.Concat(r.prefix, r.Path)
}

// redirectToPrefix adds the trailing slash to the application's path. Without it, relative links would be wrong.
func (x *exchange) redirectToPrefix() {
	to := append(slices.Clone(x.req.prefix), '/')
	if x.req.Query != nil {
		to = append(append(to, '?'), x.req.Query...)
	}
	h := x.reply.w.Header()
	h.Set("Location", string(to))
	h.Set("Cache-Control", "no-store")
	x.reply.send(http.StatusPermanentRedirect, "text/plain; charset=utf-8", nil)
}

// tellsPrefix reports whether the engine gets the prefix from the door. An application can remove or replace the header.
func (r *request) tellsPrefix() bool {
	return r.prefix != nil && (len(r.set.Application.Request) == 0 || !changes(r.set.Application.Request, []byte(fieldPrefix)))
}

// addPrefix appends the value of a response header with the prefix added to its path. It returns false if the value needs no
// change. setsCookie says whether the response has a Set-Cookie header.
func (r *request) addPrefix(dst, name, value []byte, setsCookie bool) ([]byte, bool) {
	at := 0
	switch {
	case isLink(name):
		return r.addPrefixToLinks(dst, value)
	case !namesAddress(name):
		return dst, false
	case http1.EqualFold(name, "set-cookie"):
		return r.addPrefixToCookie(dst, value)
	case http1.EqualFold(name, "refresh"):
		if at = indexFolded(value, "url="); at < 0 {
			return dst, false
		}
		if at += len("url="); at < len(value) && (value[at] == '\'' || value[at] == '"') {
			at++
		}
	}
	origin, path, ok := r.splitOwnAddress(value[at:])
	if !ok || r.hasPrefix(path) && !(http1.EqualFold(name, "location") && r.wouldLoop(path, setsCookie)) {
		return dst, false
	}
	return append(append(append(dst, value[:at+len(origin)]...), r.prefix...), path...), true
}

// splitOwnAddress splits an address before its path. It returns false if the address is relative or leads to another site.
func (r *request) splitOwnAddress(address []byte) (origin, path []byte, ok bool) {
	path = address
	if rest, secure, ok := cutScheme(address, r.client.secure); ok && secure == r.client.secure {
		end := bytes.IndexAny(rest, `/?#'"`)
		if end < 0 {
			end = len(rest)
		}
		port := []byte(":80")
		if secure {
			port = []byte(":443")
		}
		if !bytes.EqualFold(bytes.TrimSuffix(rest[:end], port), bytes.TrimSuffix(r.client.host, port)) {
			return nil, nil, false
		}
		origin, path = address[:len(address)-len(rest)+end], rest[end:]
		if len(path) == 0 || path[0] != '/' { // the root, without its slash
			path = slices.Concat([]byte("/"), path)
		}
	}
	return origin, path, isFromRoot(path)
}

func isFromRoot(path []byte) bool {
	return len(path) > 0 && path[0] == '/' && (len(path) == 1 || path[1] != '/' && path[1] != '\\')
}

// hasPrefix reports whether the engine may have put the prefix before a path itself, because it knows X-Forwarded-Prefix.
func (r *request) hasPrefix(path []byte) bool {
	rest, ok := bytes.CutPrefix(path, r.prefix)
	return ok && (len(rest) == 0 || rest[0] == '/' || rest[0] == '?' || rest[0] == '#') && !r.withholdsPrefix()
}

// withholdsPrefix reports whether the application removes X-Forwarded-Prefix, so that its engines cannot know the prefix.
func (r *request) withholdsPrefix() bool {
	return slices.Contains(r.set.Application.Request, HeaderChange{name: fieldPrefix, folded: "x-forwarded-prefix"})
}

// wouldLoop reports whether a redirect to a path that begins with the prefix makes sense only as one to the engine's own path
// of that name, as when JupyterLab at /lab/ redirects / to /lab.
func (r *request) wouldLoop(to []byte, setsCookie bool) bool {
	if string(r.Method) != http.MethodGet && string(r.Method) != http.MethodHead {
		return false
	}
	to, _, _ = bytes.Cut(to, []byte("#"))
	to, query, _ := bytes.Cut(to, []byte("?"))
	switch rest := to[len(r.prefix):]; {
	case bytes.Equal(bytes.TrimSuffix(to, []byte("/")), bytes.TrimSuffix(r.Path, []byte("/"))):
		return true // The engine has only changed the query or the last slash of its own path.
	case !bytes.Equal(query, r.Query):
		return false
	case len(rest) == 0:
		return string(r.Path) == "/" // The door would add the slash.
	default:
		return bytes.Equal(rest, r.Path) && !setsCookie // With a new cookie, the same request may get another response.
	}
}

func isLink(name []byte) bool { return http1.EqualFold(name, "link") }

// addPrefixToLinks is addPrefix for the targets in a Link header (RFC 8288 3).
func (r *request) addPrefixToLinks(dst, links []byte) ([]byte, bool) {
	copied, quoted := 0, false
	for i := 0; i < len(links); i++ {
		switch c := links[i]; {
		case c == '"':
			quoted = !quoted
		case c == '\\' && quoted:
			i++
		case c == '<' && !quoted:
			target, _, _ := bytes.Cut(links[i+1:], []byte(">"))
			if origin, path, ok := r.splitOwnAddress(target); ok && !r.hasPrefix(path) {
				dst = append(append(append(dst, links[copied:i+1+len(origin)]...), r.prefix...), path...)
				copied = i + 1 + len(target)
			}
			i += len(target)
		}
	}
	if copied == 0 {
		return dst, false
	}
	return append(dst, links[copied:]...), true
}

// addPrefixToCookie is addPrefix for the Path of a cookie.
func (r *request) addPrefixToCookie(dst, field []byte) ([]byte, bool) {
	if bytes.HasPrefix(trimBlank(field), []byte(hostPrefix)) { // browsers accept __Host- cookies only with Path=/
		return dst, false
	}
	var path []byte
	begin := len(dst)
	dst, _ = cutAttributes(dst, field, func(name, value []byte) bool {
		if http1.EqualFold(name, "path") {
			path = value // the last Path wins (RFC 6265 5.2.4)
			return true
		}
		return false
	})
	if !isFromRoot(path) || r.hasPrefix(path) {
		return dst[:begin], false
	}
	return append(append(append(dst, "; Path="...), r.prefix...), path...), true
}

// addPrefixes is addPrefix for the slow path.
func (r *request) addPrefixes(h http.Header) {
	if r.prefix == nil {
		return
	}
	for _, name := range [...]string{"Location", "Refresh", "Set-Cookie", "Content-Location", "Link"} {
		for i, value := range h[name] {
			if to, ok := r.addPrefix(nil, []byte(name), []byte(value), h["Set-Cookie"] != nil); ok {
				h[name] = slices.Clone(h[name])
				h[name][i] = string(to)
			}
		}
	}
}

// signInAtHost returns the sign-in settings for the door's own pages on a normalized host. That is own, the settings of the host's
// application, unless only an application under a path of the host uses sign-in there. The door's pages are outside that path.
func (s *Settings) signInAtHost(host string, own *signin.Settings) *signin.Settings {
	serves := func(s *signin.Settings) bool { return s != nil && (s.Host() == host || s.IsSecondary(host)) }
	if s.applications == nil || serves(own) {
		return own
	}
	for _, p := range s.applications.paths {
		if hostname.Matches(p.host, host) && serves(p.set.SignIn) {
			return p.set.SignIn
		}
	}
	return own
}

// isSessionCookie reports whether name is the main session cookie of any application. Several applications may share a host.
func (s *Settings) isSessionCookie(name string) bool {
	return slices.ContainsFunc(s.all(), func(own *Settings) bool { return name == own.sessionCookie() })
}
