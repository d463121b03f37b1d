package overview

import (
	"fmt"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
)

const (
	tokenInUse  = 35 * 24 * time.Hour // long enough for a monthly job
	tokenMissed = 7 * 24 * time.Hour  // how long the warning lasts after the expiry
	// tokenTemporary is the lifetime up to which a token is meant to expire.
	tokenTemporary = 7 * 24 * time.Hour
)

// tokenWarnings returns a warning for each API token that is in use and about to expire, unless it has a successor. Its holder is often a
// program, which reads no warnings.
func tokenWarnings(v fsm.View, now time.Time) (out []api.Warning) {
	tokens, newest := v.Tokens(), map[string]uint64{}
	for _, t := range tokens {
		if t.Revoked == 0 {
			newest[t.Name] = max(newest[t.Name], t.Created)
		}
	}
	for _, t := range tokens {
		life, left := t.Expires.Time().Sub(t.Born.Time()), t.Expires.Time().Sub(now)
		ending := t.Expires != 0 && life > tokenTemporary && left < min(api.ExpirySoon, life/4) && left > -tokenMissed
		if !ending || newest[t.Name] != t.Created {
			continue
		}
		if use := v.TokenUse(t.ID); use == nil || now.Sub(use.At.Time()) > tokenInUse {
			continue
		}
		verb, next, action := "expires", "usher token rotate "+t.ID, "token rotate"
		if left <= 0 {
			verb, next, action = "expired", "create another token with this name, or run usher token revoke "+t.ID, "token revoke"
		}
		out = append(out, NewWarning(api.WarnTokenEnds, api.WarningObject{Kind: "token", Name: t.Name},
			fmt.Sprintf("the token %s is in use, and %s %s", t.Name, verb, t.Expires.Time().UTC().Format(TimeFormat)), next,
			api.Action{Command: action, Name: t.ID}))
	}
	return out
}
