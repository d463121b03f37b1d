package main

import (
	"net/http"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/admin/doctor"
	"github.com/ushercluster/usher/agent/api"
)

func TestJoinTokenOnAnInstalledMachine(t *testing.T) {
	f, server := newFixture(t), newFakeAPI(t)
	f.vars["USHER_ADDRESS"] = server.URL
	f.installed(t, "")
	f.host.examiner = &fakeExaminer{unit: &doctor.Unit{Load: "loaded"}}
	server.on("POST /v1/join-tokens", api.NewJoinToken{Token: "ushj_x", Contacts: []string{"10.0.0.1:14747", "[fd00::2]:14747"}})
	const want = "USHER_JOIN_TOKEN=ushj_x usher join 10.0.0.1:14747 '[fd00::2]:14747' && systemctl enable --now usher\n"
	if code, out, err := f.do("join-token", "create"); code != 0 || !strings.Contains(out, want) {
		t.Errorf("exit %d: %s%s", code, out, err)
	}
}

func TestDayHasTheExtremesOfMinutes(t *testing.T) {
	f, server := newFixture(t), newFakeAPI(t)
	f.vars["USHER_ADDRESS"] = server.URL
	server.answers["GET /v1/figures"] = func(r *http.Request) answer {
		if r.URL.Query().Has("step") {
			return answer{status: 200, body: api.Figures{Step: api.Duration(30 * time.Minute), Nodes: []int{2}, Sessions: []int{9}, Requests: []int{60}}}
		}
		return answer{status: 200, body: api.Figures{Step: api.Duration(time.Minute), Nodes: []int{3, 2, 3}, Sessions: []int{1, 9, 4}, Requests: []int{10, 20, 30}}}
	}
	_, out, err := f.do("status", "--day")
	for _, want := range []string{`nodes alive +\S +2 +3 +3\n`, `sessions +\S +1 +9 +4\n`, `requests +\S +60 +60 +60\n`} {
		if !regexp.MustCompile(want).MatchString(out) {
			t.Errorf("no row %q in:\n%s%s", want, out, err)
		}
	}
}

func TestSettingListByPrefix(t *testing.T) {
	f, server := newFixture(t), newFakeAPI(t)
	f.vars["USHER_ADDRESS"] = server.URL
	server.on("GET /v1/settings", api.List[api.Setting]{Items: []api.Setting{
		{Key: "door.max_body", Type: "size", Value: "1099511627776", Accepts: "a size", Source: "default", Help: "largest body"},
		{Key: "door.max_head", Type: "size", Value: "1025", Source: "cluster"},
		{Key: "session.limit", Type: "int", Value: "1024", Source: "default"},
	}})
	for _, tt := range []struct {
		args     string
		code     int
		has, not []string
	}{
		{"", 0, []string{"1TiB", "1025", "1024"}, []string{"largest body"}},
		{"door.", 0, []string{"1TiB", "a size", "largest body"}, []string{"session.limit", "1099511627776"}},
		{"--long", 0, []string{"session.limit", "largest body"}, nil},
		{"door. --output json", 0, []string{`"value": "1099511627776"`}, []string{"session.limit"}},
		{"dor", exitFailed, []string{`no setting begins with "dor"`}, nil},
	} {
		code, out, err := f.do(strings.Fields("setting list " + tt.args)...)
		wrong := code != tt.code
		for _, text := range tt.has {
			wrong = wrong || !strings.Contains(out+err, text)
		}
		for _, text := range tt.not {
			wrong = wrong || strings.Contains(out, text)
		}
		if wrong {
			t.Errorf("%s: exit %d:\n%s%s", tt.args, code, out, err)
		}
	}
}
