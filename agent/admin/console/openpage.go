package console

import (
	"context"
	"net/url"
	"strings"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/api"
)

// How often a page is looked at that browsers follow. While the state rests, that takes less than a hundredth of a core, however much
// there is to show: after a look that took 5 ms the page is left alone for half a second at least.
const (
	liveLeast  = 200 * time.Millisecond // between looks, while the state changes all the time
	liveSoon   = 800 * time.Millisecond // a change of the state is visible within a second, on a busy machine, too
	liveMost   = time.Second            // for what changes without the state, such as load
	liveTired  = 5 * time.Second        // likewise, on a busy machine
	gatherLook = 10 * time.Second       // for pages that wait for other nodes, if those take their time

	// Renewing a kept list takes a part of that hundredth for each node, so the more there are, the less is left for looks in between.
	restPerNode = 10 * time.Millisecond

	partialLook = 5 * time.Second // for who may not wait for changes
	keepLook    = 10 * time.Second
)

// openPages are the pages that browsers follow.
type openPages struct {
	mu  sync.Mutex
	all map[string]*openPage // by their audience
}

// openPage is a page as everybody sees it who may see the same. A request of one of them looks at the cluster for all; when
// its browser goes, another one's does.
type openPage struct {
	turn     chan struct{} // holds one while somebody looks
	browsers int           // guarded by openPages.mu
	left     time.Time     // likewise: when the last one went

	mu     sync.Mutex
	last   *moment
	loaded time.Time // when a browser last got the whole page, which is made for it alone
}

// moment is a page as it was at one.
type moment struct {
	*frame
	began, at time.Time // the look; at is when it was done
	gathered  bool      // as calls has it
	kept      keptList
	newer     chan struct{} // closed when there is another one
}

func (a *openPages) join(audience string) *openPage {
	a.mu.Lock()
	defer a.mu.Unlock()
	for key, o := range a.all {
		if o.browsers == 0 && time.Since(o.left) > keepLook {
			delete(a.all, key)
		}
	}
	o := a.all[audience]
	if o == nil {
		o = &openPage{turn: make(chan struct{}, 1)}
		if a.all == nil {
			a.all = map[string]*openPage{}
		}
		a.all[audience] = o
	}
	o.browsers++
	return o
}

func (a *openPages) leave(o *openPage) {
	a.mu.Lock()
	defer a.mu.Unlock()
	o.browsers--
	o.left = time.Now()
}

// noteLoad says that a browser is getting a whole page.
func (a *openPages) noteLoad(audience string) {
	a.mu.Lock()
	o := a.all[audience]
	a.mu.Unlock()
	if o != nil {
		o.mu.Lock()
		defer o.mu.Unlock()
		o.loaded = time.Now()
	}
}

// lastLoad is when a browser last got the whole page. Looks that began before are not for one that begins to follow: not all
// that changes is in the state, and who has ended a session must not get it back.
func (o *openPage) lastLoad() time.Time {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.loaded
}

// latest is the last look, unless it is too old to show.
func (o *openPage) latest() *moment {
	o.mu.Lock()
	defer o.mu.Unlock()
	if l := o.last; l != nil {
		if _, most := l.rest(); time.Since(l.at) < most+liveMost {
			return l
		}
	}
	return nil
}

// next waits for a look that is newer than seen, or takes it for all. Without one it looks at once. When over ends, it
// returns what there is.
func (o *openPage) next(over context.Context, v *visit, p page, seen *moment) (*moment, error) {
	var newer chan struct{}
	if seen != nil {
		newer = seen.newer
	}
	select {
	case o.turn <- struct{}{}:
		defer func() { <-o.turn }()
	case <-newer:
	case <-over.Done():
		if seen == nil {
			return nil, over.Err()
		}
		return seen, nil
	}
	if l := o.latest(); l != nil && l != seen {
		return l, nil
	}
	if seen != nil {
		if err := v.pause(over, seen); err != nil || over.Err() != nil {
			return seen, err
		}
	}
	l, err := v.lookAt(p)
	if err != nil {
		return nil, err
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.last != nil {
		close(o.last.newer)
	}
	o.last = l
	return l, nil
}

// rest is for how long a page is left alone after a look: at least, and if the state does not change.
func (l *moment) rest() (least, most time.Duration) {
	if l.Partial() {
		return partialLook, partialLook
	}
	tired := 100 * l.at.Sub(l.began)
	least, most = min(max(tired, liveLeast), liveSoon), min(max(3*tired, liveMost), liveTired)
	if l.gathered {
		least = min(max(tired, liveLeast), gatherLook)
		most = max(most, least)
	}
	if left := l.kept.left; left > 0 {
		most = max(most, restPerNode*time.Duration(l.Cluster.Counts.Nodes))
		if left < most+liveMost {
			most = max(left, least) + liveMost // a second for the nodes to answer: see pause
		}
	}
	return least, most
}

// pause waits until it is time for another look.
func (v *visit) pause(over context.Context, seen *moment) error {
	least, most := seen.rest()
	t := time.NewTimer(time.Until(seen.at.Add(least)))
	defer t.Stop()
	select {
	case <-t.C:
	case <-over.Done():
		return v.ctx().Err()
	}
	if left := seen.kept.left; left > 0 && left < most { // a look that only sets off the renewal would show nothing new
		if stop, err := v.awaitChange(over, seen, left); stop || err != nil {
			return err
		}
		v.calls.renew(v.ctx(), seen.kept)
	}
	_, err := v.awaitChange(over, seen, most)
	return err
}

// awaitChange waits until a look is so old. It stops earlier, and says so, when the state changes or over ends.
func (v *visit) awaitChange(over context.Context, seen *moment, age time.Duration) (stopped bool, err error) {
	wait := age - time.Since(seen.at)
	end, ends := over.Deadline()
	if ends {
		wait = min(wait, time.Until(end))
	}
	if wait > 0 {
		if err := v.recognize(api.WaitIndex(seen.Cluster.Revision, wait)); err != nil {
			return true, err
		}
	}
	if ends && time.Until(end) <= 0 {
		<-over.Done() // its timer may be a moment behind
		return true, nil
	}
	return v.Me.Revision > seen.Cluster.Revision, nil
}

// lookAt makes a page for all who may see the same.
func (v *visit) lookAt(p page) (*moment, error) {
	began := time.Now()
	all := v.shared()
	v.calls.gathered, v.calls.kept = false, keptList{}
	if err := all.look(); err != nil {
		return nil, err
	}
	s, err := p(all)
	switch {
	case err != nil:
		return nil, err
	case s.Elsewhere != "":
		return nil, &api.Problem{Status: 410}
	}
	f, err := all.render(s)
	return &moment{frame: f, began: began, at: time.Now(), gathered: v.calls.gathered, kept: v.calls.kept, newer: make(chan struct{})}, err
}

// audience names all who see the same page as this browser.
func (v *visit) audience() string { return v.audienceOf(v.r.URL.Query()) }

// audienceOf is audience for another query.
func (v *visit) audienceOf(query url.Values) string {
	who := v.Me.Role
	if v.isAlone() {
		who += " " + v.Me.Kind + " " + v.Me.ID
	}
	return strings.Join([]string{who, v.Language, v.Zone(), v.r.URL.EscapedPath(), query.Encode()}, "\n")
}

// isAlone reports whether the API tells the caller something else than others of the same role.
func (v *visit) isAlone() bool {
	endsSoon := !v.Me.Expires.IsZero() && v.Me.Expires.Sub(v.console.cfg.Now()) < api.ExpirySoon // it warns of that
	return v.Partial() || v.Me.Kind == "token" && endsSoon
}

// shared is a visit of nobody in particular, with the caller's rights.
func (v *visit) shared() *visit {
	all := &visit{Locale: v.Locale, console: v.console, r: v.r, calls: v.calls, api: v.api, Me: v.Me}
	if !v.isAlone() {
		all.Me = api.Whoami{Role: v.Me.Role, Node: v.Me.Node}
	}
	all.Now = v.console.cfg.Now()
	return all
}
