package api

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"slices"
)

// Consent lists the kinds of cautions that a caller accepts; see Caution.Kind. CodeFilesPending cannot be accepted. It stands for a caller
// who is waiting for the files, so that a node which fails meanwhile is not removed as dead.
type Consent []Code

// Has reports whether the caller accepts a kind.
func (c Consent) Has(kind Code) bool { return slices.Contains(c, kind) }

type consentKey struct{}

// WithConsent returns a context with which the API refuses each change that has a caution of another kind. The client sends the headers
// and parameters that say so. The exception is CodeEndsPages, which needs WithEndings or ClientConfig.Announce.
func WithConsent(ctx context.Context, accepted Consent) context.Context {
	return context.WithValue(ctx, consentKey{}, accepted)
}

func consentIn(ctx context.Context) (_ Consent, isGiven bool) {
	accepted, isGiven := ctx.Value(consentKey{}).(Consent)
	return accepted, isGiven
}

// addConsent adds the headers for the consent in a request's context, except those that an option has set.
func addConsent(r *http.Request) {
	accepted, isGiven := consentIn(r.Context())
	if !isGiven || r.Method == http.MethodGet {
		return
	}

	set := func(name, value string) { r.Header.Set(name, cmp.Or(r.Header.Get(name), value)) }
	if accepted.Has(CodeWidensAccess) {
		set(HeaderWiden, WidenAllow)
	} else {
		set(HeaderWiden, WidenNever)
	}

	if !accepted.Has(CodeNeedsConsent) {
		set(HeaderAsk, "true")
	}

	if accepted.Has(CodeFilesStranded) {
		set(HeaderFiles, FilesAbandon)
	} else if accepted.Has(CodeFilesPending) {
		set(HeaderFiles, FilesKeep)
	}
}

// engineConsent returns the option for those kinds in a context that only PutApplication takes.
func engineConsent(ctx context.Context) Option {
	accepted, _ := consentIn(ctx)
	isOther := func(kind Code) bool { return kind != CodeEngineUnreachable && kind != CodeExceedsLicense }
	return Accept(slices.DeleteFunc(slices.Clone(accepted), isOther)...)
}

// CautionsOf returns the cautions for which a change was refused, with their kinds, together with its warnings. It returns nil for any
// other error.
func CautionsOf(err error) []Caution {
	p, ok := errors.AsType[*Problem](err)
	if !ok || p.Cautions == nil {
		return nil
	}
	return *p.Cautions
}
