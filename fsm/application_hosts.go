package fsm

import (
	"slices"
	"strings"

	"github.com/ushercluster/usher/fsm/unicode15"
)

// AnyHost stands in an application's hosts for every name and address that is not among View.NamedHosts.
const AnyHost = "*"

// HasAnyHost reports whether the application has AnyHost, with or without a path. a may be nil.
func (a *Application) HasAnyHost() bool {
	isAny := func(host string) bool { return host == AnyHost || strings.HasPrefix(host, AnyHost+"/") }
	return a != nil && slices.ContainsFunc(a.Hosts, isAny)
}

// NamedHosts returns the lowercase hosts and wildcards that AnyHost does not match: those of the applications, of the console, and in
// sign_in.hosts, which belong to the default application.
func (v View) NamedHosts() []string {
	hosts := splitList(v.ConsoleHost())
	for _, host := range SignInHosts.In(v) {
		hosts = append(hosts, unicode15.ToLower(host))
	}
	for _, a := range v.Applications() {
		hosts = append(hosts, a.HostNames()...)
	}
	return sortedUnique(hosts)
}

// IsNamed reports whether one of NamedHosts matches a lowercase host.
func (v View) IsNamed(host string) bool {
	return slices.ContainsFunc(v.NamedHosts(), func(name string) bool {
		suffix, isWildcard := strings.CutPrefix(name, "*")
		return name == host || isWildcard && strings.HasSuffix(host, suffix)
	})
}

// DocumentHosts returns the entries of the application's own door.document_hosts. Each Key is a host name in lowercase, and each Value
// the escaped path segment of the document that has this host to itself. a may be nil.
func (a *Application) DocumentHosts() (out []Pair) {
	if a == nil {
		return nil
	}
	if list, _ := ownSetting(a.Settings, string(DoorDocumentHosts)); list != "" {
		for entry := range strings.SplitSeq(list, ",") {
			host, document, _ := strings.Cut(entry, "=")
			out = append(out, Pair{unicode15.ToLower(host), document})
		}
	}
	return out
}

// checkDocumentHosts rejects a document's host that the application other, which may be a itself, uses for anything else.
func checkDocumentHosts(a, other *Application) *Error {
	taken := other.HostNames()
	if a == other {
		taken = (&Application{Hosts: a.Hosts}).HostNames()
	}
	for _, p := range a.DocumentHosts() {
		if slices.Contains(taken, p.Key) {
			return refuse(CodeExists, "host %s cannot be that of a document, because application %s uses it too", clip(p.Key, 253), other.Name)
		}
	}
	return nil
}
