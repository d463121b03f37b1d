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

// deliveriesKey is the context key for the times at which the transport has sent a request.
type deliveriesKey struct{}

// withDeliveries returns a copy of req to which allowDelivery applies.
func withDeliveries(req *http.Request) *http.Request {
	return req.WithContext(context.WithValue(req.Context(), deliveriesKey{}, new([]time.Time)))
}

// allowDelivery is an http.Transport.Proxy, which is the only hook that runs before each attempt and can refuse it.
func allowDelivery(req *http.Request) (noProxy *url.URL, err error) {
	sent, isLimited := req.Context().Value(deliveriesKey{}).(*[]time.Time)
	if !isLimited {
		return noProxy, nil
	}

	*sent = append(*sent, time.Now())
	if n := len(*sent); n > 2 || n == 2 && time.Since((*sent)[0]) >= time.Second {
		err = errDropped
	}
	return noProxy, err
}
