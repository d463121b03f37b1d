package grant

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/ushercluster/usher/agent/base/glob"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/placement/document"
	"github.com/ushercluster/usher/fsm"
)

func names(ignoreCase bool) Names {
	return Names{Document: document.Names{IgnoreCase: ignoreCase}.Key, User: strings.ToLower}
}

func grantsOf(lines ...string) []*fsm.Grant {
	var out []*fsm.Grant
	for _, line := range lines {
		f := strings.Fields(line)
		g := &fsm.Grant{Name: f[0], Application: fsm.DefaultApplication, To: f[2:]}
		if g.Document = f[1]; f[1][0] == '/' {
			g.Document, g.Path = "", f[1]
		}
		out = append(out, g)
	}
	return out
}

func in(groups ...string) func(string) bool {
	return func(group string) bool { return slices.Contains(groups, group) }
}

func TestOnlyGrantedDocumentsAndPathsAreAllowed(t *testing.T) {
	company := grantsOf("finance Finance* group:/Finance user:Ada", "public Public* anyone",
		"all Wiki signed-in", "hook /hook anyone", "reports /reports/* group:audit")
	for _, c := range []struct {
		name            string
		grants          []*fsm.Grant
		user, groups    string
		path, documents string
		want            string // the allowing grant, or "-" if the path is denied, or the name of the denied document
	}{
		{"a document of a group", company, "eve", "finance", "/doc/Finance2", "Finance2", "finance"},
		{"a document of a user", company, "ada", "", "/doc/Finance2", "Finance2", "finance"},
		{"a document of another user", company, "eve", "", "/doc/Finance2", "Finance2", "Finance2"},
		{"case matters", company, "ada", "", "/doc/finance", "finance", "finance?"},
		{"no pattern matches", company, "ada", "finance", "/doc/x", "x", "x"},
		{"a document for signed-in users", company, "eve", "", "/", "Wiki", "all"},
		{"an anonymous user is not signed in", company, "", "", "/", "Wiki", "Wiki"},
		{"an anonymous user has no groups", company, "", "finance", "/", "Finance", "Finance"},
		{"a document for anyone", company, "", "", "/", "Public", "public"},
		{"all documents must be granted", company, "eve", "", "/", "Public Finance", "Finance"},
		{"documents in another order", company, "eve", "", "/", "Finance Public", "Finance"},
		{"all documents are granted", company, "ada", "", "/", "Finance Public", "public"},
		{"no document", company, "eve", "", "/style.css", "", "public"},
		{"a path for anyone", company, "", "", "/hook", "", "hook"},
		{"a path of a group", company, "eve", "audit", "/reports/1", "", "reports"},
		{"a path of another group", company, "ada", "finance", "/reports/1", "", "-"},
		{"the folder of a path pattern", company, "ada", "", "/reports", "", "-"},
		{"a path in capitals", company, "ada", "audit", "/REPORTS/1", "", "-"},
		{"a document does not open a path", company, "ada", "", "/reports/1", "Public", "-"},
		{"a path does not open a document", company, "eve", "audit", "/reports/1", "Finance", "Finance"},
		{"both are granted", company, "eve", "audit", "/reports/1", "Public", "public"},
		{"anyone's path opens nothing else", grantsOf("hook /hook anyone"), "eve", "", "/", "", ""},
		{"a path for signed-in users opens the rest", grantsOf("hook /hook signed-in"), "eve", "", "/", "", "hook"},
		{"but not for anonymous users", grantsOf("hook /hook signed-in"), "", "", "/", "", ""},
		{"an address with a slash at its end", grantsOf("admin /admin group:audit", "all * signed-in"), "eve", "", "/admin/", "", "-"},
		{"the same for the granted group", grantsOf("admin /admin group:audit", "all * signed-in"), "eve", "audit", "/admin/", "", "admin"},
		{"without the grant's trailing slash", grantsOf("admin /admin/ group:audit", "all * signed-in"), "eve", "", "/admin", "", "-"},
		{"all addresses", grantsOf("start /* group:audit", "all * signed-in"), "eve", "", "/", "", "-"},
		{"the first address", grantsOf("start / group:audit", "all * signed-in"), "eve", "", "/", "", "-"},
		{"not the others", grantsOf("start / group:audit", "all * signed-in"), "eve", "", "/x", "", "all"},
		{"other letters in capitals", grantsOf("check /prüfung/* group:audit", "all * signed-in"), "eve", "", "/PRÜFUNG/1", "", "-"},
		{"a slash after a document", grantsOf("folder Finance/* anyone"), "eve", "", "/", "Finance/", "Finance/"},
		{"a slash before a document", grantsOf("folder */Finance anyone"), "eve", "", "/", "/Finance", "/Finance"},
		{"surrounding slashes are ignored", grantsOf("a Finance anyone"), "eve", "", "/", "/Finance/", "a"},
		{"without grants", nil, "ada", "finance", "/", "", ""},
		{"a grant of another application", []*fsm.Grant{{Name: "a", Application: "wiki", Document: "*", To: []string{"anyone"}}}, "ada", "", "/", "", ""},
	} {
		set := New(c.grants, fsm.DefaultApplication, names(false))
		q := &Request{Path: []byte(c.path)}
		for d := range strings.FieldsSeq(c.documents) {
			q.Documents = append(q.Documents, []byte(d))
		}
		who := set.Holder(c.user, in(strings.Fields(c.groups)...))
		a := who.Judge(q)
		if many := who.ForMany().Judge(q); (many.By == "") != (a.By == "") ||
			many.Path != a.Path || string(many.Document) != string(a.Document) {
			t.Errorf("%s: ForMany().Judge = %+v, want the same decision as Judge, %+v", c.name, many, a)
		}
		got := a.By
		switch {
		case a.Path:
			got = "-"
		case got == "" && a.Document != nil:
			got = string(a.Document)
		}
		if c.want == "finance?" { // Expect a denial for a document that has the same name as a grant.
			if a.By != "" || string(a.Document) != "finance" {
				t.Errorf("%s: Judge = %+v, want the document finance denied", c.name, a)
			}
			continue
		}
		if got != c.want || (a.By != "") != (a.By == c.want && c.want != "") {
			t.Errorf("%s: Judge = %+v, want %q", c.name, a, c.want)
		}
	}
}

func TestDocumentGrantsCanIgnoreCase(t *testing.T) {
	h := New(grantsOf(`f Finance\Über* user:ada`), fsm.DefaultApplication, names(true)).Holder("ada", nil)
	if a := h.Judge(&Request{Documents: [][]byte{[]byte("finance/übersicht")}}); a.By != "f" {
		t.Errorf("Judge(finance/übersicht) = %+v, want it allowed by grant f", a)
	}
}

func TestSpellingsOfTheSameGroupNameAreNormalized(t *testing.T) {
	for _, same := range [][]string{
		{"finance", "Finance", "/finance", " FINANCE "},
		{"CN=Finance,OU=Groups,DC=corp,DC=example", "cn=finance, ou=groups, dc=corp, dc=example", "cn = finance,ou=groups,DC=corp,dc=example"},
		{"CN=Finance,OU=Others,DC=corp,DC=example"},
		{"europe/finance", "/Europe/Finance"},
		{"a, b"}, {"a,b"}, {"Café", "Cafe\u0301"}, {"//finance"},
	} {
		for _, name := range same {
			if Group(name) != Group(same[0]) {
				t.Errorf("Group(%q) differs from Group(%q), want them equal", name, same[0])
			}
		}
		if same[0] != "finance" && Group(same[0]) == Group("finance") {
			t.Errorf("Group(%q) equals Group(finance), want them to differ", same[0])
		}
	}
}

// Each membership check costs a hash, so it must not be repeated.
func TestMembershipInEachGroupIsCheckedOnlyOnce(t *testing.T) {
	n := 0
	set := New(grantsOf("a a group:x group:y", "b b group:y", "c c group:X"), fsm.DefaultApplication, names(false))
	set.Holder("ada", func(string) bool { n++; return false })
	if n != 2 {
		t.Errorf("Holder checked membership %d times, want 2", n)
	}
}

func FuzzFits(f *testing.F) {
	for _, s := range [][2]string{{"Fin*ce?", "Finance/Über"}, {"*ü?", "aüü"}, {"?*?", "ä"}, {"**", ""}} {
		f.Add(s[0], s[1])
	}
	f.Fuzz(func(t *testing.T, pattern, name string) {
		if !utf8.ValidString(pattern) || !utf8.ValidString(name) {
			return
		}
		if got, want := matches(pattern, []byte(name), false), glob.Matches(pattern, name); got != want {
			t.Errorf("name %q, pattern %q: matches = %v, want %v as from glob.Matches", name, pattern, got, want)
		}
	})
}

func TestPrefixIndexAgreesWithTryingEveryPattern(t *testing.T) {
	var patterns, names []string
	for _, a := range []string{"", "a", "Ü", "/", "*", "?"} {
		for _, b := range []string{"", "A", "ü", "*", "?"} {
			for _, c := range []string{"", "a", "Ü", "*"} {
				patterns = append(patterns, a+b+c)
				names = append(names, strings.NewReplacer("*", "ü", "?", "A").Replace(a+b+c))
			}
		}
	}
	for _, anyCase := range []bool{false, true} {
		for _, pattern := range patterns {
			x := index{anyCase: anyCase}
			x.add("b*", &grant{name: "other"})
			x.add(pattern, &grant{name: "this"})
			for _, name := range names {
				if got, want := x.find([]byte(name)) != "", pattern != "" && matches(pattern, []byte(name), anyCase); got != want {
					t.Errorf("%q finds %q, any case %v: %v, want %v", pattern, name, anyCase, got, want)
				}
			}
		}
	}
}

func TestAuthorizingARequestDoesNotAllocate(t *testing.T) {
	testtier.SkipUnderRace(t, "the race detector allocates")
	h := New(grantsOf("a Finance* user:ada", "r /reports/* user:ada"), fsm.DefaultApplication, names(false)).Holder("ada", nil)
	q := &Request{Documents: [][]byte{[]byte("Finance 2026")}, Path: []byte("/reports/2026/Finance")}
	if n := testing.AllocsPerRun(100, func() { h.Judge(q) }); n != 0 {
		t.Errorf("Judge made %v allocations, want 0", n)
	}
}

func TestDocumentsThatFirstGrantWouldMakeInaccessibleAreListed(t *testing.T) {
	keys := []string{"sales", "Finance2030", "wiki:start", "old:sales"}
	for _, c := range []struct {
		application, pattern string
		want                 []string
	}{
		{fsm.DefaultApplication, "Finance*", []string{"sales", "old:sales"}},
		{fsm.DefaultApplication, "", []string{"sales", "Finance2030", "old:sales"}},
		{fsm.DefaultApplication, "*", nil}, {"wiki", "a*", []string{"start"}},
	} {
		if got := Closed(c.application, c.pattern, keys, []string{"wiki"}); !slices.Equal(got, c.want) {
			t.Errorf("%s %q closes %v, want %v", c.application, c.pattern, got, c.want)
		}
	}
}

func TestUsersMatchOnlyTheirOwnGrantsAmongTwoHundred(t *testing.T) {
	var lines []string
	for i := range 200 {
		lines = append(lines, fmt.Sprintf("g%d doc%d user:%c", i, i, 'a'+rune(i%3)))
	}
	set := New(grantsOf(lines...), fsm.DefaultApplication, names(false))
	for who, user := range []string{"a", "b", "c"} {
		h := set.Holder(user, nil)
		for i := range 200 {
			want := ""
			if i%3 == who {
				want = fmt.Sprintf("g%d", i)
			}
			if got := h.Judge(&Request{Documents: [][]byte{fmt.Appendf(nil, "doc%d", i)}}); got.By != want {
				t.Errorf("%s gets document %d by %q, want %q", user, i, got.By, want)
			}
		}
	}
}

func preview(t *testing.T, v fsm.View, commands ...fsm.Command) fsm.View {
	t.Helper()
	out, err := v.Preview(commands...)
	testkit.OK(t, err)
	return out
}

func newState(t *testing.T, commands ...fsm.Command) fsm.View {
	t.Helper()
	return preview(t, fsm.New(fsm.Options{}).View(), append([]fsm.Command{&fsm.InitCluster{
		UUID: "1", Name: "prod",
		Node:      fsm.Node{ID: "aaaaaaaaaaaaaaaa", Name: "bi-1", Class: "server", Weight: 100, FeatureLevel: fsm.FeatureLevel},
		JoinToken: fsm.JoinToken{ID: "jjjjjjjj"}, Token: fsm.Token{ID: "tttttttt"}, DataKey: fsm.DataKey{ID: 1},
	}}, commands...)...)
}

// Checking one change must not compare every grant or rule with all others.
func TestCostOfCheckingForWiderAccessIsLinearInGrantsAndRules(t *testing.T) {
	allocations := func(n int) float64 {
		var commands []fsm.Command
		for i := range n + 1 {
			name := fmt.Sprint("a", i)
			commands = append(commands, &fsm.PutGrant{Grant: fsm.Grant{Name: name, Path: "/" + name + "/*", To: []string{"user:" + name}}},
				&fsm.PutRule{
					Rule: fsm.Rule{Name: name, Action: fsm.RuleOpen, Resource: name + "-*", Condition: "user.name == 'ada'", Priority: i},
				})
		}
		before := newState(t, commands[2:]...)
		after := preview(t, before, commands[:2]...)
		return testing.AllocsPerRun(1, func() {
			if got := Widened(before, after); len(got) > 0 {
				t.Errorf("Widened = %v, want nothing", got)
			}
		})
	}
	if few, many := allocations(20), allocations(160); many > 10*few {
		t.Errorf("Widened made %v allocations for 20 grants and rules and %v for 160, want at most ten times as many", few, many)
	}
}

func TestRemovingAPathGrantWidensAccessUnlessItMatchesNoRequest(t *testing.T) {
	for path, want := range map[string]bool{
		"/index.php?title=Salaries": false, "/#/payroll/*": false,
		"/vault/*": true, "/data/202?/month=01/*": true, "/C#/*": true, "/files/?*": true,
	} {
		before := newState(t,
			&fsm.PutGrant{Grant: fsm.Grant{Name: "all", Document: "*", To: []string{"group:staff"}}},
			&fsm.PutGrant{Grant: fsm.Grant{Name: "hr", Path: path, To: []string{"group:hr"}}})
		if got := Widened(before, preview(t, before, &fsm.RemoveGrant{Name: "hr"})); (len(got) > 0) != want {
			t.Errorf("removing the grant for %s widens %v, want a widening: %t", path, got, want)
		}
	}
}

func TestExtendingAPathGrantToItsFolderWidensNothing(t *testing.T) {
	before := newState(t,
		&fsm.PutGrant{Grant: fsm.Grant{Name: "all", Document: "*", To: []string{"group:staff"}}},
		&fsm.PutGrant{Grant: fsm.Grant{Name: "hr", Path: "/vault", To: []string{"group:hr"}}})
	after := preview(t, before, &fsm.PutGrant{Grant: fsm.Grant{Name: "hr", Path: "/vault/*", To: []string{"group:hr"}}})

	if got := Widened(before, after); len(got) > 0 {
		t.Errorf("the change widens %v, want nothing, because /vault/* also matches /vault", got)
	}
}

func TestRemovingLocalUserWarnsIfDirectoryUserWouldInheritTheirRights(t *testing.T) {
	allow := []string{"everybody"}
	commands := []fsm.Command{
		&fsm.PutProvider{Provider: fsm.Provider{Name: "own", Kind: fsm.ProviderLocal, Allow: allow}},
		&fsm.PutProvider{Provider: fsm.Provider{
			Name: "corp", Kind: fsm.ProviderLDAP, Allow: allow,
			Directory: fsm.Directory{URLs: []string{"ldaps://corp.example"}, Base: "dc=corp"},
		}},
		&fsm.PutGrant{Grant: fsm.Grant{Name: "all", Document: "*", To: []string{"user:night"}}},
		&fsm.SetSetting{Key: SettingRoles, Value: "user:root=admin,group:guest=viewer"},
	}
	for _, name := range []string{"night", "root", "guest"} {
		commands = append(commands, &fsm.PutUser{User: fsm.User{Name: name, Hash: "$argon2id$hash"}})
	}
	for _, c := range []struct {
		provider, user string
		want           bool
	}{{"corp", "night", true}, {"corp", "root", true}, {"corp", "guest", false}, {"own", "night", false}} {
		before := preview(t, newState(t, commands...), &fsm.SetSetting{Key: settingProvider, Value: c.provider})
		got := Widened(before, preview(t, before, &fsm.RemoveUser{Name: c.user}))
		if (len(got) == 1 && got[0].Named && strings.Contains(got[0].Text, c.user)) != c.want {
			t.Errorf("Widened after removing %s with provider %s = %v, want a warning about the name: %t", c.user, c.provider, got, c.want)
		}
	}
}

func TestAdmittingAnonymousUsersWidensAccessWhateverIdentifiesUsers(t *testing.T) {
	set := func(key, value string) fsm.Command { return &fsm.SetSetting{Key: key, Value: value} }
	for _, source := range []string{fsm.SourceSignIn, fsm.SourceHeader, fsm.SourceJWT} {
		for key, value := range map[string]string{settingAccess: "open", settingSource: fsm.SourceNone} {
			before := newState(t, set(settingSource, source))
			got := Widened(before, preview(t, before, set(key, value)))
			if len(got) != 1 || got[0].Setting != key {
				t.Errorf("with the source %s, Widened by %s=%s = %v, want one widening by that setting", source, key, value, got)
			}
		}
	}
}
