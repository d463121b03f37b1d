package console

import (
	"slices"

	"github.com/ushercluster/usher/agent/api"
)

// An offer is a list of known names that a text field suggests. The field still accepts patterns, and names that do not exist yet.
type offer string

const (
	offerEngines   offer = "engines"
	offerNodes     offer = "nodes"
	offerTags      offer = "tags"
	offerTasks     offer = "tasks"
	offerKeys      offer = "keys"      // documents, each with the prefix of its application
	offerDocuments offer = "documents" // documents as their engines name them
)

// Offered returns the sorted names of an offer. It ignores errors, because a form works without suggestions.
func (v *view) Offered(o offer) []string {
	var out []string
	page := api.Page(api.MaxPage, "")
	switch o {
	case offerEngines:
		all, _ := v.api.Engines(v.ctx(), page)
		for _, e := range all.Items {
			out = append(out, e.Name)
		}
	case offerNodes, offerTags:
		all, _ := v.api.Nodes(v.ctx(), page)
		for _, n := range all.Items {
			if o == offerTags {
				out = append(out, n.Tags...)
			} else {
				out = append(out, n.Name)
			}
		}
	case offerTasks:
		all, _ := v.api.Tasks(v.ctx(), page)
		for _, t := range all.Items {
			out = append(out, t.Name)
		}
	case offerKeys:
		all, _ := v.api.Documents(v.ctx(), page)
		for _, d := range all.Items {
			out = append(out, d.Key)
		}
	case offerDocuments:
		known, _ := v.knownApplications()
		for _, key := range v.Offered(offerKeys) {
			_, name := known.Split(key, "")
			out = append(out, name)
		}
	}
	slices.Sort(out)
	return slices.Compact(out)
}
