package rest

import (
	"net/http"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
)

// announce returns a problem if the caller wants to know first that commands end open pages; see api.HeaderAnnounce. Only a request's
// first change is checked, because the problem promises that nothing was changed.
func (c *Call) announce(commands ...fsm.Command) error {
	isFirst := !c.announced
	c.announced = true
	if !isFirst {
		return nil
	}
	ends := c.Endings(commands...)
	if ends.Pages == 0 {
		return nil
	}
	return NewProblem(http.StatusConflict, api.CodeEndsPages, ends.String(),
		"nothing was changed; if you want this, repeat the request without the header "+api.HeaderAnnounce)
}

// Endings predicts the open pages that commands would end. That takes a query of all nodes, so the result is empty unless the request has
// api.HeaderAnnounce.
func (c *Call) Endings(commands ...fsm.Command) api.Endings {
	isAsked := c.Request.Header.Get(api.HeaderAnnounce) != ""
	if !isAsked || len(commands) == 0 || c.s.cfg.Endings == nil {
		return api.Endings{}
	}
	defer c.RestartTimeout() // Nodes that do not respond must not use up the time for the change.
	return c.s.cfg.Endings(c, c.s.cfg.Backend.View(), commands)
}
