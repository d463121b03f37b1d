package rules

import (
	"errors"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

func TestCheckRejectsInvalidRulesWithPosition(t *testing.T) {
	for _, c := range []struct {
		name, resource, condition string
		line, column              int
		want                      string // in the error; "" for none
	}{
		{"as in the manual", "App_*", "node.is_central == false", 0, 0, ""},
		{"tags", "*", "'fast' in node.tags", 0, 0, ""},
		{"network", "*", "within(client.address, '10.0.0.0/8')", 0, 0, ""},
		{"memory", "*", "node.memory_free > 4 * 1024 * 1024 * 1024", 0, 0, ""},
		{"user", "*", `user.name endsWith "@example.com" or document.key == "Demo"`, 0, 0, ""},
		{"no documents", "", "true", 0, 0, "specify a pattern"},
		{"long pattern", strings.Repeat("a", MaxResource+1), "true", 0, 0, "too long"},
		{"empty", "*", " ", 0, 0, "it is empty"},
		{"long", "*", strings.Repeat(" ", MaxCondition) + "true", 0, 0, "too long"},
		{"typing mistake", "*", "node.is_centrl == false", 1, 6, "is_centrl"},
		{"second line", "*", "true &&\n  nod.name == 'a'", 2, 3, "nod"},
		{"unclosed", "*", "('a' in node.tags", 1, 17, ""},
		{"not a boolean", "*", "node.name", 0, 0, "bool"},
		{"wrong type", "*", "node.name > 3", 1, 11, "mismatch"},
		{"the clock", "*", "now().Hour() > 18", 1, 1, "now"},
		{"fails on a plain node", "*", "node.tags[0] == 'fast'", 1, 10, "without tags"},
		{"no network", "*", "within(client.address, '10.0.0.0')", 1, 1, "not a network"},
		{"too large", "*", strings.Repeat("node.weight > 1 && ", 200) + "true", 0, 0, "node"},
		{"too long a loop", "*", "len(filter(1..100000000, # > 5)) > 3", 1, 0, "memory"},
	} {
		t.Run(c.name, func(t *testing.T) {
			err := Check(c.resource, c.condition)
			if (err == nil) != (c.want == "" && c.line == 0) {
				t.Fatalf("Check = %v, want accepted = %v", err, c.want == "" && c.line == 0)
			}
			if err == nil {
				return
			}
			if !strings.Contains(strings.ToLower(err.Error()), strings.ToLower(c.want)) {
				t.Errorf("err = %v, want %q in it", err, c.want)
			}
			if at, ok := errors.AsType[*SyntaxError](err); ok && c.column > 0 && (at.Line != c.line || at.Column != c.column) {
				t.Errorf("at line %d, column %d, want %d, %d: %v\n%s", at.Line, at.Column, c.line, c.column, err, at.Marked())
			}
		})
	}
}

func TestSyntaxErrorMarksPositionWithCaret(t *testing.T) {
	var at *SyntaxError
	if err := Check("*", "true &&\n\tnod.name == 'a'"); !errors.As(err, &at) {
		t.Fatalf("Check = %v, want a SyntaxError", err)
	}
	if got, want := at.Marked(), " nod.name == 'a'\n ^"; got != want {
		t.Errorf("marked:\n%s\nwant:\n%s", got, want)
	}
}

func TestAllMatchingRulesWithTheLowestPriorityNumberMustHold(t *testing.T) {
	s := New([]Rule{
		{"not-central", "*", "!node.is_central", 100},
		{"named", "*", "node.name != 'n3'", 100},
		{"finance", "Finance*", "'finance' in node.tags", 10},
		{"closed", "Closed", "false", 10},
	})
	node := func(name string, central bool, tags ...string) Target {
		return Target{Node: Node{Name: name, IsCentral: central, Tags: tags}}
	}
	for _, c := range []struct {
		document string
		rules    []string
		target   Target
		by       string
	}{
		{"Sales", []string{"named", "not-central"}, node("n1", false), ""},
		{"Sales", []string{"named", "not-central"}, node("n1", true), "not-central"},
		{"Sales", []string{"named", "not-central"}, node("n3", true), "named"},
		{"", []string{"named", "not-central"}, node("n3", false), "named"},
		{"Finance 1", []string{"finance"}, node("n3", true, "finance"), ""},
		{"Finance 1", []string{"finance"}, node("n1", false, "fast"), "finance"},
		{"Closed", []string{"closed"}, node("n1", false, "finance"), "closed"},
	} {
		r := s.For(c.document)
		if diff := cmp.Diff(c.rules, r.Names()); diff != "" {
			t.Errorf("%q: rules (-want +got):\n%s", c.document, diff)
		}
		if by, err := r.Allows(c.target); by != c.by || err != nil {
			t.Errorf("%q on %+v: by %q, %v, want %q", c.document, c.target.Node, by, err, c.by)
		}
	}
}

func TestBrokenRuleAllowsNothingAndReportsError(t *testing.T) {
	s := New([]Rule{{"newer", "a", "node.moon == 1", 1}, {"fails", "b", "node.tags[2] == 'x'", 1}, {"good", "c", "true", 1}})
	if got := s.Broken(); len(got) != 1 || got["newer"] == nil {
		t.Errorf("Broken = %v, want only the rule newer", got)
	}
	for document, want := range map[string]string{"a": "newer", "b": "fails", "c": "", "d": ""} {
		by, err := s.For(document).Allows(Target{})
		if by != want || (err != nil) != (want != "") {
			t.Errorf("Allows for %s = %q, %v; want %q, and an error with any rule", document, by, err, want)
		}
	}
	if by, err := new(Set).For("x").Allows(Target{}); by != "" || err != nil || new(Set).For("x").Any() {
		t.Errorf("Allows without rules = %q, %v; want everything allowed", by, err)
	}
}

func TestConditionsCanReferToTheTask(t *testing.T) {
	s := New([]Rule{{"heavy", "*", "'heavy' in task.labels && task.name startsWith 'n'", 1}})
	for _, c := range []struct {
		task Task
		by   string
	}{
		{Task{"nightly", []string{"heavy"}}, ""},
		{Task{"hourly", []string{"heavy"}}, "heavy"},
		{Task{"nightly", nil}, "heavy"},
		{Task{}, "heavy"},
	} {
		if by, err := s.For(c.task.Name).Allows(Target{Task: c.task}); by != c.by || err != nil {
			t.Errorf("Allows(%+v) = %q, %v; want %q", c.task, by, err, c.by)
		}
	}
	if s.Empty() || !new(Set).Empty() || !New(nil).Empty() {
		t.Error("Empty is wrong, want true only for sets without rules")
	}
}

func TestDocumentNamesInConditionsAreNormalized(t *testing.T) {
	key := func(name string) string { return strings.ReplaceAll(strings.ToLower(name), `\`, "/") }
	target := Target{Node: Node{Name: "N1"}, Document: Document{Key: key(`Sales\Opp`)}}
	for _, condition := range []string{
		`document.key == 'Sales/Opp'`, `'SALES\\opp' == document.key`, `document.key in ['x', 'Sales/Opp']`,
		`document["key"] startsWith 'Sales'`,
		`document.key matches '^Sales/O'`, `document.key contains 'S\\O' && node.name == 'N1'`, `not (document.key != "Sales/Opp")`,
	} {
		rule := []Rule{{"r", "*", condition, 1}}
		if by, err := NewByKeys(rule, key).For("").Allows(target); by != "" || err != nil {
			t.Errorf("%s: Allows = %q, %v; want the target allowed", condition, by, err)
		}
		if by, _ := New(rule).For("").Allows(target); by == "" {
			t.Errorf("%s holds without normalization, want it false", condition)
		}
	}
}

func TestWithinMatchesClientAddressAgainstNetworks(t *testing.T) {
	s := New([]Rule{{"inside", "*", "within(client.address, '10.0.0.0/8') || within(client.address, 'fd00::/8')", 1}})
	for address, want := range map[string]string{
		"10.1.2.3": "", "::ffff:10.1.2.3": "", "fd00::1": "", "11.0.0.1": "inside", "": "inside", "x": "inside",
	} {
		if by, err := s.For("").Allows(Target{Client: Client{address}}); by != want || err != nil {
			t.Errorf("Allows(%q) = %q, %v; want %q", address, by, err, want)
		}
	}
}

// FuzzCheck checks that no input causes a panic, and that an accepted rule can be evaluated.
func FuzzCheck(f *testing.F) {
	for _, s := range []string{
		"node.is_central == false", "1..10", "{", "len(filter(node.tags, # == 'a')) > 0", "user.name matches '('", "let x = 1; x == 1",
	} {
		f.Add("App_*", s)
	}
	f.Fuzz(func(t *testing.T, resource, condition string) {
		if Check(resource, condition) != nil {
			return
		}
		s := New([]Rule{{"r", resource, condition, 1}})
		if len(s.Broken()) > 0 {
			t.Fatalf("Broken after Check accepted the rule = %v, want none", s.Broken())
		}
		if _, err := s.For(resource).Allows(Target{}); err != nil {
			t.Fatalf("Allows after Check accepted the rule = %v, want nil", err)
		}
	})
}

func BenchmarkAllows(b *testing.B) {
	r := New([]Rule{{"r", "App_*", "node.is_central == false && 'fast' in node.tags", 1}}).For("App_1")
	t := Target{Node: Node{Tags: []string{"slow", "fast"}}}
	b.ReportAllocs()
	for b.Loop() {
		if by, _ := r.Allows(t); by != "" {
			b.Fatalf("Allows is refused by %q, want the target allowed", by)
		}
	}
}

func TestWithinTreatsMappedIPv6AsIPv4(t *testing.T) {
	for network, want := range map[string]bool{
		"10.0.0.0/8": true, "::ffff:10.0.0.0/104": true, "::ffff:11.0.0.0/104": false, "fd00::/8": false,
	} {
		for _, address := range []string{"10.1.2.3", "::ffff:10.1.2.3"} {
			if got, err := within(address, network); got != want || err != nil {
				t.Errorf("within(%s, %s) = %v, %v; want %v", address, network, got, err, want)
			}
		}
	}
}
