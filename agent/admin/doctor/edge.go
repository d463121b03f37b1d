package doctor

import (
	"errors"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/wire/edge"
)

// Edge describes the door's connection to an edge.
type Edge struct {
	Address             string
	Tagged, TLS, Secret bool // the node has the tag edge, its door has TLS, and edge.secret is set
	Err                 error
}

func edges(f Facts) (out []api.Line) {
	for _, e := range f.Edges {
		l := ok("edge "+e.Address, "connected")
		fail := func(seen, next string) { l = ok(l.Check, "%s", seen).As(api.VerdictFailed, next) }
		switch {
		case !e.Tagged:
			l = skipped(l.Check, "this node does not have the tag edge")
		case !e.TLS:
			fail("this node's door has no TLS", "set door.tls in the node's configuration, and restart the agent")
		case !e.Secret:
			fail("edge.secret is not set", "usher setting set edge.secret --file FILE")
			l = l.With(api.Action{Command: "setting set", Name: "edge.secret"})
		case errors.Is(e.Err, edge.ErrWrongSecret):
			fail(oneLine(e.Err), "give edge.secret and the edge's --secret-file the same content, and restart the edge")
		case e.Err != nil:
			fail(oneLine(e.Err), "check that usher edge is running, that this is its --inside port, and that the firewall allows it")
		}
		out = append(out, l)
	}
	return out
}
