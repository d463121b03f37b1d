package api

// A Caution is a consequence of a change that its caller may not expect. The response to the change lists them in Meta.Cautions.
type Caution struct {
	// Kind is KindWarning, or else the code of the problem with which the change is refused unless the caller accepts this kind.
	Kind Code   `json:"kind,omitempty"`
	Text string `json:"text"`           // in English, or in German if Accept-Language prefers that
	Ask  string `json:"ask,omitempty"`  // AskPerson or AskAlways if it is a question, and "" if it is only a warning
	Next string `json:"next,omitempty"` // what to do about it, if that is more than to consent

	Action Action `json:"action,omitzero"` // the step that Text or Next suggests
}

// KindWarning is the kind of a caution that needs no consent.
const KindWarning Code = "warning"

// IsAdvisory reports whether a request without any header accepts the caution, and gets it with the response.
func (c Caution) IsAdvisory() bool { return c.Kind == KindWarning || c.Kind == CodeNeedsConsent }

// Values of Caution.Ask.
const (
	AskPerson = "person" // ask if someone is there to answer, and otherwise go on
	AskAlways = "always" // go on only with consent
)

// HeaderAsk makes the API refuse a change that has a question among its cautions, so that the caller can ask first. Any value will do. To
// consent, repeat the request without it.
const HeaderAsk = "X-Usher-Ask"

// CodeNeedsConsent (409) means that a request with HeaderAsk has raised a question; see Problem.Cautions. Nothing was changed.
const CodeNeedsConsent Code = "needs_consent"

// WithQuestions sends HeaderAsk.
func WithQuestions() Option { return func(q *query) { q.header.Set(HeaderAsk, "true") } }

// Preview makes a request change nothing, and respond only with its cautions. Routes that do not offer it refuse the request.
func Preview() Option { return func(q *query) { q.values.Set("preview", "") } }

// Options combines several options.
func Options(all ...Option) Option {
	return func(q *query) {
		for _, o := range all {
			o(q)
		}
	}
}
