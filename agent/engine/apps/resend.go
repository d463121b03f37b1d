package apps

import (
	"context"
	"errors"
	"net/http"
	"net/url"
	"time"
)

// http.Transport repeats a GET for as long as its reused connections break, however late. A request that kills a worker would kill each of its
// successors. So it is sent again only once, and only if the process may just have closed an idle connection (ADR 0137).

var errDropped = errors.New("the process closed the connection without a response")

// deliveries is what the transport has done with one request.
type deliveries struct {
	count int
	last  time.Time
}

type deliveriesKey struct{}

// withDeliveries returns a copy of req to which allowDelivery applies.
func withDeliveries(req *http.Request) *http.Request {
	return req.WithContext(context.WithValue(req.Context(), deliveriesKey{}, new(deliveries)))
}

// allowDelivery is an http.Transport.Proxy, which is the only hook that runs before each attempt and can refuse it.
func allowDelivery(req *http.Request) (noProxy *url.URL, err error) {
	d, isLimited := req.Context().Value(deliveriesKey{}).(*deliveries)
	if !isLimited {
		return noProxy, nil
	}

	if d.count > 1 || d.count == 1 && time.Since(d.last) >= time.Second {
		err = errDropped
	}
	d.count++
	d.last = time.Now()
	return noProxy, err
}
