package fsm

import (
	"slices"
	"strings"
	"testing"
)

// leavers disables, enables and removes a user who has a grant, a role and a token.
func (r *recorder) leavers(name string, raised bool) {
	token, entry := "leaver-"+name, "user:"+name+"=viewer"
	r.ok(
		&SetSetting{Key: string(SignInRoles), Value: entry},
		&PutUser{User: User{Name: name, Hash: "$argon2id$", Disabled: true}},
		&PutGrant{Grant: Grant{Name: name, Path: "/" + name + "/*", To: []string{ToUser + name}}},
		&IssueToken{ID: token, Name: name, Hash: make([]byte, 32), Role: RoleAdmin},
	)
	expect := func(after string, want bool) {
		v := r.f.View()
		if disabled, suspended := v.User(name).Disabled, v.Token(token).SuspendedWith != 0; disabled != want || suspended != want {
			r.t.Errorf("%s, after %s: disabled is %t and suspended is %t, want %t", name, after, disabled, suspended, want)
		}
	}
	expect("adding the user", false)
	r.ok(&PutUser{User: User{Name: name}, Disabled: new(true), Suspend: []string{token, "gone"}})
	expect("disabling", raised)
	r.ok(&ChangePassword{User: name, Hash: "$argon2id$2"})
	expect("another change", raised)
	r.ok(&PutUser{User: User{Name: name}, Disabled: new(false)})
	expect("enabling", false)

	r.ok(&RemoveUser{
		Name: name, Grantees: []Pair{{DefaultApplication, ToUser + name}}, Roles: []string{entry}, Tokens: []string{token, "gone"},
	})
	v := r.f.View()
	got := []bool{len(v.Grant(name).To) == 0, !slices.Contains(SignInRoles.In(v), entry), v.Token(token).Revoked != 0}
	if slices.Contains(got, !raised) {
		r.t.Errorf("%s: the removal emptied the grant, dropped the role, revoked the token: %v, want all %t", name, got, raised)
	}

	if toNobody := (&PutGrant{Grant: Grant{Name: name + "-nobody", Path: "/reserved"}}); raised {
		r.ok(toNobody)
	} else {
		r.no(toNobody)
	}
}

// endings ends the grants of an app, a session and a sign-in to the console.
func (r *recorder) endings() {
	r.ok(&PutGrant{Grant: Grant{Name: "of-app", Document: "sales", To: []string{ToAnyone}}})
	r.ok(&RemoveAppGrants{App: "sales", Grants: []string{"of-app", "after", "gone"}})
	if v := r.f.View(); v.Grant("of-app") != nil || v.Grant("after") == nil {
		r.t.Errorf("after RemoveAppGrants, the grant for the document is %v and that for a path is %v, want only the latter",
			v.Grant("of-app"), v.Grant("after"))
	}

	r.ok(&CloseSession{Session: "0123456789abcdef", User: "ada"}, &CloseSession{Session: "0123456789abcdef"})
	r.ok(&EndConsoleSignIn{Actor: "token:abcd", Began: 5})
	r.no(&RemoveAppGrants{}, &CloseSession{}, &EndConsoleSignIn{}, &EndConsoleSignIn{Actor: strings.Repeat("a", maxUserBytes+1)})
}

func TestConsoleSignOutsAreBoundedAndNeverForgotten(t *testing.T) {
	r := newRecorder(t, t.TempDir())
	r.dir, r.next = "testdata/level-15", 1<<57
	r.restore("end.snapshot.gz")
	r.now = r.f.View().At()
	r.toLevel(16)

	const actor, last = "token:abcd", 6 * maxConsoleSignOuts
	for began := Stamp(2); began <= last; began += 2 {
		r.ok(&EndConsoleSignIn{Actor: actor, Began: began})
		if r.f.View().ConsoleSignInEnded(actor, began-1) {
			t.Fatalf("ending the sign-in of %d also ended that of %d", began, began-1)
		}
	}

	v := r.f.View()
	for began := Stamp(2); began <= last; began += 2 {
		if !v.ConsoleSignInEnded(actor, began) || v.ConsoleSignInEnded("token:other", began) {
			t.Fatalf("the sign-in of %d is valid again, or has ended for another token too", began)
		}
	}
	if n := len(get[*ConsoleSignOuts](v.txn, tableConsoleSignOuts, actor).Began); n != maxConsoleSignOuts {
		t.Errorf("%d sign-outs are stored, want %d", n, maxConsoleSignOuts)
	}
}
