package grant

import (
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
)

// TokensOf returns those of all tokens that a user may hold; see api.HeldTokens.
func TokensOf(user string, all api.HeldTokens) (out api.HeldTokens) {
	held := map[string]bool{} // by the actor's name, such as token:ID
	isOwn := func(by string) bool {
		account, isUser := strings.CutPrefix(by, "user:")
		_, name, _ := strings.Cut(account, "/") // Local users sign in under the name of whichever provider is in use.
		return isUser && name == user || held[by]
	}

	// A token is older than those that it has created, and may have been revoked since.
	for _, t := range slices.SortedStableFunc(slices.Values(all.API), func(a, b api.Token) int { return a.Born.Compare(b.Born) }) {
		held["token:"+t.ID] = isOwn(t.By) || strings.EqualFold(t.Name, user)
		if api.Lasts(t.State) && held["token:"+t.ID] {
			out.API = append(out.API, t)
		}
	}
	for _, t := range all.User {
		if api.Lasts(t.State) && (isOwn(t.By) || strings.EqualFold(t.User, user)) {
			out.User = append(out.User, t)
		}
	}
	for _, t := range all.Join {
		if api.Lasts(t.State) && isOwn(t.By) {
			out.Join = append(out.Join, t)
		}
	}
	return out
}
