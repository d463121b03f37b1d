package fsm

import "testing"

// TestFirstGrantCloses checks that an application's first grant restricts only that application, and that it never reopens
// automatically.
func TestFirstGrantCloses(t *testing.T) {
	for _, former := range []string{"signed-in", "open"} {
		r := newReplica(t).init()
		r.upgrade(levelSignIn)
		access := func(when, standard, wiki string) {
			t.Helper()
			v := r.f.View()
			if got := v.Access(nil); got != standard {
				t.Errorf("%s before, %s: the default application is %s, want %s", former, when, got, standard)
			}
			if got := v.Access(v.Application("wiki")); got != wiki {
				t.Errorf("%s before, %s: the other one is %s, want %s", former, when, got, wiki)
			}
		}
		grant := func(name, application string) *PutGrant {
			return &PutGrant{Grant: Grant{Name: name, Application: application, Document: "*", To: []string{ToSignedIn}}}
		}
		r.must(&SetSetting{Key: "sign_in.access", Value: former})
		r.must(&PutApplication{Application: Application{Name: "wiki", Hosts: []string{"wiki.example"}, Engines: []string{"wiki"}}})
		access("without grants", former, former)
		r.must(grant("a", ""))
		access("the first grant", AccessGranted, former)
		r.must(grant("b", "wiki"))
		access("one of the other", AccessGranted, AccessGranted)
		r.must(&SetSetting{Key: "sign_in.access", Value: former})
		r.must(grant("c", ""))
		access("a second one", former, AccessGranted)
		r.must(&RemoveGrant{Name: "b"})
		access("the last is removed", former, AccessGranted)
	}
}
