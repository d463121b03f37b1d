package console

import (
	"cmp"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/fsm"
)

// AudienceText says who can open something. It returns "" for nil.
func (v *request) AudienceText(a *api.Audience) string {
	if a == nil {
		return ""
	}
	text := excerpt.List(a.To, 10, ", ")
	text = cmp.Or(map[string]string{"": v.T("no one"), fsm.ToAnyone: v.T("anyone"), fsm.ToSignedIn: v.T("every account")}[text], text)
	for _, list := range a.Also {
		text = v.T("%s, if also %s", text, excerpt.List(list, 10, " / "))
	}
	if a.Varies {
		text = v.T("%s (varies by document or path)", text)
	}
	if a.Limited && len(a.To) > 0 {
		text = v.T("%s, unless a rule or setting refuses them", text)
	}
	return text
}

func (v *request) knownApplications() (grant.Applications, error) {
	all, err := v.api.ApplicationAccess(v.ctx())
	return grant.ApplicationsIn(all.Items), err
}

// applicationField returns the field that selects an application. It preselects the one in the query, or else the default one. If that
// is unused, it preselects the only other application, or none.
func (v *request) applicationField(known grant.Applications) field {
	f := choice("application", v.T("Application"), v.T("Choose an application"), append([]string{fsm.DefaultApplication}, known.Named...))
	switch {
	case !known.DefaultUnused:
		f.Value = fsm.DefaultApplication
	case len(known.Named) == 1:
		f.Value = known.Named[0]
	}
	if f.Value = cmp.Or(v.Query("application"), f.Value); f.Value != "" {
		f.Options = f.Options[1:]
	}
	return f
}

// afterDocumentChange leads back from a change for a document key or pattern. If that belongs to an unused default application, it says
// so first.
func (v *request) afterDocumentChange(key, back string) *pageModel {
	known, _ := v.knownApplications() // The change has been made, so an error only costs the warning.
	keys := known.KeysInstead(key)
	if len(keys) == 0 {
		return redirectTo(back)
	}
	return v.warned(v.T("The change has no effect"), back,
		v.T("The name %s refers to the application default, which has no engine. Write it as %s", key, excerpt.List(keys, 5, " / ")))
}
