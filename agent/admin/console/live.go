package console

import (
	"context"
	"errors"
	"net/http"
	"net/url"
	"regexp"
	"strings"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/api"
)

// Pages update live by long polling. The script requests the page's own URL again and lists the parts that it has, with their
// versions. The response is delayed until a part changes. It lists the names of all parts in order, and contains only the changed
// ones:
//
//	GET /console/nodes?poll=0.7071        200 OK
//	Usher-Parts: head=1a2b3c4d list=...   <body data-parts="state menu head list"><div data-part="list" data-version="..."> ...
//
// Polls do not count as activity, so a user who leaves a page open is still signed out. The refresh intervals below limit their
// cost.
const partsHeader = "Usher-Parts"

// pollParameter matches what the script appends to make the address of each request unique.
var pollParameter = regexp.MustCompile(`(^|&)poll=[^&]*$`)

// liveWait is the maximum duration of a poll. It is shorter than the idle timeout of connections.
const liveWait = 25 * time.Second

// A page fetches its data from the API and returns the model to render.
type page func(*request) (*pageModel, error)

func (c *console) servePage(p page) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if has := r.Header.Get(partsHeader); has != "" {
			r = r.Clone(r.Context())
			r.URL.RawQuery = pollParameter.ReplaceAllString(r.URL.RawQuery, "")
			c.servePoll(w, r, p, strings.Fields(has))
			return
		}
		v, err := c.enter(w, r)
		if err != nil {
			v.fail(w, err)
			return
		}
		followed := r.URL.Query()
		followed.Del("done") // The script polls without this parameter, so the load must be noted under the URL without it.
		c.open.noteLoad(v.audienceOf(followed))
		s, err := p(v)
		if err != nil {
			v.fail(w, err)
			return
		}
		v.Live = !s.Static && s.Code == 0
		v.show(w, s)
	}
}

// servePoll handles a poll. It responds when a part of the page differs from the browser's version. Errors are returned as a bare
// status: the script retries, or reloads the page if the user is no longer signed in.
func (c *console) servePoll(w http.ResponseWriter, r *http.Request, p page, has []string) {
	v := c.begin(w, r)
	v.calls.cookies = nil
	ctx, cancel := context.WithTimeout(r.Context(), liveWait)
	defer cancel()
	f, err := v.follow(ctx, p, has)
	if err != nil {
		status := http.StatusServiceUnavailable
		if p, ok := errors.AsType[*api.Problem](err); ok {
			status = p.Status
		}
		http.Error(w, http.StatusText(status), status)
		return
	}
	v.write(w, http.StatusOK, "news", f)
}

// follow waits until the page differs from the parts listed in has, or until the context ends. It returns the changed parts.
func (v *request) follow(ctx context.Context, p page, has []string) (*frame, error) {
	if err := v.authenticate(); err != nil {
		return nil, err
	}
	audience := v.audience()
	o := v.console.open.join(audience)
	defer v.console.open.leave(o)
	last, loaded := o.latest(), o.lastLoad()
	// Do not return a snapshot of an older revision than the caller has seen, because the browser may already show newer content,
	// for example after making a change itself.
	old := last != nil && last.Cluster.Revision < v.Me.Revision
	for ; ; old = false {
		// A snapshot whose rendering began before the browser loaded the page could replace newer content with older. Such a
		// snapshot is returned only when the poll's time is up.
		if last != nil && (!old && !last.began.Before(loaded) || ctx.Err() != nil) {
			if f := last.without(has); len(f.Rendered) > 0 || ctx.Err() != nil {
				return f, nil
			}
		}
		var err error
		if last, err = o.next(ctx, v, p, last); err == nil {
			err = v.authenticate() // another request may have rendered the page, so check that this user is still signed in
		}
		switch {
		case err != nil:
			return nil, err
			// The caller's permissions have changed, so it must not get this audience's page any more.
		case v.audience() != audience:
			return nil, &api.Problem{Status: http.StatusGone}
		}
	}
}

// Refresh intervals for pages that browsers are polling. The interval grows with the rendering time, so that a page uses less than
// 1% of a core while the cluster state is unchanged. For example, a page that took 5 ms to render is not rendered again for at
// least 500 ms.
const (
	minRefresh       = 200 * time.Millisecond // minimum interval, used while the state changes constantly
	maxChangeDelay   = 800 * time.Millisecond // ensures that a state change appears within a second, even on a busy machine
	idleRefresh      = time.Second            // interval for data outside the replicated state, such as load
	maxIdleRefresh   = 5 * time.Second        // upper limit of that interval on a busy machine
	maxFanOutRefresh = 10 * time.Second       // upper limit for pages that wait for slow responses from other nodes

	// delayPerNode lengthens the interval of pages that show a cached list. Refreshing the list costs time for each node, so larger
	// clusters render less often, to stay within the budget of 1% of a core.
	delayPerNode = 10 * time.Millisecond

	scopedRefresh = 5 * time.Second // interval for scoped tokens, which may not wait for state changes
	keepUnwatched = 10 * time.Second
)

// openPages tracks the pages that browsers are polling.
type openPages struct {
	mu  sync.Mutex
	all map[string]*openPage // keyed by audience
}

// openPage is a page shared by all browsers that see identical content. One of their requests renders it for all of them. If that
// browser disconnects, another request takes over.
type openPage struct {
	turn     chan struct{} // semaphore held by the request that renders the page
	browsers int           // guarded by openPages.mu
	left     time.Time     // when a browser last left; guarded by openPages.mu

	mu     sync.Mutex
	last   *snapshot
	loaded time.Time // time of the last full page load, which is not shared between browsers
}

// snapshot is a page as rendered at one point in time.
type snapshot struct {
	*frame
	began, at time.Time // when rendering started and finished
	gathered  bool      // whether rendering waited for other nodes
	kept      cachedList
	newer     chan struct{} // closed when a newer snapshot exists
}

func (a *openPages) join(audience string) *openPage {
	a.mu.Lock()
	defer a.mu.Unlock()
	for key, o := range a.all {
		if o.browsers == 0 && time.Since(o.left) > keepUnwatched {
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

// noteLoad records that a browser is loading the full page.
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

// lastLoad returns the time of the last full page load. A browser that starts polling must not receive an older snapshot. Comparing
// revisions is not enough, because some data is outside the replicated state: a session that the user just ended could reappear.
func (o *openPage) lastLoad() time.Time {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.loaded
}

// latest returns the most recent snapshot, or nil if it is too old to show.
func (o *openPage) latest() *snapshot {
	o.mu.Lock()
	defer o.mu.Unlock()
	if l := o.last; l != nil {
		if _, most := l.rest(); time.Since(l.at) < most+idleRefresh {
			return l
		}
	}
	return nil
}

// next returns a snapshot newer than seen, either by waiting for another request to render one or by rendering it. If seen is nil,
// there is no delay before rendering. If the context ends first, next returns seen.
func (o *openPage) next(ctx context.Context, v *request, p page, seen *snapshot) (*snapshot, error) {
	var newer chan struct{}
	if seen != nil {
		newer = seen.newer
	}
	select {
	case o.turn <- struct{}{}:
		defer func() { <-o.turn }()
	case <-newer:
	case <-ctx.Done():
		if seen == nil {
			return nil, ctx.Err()
		}
		return seen, nil
	}
	if l := o.latest(); l != nil && l != seen {
		return l, nil
	}
	if seen != nil {
		if err := v.pause(ctx, seen); err != nil || ctx.Err() != nil {
			return seen, err
		}
	}
	l, err := v.renderSnapshot(p)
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

// rest returns how long to wait before the page is rendered again. The wait is never shorter than least, and lasts until most if the
// cluster state does not change.
func (l *snapshot) rest() (least, most time.Duration) {
	if l.Scoped() {
		return scopedRefresh, scopedRefresh
	}
	budget := 100 * l.at.Sub(l.began)
	least, most = min(max(budget, minRefresh), maxChangeDelay), min(max(3*budget, idleRefresh), maxIdleRefresh)
	if l.gathered {
		least = min(max(budget, minRefresh), maxFanOutRefresh)
		most = max(most, least)
	}
	if left := l.kept.left; left > 0 {
		most = max(most, delayPerNode*time.Duration(l.Cluster.Counts.Nodes))
		if left < most+idleRefresh {
			// The cached list expires soon and pause refreshes it then, so render a second later, when the nodes have responded.
			most = max(left, least) + idleRefresh
		}
	}
	return least, most
}

// pause waits until the page should be rendered again.
func (v *request) pause(ctx context.Context, seen *snapshot) error {
	least, most := seen.rest()
	t := time.NewTimer(time.Until(seen.at.Add(least)))
	defer t.Stop()
	select {
	case <-t.C:
	case <-ctx.Done():
		return v.ctx().Err()
	}
	// If the cached list expires before the next rendering, refresh it at that time. Otherwise the rendering would show the old
	// list again.
	if left := seen.kept.left; left > 0 && left < most {
		if stop, err := v.awaitChange(ctx, seen, left); stop || err != nil {
			return err
		}
		v.calls.renew(v.ctx(), seen.kept)
	}
	_, err := v.awaitChange(ctx, seen, most)
	return err
}

// awaitChange waits until the snapshot reaches the given age. It returns early, with stopped set, if the cluster state changes or
// the context ends.
func (v *request) awaitChange(ctx context.Context, seen *snapshot, age time.Duration) (stopped bool, err error) {
	wait := age - time.Since(seen.at)
	end, ends := ctx.Deadline()
	if ends {
		wait = min(wait, time.Until(end))
	}
	if wait > 0 {
		if err := v.authenticate(api.WaitIndex(seen.Cluster.Revision, wait)); err != nil {
			return true, err
		}
	}
	if ends && time.Until(end) <= 0 {
		<-ctx.Done() // The deadline has passed, but the context's timer may fire slightly late, so wait for it.
		return true, nil
	}
	return v.Me.Revision > seen.Cluster.Revision, nil
}

// renderSnapshot renders a snapshot of the page for the caller's whole audience.
func (v *request) renderSnapshot(p page) (*snapshot, error) {
	began := time.Now()
	all := v.shared()
	v.calls.gathered, v.calls.kept = false, cachedList{}
	if err := all.loadStatus(); err != nil {
		return nil, err
	}
	s, err := p(all)
	switch {
	case err != nil:
		return nil, err
	case s.Redirect != "":
		return nil, &api.Problem{Status: 410}
	}
	f, err := all.render(s)
	return &snapshot{
		frame: f, began: began, at: time.Now(), gathered: v.calls.gathered, kept: v.calls.kept, newer: make(chan struct{}),
	}, err
}

// audience returns a key that is equal for all browsers that see the same content as this one.
func (v *request) audience() string { return v.audienceOf(v.r.URL.Query()) }

// audienceOf is like audience, but uses the given query.
func (v *request) audienceOf(query url.Values) string {
	who := v.Me.Role
	if v.hasPrivateView() {
		who += " " + v.Me.Kind + " " + v.Me.ID
	}
	return strings.Join([]string{who, v.Language, v.Zone(), v.r.URL.EscapedPath(), query.Encode()}, "\n")
}

// hasPrivateView reports whether the API's responses to this caller differ from those to other callers with the same role.
func (v *request) hasPrivateView() bool {
	// The API adds a warning to its responses for a token that expires soon, and other users must not see it.
	endsSoon := !v.Me.Expires.IsZero() && v.Me.Expires.Sub(v.console.cfg.Now()) < api.ExpirySoon
	return v.Scoped() || v.Me.Kind == "token" && endsSoon
}

// shared returns a copy of v for rendering a shared page. It keeps the caller's permissions but drops the identity, unless the page
// is specific to the caller.
func (v *request) shared() *request {
	all := &request{Locale: v.Locale, console: v.console, r: v.r, calls: v.calls, api: v.api, Me: v.Me}
	if !v.hasPrivateView() {
		all.Me = api.Whoami{Role: v.Me.Role, Node: v.Me.Node}
	}
	all.Now = v.console.cfg.Now()
	return all
}
