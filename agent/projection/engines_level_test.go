package projection

import (
	"cmp"
	"strings"
	"testing"

	"github.com/ushercluster/usher/fsm"
)

// The state machine takes a library's URL at any level, so only the proposer keeps it from nodes that cannot serve it.
func TestAnyHostAndALibraryWaitForTheirFeatureLevel(t *testing.T) {
	v := fsm.New(fsm.Options{}).View()
	for _, a := range []*fsm.Application{
		{Name: "all", Hosts: []string{"*/docs/"}, Engines: []string{"all"}},
		{Name: "docs", Hosts: []string{"docs.example"}, EngineURLs: []string{"library:site"}},
	} {
		err := cmp.Or(ValidateEngineURLs(v, a), ValidateApplicationIn(v, a))
		if err == nil || !strings.Contains(err.Error(), "needs feature level 17") {
			t.Errorf("application %s: %v, want that it needs level 17", a.Name, err)
		}
	}
}
