package console

import (
	"cmp"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/fsm"
)

// AudienceText says who can open something. It returns "" for nil.
func (v *view) AudienceText(a *api.Audience) string {
	if a == nil {
		return ""
	}
	if len(a.To) == 0 && a.Varies {
		return v.T("only its granted documents or paths")
	}

	// The entries are not translated, because users type them into forms.
	text := cmp.Or(excerpt.List(a.To, 10, ", "), v.T("no one"))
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

// changesText describes whom a change of a grant admits and refuses, with a sentence for each.
func (v *request) changesText(changes []api.AccessChange) (out []string) {
	who := func(entries []string, also string) string {
		if also != "" {
			return v.T("%s, if also %s", strings.Join(entries, ", "), also)
		}
		return strings.Join(entries, ", ")
	}

	for _, c := range changes {
		place := cmp.Or(c.Path, c.Document, v.T("every address that names no document and no granted path"))
		if place == "*" {
			place = v.T("the whole application")
		} else if c.Path != "" && c.Document != "" && c.Document != "*" {
			place = v.T("%s in %s", c.Path, c.Document)
		}

		if c.ReservedBy != "" {
			out = append(out, v.T("This opens %s, which the grant %s had reserved, to: %s.", place, c.ReservedBy, who(c.Admits, c.Also)))
		} else if len(c.Admits) > 0 {
			out = append(out, v.T("This opens %s to: %s.", place, who(c.Admits, c.Also)))
		}
		if grant.NamesAllUsers(c.Refuses) {
			out = append(out, v.T("Only users with a grant can then open %s, which is open to: %s.", place, who(c.Refuses, c.Also)))
		} else if len(c.Refuses) > 0 {
			out = append(out, v.T("This closes %s, unless another grant applies, to: %s.", place, who(c.Refuses, c.Also)))
		}
	}
	return out
}

func (v *view) knownApplications() (grant.Applications, error) {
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
