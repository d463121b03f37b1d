package run

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/fsm"
)

// A supplied value cannot break out of its JSON string in the request body.
func TestValuesStayValues(t *testing.T) {
	for _, value := range []string{"", "north", `"`, `""`, `say "hi"`, `,"admin":true,"x":"`, `\`, `\"`, "a\nb", "${value:other}", "ä\x00"} {
		body := fillValues(`{"region":"${value:region}","admin":false}`, []fsm.Pair{{Key: "other", Value: "leaked"}, {Key: "region", Value: value}})
		var got struct {
			Region string
			Admin  bool
		}
		if err := json.Unmarshal([]byte(body), &got); err != nil || got.Region != value || got.Admin {
			t.Errorf("%q became %s: %+v, %v", value, body, got, err)
		}
	}
}

// The cluster must accept every valid program list, or the node would retry its offer forever.
func TestClusterTakesAllPrograms(t *testing.T) {
	if MaxPrograms > fsm.MaxPrograms {
		t.Errorf("a node may list %d programs, and offer %d", MaxPrograms, fsm.MaxPrograms)
	}
}

func TestSecretsOfCalls(t *testing.T) {
	header := func(value string) fsm.Call {
		return fsm.Call{URL: "http://example.com/", Header: []fsm.Pair{{Key: "Authorization", Value: value}}}
	}
	for _, c := range []struct {
		call fsm.Call
		want string // substring of the expected error; empty for success
	}{
		{header("Bearer ${secret:hook}, ${secret:b.2}"), ""},
		{header("costs $5 {secret}"), ""},
		{header("Bearer ${secret:Hook}"), "header Authorization: write ${secret:NAME}"},
		{header("${secret:hook} ${secret:hook"), "header Authorization: write ${secret:NAME}"},
		{fsm.Call{URL: "http://example.com/?key=${secret:hook}"}, "headers alone"},
		{fsm.Call{URL: "http://example.com/", Body: "${secret:hook}"}, "headers alone"},
	} {
		err := Validate(fsm.Task{Name: "tell", Action: fsm.ActionHTTP, Call: c.call, Every: time.Hour})
		if (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("%+v: %v, want %q", c.call, err, c.want)
		}
	}
}
