package console

import (
	"time"

	"github.com/ushercluster/usher/agent/api"
)

// gathered says how whole and how old a list is of which each node has a part. The zero value says nothing.
type gathered struct {
	Asking  bool   // not all nodes have had their time, so that a list without rows means nothing
	Missing string // names those that did not answer in it
	Said    string // that they are being asked, or when they were, unless that was just now
}

func gatheredOf[T any](v *visit, l api.List[T]) gathered {
	if l.Gathering {
		return gathered{Asking: true, Said: v.T("Collecting data from the nodes.")}
	}
	var out gathered
	if len(l.Missing) > 0 {
		out.Missing = v.T("These nodes did not respond:") + " " + v.Some(names(l.Missing))
	}
	if age := l.Age.D(); age > time.Second {
		out.Said = v.T("Collected from all nodes at %s.", v.Second(v.Now.Add(-age)))
	}
	return out
}
