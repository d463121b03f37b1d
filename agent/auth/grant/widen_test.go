package grant

import (
	"fmt"
	"strings"
	"testing"

	"github.com/ushercluster/usher/fsm"
)

func preview(t *testing.T, v fsm.View, commands ...fsm.Command) fsm.View {
	t.Helper()
	out, err := v.Preview(commands...)
	if err != nil {
		t.Fatal(err)
	}
	return out
}

func newState(t *testing.T, commands ...fsm.Command) fsm.View {
	t.Helper()
	return preview(t, fsm.New(fsm.Options{}).View(), append([]fsm.Command{&fsm.InitCluster{
		UUID: "1", Name: "prod", Node: fsm.Node{ID: "aaaaaaaaaaaaaaaa", Name: "bi-1", Class: "server", Weight: 100, FeatureLevel: fsm.FeatureLevel},
		JoinToken: fsm.JoinToken{ID: "jjjjjjjj"}, Token: fsm.Token{ID: "tttttttt"}, DataKey: fsm.DataKey{ID: 1},
	}}, commands...)...)
}

// TestWidenedGrowsLinearly checks that one change does not compare every grant or rule with all others.
func TestWidenedGrowsLinearly(t *testing.T) {
	allocations := func(n int) float64 {
		var commands []fsm.Command
		for i := range n + 1 {
			name := fmt.Sprint("a", i)
			commands = append(commands, &fsm.PutGrant{Grant: fsm.Grant{Name: name, Path: "/" + name + "/*", To: []string{"user:" + name}}},
				&fsm.PutRule{Rule: fsm.Rule{Name: name, Action: fsm.RuleOpen, Resource: name + "-*", Condition: "user.name == 'ada'", Priority: i}})
		}
		before := newState(t, commands[2:]...)
		after := preview(t, before, commands[:2]...)
		return testing.AllocsPerRun(1, func() {
			if got := Widened(before, after); len(got) > 0 {
				t.Errorf("got %v", got)
			}
		})
	}
	if few, many := allocations(20), allocations(160); many > 10*few {
		t.Errorf("%v allocations for 20 grants and rules, and %v for 160", few, many)
	}
}

func TestRemovedUserFreesItsName(t *testing.T) {
	allow := []string{"everybody"}
	commands := []fsm.Command{
		&fsm.PutProvider{Provider: fsm.Provider{Name: "own", Kind: fsm.ProviderLocal, Allow: allow}},
		&fsm.PutProvider{Provider: fsm.Provider{Name: "corp", Kind: fsm.ProviderLDAP, Allow: allow, Directory: fsm.Directory{URLs: []string{"ldaps://corp.example"}, Base: "dc=corp"}}},
		&fsm.PutGrant{Grant: fsm.Grant{Name: "all", Document: "*", To: []string{"user:Night"}}},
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
			t.Errorf("%+v: got %v", c, got)
		}
	}
}
