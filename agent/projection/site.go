package projection

import (
	"cmp"
	"net/url"
	"strings"

	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/door"
	"github.com/ushercluster/usher/fsm"
)

// Filler replaces the wildcards of a pattern in an example address. No real pattern has it, so the example matches as few others as it can.
const Filler = "\uE000"

// Site finds the addresses at which browsers reach the paths and documents of one application.
type Site struct {
	*Access
	Names grant.Names
	name  string         // as in door.ApplicationSettings
	doors *door.Settings // also of the applications that can have a part of its hosts
}

// SiteOf returns the Site of an application; nil is the default one. It fails if the doors cannot use the settings.
func SiteOf(v fsm.View, a *fsm.Application) (*Site, error) {
	access, err := AccessTo(v, a)
	if err != nil {
		return nil, err
	}
	s := &Site{Access: access, Names: GrantNames(access.v), doors: access.set}
	if a != nil {
		s.name = a.Name
		s.doors = &door.Settings{OwnPath: access.set.OwnPath}
	}

	var all []*door.Settings
	for _, other := range v.Applications() {
		set := &door.Settings{OwnPath: access.set.OwnPath}
		if other.Name == s.name {
			set = access.set
		} else if !strings.Contains(strings.Join(other.Hosts, ""), "/") { // Without a path, it can have no part of this one's hosts.
			continue
		}
		set.Application = applicationAddresses(v.For(other), other)
		all = append(all, set)
	}
	s.doors.AddApplications(all, nil)
	return s, nil
}

// Grants returns the application's grants, or nil if it requires none.
func (s *Site) Grants() *grant.Set { return s.set.Grants }

// Spot describes some requests as engines see them.
type Spot struct {
	Path     string // a pattern with * and ?
	Query    string // encoded
	Document string // named by a header
}

// Address is a request as a browser sends it.
type Address struct {
	Host, Target string
	Document     string // named by a header
}

// Read returns how the doors interpret an address. It reports false if the request would not go to the application's engines.
func (s *Site) Read(at Address) (door.Reading, bool) {
	r, ok := s.doors.Read(at.Host, at.Target, at.Document)
	return r, ok && r.Application == s.name
}

// Typed returns the addresses of a pattern of paths that was copied from an address bar, one for each of the application's shared hosts.
func (s *Site) Typed(path string) (all []Address) {
	for _, address := range s.hosts() {
		host, prefix, _ := strings.Cut(address, "/")
		prefix = "/" + prefix

		typed := path
		if len(path) >= len(prefix) && strings.EqualFold(path[:len(prefix)], prefix) { // A prefix in another case means the same.
			typed = prefix + path[len(prefix):]
		}
		all = append(all, Spot{}.at(host, typed))
	}
	return all
}

func (s *Site) hosts() []string {
	if s.app == nil {
		return []string{"default.invalid"} // The default application has every host that no other one has.
	}
	return s.app.Hosts
}

// Addresses returns an example of a spot's requests at each of the application's hosts and prefixes.
func (s *Site) Addresses(spot Spot) (all []Address) {
	for _, address := range s.hosts() {
		host, _, _ := strings.Cut(address, "/")
		prefix := strings.TrimSuffix(address[len(host):], "/")
		if s.set.Application.StripPrefix {
			all = append(all, spot.at(host, prefix+spot.Path))
			continue
		}
		for _, path := range below(prefix, spot.Path, s.Names) {
			all = append(all, spot.at(host, path))
		}
	}

	for _, own := range s.app.DocumentHosts() {
		name, _ := url.PathUnescape(own.Value) // The setting has been validated.
		folder := grant.Key(s.Names, "/"+name)
		for _, path := range below(folder, spot.Path, s.Names) {
			all = append(all, spot.at(own.Key, strings.TrimPrefix(path, folder)))
		}
	}
	return all
}

// below returns the parts of a pattern of paths that are in a folder, or are the folder itself.
func below(folder, pattern string, names grant.Names) (out []string) {
	for _, glob := range (grant.Place{Path: folder + "/*"}).In(names).Globs() {
		if path, ok := grant.Overlap(pattern, glob); ok {
			out = append(out, path)
		}
	}
	return out
}

// at returns an address with an example of a pattern of paths.
func (s Spot) at(host, path string) Address {
	u := url.URL{Path: cmp.Or(fill(path), "/"), RawQuery: s.Query}
	return Address{Host: strings.Replace(host, "*", "any", 1), Target: u.RequestURI(), Document: s.Document}
}

func fill(pattern string) string {
	return strings.ReplaceAll(strings.ReplaceAll(pattern, "*", Filler), "?", Filler)
}

// Spots returns the requests that name a document which matches a normalized pattern, according to door.document_patterns.
func (s *Site) Spots(document string) (all []Spot) {
	const mark = "{document}"
	for _, pattern := range s.v.DocumentPatterns(s.app) {
		switch pattern[0] {
		case '/':
			pattern = strings.TrimSuffix(strings.TrimSuffix(pattern, "..."), "/")
			path := strings.Replace(grant.Key(s.Names, pattern), mark, document, 1)
			all = append(all, Spot{Path: path}, Spot{Path: path + "/*"})
		case '?':
			all = append(all, Spot{Path: "/*", Query: strings.Replace(pattern[1:], mark, url.QueryEscape(fill(document)), 1)})
		default:
			all = append(all, Spot{Path: "/*", Document: fill(document)})
		}
	}
	return all
}

// Within returns the requests of s that also belong to one of some spots of the other kind: a document's for a path, or the reverse.
func (s Spot) Within(others []Spot) (out []Spot) {
	for _, other := range others {
		if path, ok := grant.Overlap(s.Path, other.Path); ok {
			out = append(out, Spot{Path: path, Query: s.Query + other.Query, Document: s.Document + other.Document})
		}
	}
	return out
}
