package projection

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/text/unicode/norm"

	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/door"
	"github.com/ushercluster/usher/agent/door/portal"
	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/agent/placement/document"
	"github.com/ushercluster/usher/agent/placement/rules"
	"github.com/ushercluster/usher/agent/scheduler"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// Settings of the portal.
const (
	portalAtRoot    = string(fsm.PortalAtRoot)
	portalAddress   = string(fsm.PortalDocumentAddress)
	portalLibraries = string(fsm.PortalLibraries)
)

// portalTables are the tables from which the portal's document lists are built.
const portalTables = fsm.InCatalogue | fsm.InTasks | fsm.InFiles | fsm.InLibraries | fsm.InApplications | fsm.InSettings

// portalPause is the minimum interval between rebuilds of the document lists.
const portalPause = 500 * time.Millisecond

// portalLists caches the document list of each application that has a portal. The lists are rebuilt on demand after a change.
type portalLists struct {
	mu       sync.Mutex
	lists    map[string]*portal.List // by application, "" for the default one; nil until first built
	made     time.Time
	changed  uint64   // revision of portalTables
	reported []string // keys of the documents that engines report
}

// portalSettings returns nil if the portal is disabled. v must be the application's view.
//
// Applications do not inherit portal.at_root, because many of them have their only page at /.
func portalSettings(v fsm.View, a *fsm.Application) *door.PortalSettings {
	if !fsm.PortalEnabled.In(v) {
		return nil
	}
	return &door.PortalSettings{AtRoot: fsm.PortalAtRoot.In(v) && (a == nil || a.HasSetting(portalAtRoot))}
}

// PortalDocuments returns the documents in an application's portal; "" is the default application. It returns nil until the node
// has the full state.
func (p *Projection) PortalDocuments(application string) *portal.List {
	l := &p.portals
	l.mu.Lock()
	defer l.mu.Unlock()
	if age := p.Now().Sub(l.made); l.lists == nil || age < 0 || age >= portalPause {
		v := p.View()
		if v.Cluster() == nil || v.Cached() { // a cached state has no catalogue
			return nil
		}
		reported, changed := reportedDocuments(v, p.gossip.Peers()), v.LastChange(portalTables)
		if l.lists == nil || changed != l.changed || !slices.Equal(reported, l.reported) {
			l.lists = listDocuments(v, reported)
		}
		l.made, l.changed, l.reported = p.Now(), changed, reported
	}
	if list := l.lists[application]; list != nil {
		return list
	}
	return portal.NewList(nil) // the portal was enabled just now
}

// reportedDocuments returns the sorted keys of the documents that engines list in their own load reports. It skips engines that
// report no load. For those, gossip lists the names that users requested, and users can request any name.
func reportedDocuments(v fsm.View, peers []peer.Peer) []string {
	var out []string
	applications := v.Owners()
	for _, node := range peers {
		for _, e := range node.Load.Engines {
			if e.Permille >= 0 {
				out = append(out, fsm.OwnerOf(applications, e.Name).DocumentKeys(e.Documents)...)
			}
		}
	}
	return document.NamesIn(v).Keys(out)
}

// listDocuments builds the document list of each application that has a portal.
func listDocuments(v fsm.View, reported []string) map[string]*portal.List {
	names, out := document.NamesIn(v), map[string]*portal.List{}
	found := map[string]*portal.Document{}
	find := func(key, name string) *portal.Document {
		d := found[key]
		if d == nil {
			d = &portal.Document{Key: key, Name: name}
			found[key] = d
		}
		return d
	}
	applications := append([]*fsm.Application{nil}, v.Owners()...)
	for _, a := range applications { // libraries come first, because they have the names in their original spelling
		for _, name := range libraryDocuments(v, fsm.PortalLibraries.In(v.For(a))) {
			if fsm.PortalEnabled.In(v.For(a)) {
				find(names.Key(a.DocumentKey(name)), name)
			}
		}
	}
	for _, t := range v.Tasks() {
		if t.Action == fsm.ActionReload {
			d := find(names.Key(fsm.OwnerOf(applications[1:], t.Engine).DocumentKey(t.Document)), t.Document)
			d.Tasks = append(d.Tasks, t.Name)
		}
	}
	for _, key := range reported {
		find(key, "")
	}
	for _, e := range v.Catalogue() {
		d := find(e.Document, "")
		if d.Title, d.Text, d.Category, d.Picture = e.Title, e.Text, e.Category, e.Picture; e.Hidden {
			delete(found, e.Document)
		}
	}
	of := map[*fsm.Application][]*portal.Document{}
	for key, d := range found {
		a, name := splitDocumentKey(applications[1:], key)
		if d.Name == "" {
			d.Name = name
		}
		of[a] = append(of[a], d)
	}
	for _, a := range applications {
		own, name := v.For(a), ""
		if a != nil {
			name = a.Name
		}
		address, err := documentAddress(fsm.PortalDocumentAddress.In(own), fsm.DoorDocumentPatterns.In(own))
		if err == nil && fsm.PortalEnabled.In(own) {
			out[name] = portal.NewList(withAddresses(of[a], address, names))
		}
	}
	return out
}

// splitDocumentKey splits a document key into its application (nil for the default one) and the document's name.
func splitDocumentKey(applications []*fsm.Application, key string) (*fsm.Application, string) {
	before, name, ok := strings.Cut(key, ":")
	if i := slices.IndexFunc(applications, func(a *fsm.Application) bool { return a.Name == before }); ok && i >= 0 {
		return applications[i], name
	}
	return nil, key
}

// withAddresses sets each document's URL, and the document and path keys against which grants are checked.
func withAddresses(all []*portal.Document, to portal.Address, names document.Names) []*portal.Document {
	spelling := grant.Names{Document: names.Key}
	for _, d := range all {
		address, path := to.Of(d.Name)
		d.Address, d.GrantDocument, d.GrantPath = address, []byte(grant.Key(spelling, d.Name)), []byte(grant.Key(spelling, path))
	}
	return all
}

// documentAddress returns the URL template for opening documents. It is the setting if that is not empty, and otherwise the first
// document pattern that works as a URL.
func documentAddress(setting string, patterns []string) (portal.Address, error) {
	if setting != "" {
		return portal.ParseAddress(setting)
	}
	for _, pattern := range patterns {
		if strings.HasPrefix(pattern, "?") {
			pattern = "/" + pattern
		}
		if a, err := portal.ParseAddress(strings.TrimSuffix(pattern, "/...")); err == nil && !strings.Contains(pattern, "*") {
			return a, nil
		}
	}
	return portal.Address{}, errors.New("no document pattern can be used as a link")
}

// libraryDocuments returns the names of the documents whose library files match a pattern. Patterns have the form LIBRARY/PATH,
// such as documents/*.csv.
func libraryDocuments(v fsm.View, patterns []string) []string {
	out := map[string]bool{}
	for _, text := range patterns {
		name, pattern, _ := strings.Cut(text, "/")
		library := v.Library(name)
		if library == nil || library.Mode == fsm.ModeLogs {
			continue
		}
		for f := range v.FilesBelow(library.ID(), "", "") {
			if _, present := f.Present(); present && !folder.IsDirEntry(f.Path) && rules.Matches(pattern, f.Path) {
				out[norm.NFC.String(strings.TrimSuffix(f.Path, ".csv"))] = true // the built-in engine names documents this way
			}
		}
	}
	return slices.Sorted(maps.Keys(out))
}

// PortalReloads returns the times of a document's last successful reload and next scheduled one.
func (p *Projection) PortalReloads(d *portal.Document) portal.Reload {
	var out portal.Reload
	v := p.View()
	for _, name := range d.Tasks {
		t := v.Task(name)
		if t == nil {
			continue
		}
		for _, o := range slices.Backward(v.Occurrences(name)) {
			if o.State == fsm.OccurrenceSucceeded {
				if ended := o.Ended.Time(); ended.After(out.Last) {
					out.Last = ended
				}
				break
			}
		}
		if t.Paused {
			continue
		}
		for _, next := range scheduler.Next(*t, p.Now(), 1) {
			if out.Next.IsZero() || next.Before(out.Next) {
				out.Next = next
			}
		}
	}
	return out
}

// checkPortalSetting validates the syntax of the portal settings. It ignores other keys.
func checkPortalSetting(key, canon string) error {
	switch key {
	case portalAddress:
		if canon == "" {
			return nil
		}
		_, err := portal.ParseAddress(canon)
		return err
	case portalLibraries:
		for text := range strings.SplitSeq(canon, ",") {
			if library, pattern, _ := strings.Cut(text, "/"); text != "" && (!peer.ValidName(library) || pattern == "") {
				return fmt.Errorf("%.64q is not valid; use a library name and a file pattern, such as documents/*.csv", text)
			}
		}
	}
	return nil
}
