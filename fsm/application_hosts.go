package fsm

import (
	"slices"
	"strings"

	"github.com/ushercluster/usher/fsm/unicode15"
)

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
