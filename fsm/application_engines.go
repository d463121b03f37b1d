package fsm

import (
	"fmt"
	"slices"
	"strings"

	"github.com/ushercluster/usher/fsm/peer"
)

// MaxEngines is the number of engines that one node can have.
const MaxEngines = 16

// maxEngineSelectors limits an application's EngineNodes, and likewise its EngineTags.
const maxEngineSelectors = 64

// Selects reports whether a node is to run the engines that the application defines. The node's own configuration may decline them.
func (a *Application) Selects(n *Node) bool {
	if a == nil || n == nil || len(a.EngineURLs) == 0 || n.Class != peer.ClassServer {
		return false
	}
	_, tagged := common(a.EngineTags, n.Tags)
	return tagged || slices.Contains(a.EngineNodes, n.Name) || len(a.EngineNodes)+len(a.EngineTags) == 0
}

// LibraryScheme begins the URL of an engine that serves the files of a library, as in library:NAME or library:NAME/FOLDER.
const LibraryScheme = "library"

// HeaderMayRead404 is the request header with which the user's door lets a library's engine send its page for missing files.
const HeaderMayRead404 = "X-Forwarded-May-Read-404"

// Library returns the library whose files the application serves, or "". folder is empty or ends in a slash. The proposer has made sure
// that such an application has no other engine URL. a may be nil.
func (a *Application) Library() (name, folder string) {
	if a == nil || len(a.EngineURLs) == 0 {
		return "", ""
	}

	place, isLibrary := strings.CutPrefix(a.EngineURLs[0], LibraryScheme+":")
	if !isLibrary {
		return "", ""
	}
	name, folder, _ = strings.Cut(strings.TrimSuffix(place, "/")+"/", "/")
	return name, folder
}

// RunsOn is like Selects, but leaves out the nodes without the tags of the library that the application serves. find returns a library by
// its name, or nil.
func (a *Application) RunsOn(n *Node, find func(name string) *Library) bool {
	name, _ := a.Library()
	if name == "" || !a.Selects(n) {
		return a.Selects(n)
	}

	l := find(name)
	if l == nil {
		return false
	}
	_, isTagged := common(l.Nodes, n.Tags)
	return isTagged || len(l.Nodes) == 0
}

// EngineURL returns the URL of the engine that the application defines under a name, or "". a may be nil.
func (a *Application) EngineURL(name string) string {
	if a == nil || !slices.Contains(a.EngineNames, name) {
		return ""
	}
	return a.EngineURLs[slices.Index(a.EngineNames, name)]
}

// DefinesSameEngines reports whether two versions of an application have the same engine URLs on the same nodes. old may be nil.
func (a *Application) DefinesSameEngines(old *Application) bool {
	if old == nil {
		old = &Application{}
	}
	return slices.Equal(a.EngineURLs, old.EngineURLs) && slices.Equal(a.EngineNodes, old.EngineNodes) &&
		slices.Equal(a.EngineTags, old.EngineTags)
}

func (a *Application) hasEngineFields() bool {
	return len(a.EngineURLs)+len(a.EngineNodes)+len(a.EngineTags)+len(a.EngineNames) > 0
}

// nameEngines validates the fields that define engines, and gives each URL a name. It adds the names to the patterns, so that the
// application owns these engines like any others. The proposer validates the URLs themselves, because that needs a parser.
func (a *Application) nameEngines(old *Application) *Error {
	if len(a.EngineURLs) == 0 {
		if len(a.EngineNodes)+len(a.EngineTags) > 0 {
			return refuse(CodeInvalid, "application %s selects nodes or tags, but has no engine URL to run there", clip(a.Name, 64))
		}
		a.EngineURLs, a.EngineNodes, a.EngineTags, a.EngineNames = nil, nil, nil, nil
		return nil
	}
	if len(a.EngineURLs) > MaxEngines || max(len(a.EngineNodes), len(a.EngineTags)) > maxEngineSelectors {
		return refuse(CodeInvalid, "an application can have at most %d engine URLs, and %d nodes and %d tags for them",
			MaxEngines, maxEngineSelectors, maxEngineSelectors)
	}
	for _, name := range slices.Concat(a.EngineNodes, a.EngineTags) {
		if err := checkName("node or tag", name); err != nil {
			return err
		}
	}
	a.EngineNodes, a.EngineTags, a.EngineNames = sortedUnique(a.EngineNodes), sortedUnique(a.EngineTags), make([]string, len(a.EngineURLs))
	for i, url := range a.EngineURLs {
		if url == "" || len(url) > 2*MaxNameBytes || slices.Contains(a.EngineURLs[:i], url) {
			return refuse(CodeInvalid, "engine URL %q is empty, too long or listed twice", clip(url, 64))
		}
		// A URL keeps its name when others are removed, because sessions, drains and tasks refer to the name.
		if old != nil && slices.Contains(old.EngineURLs, url) {
			a.EngineNames[i] = old.EngineNames[slices.Index(old.EngineURLs, url)]
		}
	}
	for n := 1; slices.Contains(a.EngineNames, ""); n++ {
		name := a.Name
		if n > 1 {
			name = fmt.Sprintf("%s-%d", a.Name, n)
		}
		if err := checkName("the name of an application and its engine", name); err != nil {
			return err
		}
		if !slices.Contains(a.EngineNames, name) {
			a.EngineNames[slices.Index(a.EngineNames, "")] = name
		}
	}
	a.Engines = sortedUnique(slices.Concat(a.Engines, a.EngineNames))
	return nil
}

// checkEngineNames rejects a pattern of other that matches an engine that a defines. The engine could otherwise go to that
// application's users.
func checkEngineNames(a, other *Application) *Error {
	for _, name := range a.EngineNames {
		if OwnerOf([]*Application{other}, name) != nil {
			return refuse(CodeExists, "application %s defines the engine %s, which an engine pattern of application %s matches too: "+
				"narrow that pattern, or choose another name", a.Name, name, other.Name)
		}
	}
	return nil
}

// forgetReplacedEngines deletes the drains and weights of the engines whose URLs an application has dropped, because another URL may get
// their names. Either version may be nil.
func (t *tx) forgetReplacedEngines(old, next *Application) {
	if levelIn(t.txn) < levelReplacedEngines {
		return
	}
	for _, e := range all[*EngineWish](t.txn, tableEngines) {
		if url := old.EngineURL(e.ID.Name()); url != "" && url != next.EngineURL(e.ID.Name()) {
			t.del(tableEngines, e)
		}
	}
}
