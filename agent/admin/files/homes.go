package files

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/admin/overview"
	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
)

// takeoverShown is how long the warning about a lost home lasts unless it is acknowledged.
const takeoverShown = 7 * 24 * time.Hour

func homesOf(v fsm.View, library uint64) (out []api.Home) {
	for _, h := range v.HomesIn(library) {
		one := api.Home{Document: h.Document, Node: rest.RefOf(v, h.Node), Fence: h.Fence, Lost: h.Lost, Since: h.Since.Time()}
		if h.Next != "" {
			one.Next = rest.RefOf(v, h.Next)
		}
		out = append(out, one)
	}
	return out
}

// scopeAdvice returns the command that sets session.scope to document for an application that needs it. That is an application whose
// engine has one of the library's documents open on the document's home node. It returns "" if there is nothing to correct.
func scopeAdvice(s overview.State, library uint64) (string, api.Action) {
	applications := s.View.Owners()
	for _, n := range s.View.Nodes() {
		atHome := func(name string) bool {
			return s.View.Home(library, name).IsAt(n.ID) || s.View.Home(library, name+".qvw").IsAt(n.ID)
		}
		for _, e := range s.Peers.Of(n.ID).Load.Engines {
			a := fsm.OwnerOf(applications, e.Name)
			switch v := s.View.For(a); {
			case fsm.SessionScope.In(v) == "document", fsm.PlacementStrategy.In(v) == "loaded-document",
				!slices.ContainsFunc(e.Documents, atHome):
			case a == nil:
				return "run usher setting set session.scope document", api.Action{Command: "setting set", Name: string(fsm.SessionScope)}
			default:
				return "run usher application set " + a.Name + " --setting session.scope=document",
					api.Action{Command: "application set --setting", Name: a.Name}
			}
		}
	}
	return "", api.Action{}
}

// homeWarnings returns the warnings about a library in which only a document's home node may write the document's files. They report
// an unsuitable session.scope, and documents that recently lost their home node.
func homeWarnings(s overview.State, l *fsm.Library) (out []api.Warning) {
	row, about := s.View.OneWriter(l.ID()), api.WarningObject{Kind: "library", Name: l.Name}
	if row == nil {
		return nil
	}
	if fix, action := scopeAdvice(s, l.ID()); fix != "" {
		out = append(out, overview.NewWarning(api.WarnLibraryScope, about,
			"the documents of library "+l.Name+
				" have homes, but session.scope is browser, so users who open another one can lose their work", fix, action))
	}
	for _, t := range row.Takeovers {
		if s.Now > t.At.Add(takeoverShown) {
			continue
		}
		w := overview.NewWarning(api.WarnLibraryHomeLost, about,
			fmt.Sprintf("%s/%s lost its home %s, and continued on %s from the last published version", l.Name, t.Document, t.From, t.To),
			"when "+t.From+" returns, usher library status "+l.Name+" on that node lists any later changes as set aside")
		sum := sha256.Sum256([]byte(t.Document)) // The name may be too long for an ID.
		w.ID, w.Event, w.Since = fmt.Sprintf("%s/%x", w.ID, sum[:4]), true, t.At.Time()
		if a := s.View.Acknowledged(w.ID, t.At); a != nil {
			w.Acknowledged = &api.Acknowledgement{By: a.By, At: a.At.Time(), Note: a.Note}
		}
		out = append(out, w)
	}
	return out
}
