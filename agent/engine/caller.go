package engine

import (
	"errors"
	"net/http"
)

// UserAgent is the User-Agent of the agent's calls. Engines rely on it, and every release sends it.
const UserAgent = "usher"

// UnknownUser stands for a user ID that cannot be determined.
const UnknownUser = -1

// CheckCaller protects the API of an engine that has no secret. It rejects what a browser or a program that fetches URLs would send.
// On Linux, it also rejects connections from local users other than root and agentUser, unless that is UnknownUser. See ADR 0079.
func CheckCaller(r *http.Request, agentUser int) error {
	if r.UserAgent() != UserAgent || IsOtherUser(r, agentUser) {
		return errors.New("only the agent may call the engine API; to admit other callers, give the engine and the agent a shared secret")
	}
	return nil
}

// IsOtherUser reports whether a request is known to come from a user of this machine who is neither root nor agentUser.
func IsOtherUser(r *http.Request, agentUser int) bool {
	return agentUser != UnknownUser && isOtherUser(r, agentUser)
}
