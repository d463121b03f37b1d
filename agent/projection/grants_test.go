package projection

import (
	"testing"

	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/fsm"
)

// TestGrantsInForce checks that grants apply if access is "granted", and that compiled sets are reused while their inputs are
// unchanged.
func TestGrantsInForce(t *testing.T) {
	commands := []fsm.Command{
		&fsm.SetSetting{Key: "document.ignore_case", Value: "true"}, &fsm.SetSetting{Key: "user.ignore_case", Value: "true"},
		&fsm.PutApplication{Application: fsm.Application{Name: "wiki", Hosts: []string{"wiki.example"}, Engines: []string{"wiki"}}},
		&fsm.PutGrant{Grant: fsm.Grant{Name: "f", Document: `Finance\*`, To: []string{"user:ADA", "group:Board"}}},
	}
	p := testProjection()
	settings := func() (standard, wiki *grant.Set) {
		t.Helper()
		v := viewWith(t, commands...)
		set, err := p.allSettings(v)
		if err != nil {
			t.Fatal(err)
		}
		return set.Grants, p.grantsOf(v, v.Application("wiki"))
	}
	standard, wiki := settings()
	if standard == nil || wiki != nil {
		t.Fatalf("%v, %v", standard, wiki)
	}
	if a := standard.Holder("ada", nil).Judge(&grant.Request{Documents: [][]byte{[]byte("finance/2026")}}); a.By != "f" {
		t.Errorf("%+v", a)
	}
	if !p.inputs.grants.groups["board"] {
		t.Error("the group is not known")
	}
	v := viewWith(t, commands...)
	p.readGrants(v)
	first := p.grantsOf(v, nil)
	if p.readGrants(v); p.grantsOf(v, nil) != first {
		t.Error("they are made anew without a change")
	}
	commands = append(commands, &fsm.SetSetting{Key: "sign_in.access", Value: "open"})
	if standard, _ = settings(); standard != nil {
		t.Error("they count though access is open")
	}
}
