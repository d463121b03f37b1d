package projection

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/text/unicode/norm"

	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/base/glob"
	"github.com/ushercluster/usher/agent/door"
	"github.com/ushercluster/usher/agent/door/branding"
	"github.com/ushercluster/usher/agent/door/portal"
	"github.com/ushercluster/usher/agent/engine/inventory"
	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/agent/placement/document"
	"github.com/ushercluster/usher/agent/scheduler"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// Keys of the portal's settings.
const (
	portalAtRoot    = string(fsm.PortalAtRoot)
	portalAddress   = string(fsm.PortalDocumentAddress)
	portalLibraries = string(fsm.PortalLibraries)
)

// portalTables are the tables from which the portal's document list is built.
const portalTables = fsm.InCatalogue | fsm.InTasks | fsm.InFiles | fsm.InLibraries | fsm.InApplications | fsm.InSettings

// portalPause is the minimum interval between rebuilds of the document list.
const portalPause = 500 * time.Millisecond

// portalCache holds the portal's list, which is rebuilt on demand after a change.
type portalCache struct {
	mu       sync.Mutex
	list     *portal.List // nil until first built
	made     time.Time
	changed  uint64   // revision of the last change to portalTables that list includes
	reported []string // keys of the documents that engines report
	listed   *inventory.Snapshot
}

// portalSettings returns the door's portal settings for an application, or nil if its portal is disabled. v must be the application's
// view.
func portalSettings(v fsm.View, a *fsm.Application) *door.PortalSettings {
	if !fsm.PortalEnabled.In(v) {
		return nil
	}
	source := fsm.UserSource.In(v)
	users := []string{source}
	for _, key := range map[string][]fsm.TextKey{
		"header":       {fsm.UserHeader},
		"jwt":          {fsm.UserJWTIssuer, fsm.UserJWTAudience, fsm.UserJWTClaim},
		"forward-auth": {fsm.UserForwardURL, fsm.UserForwardUserHeader, fsm.UserForwardGroupsHeader},
	}[source] {
		users = append(users, key.In(v))
	}
	return &door.PortalSettings{AtRoot: atRoot(v, a), Users: strings.Join(users, "\n")}
}

// atRoot reports whether / leads to the portal. Applications do not inherit that, because many of them have their only page at /.
func atRoot(v fsm.View, a *fsm.Application) bool {
	return fsm.PortalAtRoot.In(v) && (a == nil || a.HasSetting(portalAtRoot))
}

// PortalDocuments returns the applications that have the portal enabled, and their documents. It returns nil until the node has the
// full state.
func (p *Projection) PortalDocuments() *portal.List {
	l := &p.portal
	l.mu.Lock()
	defer l.mu.Unlock()
	// A negative age means that the clock was set back, which must not freeze the list.
	if age := p.Now().Sub(l.made); l.list == nil || age < 0 || age >= portalPause {
		v := p.View()
		// The state that a node has cached on disk lacks the catalog, so there is no list until the real state arrives.
		if v.Cluster() == nil || v.Cached() {
			return nil
		}
		reported, listed, changed := reportedDocuments(v, p.gossip.Peers()), p.inventory.Current(), v.LastChange(portalTables)
		if l.list == nil || changed != l.changed || listed != l.listed || !slices.Equal(reported, l.reported) {
			l.list = listDocuments(v, reported, listed.Documents(v))
		}
		l.made, l.changed, l.reported, l.listed = p.Now(), changed, reported, listed
	}
	return l.list
}

// reportedDocuments returns the sorted keys of the documents that engines list in their own load reports. It skips engines that
// report no load. For those, gossip lists the names that users requested, and users can request any name.
func reportedDocuments(v fsm.View, peers []peer.Peer) []string {
	var out []string
	applications := v.Owners()
	for _, node := range peers {
		for _, e := range node.Load.Engines {
			// Skip engines that also list all their documents. Such a list is complete and, unlike the load report, omits deleted
			// documents that are still loaded.
			if e.Permille >= 0 && e.ListHash == 0 {
				out = append(out, fsm.OwnerOf(applications, e.Name).DocumentKeys(e.Documents)...)
			}
		}
	}
	return document.NamesIn(v).Keys(out)
}

// findDocuments merges all sources of documents by key.
func findDocuments(v fsm.View, reported []string, listed map[string]inventory.Document) map[string]*portal.Document {
	names, found := document.NamesIn(v), map[string]*portal.Document{}
	find := func(key, name string) *portal.Document {
		d := found[key]
		if d == nil {
			d = &portal.Document{Key: key, Name: name}
			found[key] = d
		}
		d.OwnPortalOnly = false // If another source knows the document too, it is no longer limited to its application's own portal.
		return d
	}
	applications := append([]*fsm.Application{nil}, v.Owners()...)
	for _, a := range applications { // libraries come first, because they have the names in their original spelling
		for _, name := range libraryDocuments(v, fsm.PortalLibraries.In(v.For(a))) {
			if fsm.PortalEnabled.In(v.For(a)) {
				find(names.Key(a.DocumentKey(name)), name).OwnPortalOnly = a != nil && !a.HasSetting(portalLibraries)
			}
		}
	}
	for key, l := range listed {
		d := find(key, l.Name)
		d.Title, d.Text = l.Title, l.Description
	}
	for _, t := range v.Tasks() {
		if a := fsm.OwnerOf(applications[1:], t.Engine); t.Action == fsm.ActionReload && !startsQlikTask(v.For(a), t) {
			d := find(names.Key(a.DocumentKey(t.Document)), t.Document)
			d.Tasks = append(d.Tasks, t.Name)
		}
	}
	for _, key := range reported {
		find(key, "")
	}
	// A removed application's catalog entries look like documents of the default application. If there are closed engines, that
	// application may have been protected, so its entries are hidden. Otherwise they are shown, because the name of an ordinary
	// document may also contain a colon.
	closed := len(fsm.EngineClosed.In(v)) > 0
	for _, e := range v.Catalogue() {
		if closed && found[e.Document] == nil && namesMissingApplication(v, e.Document) {
			continue
		}
		d := find(e.Document, "")
		if d.Title, d.Text, d.Category, d.Picture = cmp.Or(e.Title, d.Title), cmp.Or(e.Text, d.Text), e.Category, e.Picture; e.Hidden {
			delete(found, e.Document)
		}
	}
	return found
}

// namesMissingApplication reports whether a key has the form APPLICATION:NAME, and there is no such application.
func namesMissingApplication(v fsm.View, key string) bool {
	name, _, ok := strings.Cut(key, ":")
	return ok && peer.ValidName(name) && v.Application(name) == nil
}

// listDocuments builds the portal's list.
func listDocuments(v fsm.View, reported []string, listed map[string]inventory.Document) *portal.List {
	owners, of := v.Owners(), map[*fsm.Application][]*portal.Document{}
	for key, d := range findDocuments(v, reported, listed) {
		if a, name := splitDocumentKey(owners, key); name != "" && !isTile(key) {
			d.Name = cmp.Or(d.Name, name)
			of[a] = append(of[a], d)
		}
	}
	var all []*portal.Document
	for _, a := range v.ApplicationsAndDefault() {
		own := v.For(a)
		if !fsm.PortalEnabled.In(own) {
			continue
		}
		if address, err := documentAddress(fsm.PortalDocumentAddress.In(own), fsm.DoorDocumentPatterns.In(own)); err == nil {
			all = append(all, withAddresses(of[a], address.Below(v.Prefixes(a)), document.NamesIn(v))...)
		}
		if a == nil {
			continue
		}
		tile, hidden := tileOf(own, a)
		for _, d := range of[a] {
			d.Application, d.From = a.Name, tile.Title
		}
		if !hidden && !atRoot(own, a) { // If the portal is at /, the application's tile would only lead to the portal.
			all = append(all, tile)
		}
	}
	return portal.NewList(all)
}

// isTile reports whether a key names an application's tile. The application may have been removed, or may not exist yet.
func isTile(key string) bool {
	name, ok := strings.CutSuffix(key, ":")
	return ok && peer.ValidName(name)
}

// tileOf returns the entry for an application's start page. The catalog describes it as NAME:, or under any name with that prefix if
// the application has no documents. v must be the application's view.
func tileOf(v fsm.View, a *fsm.Application) (tile *portal.Document, hidden bool) {
	key, title := a.DocumentKey(""), ""
	if a.HasSetting(branding.Title) {
		title = branding.In(v).Title
	}
	e := v.CatalogueEntry(key)
	if e == nil && len(fsm.DoorDocumentPatterns.In(v)) == 0 && fsm.PortalDocumentAddress.In(v) == "" {
		all := v.Catalogue()
		if i := slices.IndexFunc(all, func(e *fsm.CatalogueEntry) bool { return strings.HasPrefix(e.Document, key) }); i >= 0 {
			e = all[i]
		}
	}
	e = cmp.Or(e, &fsm.CatalogueEntry{})
	return &portal.Document{
		Key: key, Name: a.Name, Application: a.Name, StartPage: true, Address: "/", GrantPath: []byte("/"),
		Title: cmp.Or(e.Title, title, a.Name), Text: e.Text, Category: e.Category, Picture: e.Picture,
	}, e.Hidden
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
			if _, present := f.Present(); present && !folder.IsDirEntry(f.Path) && glob.Matches(pattern, f.Path) {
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
