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
	if !isFirst || len(commands) == 0 || c.s.cfg.Endings == nil || c.Request.Header.Get(api.HeaderAnnounce) == "" {
		return nil
	}
	ends := c.s.cfg.Endings(c, c.s.cfg.Backend.View(), commands)
	if ends.Pages == 0 {
		c.RestartTimeout() // Nodes that do not respond must not use up the time for the change.
		return nil
	}
	return NewProblem(http.StatusConflict, api.CodeEndsPages, ends.String(),
		"nothing was changed; if you want this, repeat the request without the header "+api.HeaderAnnounce)
}
