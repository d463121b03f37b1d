package console

import (
	"context"
	"errors"
	"net/http"
	"regexp"
	"strings"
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
		followed.Del("done") // the script removes it before polling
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
		if p := new(api.Problem); errors.As(err, &p) {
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
	// The browser may already show a newer revision, for example after making a change itself.
	old := last != nil && last.Cluster.Revision < v.Me.Revision
	for ; ; old = false {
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
		case v.audience() != audience:
			return nil, &api.Problem{Status: http.StatusGone}
		}
	}
}
