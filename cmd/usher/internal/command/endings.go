package command

import (
	"github.com/ushercluster/usher/agent/api"
)

// announce warns that a change is about to end open pages. It implements api.ClientConfig.Announce.
func (p *Program) announce(text string) {
	if !p.announced {
		p.caution(api.Caution{Text: text})
	}
}

// AnnounceEnding warns that the command will end the open pages of some sessions. The API announces most changes itself, but only when
// it receives them, so a command that asks a question must call this first. If the sessions cannot be listed, the command goes on.
func (c *Call) AnnounceEnding(f api.SessionFilter, atMost bool) {
	l, _ := c.ListAll(WithFilter(c.API.Sessions, f))
	c.AnnounceEndingOf(l.Items, atMost)
}

// AnnounceEndingOf is like AnnounceEnding for sessions that the caller has fetched.
func (c *Call) AnnounceEndingOf(sessions []api.Session, atMost bool) {
	ends := api.Endings{AtMost: atMost}
	for _, s := range sessions {
		ends.Pages += s.OpenPages()
	}
	c.Announce(ends)
}

// Announce is like AnnounceEnding for pages that the API has counted.
func (c *Call) Announce(ends api.Endings) {
	if ends.Pages > 0 {
		c.announce(ends.String())
		c.announced = true
	}
}
