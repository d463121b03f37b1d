package door

import (
	"github.com/ushercluster/usher/agent/door/balancer"
	"github.com/ushercluster/usher/agent/placement"
)

// siteRules implements Rules with the site's current narrow function.
type siteRules struct{ *site }

func (r siteRules) Narrow(q balancer.FilterRequest, cs []placement.Candidate) ([]placement.Candidate, string) {
	r.mu.Lock()
	narrow := r.narrow
	r.mu.Unlock()
	if narrow == nil {
		return cs, ""
	}
	return narrow(q, cs)
}

func (r siteRules) Names(string) []string { return nil }

func (r siteRules) Refused(by string, _ balancer.FilterRequest) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.ruledOut = append(r.ruledOut, by)
}
