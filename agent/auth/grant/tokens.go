package grant

import (
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
)

// TokensOf returns the valid tokens that outlast a user's account: those that the user has created, directly or with another token, and
// those in the user's name.
func TokensOf(user string, tokens []api.Token, userTokens []api.UserToken) (own []api.Token, ofPrograms []api.UserToken) {
	created := map[string]bool{} // by the actor's name, such as token:ID
	isOwn := func(by string) bool {
		account, isUser := strings.CutPrefix(by, "user:")
		_, name, _ := strings.Cut(account, "/") // Local users sign in under the name of whichever provider is in use.
		return isUser && name == user || created[by]
	}
	// A token is older than those that it has created, and may have been revoked since.
	for _, t := range slices.SortedStableFunc(slices.Values(tokens), func(a, b api.Token) int { return a.Born.Compare(b.Born) }) {
		created["token:"+t.ID] = isOwn(t.By)
		if t.State == api.TokenValid && (isOwn(t.By) || strings.EqualFold(t.Name, user)) {
			own = append(own, t)
		}
	}
	for _, t := range userTokens {
		if t.State == api.TokenValid && (isOwn(t.By) || strings.EqualFold(t.User, user)) {
			ofPrograms = append(ofPrograms, t)
		}
	}
	return own, ofPrograms
}
