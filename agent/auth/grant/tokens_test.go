package grant

import (
	"slices"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/api"
)

func TestTokensOfAUserIncludeThoseThatTheirTokensCreated(t *testing.T) {
	token := func(id, name, by, state string, born int64) api.Token {
		return api.Token{ID: id, Name: name, By: by, State: state, Born: time.Unix(born, 0)}
	}
	held := TokensOf("eve", api.HeldTokens{API: []api.Token{
		token("grandchild", "ci2", "token:revoked", api.TokenValid, 3), token("revoked", "old", "user:own/eve", api.TokenRevoked, 1),
		token("child", "ci", "user:corp/eve", api.TokenValid, 2), token("named", "Eve", "local:root", api.TokenValid, 4),
		token("other", "ci", "user:own/steve", api.TokenValid, 5), token("of-named", "ci3", "token:named", api.TokenSuspended, 6),
	}, User: []api.UserToken{
		{ID: "made", User: "ben", By: "token:child", State: api.TokenValid}, {ID: "as", User: "eve", By: "local:root", State: api.TokenValid},
		{ID: "unrelated", User: "ben", By: "token:other", State: api.TokenValid},
	}, Join: []api.JoinToken{
		{ID: "join", By: "token:child", State: api.TokenValid}, {ID: "spent", By: "user:own/eve", State: api.TokenUsedUp},
		{ID: "steve's", By: "token:other", State: api.TokenValid},
	}})
	var got []string
	for _, k := range held.API {
		got = append(got, k.ID)
	}
	for _, k := range held.User {
		got = append(got, k.ID)
	}
	for _, k := range held.Join {
		got = append(got, k.ID)
	}
	if want := []string{"child", "grandchild", "named", "of-named", "made", "as", "join"}; !slices.Equal(got, want) {
		t.Errorf("TokensOf(eve) = %q, want %q", got, want)
	}
}
