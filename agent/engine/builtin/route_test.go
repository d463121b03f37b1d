package builtin

import (
	"context"
	"regexp"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
)

// demoOf returns a demo of node-a, node-b and node-c in which the named nodes are down. node-b is central.
func demoOf(down string) func(*Options) {
	return showing(threeNodes(down, "node-b"))
}

func threeNodes(down, central string) *Demo {
	d := &Demo{}
	for _, name := range []string{"node-a", "node-b", "node-c"} {
		n := DemoNode{Name: name, Door: "http://" + name, Start: "start " + name, Voter: true, Central: name == central}
		if !strings.Contains(down, name) {
			n.Up = true
			n.Kill = "kill -9 " + name
			n.Replica = &DemoReplica{License: "none", Setting: "30m"}
		}
		d.Nodes = append(d.Nodes, n)
	}
	return d
}

func showing(d *Demo) func(*Options) {
	return func(o *Options) { o.Demo = func(context.Context, string) *Demo { return d } }
}

func TestPageTellsWhatHappenedToTheSession(t *testing.T) {
	cookie := strings.Repeat("a", 32)
	tests := map[string]struct {
		options          func(*Options)
		restored         bool
		movedFrom        string
		present, missing []string
	}{
		"outside the demo": {missing: []string{"Try this", "kill -9", "Door of", "has moved"}},
		"without a node's name": {
			options: func(o *Options) { o.Node = nil }, movedFrom: "node-c",
			present: []string{"to the <b>engine</b>, the", "to this engine.", `viewBox="0 0 440 76"`},
		},
		"at the start": {
			options: demoOf(""),
			present: []string{"kill -9 node-a", "kill -9 node-b", `href="http://node-c/doc/people"`, "3 of 3 nodes up", "<small>node-b</small>"},
			missing: []string{`href="http://node-a/`, "has moved", `class="done"`},
		},
		"after a failover": {
			options: demoOf("node-c"), restored: true, movedFrom: "node-c",
			present: []string{"node-c is down, and your session has survived", "still have <b>team red</b>", "start node-c", `id="rows">2<`},
			missing: []string{"kill -9", `href="http://node-c/`},
		},
		"after a drain": {
			options: demoOf(""), restored: true, movedFrom: "node-c", present: []string{"Your session has moved."}, missing: []string{"is down"},
		},
		"without a saved copy": {
			options: demoOf("node-c"), movedFrom: "node-c", present: []string{"No saved copy"}, missing: []string{"survived"},
		},
		"without a quorum": {options: demoOf("node-b node-c"), present: []string{"1 of 3 voters up: read-only"}, missing: []string{"★"}},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			s, _ := newServer(t, map[string]string{"people": people}, tt.options)
			sent := cookieName + "=" + cookie
			if tt.restored {
				testkit.OK(t, s.sessions.restore("ab", []byte(`{"cookie":"`+cookie+`","selections":{"people":{"team":["red"]}}}`)))
			}
			// Only the first request after a move has the header.
			for _, c := range get(s, "/doc/people?part=route", "Cookie", sent, "X-Usher-Moved-From", tt.movedFrom).Result().Cookies() {
				sent = c.Name + "=" + c.Value
			}
			page := stable(get(s, "/doc/people", "Cookie", sent, "X-Usher-Door", "node-a").Body.String())
			for _, text := range tt.present {
				if !strings.Contains(page, text) {
					t.Errorf("the page lacks %q", text)
				}
			}
			for _, text := range append(tt.missing, `id="requests">2<`) { // the script's request does not count
				if strings.Contains(page, text) {
					t.Errorf("the page has %q, want it absent", text)
				}
			}
		})
	}
}

func TestChartsFollowTheSelectionsInOtherColumns(t *testing.T) {
	s, _ := newServer(t, map[string]string{
		"sales": "region,shop,amount\nnorth,a,1000.5\nnorth,b,3000\nsouth,a,500\nsouth,b,-20\nsouth,b,\n",
		"words": "kind\nx\nx\ny\n",
	}, nil)
	bars := regexp.MustCompile(`<span>(\w+)</span>.*width="(\d+%)".*<small>(.*)</small>`)
	for target, want := range map[string]string{
		"sales?part=data":               "north 100% 4.0k; south 12% 480; a 50% 1.5k; b 100% 3.0k",
		"sales?part=data&filter=shop:b": "north 100% 3.0k; south 0% -20; a 50% 1.5k; b 100% 3.0k",
		"words?part=data":               "x 100% 2; y 50% 1",
	} {
		var found []string
		for _, m := range bars.FindAllStringSubmatch(get(s, "/doc/"+target).Body.String(), -1) {
			found = append(found, strings.Join(m[1:], " "))
		}
		if got := strings.Join(found, "; "); got != want {
			t.Errorf("%s has the bars %q, want %q", target, got, want)
		}
	}
}
