package safeguard

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/base64"
	"math/big"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/admin/internal/statetest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/locale"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/engine/apps"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// expectCaution checks that there is one caution with a text, or none if want is empty.
func expectCaution(t *testing.T, name string, got []api.Caution, want string) {
	t.Helper()
	if want == "" && len(got) > 0 || want != "" && (len(got) != 1 || !strings.Contains(got[0].Text, want)) {
		t.Errorf("%s: the cautions are %v, want %q", name, got, want)
	}
}

func TestOnlyProgramsThatAffectPeoplesChangesGetANote(t *testing.T) {
	libraries := []*fsm.Library{{Name: "output"}, {Name: "share"}}
	expectCaution(t, "without a writable library", effectOnPeople(locale.Locale{}, "load", nil, libraries), "")

	libraries[1].Mode = fsm.ModeFolder
	for writes, want := range map[string]string{
		"": "shares one node", "output/* share/a": "nothing is taken back", "output/*": "", "direct": "", "none": "",
	} {
		expectCaution(t, "--writes "+writes, effectOnPeople(locale.Locale{}, "load", strings.Fields(writes), libraries), want)
	}
}

func TestDrainNamesTheApplicationsThatLoseTheirLastEngine(t *testing.T) {
	engine := func(name string) api.Engine { return api.Engine{Name: name, Application: name, Health: peer.Healthy} }
	shared := engine("crm")
	shared.Shared = true
	cluster := func(change func(second *api.Node)) []api.Node {
		nodes := []api.Node{
			{ID: "n1", Engines: []api.Engine{engine("wiki"), shared}, Forwards: []string{"crm"}},
			{ID: "n2", Engines: []api.Engine{engine("wiki"), engine("pay")}, Forwards: []string{"crm"}},
		}
		for i := range nodes {
			nodes[i].State, nodes[i].Status = peer.StateActive, peer.StatusAlive
		}
		change(&nodes[1])
		return nodes
	}
	same := func(*api.Node) {}

	for name, tt := range map[string]struct {
		change       func(second *api.Node)
		node         peer.ID
		engine, want string
	}{
		"every application has another engine": {same, "n1", "", ""},
		"one application is only there":        {same, "n2", "", "active: pay"},
		"another engine of that node":          {same, "n2", "wiki", ""},
		"the only engine":                      {same, "n2", "pay", "active: pay"},
		"a shared engine has no other route":   {func(n *api.Node) { n.Forwards = nil }, "n1", "", "active: crm"},
		"a shared engine itself":               {same, "n2", "crm", "active: crm"},
		"the other node has failed":            {func(n *api.Node) { n.Status = peer.StatusFailed }, "n1", "", "active: crm, wiki"},
		"the other engine is unhealthy":        {func(n *api.Node) { n.Engines[0].Health = peer.Unhealthy }, "n1", "", "active: wiki"},
		"the other engine is draining":         {func(n *api.Node) { n.Engines[0].State = peer.StateDraining }, "n1", "", "active: wiki"},
		"the node is draining already":         {func(n *api.Node) { n.State = peer.StateDraining }, "n2", "", ""},
	} {
		expectCaution(t, name, LastEngines(locale.Locale{}, cluster(tt.change), tt.node, tt.engine, false), tt.want)
	}

	expectCaution(t, "with a scope", LastEngines(locale.Locale{}, cluster(same), "n2", "", true), "an application loses")
}

func TestFirstWorkingUploadOfAnAppAsksNothing(t *testing.T) {
	earlier, next := []api.Deployment{{By: "token:ci"}}, apps.Identity{Kind: "static", File: "index.html"}
	if got := ReplacedApp(locale.Locale{}, "site", earlier, "token:ci", apps.Identity{}, next); got != nil {
		t.Errorf("the cautions are %v, want none", got)
	}
}

func TestOnlyAnotherAuthorsDifferentProjectStopsAScript(t *testing.T) {
	sales := apps.Identity{Title: "Sales", Kind: "streamlit", File: "app.py"}
	retitled := apps.Identity{Title: "Salaries", Kind: "streamlit", File: "app.py"}
	rewritten := apps.Identity{Title: "Sales", Kind: "shiny", File: "app.R"}

	for name, tt := range map[string]struct {
		by   []string // the latest first
		next apps.Identity
		want string
	}{
		"another author and title":     {[]string{"token:other"}, retitled, api.AskAlways},
		"another author and kind":      {[]string{"token:other", "local:root"}, rewritten, api.AskAlways},
		"a pipeline changes its title": {[]string{"token:ci"}, retitled, api.AskPerson},
		"a pipeline changes its kind":  {[]string{"token:ci"}, rewritten, api.AskPerson},
		"a pipeline has a new token":   {[]string{"token:other"}, sales, api.AskPerson},
		"a pipeline was rolled back":   {[]string{"local:root", "token:ci"}, retitled, api.AskPerson},
		"the last author is unknown":   {[]string{""}, retitled, api.AskPerson},
	} {
		var earlier []api.Deployment
		for _, by := range tt.by {
			earlier = append(earlier, api.Deployment{By: by})
		}

		got := ReplacedApp(locale.Locale{}, "dashboard", earlier, "token:ci", sales, tt.next)
		if len(got) != 1 || got[0].Ask != tt.want {
			t.Errorf("%s: the cautions are %v, want one that asks %q", name, got, tt.want)
		}
	}
}

func TestWhatOldNodesCannotReadWaitsForTheirUpgrade(t *testing.T) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	testkit.OK(t, err)
	template := &x509.Certificate{SerialNumber: big.NewInt(0x71234567)}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	testkit.OK(t, err)

	// Go creates no certificate with a negative serial number.
	negative := bytes.Replace(der, []byte{0x71, 0x23, 0x45, 0x67}, []byte{0xf1, 0x23, 0x45, 0x67}, 1)
	trust := func(der []byte) fsm.Command {
		return &fsm.SetSetting{Key: string(fsm.EngineCertificateAuthorities), Value: base64.StdEncoding.EncodeToString(der)}
	}
	serve := func(url string) fsm.Command {
		return &fsm.PutApplication{Application: fsm.Application{Name: "site", Hosts: []string{"site.example"}, EngineURLs: []string{url}}}
	}

	for _, level := range []uint32{17, 18} {
		state, node := statetest.New(), statetest.Node(statetest.N1, "alpha", peer.ClassServer)
		node.FeatureLevel = level
		state.Must(t, &fsm.InitCluster{UUID: "7e8d4b9c-5a53-4b1f-9a55-1f2b6a0f3c11", Name: "test", Root: []byte("ca"), Node: node})

		for cmd, isNew := range map[fsm.Command]bool{
			trust(der): false, trust(negative): true, serve("library:site/www"): false, serve("library:site/.well-known"): true,
		} {
			after, err := Try(state.FSM.View(), cmd)
			testkit.OK(t, err)

			refusal := Trial{Before: state.FSM.View(), After: after}.unreadableByOldNodes()
			if want := isNew && level == 17; (refusal != nil) != want {
				t.Errorf("at level %d, %.60v gives %v, want a refusal: %t", level, cmd, refusal, want)
			}
		}
	}
}
