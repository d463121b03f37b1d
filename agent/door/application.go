package door

import (
	"bytes"
	"cmp"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/door/branding"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm/peer"
)

// One door serves several applications. Each has a Settings of its own, which is that of the cluster but for what the
// application has in place of it. A request gets those of the application at its host; the sessions of an engine go by
// those of the application that the engine belongs to, at the door beside it as well, so that nothing has to be told there.
//
// What no application claims, hosts and engines, is the default application's. Its Settings are those that
// Config.Settings gives; without others nothing of what is here is looked at.

// ApplicationSettings are what only an application beside the default one has.
type ApplicationSettings struct {
	Name        string         // of lower-case letters, digits, "-" and "."; "" is the default application
	Hosts       []string       // in lower case, without ports; *.example.com is every name below that one; with a path, such as bi.example/wiki/, only that
	StripPrefix bool           // engines do not get that path, but X-Forwarded-Prefix
	Maintenance string         // what users read in place of the application; "": it is open
	Request     []HeaderChange // of what engines get
	Answer      []HeaderChange // of what users get

	prefix string   // of its documents' keys
	cookie string   // name of its session cookie
	closed *problem // while it is in maintenance
}

// DocumentKey is the key in the whole cluster of a document that engines know by that one: two applications may have
// documents of the same name.
func (a *ApplicationSettings) DocumentKey(key string) string { return a.prefix + key }

// HeaderChange puts a value in place of whatever a header field held. Fields of which the door makes something itself, and
// those of one connection, must not be changed.
type HeaderChange struct {
	name   string
	folded string // as foldName has it
	value  string // "" removes the field
}

// ChangeHeader gives a field a value, or with "" removes it.
func ChangeHeader(name, value string) HeaderChange {
	return HeaderChange{name: http.CanonicalHeaderKey(name), folded: string(foldName(nil, []byte(name))), value: value}
}

// changes reports whether a field is one of those.
func changes(all []HeaderChange, name []byte) bool {
	return slices.ContainsFunc(all, func(c HeaderChange) bool { return sameName(name, c.folded) })
}

// appendChanges appends the fields that get a value.
func appendChanges(dst []byte, all []HeaderChange) []byte {
	for i := range all {
		if c := &all[i]; c.value != "" {
			dst = append(append(append(append(dst, c.name...), ": "...), c.value...), '\r', '\n')
		}
	}
	return dst
}

// changeHeader is both for the slow path.
func changeHeader(h http.Header, all []HeaderChange) {
	if len(all) == 0 {
		return
	}
	for name := range h {
		if changes(all, []byte(name)) {
			delete(h, name)
		}
	}
	for _, c := range all {
		if c.value != "" {
			h[c.name] = []string{c.value}
		}
	}
}

// applications are the default one and those beside it.
type applications struct {
	rest  *Settings            // of the default one
	named map[string]*Settings // the others, by name
	hosts map[string]*Settings // by host
	below []hostsBelow         // the longest first
	paths []pathOfHost         // likewise; they go before the others
	owner func(engine string) string
}

// hostsBelow are all names that end so, such as .example.com.
type hostsBelow struct {
	suffix string
	set    *Settings
}

// pathOfHost is a path that belongs to another application than the rest of its host.
type pathOfHost struct {
	host string // or *.example.com
	path string // begins and ends with a slash
	set  *Settings
}

// AddApplications makes s the settings of the default application, beside others that have theirs. owner names the one
// that an engine belongs to, "" for the default one; it is asked for each request and must not allocate. Call it before
// a request sees any of these settings.
func (s *Settings) AddApplications(others []*Settings, owner func(engine string) string) {
	if len(others) == 0 {
		return
	}
	all := &applications{rest: s, named: map[string]*Settings{}, hosts: map[string]*Settings{}, owner: owner}
	s.applications = all
	for _, o := range others {
		a := &o.Application
		a.prefix = a.Name + ":"
		a.cookie = documentCookie(a.prefix)
		a.Request = slices.DeleteFunc(a.Request, func(c HeaderChange) bool { return o.assertsIn([]byte(c.name)) })
		if a.Maintenance != "" {
			a.closed = problemMaintenance(a.Maintenance)
		}
		o.applications, all.named[a.Name] = all, o
		for _, host := range a.Hosts {
			if name, path, ok := strings.Cut(host, "/"); ok {
				all.paths = append(all.paths, pathOfHost{name, "/" + path, o})
			} else if suffix, ok := strings.CutPrefix(host, "*"); ok {
				all.below = append(all.below, hostsBelow{suffix, o})
			} else {
				all.hosts[host] = o
			}
		}
	}
	slices.SortStableFunc(all.paths, func(a, b pathOfHost) int {
		return cmp.Or(len(b.path)-len(a.path), strings.Count(a.host, "*")-strings.Count(b.host, "*"), len(b.host)-len(a.host))
	})
	slices.SortStableFunc(all.below, func(a, b hostsBelow) int { return len(b.suffix) - len(a.suffix) })
}

// maxHost is the longest name that there is (RFC 1035 2.3.4).
const maxHost = 253

// lowerHost writes the name in a Host field to buf, without port and in lower case; nil when it is too long for one.
func lowerHost(buf *[maxHost]byte, host []byte) []byte {
	if i := bytes.LastIndexByte(host, ':'); i >= 0 {
		host = host[:i]
	}
	host = bytes.TrimSuffix(host, []byte(".")) // of a name that is whole
	if len(host) > maxHost {
		return nil
	}
	for i, c := range host {
		if 'A' <= c && c <= 'Z' {
			c += 'a' - 'A'
		}
		buf[i] = c
	}
	return buf[:len(host)]
}

// at are the settings of the application at a host, as a Host field names it.
func (a *applications) at(host []byte) *Settings {
	var buf [maxHost]byte
	name := lowerHost(&buf, host)
	if s := a.hosts[string(name)]; s != nil {
		return s
	}
	for i := range a.below {
		if b := &a.below[i]; len(name) > len(b.suffix) && string(name[len(name)-len(b.suffix):]) == b.suffix {
			return b.set
		}
	}
	return a.rest
}

// LookAt is how the site looks at a host: as the application there does.
func (s *Settings) LookAt(host string) *branding.Look { return &s.ofHost(host).Look }

// chooseApplication gives a user's request the settings of the application that it is for. A connection may carry
// requests for several.
func (r *request) chooseApplication() {
	if r.set.applications == nil {
		return
	}
	host := r.client.host
	if r.client.trusted { // the last field's, as in applyProxyFields
		var told []byte
		for i := r.Find("x-forwarded-host", 0); i >= 0; i = r.Find("x-forwarded-host", i+1) {
			told = lastElement(r.Value(i))
		}
		if len(told) > 0 {
			host = told
		}
	}
	all := r.set.applications
	if r.set = all.at(host); len(all.paths) == 0 {
		return
	}
	if p := all.pathAt(host, r.Path); p != nil {
		if r.set = p.set; r.set.Application.StripPrefix {
			r.prefix = r.Path[:len(p.path)-1]
		}
	}
}

// pathAt is the path to which an address belongs, if another application than that of the rest of the host has it. Without its last
// slash a path belongs to the same.
func (a *applications) pathAt(host, path []byte) *pathOfHost {
	for i := range a.paths {
		p := &a.paths[i]
		if n := len(p.path) - 1; len(path) < n || string(path[:n]) != p.path[:n] || len(path) > n && path[n] != '/' {
			continue
		}
		var buf [maxHost]byte
		name := lowerHost(&buf, host)
		below, all := strings.CutPrefix(p.host, "*")
		if string(name) == p.host || all && len(name) > len(below) && string(name[len(name)-len(below):]) == below {
			return p
		}
	}
	return nil
}

// find are the settings of the application at an address without a scheme, such as bi.example/wiki/.
func (a *applications) find(address string) *Settings {
	host, path, _ := strings.Cut(address, "/")
	if p := a.pathAt([]byte(host), []byte("/"+path)); p != nil {
		return p.set
	}
	return a.at([]byte(host))
}

// OfEngine are the settings of the application that an engine belongs to.
func (s *Settings) OfEngine(name string) *Settings {
	if s.applications == nil {
		return s
	}
	if o := s.applications.named[s.applications.owner(name)]; o != nil {
		return o
	}
	return s.applications.rest
}

// has reports whether an engine belongs to the application.
func (s *Settings) has(e peer.EngineID) bool {
	return s.applications == nil || s.applications.owner(e.Name()) == s.Application.Name
}

// sharesHost reports whether an engine belongs to another application that may have the rest of a host: its session goes on beside
// that of this one.
func (s *Settings) sharesHost(e peer.EngineID) bool {
	return s.applications != nil && len(s.applications.paths) > 0 && !s.has(e)
}

// own are those of the engines that belong to the application. It may change cs.
func (s *Settings) own(cs []placement.Candidate) []placement.Candidate {
	if s.applications == nil {
		return cs
	}
	return slices.DeleteFunc(cs, func(c placement.Candidate) bool { return !s.has(c.Engine) })
}

// sessionCookie is the name of the cookie that says which session the browser used last.
func (s *Settings) sessionCookie() string {
	if s.Application.cookie == "" {
		return cookieName
	}
	return s.Application.cookie
}

// documentKey is the key of a document in the whole cluster: two applications may have documents of the same name.
func (r *request) documentKey(name []byte) []byte {
	key, prefix := boundKey(name), r.set.Application.prefix
	if prefix == "" {
		return key
	}
	begin := len(r.scratch)
	r.scratch = append(append(r.scratch, prefix...), key...)
	return r.scratchSince(begin)
}

// maintenanceRetry is when programs are to try again.
const maintenanceRetry = time.Minute

// problemMaintenance is the answer of an application that is in maintenance, in the site's own words: the first line is the
// heading.
func problemMaintenance(text string) *problem {
	return &problem{Status: http.StatusServiceUnavailable, Code: "maintenance", Title: text, retry: maintenanceRetry, own: true}
}
