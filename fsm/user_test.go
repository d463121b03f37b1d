package fsm

import (
	"testing"
	"time"
)

// TestRemovedUserLosesTokens checks that removing a user also revokes mixed-case tokens that predate user.ignore_case and now act
// as that user.
func TestRemovedUserLosesTokens(t *testing.T) {
	for ignoreCase, want := range map[string]bool{"true": true, "false": false} {
		r := newReplica(t).init()
		r.upgrade(levelSignIn)
		r.must(&CreateUserToken{Token: UserToken{ID: "aaaa", Hash: make([]byte, 32), User: "Ada", Application: DefaultApplication, Expires: StampOf(r.now.Add(time.Hour))}})
		r.must(&SetSetting{Key: "user.ignore_case", Value: ignoreCase})
		r.must(&PutUser{User: User{Name: "ada", Hash: "$argon2id$"}})
		r.must(&RemoveUser{Name: "ada"})
		if revoked := r.f.View().UserToken("aaaa").Revoked != 0; revoked != want {
			t.Errorf("user.ignore_case is %s: revoked is %v", ignoreCase, revoked)
		}
	}
}
