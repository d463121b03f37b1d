package rest

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/agent/base/locale"
	"github.com/ushercluster/usher/fsm"
)

// A request collects cautions, each of which has a kind. It is refused before its first change unless the caller accepts all their kinds.

// These kinds are milder cases of api.CodeWidensAccess and api.CodeFilesStranded, which a request without a header accepts.
const (
	namedWidening   api.Code = "named_widening"
	FilesOfDownNode api.Code = "files_of_down_node"
)

// ParamAccept is the query parameter that lists accepted kinds by name.
const ParamAccept = "accept"

// readConsent turns the documented headers and parameters into the kinds that the caller accepts.
func (c *Call) readConsent() error {
	header := c.Request.Header.Get
	accept := func(kinds ...api.Code) { c.consent = append(c.consent, kinds...) }
	accept(api.KindWarning)
	if header(api.HeaderAsk) == "" {
		accept(api.CodeNeedsConsent)
	}
	if header(api.HeaderAnnounce) == "" {
		accept(api.CodeEndsPages)
	}

	switch header(api.HeaderWiden) {
	case api.WidenAllow:
		accept(api.CodeWidensAccess)
	case "":
		if c.Route.Kind != fsm.KindCommitTransaction { // In a cluster file, even a named cause is easy to overlook.
			accept(namedWidening)
		}
	case api.WidenNever:
	default:
		return Malformed(api.HeaderWiden+" is malformed", "use "+api.WidenAllow+" or "+api.WidenNever)
	}

	switch header(api.HeaderFiles) {
	case api.FilesAbandon:
		accept(api.CodeFilesStranded, api.CodeFilesPending, FilesOfDownNode)
	case "":
		accept(FilesOfDownNode)
	case api.FilesKeep:
	default:
		return Malformed(api.HeaderFiles+" is malformed", "use "+api.FilesAbandon+" or "+api.FilesKeep)
	}

	for name := range strings.FieldsFuncSeq(c.Param(ParamAccept), func(r rune) bool { return r == ',' }) {
		if kind := api.Code(name); kind != api.CodeEngineUnreachable && kind != api.CodeExceedsLicense {
			return Malformed(fmt.Sprintf("accept=%s is unknown", excerpt.Of(name, 64)), "use engine_unreachable or exceeds_license")
		}
		accept(api.Code(name))
	}

	discards, err := c.BoolParam(api.ParamDiscardOutput)
	if discards {
		accept(api.CodeDiscardsOutput)
	}
	return err
}

// Accepts reports whether the caller accepts the cautions of a kind.
func (c *Call) Accepts(kind api.Code) bool { return c.consent.Has(kind) }

// Offers reports whether the request's route has a query parameter.
func (c *Call) Offers(name string) bool {
	return slices.ContainsFunc(c.Route.query, func(p parameter) bool { return p.name == name })
}

// Caution adds consequences of the request's change. A handler must call it before it proposes the change, so that the caller is asked in
// time. What follows from the configuration alone belongs in safeguard.Trial instead.
func (c *Call) Caution(all ...api.Caution) { c.verdict.Add(all...) }

// Cautions returns the value of api.Meta.Cautions for the response. It omits the kinds that a caller has to accept explicitly.
func (c *Call) Cautions() *[]api.Caution {
	all := slices.DeleteFunc(slices.Clone(c.verdict.Cautions), func(x api.Caution) bool { return !x.IsAdvisory() })
	if len(all) == 0 {
		return nil
	}
	return &all
}

// Locale returns the language of the request's cautions.
func (c *Call) Locale() locale.Locale { return locale.InLanguageOf(c.Request, c.Now()) }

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

// RequireConsent returns the problem that lists all cautions, unless the caller accepts them. Propose calls it, so only a handler that acts
// before it proposes has to.
func (c *Call) RequireConsent(commands ...fsm.Command) error {
	if c.isPreview() {
		return errPreviewed
	}

	widens := c.openWidenings()
	var all []api.Caution
	for _, w := range widens {
		all = append(all, w.Caution())
	}
	all = append(all, c.verdict.Cautions...)
	if ends := c.Endings(commands...); ends.Pages > 0 {
		all = append(all, api.Caution{Kind: api.CodeEndsPages, Text: ends.String(), Next: repeatWithout(api.HeaderAnnounce)})
	}

	p := refusalFor(all, c.consent)
	if p == nil {
		c.hasConsent = true
		return nil
	}
	if p.Code == api.CodeWidensAccess {
		p.Widens = &widens
	}
	return p
}

// maxCautions limits the cautions of each kind in a problem, because clients limit the size of an error response.
const maxCautions = 20

// openWidenings returns the ways in which the change widens access, side effects first, or nil if the caller accepts them.
func (c *Call) openWidenings() []api.Widening {
	var sideEffects, purposes []api.Widening
	for _, w := range c.verdict.Widenings {
		if w.Named {
			purposes = append(purposes, w)
		} else {
			sideEffects = append(sideEffects, w)
		}
	}

	if c.Accepts(api.CodeWidensAccess) || c.Accepts(namedWidening) && len(sideEffects) == 0 {
		return nil
	}
	all := slices.Concat(sideEffects, purposes)
	return all[:min(len(all), maxCautions)]
}

// refusingKinds lists the kinds in the order in which they give a refusal its code. Waiting for files is pointless while one of the kinds
// before them prevents the change.
var refusingKinds = []api.Code{
	api.CodeEngineUnreachable, api.CodeExceedsLicense, api.CodeWidensAccess, api.CodeFilesStranded, api.CodeFilesPending,
	api.CodeDetachesData, api.CodeNeedsConsent, api.CodeEndsPages, api.CodeDiscardsOutput,
}

// refusalFor returns the problem for the first kind that is not accepted, or nil. It lists the cautions of all such kinds, and the warnings.
func refusalFor(all []api.Caution, accepted api.Consent) *api.Problem {
	ofKind := func(kind api.Code) []api.Caution {
		return slices.DeleteFunc(slices.Clone(all), func(c api.Caution) bool { return c.Kind != kind })
	}
	first := slices.IndexFunc(refusingKinds, func(kind api.Code) bool { return !accepted.Has(kind) && len(ofKind(kind)) > 0 })
	if first < 0 {
		return nil
	}

	var listed []api.Caution
	counts := map[api.Caution]int{} // Lockouts are counted apart, so that no number of other questions hides one.
	for _, c := range all {
		class := api.Caution{Kind: c.Kind, Ask: c.Ask}
		counts[class]++
		if counts[class] <= maxCautions && (c.IsAdvisory() || !accepted.Has(c.Kind)) {
			listed = append(listed, c)
		}
	}

	p := problemFor(ofKind(refusingKinds[first]))
	p.Cautions = &listed
	return p
}

// problemFor describes cautions that have the same kind.
func problemFor(all []api.Caution) *api.Problem {
	var texts []string
	for _, c := range all[:min(len(all), maxCautions)] {
		texts = append(texts, c.Text)
	}

	p := NewProblem(http.StatusConflict, all[0].Kind, strings.Join(texts, "; "), cmp.Or(all[0].Next, repeatWithout(api.HeaderAsk)))
	if all[0].Next != "" && all[0].Action != (api.Action{}) {
		p.Actions = &[]api.Action{all[0].Action}
	}

	switch p.Code {
	case api.CodeWidensAccess:
		p.Detail = "this change widens access: " + p.Detail
		p.Next = "nothing was changed; if you want this, repeat the request with the header " + api.HeaderWiden + ": " + api.WidenAllow
	case api.CodeFilesPending:
		p.RetryAfter = 1
	}
	return p
}

func repeatWithout(header string) string {
	return "nothing was changed; if you want this, repeat the request without the header " + header
}

// Endings predicts the open pages that commands would end. That takes a query of all nodes, so the result is empty if the caller accepts
// that anyway.
func (c *Call) Endings(commands ...fsm.Command) api.Endings {
	if c.Accepts(api.CodeEndsPages) || len(commands) == 0 || c.s.cfg.Endings == nil {
		return api.Endings{}
	}
	defer c.RestartTimeout() // Nodes that do not respond must not use up the time for the change.
	return c.s.cfg.Endings(c, c.s.cfg.Backend.View(), commands)
}
