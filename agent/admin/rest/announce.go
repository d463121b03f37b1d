package rest

import (
	"errors"
	"net/http"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/admin/safeguard"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/locale"
	"github.com/ushercluster/usher/fsm"
)

// maxCautions limits the cautions in a problem, because clients limit the size of an error response.
const maxCautions = 20

// errPreviewed ends a handler before its first change, if the request has ?preview.
var errPreviewed = errors.New("the request is only a preview")

// WithPreview adds the parameter ?preview. The handler must change nothing before it proposes its command.
func WithPreview(r *Route) {
	WithQuery("preview", "change nothing, and respond only with the cautions")(r)
}

// isPreview takes an invalid value for true, so that a mistyped preview changes nothing.
func (c *Call) isPreview() bool {
	isPreview, err := c.BoolParam("preview")
	return isPreview || err != nil
}

// Caution adds consequences of the request's change to the response. A handler must call it before it proposes the change, so that a
// caller with api.HeaderAsk is asked in time.
func (c *Call) Caution(all ...api.Caution) { c.cautions = append(c.cautions, all...) }

// Cautions returns the value of api.Meta.Cautions for the response.
func (c *Call) Cautions() *[]api.Caution {
	if len(c.cautions) == 0 {
		return nil
	}
	return &c.cautions
}

// AskFirst returns the problem that asks the caller's questions, if there are any. It is for handlers that act before they propose.
func (c *Call) AskFirst() error { return c.announce() }

// Asks reports whether the caller has opted in to questions.
func (c *Call) Asks() bool { return c.Request.Header.Get(api.HeaderAsk) != "" }

// Locale returns the language of the request's cautions.
func (c *Call) Locale() locale.Locale { return locale.InLanguageOf(c.Request, c.Now()) }

// Trial returns the comparison of a stored state with a preview or a draft of it.
func (c *Call) Trial(before, after fsm.View) safeguard.Trial {
	return safeguard.Trial{Locale: c.Locale(), Before: before, After: after, Entries: before.Catalogue, TLSPort: c.s.cfg.TLSPort}
}

// announce returns an error if the caller wants to know first what commands would do: see api.HeaderAsk, api.HeaderAnnounce and
// api.Preview. Only a request's first change is checked, because the error promises that nothing was changed.
func (c *Call) announce(commands ...fsm.Command) error {
	isFirst := !c.announced
	c.announced = true
	if !isFirst {
		return nil
	}

	var questions []string
	for _, caution := range c.cautions {
		if caution.Ask != "" {
			questions = append(questions, caution.Text)
		}
	}

	switch {
	case c.isPreview():
		return errPreviewed
	case c.Asks() && len(questions) > 0:
		return c.withCautions(NewProblem(http.StatusConflict, api.CodeNeedsConsent, strings.Join(questions[:min(len(questions), maxCautions)], "; "),
			"nothing was changed; if you want this, repeat the request without the header "+api.HeaderAsk), commands...)
	}

	ends := c.Endings(commands...)
	if ends.Pages == 0 {
		return nil
	}
	return NewProblem(http.StatusConflict, api.CodeEndsPages, ends.String(),
		"nothing was changed; if you want this, repeat the request without the header "+api.HeaderAnnounce)
}

// withCautions adds the cautions and the endings of commands to a problem that asks for consent, so that one question covers everything.
func (c *Call) withCautions(p *api.Problem, commands ...fsm.Command) *api.Problem {
	all := slices.Clone(c.cautions[:min(len(c.cautions), maxCautions)])
	if ends := c.Endings(commands...); ends.Pages > 0 {
		all = append(all, api.Caution{Text: ends.String()})
	}

	if len(all) > 0 {
		p.Cautions = &all
	}
	return p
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
