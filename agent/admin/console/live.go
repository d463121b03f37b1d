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

// Open pages follow the cluster without a protocol of their own. Their script asks for the page's address again, and names
// the parts that it has with their versions. The answer waits until one of them is different. It names all parts in their
// order, and has those that are different:
//
//	GET /console/nodes?poll=0.7071          200 OK
//	Usher-Parts: head=1a2b3c4d list=...     <body data-parts="state menu head list"><div data-part="list" data-version="..."> ...
//
// Such requests do not count as use: who leaves a page open is signed out. What they cost stands in openpage.go.
const partsHeader = "Usher-Parts"

// pollParameter matches what the script appends to make the address of each request unique.
var pollParameter = regexp.MustCompile(`(^|&)poll=[^&]*$`)

// liveWait is less than connections may be silent.
const liveWait = 25 * time.Second

// A page asks the API for what it shows.
type page func(*visit) (*sheet, error)

func (c *console) servePage(p page) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if has := r.Header.Get(partsHeader); has != "" {
			r = r.Clone(r.Context())
			r.URL.RawQuery = pollParameter.ReplaceAllString(r.URL.RawQuery, "")
			c.serveNews(w, r, p, strings.Fields(has))
			return
		}
		v, err := c.enter(w, r)
		if err != nil {
			v.fail(w, err)
			return
		}
		followed := r.URL.Query()
		followed.Del("done") // as the script does
		c.open.noteLoad(v.audienceOf(followed))
		s, err := p(v)
		if err != nil {
			v.fail(w, err)
			return
		}
		v.Live = !s.Still && s.Code == 0
		v.show(w, s)
	}
}

// serveNews answers when a part of the page is not what the browser has. An error has no page: the script asks again, or for
// the whole page if nobody is signed in any more.
func (c *console) serveNews(w http.ResponseWriter, r *http.Request, p page, has []string) {
	v := c.begin(w, r)
	v.calls.cookies = nil
	over, cancel := context.WithTimeout(r.Context(), liveWait)
	defer cancel()
	f, err := v.follow(over, p, has)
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

// follow waits until a browser does not have all parts of a page, or until over ends, and returns those that it lacks.
func (v *visit) follow(over context.Context, p page, has []string) (*frame, error) {
	if err := v.recognize(); err != nil {
		return nil, err
	}
	audience := v.audience()
	o := v.console.open.join(audience)
	defer v.console.open.leave(o)
	last, loaded := o.latest(), o.lastLoad()
	old := last != nil && last.Cluster.Revision < v.Me.Revision // the browser may have seen what changed since, such as by its own doing
	for ; ; old = false {
		if last != nil && (!old && !last.began.Before(loaded) || over.Err() != nil) {
			if f := last.without(has); len(f.Made) > 0 || over.Err() != nil {
				return f, nil
			}
		}
		var err error
		if last, err = o.next(over, v, p, last); err == nil {
			err = v.recognize() // somebody else may have looked, and this browser be signed out
		}
		switch {
		case err != nil:
			return nil, err
		case v.audience() != audience:
			return nil, &api.Problem{Status: http.StatusGone}
		}
	}
}
