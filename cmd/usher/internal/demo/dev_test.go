package demo

import (
	"slices"
	"strings"
	"testing"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestDevAgentTakesADeadAgentsPlaceOrAFreeOne(t *testing.T) {
	usual, next := nodePorts{8080, 14748, 14747}, nodePorts{8090, 14758, 14757}
	var full []devPlace
	for _, name := range command.DevNames() {
		full = append(full, devPlace{name: name, running: true})
	}
	for name, tt := range map[string]struct {
		places []devPlace
		busy   int
		want   devPlace // zero for an error
	}{
		"first":               {nil, 0, devPlace{"dev-1", usual, false}},
		"door is busy":        {nil, 8080, devPlace{"dev-1", nodePorts{8090, 14748, 14747}, false}},
		"first still starts":  {[]devPlace{{"dev-1", usual, true}}, 0, devPlace{"dev-2", next, false}},
		"first has left":      {[]devPlace{{"dev-2", next, true}}, 0, devPlace{"dev-1", usual, false}},
		"dead before free":    {[]devPlace{{"dev-2", next, false}}, 0, devPlace{"dev-2", next, false}},
		"dead one's is taken": {[]devPlace{{"dev-2", next, false}}, 8090, devPlace{"dev-2", nodePorts{8100, 14758, 14757}, false}},
		"dead without ports":  {[]devPlace{{name: "dev-2"}}, 0, devPlace{"dev-2", usual, false}},
		"full":                {full, 0, devPlace{}},
	} {
		got, err := choosePlace(tt.places, usual, func(port int) bool { return port != tt.busy })
		if got != tt.want || (err != nil) != (tt.want == devPlace{}) {
			t.Errorf("%s: choosePlace = %+v, %v; want %+v", name, got, err, tt.want)
		}
	}
	if _, err := choosePlace(nil, usual, func(int) bool { return false }); err == nil {
		t.Error("choosePlace succeeded without any free port, want an error")
	}
}

func TestDevAgentDoesNotJoinThePortOfARealNode(t *testing.T) {
	places := []devPlace{{"dev-1", nodePorts{cluster: 26747}, true}}
	for address, want := range map[string]bool{"127.0.0.1": true, "127.0.0.1:26747": true, "127.0.0.1:14747": false} {
		if err := checkJoin([]string{address}, places); (err == nil) != want {
			t.Errorf("checkJoin(%s) = %v, want accepted = %v", address, err, want)
		}
	}
}

func TestEventsDescribeEachChangeOfTheMembersOnce(t *testing.T) {
	a := api.Node{ID: "1", Name: "a", Status: peer.StatusAlive, Voter: true, Central: true}
	var b api.Node
	var before []api.Node
	for _, step := range []struct {
		change func()
		want   string
	}{
		{func() {}, "a is a member, a is the elected central node"},
		{func() { b = api.Node{ID: "2", Name: "b", Status: peer.StatusUnknown} }, "b has joined"},
		{func() { b.Status, b.Voter = peer.StatusAlive, true }, "b is now a voter"},
		{func() { a.Central = false }, "there is no central node; a majority of the voters must elect one"},
		{func() { a.Status = peer.StatusSuspect }, "a does not respond"},
		{func() { a.Status, b.Central = peer.StatusFailed, true }, "a has failed, b is the elected central node"},
		{func() {}, ""},
		{func() { a.Status = peer.StatusAlive }, "a is back"},
		{func() { a = api.Node{} }, "a has left the cluster"},
	} {
		step.change()
		after := slices.DeleteFunc([]api.Node{a, b}, func(n api.Node) bool { return n.ID == "" })
		if got := strings.Join(memberEvents(before, after), ", "); got != step.want {
			t.Errorf("memberEvents = %q, want %q", got, step.want)
		}
		before = after
	}
}

func TestBriefLogKeepsOnlyEventsAndProblems(t *testing.T) {
	for _, tt := range []struct {
		component string
		level     zerolog.Level
		want      bool
	}{
		{eventComponent, zerolog.InfoLevel, true}, {"door", zerolog.WarnLevel, true},
		{"door", zerolog.InfoLevel, false}, {"raft", zerolog.ErrorLevel, false},
	} {
		var out strings.Builder
		log := logs.For(zerolog.New(BriefLog{&out}), tt.component)
		log.WithLevel(tt.level).Msg("text")
		if strings.HasSuffix(out.String(), " text\n") != tt.want {
			t.Errorf("a line of %s at level %s printed %q, want shown = %v", tt.component, tt.level, &out, tt.want)
		}
	}
}
