package qlik

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

func hookNodes() []*fsm.Node {
	return []*fsm.Node{
		{ID: "1", Name: "n1", Addr: "10.0.0.1:14747"}, {ID: "2", Name: "n2.corp.example", Addr: "[fd00::2]:14747"},
		{ID: "3", Name: "twin.east"}, {ID: "4", Name: "twin.west"}, {ID: "5", Name: "10"},
	}
}

func TestEngineURIMatchesNodeByNameOrAddress(t *testing.T) {
	for uri, want := range map[string]peer.ID{
		"wss://N1.Corp.Example.:4747/": "1", "n1:4747": "1", "https://10.0.0.1": "1", "n2": "2", "wss://[fd00::2]:4747": "2",
		"twin.west": "4", "twin": "", "n10": "", "n2.other.example": "", "10.0.0.9": "", "": "", "%": "",
	} {
		if got := nodeOf(uri, hookNodes()); got != want {
			t.Errorf("nodeOf(%q) = %q, want %q", uri, got, want)
		}
	}
}

func askHook(t *testing.T, base, body string) (w *httptest.ResponseRecorder, asked Query) {
	w = httptest.NewRecorder()
	r := httptest.NewRequestWithContext(t.Context(), http.MethodPost, base+"/loadbalancing/prioritize", strings.NewReader(body))
	r.Header.Set("X-Qlik-User", "UserDirectory=CORP; UserId=j%C3%B6rg")
	Hook{Nodes: hookNodes, Rank: func(_ context.Context, q Query) (Ranking, error) {
		if asked = q; q.Application == "typo" {
			return Ranking{}, errors.New("no such application")
		}
		return Ranking{Open: []peer.ID{"2", "1", "2"}, Closed: []peer.ID{"3"}, RuledOut: []peer.ID{"4"}}, nil
	}}.ServeHTTP(w, r)
	return w, asked
}

func TestLoadBalancingHookRanksOfferedEngines(t *testing.T) {
	const all = `{"AppName":"A","QlikSenseEngines":["twin.west","twin.east","y","n1","x","n2"]}`
	for _, c := range [][3]string{
		{"/sense/", all, `200 {"AppName":"A","QlikSenseEngines":["n2","n1","y","x","twin.east"]}…{sense A CORP\jörg`},
		{"/typo", all, "200 " + all},
		{"", `{"AppName":null,"QlikSenseEngines":["twin.west"]}`, `200 {"AppName":null,"QlikSenseEngines":[]}…{default  CORP`},
		{"", `{"AppName":"__hub","QlikSenseEngines":["n1"]}`, `200 {"AppName":"__hub"…{default  CORP`},
		{"", `{"Engines":["n1"]}`, "400 "},
		{"", all[:40], "400 "},
		{"", strings.Repeat(" ", maxHookBody) + all, "400 "},
	} {
		w, asked := askHook(t, c[0], c[1])
		mentions(t, fmt.Sprintln(w.Code, w.Body, asked), c[2])
	}
}

func FuzzHook(f *testing.F) {
	f.Add(`{"AppName":"A","QlikSenseEngines":["wss://n1:4747","n2","n2",""]}`)
	f.Fuzz(func(t *testing.T, body string) {
		var in, out priorities
		if w, _ := askHook(t, "", body); w.Code == http.StatusOK && json.Unmarshal([]byte(body), &in) == nil {
			testkit.OK(t, json.Unmarshal(w.Body.Bytes(), &out))
		}
		if slices.ContainsFunc(out.Engines, func(e string) bool { return !slices.Contains(in.Engines, e) }) {
			t.Errorf("the hook returned the engines %q, want only some of %q", out.Engines, in.Engines)
		}
	})
}
