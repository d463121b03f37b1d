package door

import (
	"bytes"
	"cmp"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/door/branding"
	"github.com/ushercluster/usher/agent/door/internal/hostname"
	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// One door serves several applications. Each has its own Settings: the cluster's, with the application's overrides. A request uses
// the settings of the application at its host. A session uses those of the application that its engine belongs to, so the owner
// finds them without being told.
//
// Hosts and engines that no application claims belong to the default application, whose Settings come from Config.Settings. If
// there are no other applications, the lookups in this file are skipped.

// ApplicationSettings are the settings that only named applications have.
type ApplicationSettings struct {
	Name string // lowercase letters, digits, "-" and "."; "" is the default application
	// Hosts are lowercase and have no port. *.example.com matches all subdomains, and bi.example/wiki/ matches only that path.
	// fsm.AnyHost matches every host except NamedHosts.
	Hosts       []string
	NamedHosts  []string       // see fsm.View.NamedHosts; needed only with fsm.AnyHost
	StripPrefix bool           // remove the host's path from requests and send it as X-Forwarded-Prefix
	Maintenance string         // text shown instead of the application; "" if not in maintenance
	Request     []HeaderChange // changes to request headers
	Answer      []HeaderChange // changes to response headers

	DocumentHosts map[string]string // further hosts, each with the path of its only document; see read_ownhost.go
	IndexFile     string            // if its engine is a library: the file that is also served at its folder's address
	NotFoundPath  string            // if its engine is a library: the path of the page for missing files, as engines see it
	RedirectRoot  bool              // / at its hosts redirects to its path, unless another application has the whole host

	prefix string        // prefix of the application's document keys
	cookie string        // name of its session cookie
	closed *page.Problem // the error page while the application is in maintenance

	notFound grant.Request // what a request for NotFoundPath asks for
}

// DocumentKey turns the key by which engines know a document into its cluster-wide key. They differ because two applications may
// have documents with the same name.
func (a *ApplicationSettings) DocumentKey(key string) string { return a.prefix + key }

// HeaderChange replaces or removes a header. It must not be used for hop-by-hop headers or for headers that the door manages.
type HeaderChange struct {
	name   string
	folded string // name, normalized by foldName
	value  string // "" removes the header
}

// ChangeHeader returns a change that sets a header, or removes it if value is "".
func ChangeHeader(name, value string) HeaderChange {
	return HeaderChange{name: http.CanonicalHeaderKey(name), folded: string(foldName(nil, []byte(name))), value: value}
}

// changes reports whether any of the changes applies to the named header.
func changes(all []HeaderChange, name []byte) bool {
	return slices.ContainsFunc(all, func(c HeaderChange) bool { return sameName(name, c.folded) })
}

// appendChanges appends the headers that the changes set.
func appendChanges(dst []byte, all []HeaderChange) []byte {
	for i := range all {
		if c := &all[i]; c.value != "" {
			dst = append(append(append(append(dst, c.name...), ": "...), c.value...), '\r', '\n')
		}
	}
	return dst
}

// changeHeader applies the changes on the slow path.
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

// applications indexes the settings of all applications.
type applications struct {
	fallback  *Settings            // the default application
	named     map[string]*Settings // the other applications, by name
	hosts     map[string]*Settings // applications by exact host name
	wildcards []wildcardHost       // wildcard hosts, longest first
	anyHost   *Settings            // the application that has all of fsm.AnyHost, or nil
	paths     []pathOfHost         // longest first; paths take precedence over hosts
	owner     func(engine string) string
}

// wildcardHost matches all host names with a suffix, such as .example.com.
type wildcardHost struct {
	suffix string
	set    *Settings
}

// pathOfHost is a path that belongs to a different application than the rest of its host.
type pathOfHost struct {
	host string // may be a wildcard, such as *.example.com, or fsm.AnyHost
	path string // begins and ends with a slash
	set  *Settings
}

// AddApplications makes s the settings of the default application and registers the other applications. owner returns the name of
// an engine's application, or "" for the default one. It is called for each request and must not allocate. Call AddApplications
// before any request uses these settings.
func (s *Settings) AddApplications(others []*Settings, owner func(engine string) string) {
	if len(others) == 0 {
		return
	}
	all := &applications{fallback: s, named: map[string]*Settings{}, hosts: map[string]*Settings{}, owner: owner}
	s.applications = all
	for _, o := range others {
		a := &o.Application
		a.prefix = a.Name + ":"
		a.cookie = documentCookie(a.prefix)
		// A configured header must not replace or remove one in which the door names the user.
		a.Request = slices.DeleteFunc(a.Request, func(c HeaderChange) bool { return o.assertsIn([]byte(c.name)) })
		if a.Maintenance != "" {
			a.closed = problemMaintenance(a.Maintenance)
		}
		if a.NotFoundPath != "" {
			page := o.requestFor(a.NotFoundPath)
			page.readAccess()
			a.notFound = page.access
		}
		o.applications, all.named[a.Name] = all, o
		for host := range a.DocumentHosts {
			all.hosts[host] = o
		}
		for _, host := range a.Hosts {
			if name, path, ok := strings.Cut(host, "/"); ok {
				all.paths = append(all.paths, pathOfHost{name, "/" + path, o})
			} else if host == fsm.AnyHost {
				all.anyHost = o
			} else if suffix, ok := strings.CutPrefix(host, "*"); ok {
				all.wildcards = append(all.wildcards, wildcardHost{suffix, o})
			} else {
				all.hosts[host] = o
			}
		}
	}
	// The most specific address must match first: the longer path, then a host without a wildcard, then the longer host.
	slices.SortStableFunc(all.paths, func(a, b pathOfHost) int {
		return cmp.Or(len(b.path)-len(a.path), strings.Count(a.host, "*")-strings.Count(b.host, "*"), len(b.host)-len(a.host))
	})
	slices.SortStableFunc(all.wildcards, func(a, b wildcardHost) int { return len(b.suffix) - len(a.suffix) })
}

// maxHost is the maximum length of a DNS name (RFC 1035 2.3.4).
const maxHost = 253

// lowerHost writes the name in a Host header to buf, in lowercase and without the port. It returns nil if the name is too long.
func lowerHost(buf *[maxHost]byte, host []byte) []byte {
	if i := bytes.LastIndexByte(host, ':'); i >= 0 {
		host = host[:i]
	}
	host = bytes.TrimSuffix(host, []byte(".")) // a fully qualified name ends with a dot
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

// at returns the settings of the application for the value of a Host header.
func (a *applications) at(host []byte) *Settings {
	var buf [maxHost]byte
	name := lowerHost(&buf, host)
	if s := a.hosts[string(name)]; s != nil {
		return s
	}
	for i := range a.wildcards {
		if b := &a.wildcards[i]; len(name) > len(b.suffix) && string(name[len(name)-len(b.suffix):]) == b.suffix {
			return b.set
		}
	}
	if a.anyHost != nil && !a.anyHost.Application.isNamed(name) {
		return a.anyHost
	}
	return a.fallback
}

// isNamed reports whether fsm.AnyHost must leave a result of lowerHost to others.
func (a *ApplicationSettings) isNamed(name []byte) bool {
	return slices.ContainsFunc(a.NamedHosts, func(pattern string) bool { return matchesName(pattern, name) })
}

// listsHost reports whether the application has a normalized host other than through fsm.AnyHost.
func (a *ApplicationSettings) listsHost(name string) bool {
	_, isOfDocument := a.DocumentHosts[name]
	return isOfDocument || slices.ContainsFunc(a.Hosts, func(address string) bool {
		host, _, _ := strings.Cut(address, "/")
		return host != fsm.AnyHost && hostname.Matches(host, name)
	})
}

// matchesName reports whether a host or a wildcard, such as *.example.com, matches a result of lowerHost.
func matchesName(pattern string, name []byte) bool {
	suffix, isWildcard := strings.CutPrefix(pattern, "*")
	if !isWildcard {
		return string(name) == pattern
	}
	return len(name) > len(suffix) && string(name[len(name)-len(suffix):]) == suffix
}

// LookAt returns the branding of the application at a host.
func (s *Settings) LookAt(host string) *branding.Look { return &s.ofHost(host).Look }

// chooseApplication sets r.set to the settings of the requested application. One connection may carry requests for several
// applications.
func (r *request) chooseApplication() {
	if r.set.applications == nil && r.set.console == nil {
		return
	}

	top, host := r.set, r.usersHost()
	r.chooseAt(host)

	// A proxy that passes only some hosts often forwards a visitor's own X-Forwarded-Host, which must not lead to other applications.
	if !bytes.Equal(host, r.client.host) && top.applications.namesExactly(r.client.host) {
		byHost := request{Request: r.Request, set: top}
		byHost.chooseAt(r.client.host)
		r.hasTwoHosts, r.leavesHost = true, byHost.set != r.set
		r.sharesItsHost = r.sharesItsHost || byHost.sharesItsHost
	}
}

// namesExactly reports whether an application has a host, or a path of it, without a wildcard. a may be nil.
func (a *applications) namesExactly(host []byte) bool {
	if a == nil {
		return false
	}

	var buf [maxHost]byte
	name := lowerHost(&buf, host)
	return a.hosts[string(name)] != nil || slices.ContainsFunc(a.paths, func(p pathOfHost) bool { return p.host == string(name) })
}

// refuseOtherHost refuses a request whose X-Forwarded-Host leaves the application that its Host names.
func (d *Door) refuseOtherHost(r *request) {
	r.target, r.refused = toEngine, page.ConflictingHosts // The door's own pages are refused too.
	r.set = d.settings()                                  // The page must not show the other application's branding.

	show, hidden := d.damper.See("hosts from "+string(r.client.peer.Text), d.wall())
	if show {
		d.log.Warn().Bytes("host", r.Host).Bytes("forwarded_host", r.client.host).Bytes(fieldLogClient, r.client.addr.Text).
			Uint64("repeated", hidden).
			Msg("refused a request whose Host and X-Forwarded-Host select different applications: let your proxy send the user's host in both")
	}
}

// chooseAt does the work of chooseApplication for a host.
func (r *request) chooseAt(host []byte) {
	if c := r.set.console; c != nil && c.matches(host) {
		r.set = c.set
		return
	}
	all := r.set.applications
	if all == nil {
		return
	}
	r.set = all.at(host)
	if r.hostPath = r.set.Application.ownHostPath(host); len(all.paths) == 0 || r.hostPath != "" {
		return
	}
	r.sharesItsHost = all.hasPaths(host)
	if p := all.pathAt(host, r.Path); p != nil {
		if r.set, r.mount = p.set, p.path[:len(p.path)-1]; r.set.Application.StripPrefix {
			r.prefix = r.Path[:len(p.path)-1]
		}
	}
	if r.set != all.fallback || string(r.Path) != "/" {
		return
	}
	for i := range all.paths {
		if p := &all.paths[i]; p.set.Application.RedirectRoot && p.matchesHost(host) {
			r.set, r.mount = p.set, p.path[:len(p.path)-1]
			return
		}
	}
}

// usersHost returns the host that the user has requested.
func (r *request) usersHost() []byte {
	host := r.client.host
	if r.client.trusted { // A trusted proxy may name the user's host in X-Forwarded-Host. Use the last value, as applyProxyFields does.
		var told []byte
		for i := r.Find("x-forwarded-host", 0); i >= 0; i = r.Find("x-forwarded-host", i+1) {
			told = lastElement(r.Value(i))
		}
		if len(told) > 0 {
			host = told
		}
	}
	return host
}

// hostHasPaths reports whether any application has a path at the requested host.
func (r *request) hostHasPaths() bool {
	all := r.set.applications
	return all != nil && all.hasPaths(r.usersHost())
}

func (a *applications) hasPaths(host []byte) bool {
	var buf [maxHost]byte
	name := lowerHost(&buf, host)
	return slices.ContainsFunc(a.paths, func(p pathOfHost) bool { return p.matchesName(name) })
}

func (p *pathOfHost) matchesHost(host []byte) bool {
	var buf [maxHost]byte
	return p.matchesName(lowerHost(&buf, host))
}

// matchesName is matchesHost for a result of lowerHost.
func (p *pathOfHost) matchesName(name []byte) bool {
	if p.host == fsm.AnyHost {
		return !p.set.Application.isNamed(name)
	}
	return matchesName(p.host, name)
}

// pathAt returns the application path that matches host and path, or nil. The trailing slash of the application path is optional.
func (a *applications) pathAt(host, path []byte) *pathOfHost {
	for i := range a.paths {
		p := &a.paths[i]
		// The match must end at a segment boundary: /wiki/ matches /wiki and /wiki/x, but not /wikipedia.
		if n := len(p.path) - 1; len(path) < n || string(path[:n]) != p.path[:n] || len(path) > n && path[n] != '/' {
			continue
		}
		if p.matchesHost(host) {
			return p
		}
	}
	return nil
}

// pathInAnyCase is pathAt for a server that ignores case.
func (a *applications) pathInAnyCase(host, path []byte) *pathOfHost {
	for i := range a.paths {
		p, n := &a.paths[i], len(a.paths[i].path)-1
		endsThere := len(path) == n || len(path) > n && path[n] == '/'
		if endsThere && bytes.EqualFold(path[:n], []byte(p.path[:n])) && p.matchesHost(host) {
			return p
		}
	}
	return nil
}

// find returns the settings of the application at a URL without a scheme, such as bi.example/wiki/.
func (a *applications) find(address string) *Settings {
	host, path, _ := strings.Cut(address, "/")
	return a.ownerOf([]byte(host), []byte("/"+path))
}

// ownerOf returns the settings of the application at a host and a path.
func (a *applications) ownerOf(host, path []byte) *Settings {
	if p := a.pathAt(host, path); p != nil {
		return p.set
	}
	return a.at(host)
}

// OfEngine returns the settings of the application that an engine belongs to.
func (s *Settings) OfEngine(name string) *Settings {
	if s.applications == nil {
		return s
	}
	if o := s.applications.named[s.applications.owner(name)]; o != nil {
		return o
	}
	return s.applications.fallback
}

// has reports whether an engine belongs to the application.
func (s *Settings) has(e peer.EngineID) bool {
	return s.applications == nil || s.applications.owner(e.Name()) == s.Application.Name
}

// sharesHost reports whether e belongs to another application that may share a host with this one. A browser can then have a
// session in both applications.
func (s *Settings) sharesHost(e peer.EngineID) bool {
	return s.applications != nil && len(s.applications.paths) > 0 && !s.has(e)
}

// own returns the candidates that belong to the application. It may modify cs.
func (s *Settings) own(cs []placement.Candidate) []placement.Candidate {
	if s.applications == nil {
		return cs
	}
	return slices.DeleteFunc(cs, func(c placement.Candidate) bool { return !s.has(c.Engine) })
}

// sessionCookie returns the name of the cookie that identifies the browser's most recently used session.
func (s *Settings) sessionCookie() string {
	if s.Application.cookie == "" {
		return cookieName
	}
	return s.Application.cookie
}

// documentKey returns the cluster-wide key of a document. See ApplicationSettings.DocumentKey.
func (r *request) documentKey(name []byte) []byte {
	key, prefix := boundKey(name), r.set.Application.prefix
	if prefix == "" {
		return key
	}
	begin := len(r.scratch)
	r.scratch = append(append(r.scratch, prefix...), key...)
	return r.scratchSince(begin)
}

// maintenanceRetry is the Retry-After value during maintenance.
const maintenanceRetry = time.Minute

// problemMaintenance returns the error page with the administrator's maintenance text. The first line of text is the heading.
func problemMaintenance(text string) *page.Problem {
	return &page.Problem{
		Status: http.StatusServiceUnavailable, Code: "maintenance", Title: text, RetryAfter: maintenanceRetry, Custom: true,
	}
}

// ofHost returns the settings of the application at a host.
func (s *Settings) ofHost(host string) *Settings {
	if s.applications == nil {
		return s
	}
	return s.applications.find(host)
}
