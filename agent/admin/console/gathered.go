package console

import (
	"time"

	"github.com/ushercluster/usher/agent/api"
)

// gathered describes the completeness and age of a list that is collected from all nodes. The zero value displays nothing.
type gathered struct {
	Pending bool   // collection is still in progress, so an empty list is inconclusive
	Missing string // message that lists the nodes that did not respond in time
	Summary string // message that collection is in progress, or when it happened; empty for fresh data
}

func gatheredOf[T any](v *request, l api.List[T]) gathered {
	if l.Gathering {
		return gathered{Pending: true, Summary: v.T("Collecting data from the nodes.")}
	}
	var out gathered
	if len(l.Missing) > 0 {
		out.Missing = v.T("These nodes did not respond:") + " " + v.Some(names(l.Missing))
	}
	if age := l.Age.D(); age > time.Second {
		out.Summary = v.T("Collected from all nodes at %s.", v.Second(v.Now.Add(-age)))
	}
	return out
}
