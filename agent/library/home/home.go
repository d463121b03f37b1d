// Package home keeps the sessions of a document on the one node that may write its files.
//
//	entry door                 owner                               replicated state
//	Route -> request --------> Enter: are the files current?
//	                           ClaimHome ------------------------> home and fence
//	                           are they still current? -> engine
//	                           Run: unused, closed and published?
//	                           ReleaseHome ----------------------> no home
//
// Route is only a hint, because a door's state may be old. Enter decides, and admits requests only under a fence that this process
// has claimed itself. A restarted agent therefore cannot serve a home that it has lost meanwhile. See fsm.Home for the states.
package home

import (
	"cmp"
	"context"
	"errors"
	"path"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/library"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

const proposeTimeout = 3 * time.Second

// Homes claims and releases this node's homes. It is safe for concurrent use.
type Homes struct {
	node    *node.Node
	files   *library.Libraries
	checked atomic.Uint64 // a revision at which no library had files with one writer

	mu       sync.Mutex
	holds    map[key]*hold
	apps     map[key]app       // as of the last step of Run
	runsApps bool              // the node has an engine for apps
	refused  map[key]time.Time // see noteRefusal
	leaving  bool              // Leave has been called
}

// document is a document that needs a home.
type document struct {
	library uint64
	name    string
}

type key document // with a case-folded name

func (d document) key() key { return key{d.library, fsm.FoldPath(d.name)} }

// hold is this process's state for a home. Homes.mu guards it.
type hold struct {
	claimed  uint64    // fencing token of this process's last claim; 0 once it has tried to release the home
	ready    bool      // this node's copies of the document's files were current after that claim
	changing bool      // a claim or a release is in progress
	requests int       // number of requests in progress
	used     time.Time // when the document last had a request or a session
	moving   time.Time // when a handover was first seen
	finish   finish
	move
}

// serves reports whether this process may serve the document whose home is row. It may if it has claimed that home itself, and has then
// found its copies of the document's files up to date.
func (o *hold) serves(row *fsm.Home) bool { return row != nil && o.ready && o.claimed == row.Fence }

// New returns the Homes of a node.
func New(n *node.Node, files *library.Libraries) *Homes {
	return &Homes{node: n, files: files, holds: map[key]*hold{}, refused: map[key]time.Time{}}
}

// holdOf returns a document's hold, creating it if necessary. The caller holds h.mu.
func (h *Homes) holdOf(d document) *hold {
	if h.holds[d.key()] == nil {
		h.holds[d.key()] = &hold{used: time.Now()}
	}
	return h.holds[d.key()]
}

// Enabled reports whether any library has files with one writer.
func (h *Homes) Enabled() bool {
	v := h.node.View()
	if v.Revision() != h.checked.Load() && len(v.OneWriters()) > 0 {
		return true
	}
	h.checked.Store(v.Revision())
	return false
}

// pathOf converts the door's key of a document, which may begin with an application's name, to a path in a library.
func pathOf(name string) string {
	name = name[strings.IndexByte(name, ':')+1:]
	return path.Clean("/" + strings.ReplaceAll(name, `\`, "/"))[1:]
}

// locate finds a requested document in the libraries, under the name that View.DocumentOf gives its files. Names that no library knows
// get no home, because users can request any name.
func locate(v fsm.View, name string) (document, bool) {
	key, name := name, pathOf(name)
	top, _, _ := strings.Cut(name, "/")
	for _, l := range v.OneWriters() {
		if isForeignData(v, key, l.Library) {
			continue
		}
		for _, file := range []string{name, name + ".qvw"} { // QlikView's links may omit the extension.
			if row := v.FileInAnyCase(l.Library, file); row != nil {
				return document{l.Library, cmp.Or(v.DocumentOf(l.Library, row.Path), row.Path)}, true
			}
		}
		known := v.Home(l.Library, top) != nil
		for _, separator := range []string{"/", "."} {
			v.FilesBelow(l.Library, top+separator, "")(func(*fsm.File) bool { known = true; return false })
		}
		if known && fsm.CheckPath(top) == nil {
			return document{l.Library, top}, true
		}
	}
	return document{}, false
}

// isForeignData reports whether a library holds the data of apps, and a document belongs to an application that cannot be serving them.
// Its name may equal an app's only by chance, and following that app's home would take its user away from their work.
func isForeignData(v fsm.View, key string, library uint64) bool {
	name, _, named := strings.Cut(key, ":")
	if !named || v.LibraryByID(library).Name != api.AppDataLibrary {
		return false
	}
	a := v.Application(name)
	return a != nil && !v.For(a).ApplicationKind().MayHaveAppData()
}

// Route returns where a document's sessions belong, or nil if they can be anywhere.
func (h *Homes) Route(name string) *placement.Home {
	v := h.node.View()
	d, ok := locate(v, name)
	if !ok {
		return nil
	}
	out := &placement.Home{Document: d.key().name, HasReplica: func(n peer.ID) bool { return v.Carrier(d.library, n) != nil }}
	if row := v.Home(d.library, d.name); row != nil && !row.Lost {
		out.Node = cmp.Or(row.Next, row.Node)
	}
	return out
}

// Enter admits a request for a document to a local engine, and claims the home if necessary. open says that the request's session is
// already here. The caller must call leave when the request ends; it is nil if the document needs no home. The errors are
// placement.ErrNotHome and placement.ErrNoHomeHere.
func (h *Homes) Enter(ctx context.Context, name string, open bool) (leave func(), err error) {
	v := h.node.View()
	for _, l := range v.OneWriters() {
		// A starting node's cached state lists no files, so locate would admit a document that needs a home.
		if v.Cached() && h.files.MayHold(v.LibraryByID(l.Library).Name, pathOf(name)) {
			return nil, placement.ErrNotHome
		}
	}
	d, ok := locate(v, name)
	if !ok {
		return nil, nil //nolint:nilnil // the document needs no home
	}
	h.mu.Lock()
	row, halts, stuck := v.Home(d.library, d.name), h.holdsRequests(d), h.obstacleOf(d) != ""
	open = open || h.servesOn(d)
	vacant := row == nil || row.Lost
	if h.givesWay(d) && !stuck {
		halts = true
		if vacant {
			h.noteRefusal(d)
		}
	}
	h.mu.Unlock()
	if halts && vacant {
		return nil, placement.ErrNoHomeHere
	} else if halts {
		return nil, placement.ErrNotHome
	}
	if err := admits(row, v.Node(h.node.Self), open || stuck || h.stays(v, d), h.node.Now()); err != nil {
		return nil, err
	}
	if err := h.claim(ctx, d); err != nil {
		return nil, err
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	o := h.holdOf(d)
	row = h.node.View().Home(d.library, d.name)
	isSettled := !o.changing && o.serves(row)
	if !isSettled || row.IsPaused() || h.holdsRequests(d) {
		return nil, placement.ErrNotHome
	}
	o.requests++
	return func() {
		h.mu.Lock()
		defer h.mu.Unlock()
		o.requests, o.used = o.requests-1, time.Now()
	}, nil
}

// admits returns nil if the node self may serve a request for a document, and otherwise the reason. row is the document's home, or nil,
// and open says that the request's session is already on this node. A draining node still accepts new sessions for the documents whose
// home it is, because no other node can, until the drain's deadline passes or a handover begins.
func admits(row *fsm.Home, self *fsm.Node, open bool, now time.Time) error {
	if self == nil {
		return placement.ErrNoHomeHere
	}
	overdue := isOverdue(self, now)
	switch {
	// The home is free. A node that is not active claims it only for a session that is already here.
	case row == nil || row.Lost && row.Node != self.ID:
		if self.State != peer.StateActive && !open {
			return placement.ErrNoHomeHere
		}
	// Another node is the home, or the home is leaving this node, in which case new sessions belong on the next one.
	case row.Node != self.ID, !open && (row.Next != "" || overdue):
		return placement.ErrNotHome
	}
	return nil
}

// claim makes this node the document's home, unless this process has already done so. It then records whether the local copies of the
// document's files are up to date, so a nil error does not mean that the document can be served.
func (h *Homes) claim(ctx context.Context, d document) error {
	h.mu.Lock()
	o, row := h.holdOf(d), h.node.View().Home(d.library, d.name)
	if o.changing || o.serves(row) {
		h.mu.Unlock()
		return nil
	}
	fence, ready := o.claimed, false
	o.changing = true
	h.mu.Unlock()
	defer func() {
		h.mu.Lock()
		defer h.mu.Unlock()
		o.changing, o.claimed, o.ready = false, fence, ready
	}()
	if row == nil || row.Fence != fence {
		if row == nil || row.Node != h.node.Self { // Do not take over a home while this node's copies of the files are outdated.
			if is, err := h.files.Inspect(d.library, d.name); err != nil || !is.Current {
				return placement.ErrNoHomeHere
			}
		}
		var err error
		if fence, err = h.propose(ctx, &fsm.ClaimHome{HomeRequest: h.request(d, row)}); err != nil {
			return placement.ErrNotHome
		}
		h.node.Log.Info().Str("document", d.name).Uint64("fence", fence).Msg("this node is the home of a document")
	}
	// Check the files after the claim, because only then does the state include everything that the previous home published.
	is, err := h.files.Inspect(d.library, d.name)
	ready = err == nil && is.Current
	return nil
}

// HandOver prepares the move of one of a document's sessions to another node. The document's other sessions must then follow.
func (h *Homes) HandOver(ctx context.Context, name string, to peer.ID) error {
	v := h.node.View()
	d, _ := locate(v, name)
	row := v.Home(d.library, d.name)
	if !row.IsAt(h.node.Self) || to == row.Node || to == row.Next {
		return nil
	}
	if h.isActive(v) {
		return errors.New("all sessions of " + d.name + " must be on its home node; to move them together, use usher node drain --move")
	}
	if h.IsStuck(name) {
		return errors.New("app " + d.name + " cannot move, because its data cannot be published; see usher library status")
	}
	_, err := h.propose(ctx, &fsm.HandOverHome{HomeRequest: h.request(d, row), To: to})
	return err
}

func (h *Homes) isActive(v fsm.View) bool {
	self := v.Node(h.node.Self)
	return self != nil && self.State == peer.StateActive
}

func (h *Homes) request(d document, row *fsm.Home) fsm.HomeRequest {
	out := fsm.HomeRequest{Node: h.node.Self, Library: d.library, Document: d.name}
	if row != nil {
		out.Fence = row.Fence
	}
	return out
}

// propose applies a command, and returns its revision once the local state includes it.
func (h *Homes) propose(ctx context.Context, c fsm.Command) (uint64, error) {
	ctx, cancel := context.WithTimeout(ctx, proposeTimeout)
	defer cancel()
	result, err := h.node.Propose(ctx, c)
	for v := h.node.View(); err == nil && (v.Cached() || v.Revision() < result.Revision); v = h.node.View() {
		select {
		case <-v.Newer():
		case <-ctx.Done():
			err = context.Cause(ctx)
		}
	}
	if err != nil {
		h.node.Log.Debug().Err(err).Stringer("command", fsm.KindOf(c)).Msg("cannot change the home of a document")
		return 0, err
	}
	return result.Revision, nil
}
