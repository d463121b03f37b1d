package grant

import (
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
)

// TokensOf returns the valid and suspended tokens that a user may hold: those that the user has created, directly or with another token, and
// those in the user's name.
func TokensOf(user string, tokens []api.Token, userTokens []api.UserToken) (own []api.Token, ofPrograms []api.UserToken) {
	held := map[string]bool{} // by the actor's name, such as token:ID
	isOwn := func(by string) bool {
		account, isUser := strings.CutPrefix(by, "user:")
		_, name, _ := strings.Cut(account, "/") // Local users sign in under the name of whichever provider is in use.
		return isUser && name == user || held[by]
	}
	lasts := func(state string) bool { return state == api.TokenValid || state == api.TokenSuspended }

	// A token is older than those that it has created, and may have been revoked since.
	for _, t := range slices.SortedStableFunc(slices.Values(tokens), func(a, b api.Token) int { return a.Born.Compare(b.Born) }) {
		held["token:"+t.ID] = isOwn(t.By) || strings.EqualFold(t.Name, user)
		if lasts(t.State) && held["token:"+t.ID] {
			own = append(own, t)
		}
	}
	for _, t := range userTokens {
		if lasts(t.State) && (isOwn(t.By) || strings.EqualFold(t.User, user)) {
			ofPrograms = append(ofPrograms, t)
		}
	}
	return own, ofPrograms
}
