package console

import (
	"regexp"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm/peer"
)

// withFailingEngines changes the API as if each healthy engine failed its users.
func (f fakeAPI) withFailingEngines() fakeAPI {
	fail := func(all []api.Engine) {
		for i := range all {
			all[i].Failing = all[i].Health == peer.Healthy
		}
	}

	for request, response := range f {
		switch v := response.(type) {
		case api.Status:
			v.Counts.EnginesFailing = v.Counts.EnginesHealthy
			f[request] = v
		case api.Node:
			fail(v.Engines)
		case api.List[api.Engine]:
			fail(v.Items)
		case api.List[api.Node]:
			for _, n := range v.Items {
				fail(n.Engines)
			}
		case api.List[api.ApplicationStatus]:
			for i, a := range v.Items {
				v.Items[i].Healthy, v.Items[i].Failing = 0, a.Healthy+a.Failing
			}
		}
	}
	return f
}

func TestNoPageCallsAFailingEngineOrItsApplicationHealthy(t *testing.T) {
	testtier.Cluster(t, "renders every page")
	claim := regexp.MustCompile(`, healthy\b|\b[1-9]\d* of \d+ (engines are )?healthy|(All \d+ engines are|The engine is) healthy|>available<`)

	browser, marked := newPageClient(), 0
	for _, v := range views {
		text := browser.visit(t, asDescribed(t, v.api().withFailingEngines()), v.method, v.address, v.form).Body.String()
		if found := claim.FindString(text); found != "" {
			t.Errorf("the page %s says %q although all engines fail", v.name, found)
		}
		if strings.Contains(text, " failing<") {
			marked++
		}
	}
	if marked < 5 {
		t.Errorf("%d pages mark the failing engines, want at least those of the home, the nodes and the applications", marked)
	}
}
