package qlikview

import (
	"encoding/binary"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"unicode/utf16"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm/peer"
)

func state() State {
	return State{
		Cluster: "usher", Strategy: "least-loaded", IgnoreCase: "true", UserSource: "none",
		UserHeader: "X-Forwarded-User", Contact: "10.0.0.1:14747", ValidName: peer.ValidName,
		Nodes: []Node{
			{Name: "n1", Addresses: []string{"10.0.0.1:14747", "[::]:8080", ""}, Weight: 100},
			{Name: "n2", Addresses: []string{"10.0.0.2:14747", "shared.example.com"}, Weight: 100},
			{Name: "n3", Addresses: []string{"10.0.0.3:14747", "Shared.example.com"}, Weight: 100},
			{Name: "qvs1", Addresses: []string{"10.0.0.4:14747"}, Weight: 50},
		},
	}
}

func read(t testing.TB, name string) []byte {
	t.Helper()
	b, err := os.ReadFile(filepath.Join("testdata", name))
	testkit.OK(t, err)
	return b
}

// All files in testdata are synthetic. The vendor's format is known only from an example.
func TestPlanConvertsTheConfigurationAndIsIdempotent(t *testing.T) {
	for _, tt := range []struct{ file, cluster string }{
		{"cluster", ""}, {"odd", ""}, {"two", "PROD"}, {"two", "test ü"}, {"header", ""}, {"ntlm", ""},
	} {
		name := strings.TrimSuffix(tt.file+"-"+strings.ReplaceAll(tt.cluster, " ü", ""), "-")
		t.Run(name, func(t *testing.T) {
			c, err := Parse(read(t, tt.file+".xml"))
			testkit.OK(t, err)
			k, err := c.Pick(tt.cluster)
			testkit.OK(t, err)
			got := words(k.Plan(state()))
			testkit.Golden(t, filepath.Join("testdata", strings.ToLower(name)+".txt"), got)
			if strings.Contains(got, "canary") {
				t.Error("the plan shows a value that may be a secret")
			}
			if again := k.Plan(after(t, state(), k.Plan(state()))); len(again.Changes) > 0 {
				t.Errorf("a second plan has the changes %v, want none", again.Changes)
			}
		})
	}
}

func words(p Plan) string {
	var b strings.Builder
	for _, c := range p.Changes {
		fmt.Fprintf(&b, "%d change %s %s: %s -> %s\n", c.Line, c.What, c.Name, c.Now, c.Then)
	}
	for _, m := range p.Missing {
		fmt.Fprintf(&b, "%d missing %s: %s\n", m.Line, m.Machine, m.Run)
	}
	for _, l := range p.Left {
		fmt.Fprintf(&b, "%d left %s [%s]: %s\n", l.Line, l.What, l.Machine, l.Instead)
	}
	return b.String()
}

// after returns the state after a plan is applied.
func after(t testing.TB, s State, p Plan) State {
	t.Helper()
	for _, c := range p.Changes {
		switch c.What {
		case ChangeName:
			if s.Cluster = c.Then; !s.ValidName(c.Then) {
				t.Errorf("the plan renames the cluster to %q, want a valid name", c.Then)
			}
		case ChangeSetting:
			map[string]func(){
				IgnoreCaseKey: func() { s.IgnoreCase = c.Then }, StrategyKey: func() { s.Strategy = c.Then },
				UserSourceKey: func() { s.UserSource = c.Then }, UserHeaderKey: func() { s.UserHeader = c.Then },
			}[c.Name]()
		case ChangeWeight:
			w, err := strconv.Atoi(c.Then)
			if err != nil || w < 1 || w > 1000 {
				t.Errorf("the plan sets the weight %q (%v), want 1 to 1000", c.Then, err)
			}
			for i := range s.Nodes {
				if s.Nodes[i].Name == c.Name {
					s.Nodes[i].Weight = w
				}
			}
		}
	}
	return s
}

func TestInvalidClusterNameIsReportedUntilRenamed(t *testing.T) {
	s, k := state(), Cluster{Name: Value{"My_Cluster", 1}}
	if p := k.Plan(s); len(p.Left) != 1 || !strings.HasSuffix(p.Left[0].Instead, "usher cluster rename my-cluster") {
		t.Errorf("manual steps = %+v, want one that renames the cluster to my-cluster", p.Left)
	}
	s.Cluster = "my-cluster"
	if p := k.Plan(s); len(p.Left)+len(p.Changes) != 0 {
		t.Errorf("plan after the rename = %+v, want it empty", p)
	}
}

// QlikView ignores case in document names. The import enables that.
func TestImportMakesDocumentNamesCaseInsensitive(t *testing.T) {
	k, s := Cluster{Line: 3}, state()
	for _, c := range []struct {
		now           string
		changes, left int
	}{{"true", 0, 0}, {"false", 1, 0}} {
		s.IgnoreCase = c.now
		if p := k.Plan(s); len(p.Changes) != c.changes || len(p.Left) != c.left {
			t.Errorf("plan with ignore_case %q = %+v, want %d changes and %d manual steps", c.now, p, c.changes, c.left)
		}
	}
}

func TestPickRequiresOneMatchingCluster(t *testing.T) {
	c, err := Parse([]byte("<AddCluster><Name>a</Name></AddCluster>\n<AddCluster><Name>b</Name></AddCluster>\n<AddCluster><Name>B</Name></AddCluster>"))
	testkit.OK(t, err)
	for name, want := range map[string]string{
		"":  "there are 3 clusters in the file: a (line 1), b (line 2), B (line 3)",
		"c": "there is no cluster c in the file, only a (line 1), b (line 2), B (line 3)",
		"b": "2 clusters in the file are called b: a (line 1), b (line 2), B (line 3)",
		"A": "<nil>",
	} {
		if _, err := c.Pick(name); fmt.Sprint(err) != want {
			t.Errorf("Pick(%q) = %v, want %s", name, err, want)
		}
	}
}

// Windows writes both UTF-8 and UTF-16. A wrong encoding in the XML declaration is ignored.
func TestParseAcceptsUTF8AndUTF16(t *testing.T) {
	plain := strings.ReplaceAll(string(read(t, "two.xml")), "\n", "\r\n")
	want, err := Parse([]byte(plain))
	testkit.OK(t, err)
	declared := `<?xml version="1.0" encoding="utf-16"?>` + plain
	for name, file := range map[string][]byte{
		"utf-8 with a mark": []byte("\ufeff" + plain), "utf-16 little": wide(binary.LittleEndian, declared),
		"utf-16 big":               wide(binary.BigEndian, declared),
		"utf-8 declared as utf-16": []byte(declared),
	} {
		got, err := Parse(file)
		if diff := cmp.Diff(want, got); diff != "" || err != nil {
			t.Errorf("Parse(%s): %v (-want +got):\n%s", name, err, diff)
		}
	}
}

func wide(order binary.AppendByteOrder, s string) []byte {
	var b []byte
	for _, u := range utf16.Encode([]rune("\ufeff" + s)) {
		b = order.AppendUint16(b, u)
	}
	return b
}

func TestParseExplainsMalformedFiles(t *testing.T) {
	in := func(s string) string { return "<AddCluster>\n<AddQvs>\n" + s + "\n</AddQvs>\n</AddCluster>" }
	for _, tt := range []struct{ name, file, want string }{
		{"empty", "", "there is no AddCluster in the file: is it the web server's config.xml?"},
		{"no xml", "settings: {}", "there is no AddCluster in the file: is it the web server's config.xml?"},
		{"another xml", "<Config><Name>x</Name></Config>", "there is no AddCluster in the file: is it the web server's config.xml?"},
		{"cut off", "<AddCluster>\n<AddQvs>\n<Machine>qv", "line 3, inside Machine of line 3: the file is truncated"},
		{"cut off between tags", "<AddCluster>\n<AddQvs>\n", "line 3, inside AddQvs of line 2: the file is truncated"},
		{"wrong end", in("<Machine>qvs1\n</Port>"), "line 4, inside Machine of line 3: this end tag has no matching start tag"},
		{"an end too many", "<AddCluster/>\n</AddCluster>", "line 2: this end tag has no matching start tag"},
		{"ampersand", in("<Machine>a&b</Machine>"), "line 3, inside Machine of line 3: invalid XML: in text, write & as &amp; and < as &lt;"},
		{"password with an ampersand", in("<Password>a&canary</Password>"), "line 3, inside Password of line 3: invalid XML: in text, write & as &amp; and < as &lt;"},
		{"password with a tag", in("<Password>a<canary>b</Password>"), "line 3, inside Password of line 3: this end tag has no matching start tag"},
		{"password with an end", in("<Password>a</canary>"), "line 3, inside Password of line 3: this end tag has no matching start tag"},
		{"latin 1", in("<Machine>M\xfcnchen</Machine>"), "line 3: invalid UTF-8: save the file as UTF-8 or as UTF-16 with a byte order mark"},
		{"half a character", "\xff\xfe<\x00A", "the file starts as UTF-16 but is truncated or damaged: copy it again, or save it as UTF-8"},
		{"deep", strings.Repeat("<a>", 65), "line 1, inside a of line 1: elements are nested more than 64 deep: is it the right file?"},
		{"many", strings.Repeat("<a/>", 20_001), "line 1: there are over 20000 elements: is it the right file?"},
		{"large", strings.Repeat(" ", MaxSize+1), "the file is larger than 1048576 bytes: is it the right one?"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			if _, err := Parse([]byte(tt.file)); fmt.Sprint(err) != tt.want {
				t.Errorf("Parse() = %v\nwant %s", err, tt.want)
			}
		})
	}
}

// FuzzParse checks that the plan for any file can be applied, and that a second plan then has no changes.
func FuzzParse(f *testing.F) {
	for _, name := range []string{"cluster.xml", "odd.xml", "two.xml"} {
		f.Add(read(f, name))
		f.Add(wide(binary.LittleEndian, string(read(f, name))))
	}
	f.Fuzz(func(t *testing.T, file []byte) {
		c, err := Parse(file)
		if err != nil {
			return
		}
		for _, k := range c.Clusters {
			p := k.Plan(state())
			if again := k.Plan(after(t, state(), p)); len(again.Changes) > 0 {
				t.Errorf("a second plan has the changes %v after %v, want none", again.Changes, p.Changes)
			}
			for _, l := range p.Left {
				if l.Line < 1 || l.What == "" || l.Instead == "" {
					t.Errorf("the plan has the manual step %+v, want a line, a subject and advice", l)
				}
			}
			if _, err := json.Marshal(p); err != nil {
				t.Error(err)
			}
		}
	})
}

func TestMachineNamesMatchWithOrWithoutDomain(t *testing.T) {
	nodes := []Node{
		{Name: "node-1"}, {Name: "node-2.corp.example"}, {Name: "10"},
		{Name: "x", Addresses: []string{"node-3.corp.example:14747"}}, {Name: "node-3"},
	}
	for machine, want := range map[string]string{
		"NODE-1.corp.example": "node-1", "Node-1": "node-1", "NODE-2": "node-2.corp.example", "node-2.corp.example": "node-2.corp.example",
		"node-3.corp.example": "x", "node-3": "node-3", "node-2.other.example": "", "10.0.0.1": "", "node-11.corp.example": "", "": "",
	} {
		got := ""
		for _, n := range nodesOf(Server{Machine: Value{machine, 1}}, nodes) {
			got += n.Name
		}
		if got != want {
			t.Errorf("%s is node %q, want %q", machine, got, want)
		}
	}
}
