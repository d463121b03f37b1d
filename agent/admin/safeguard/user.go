package safeguard

import (
	"strings"
	"unicode/utf8"

	"github.com/ushercluster/usher/agent/auth/password"
	"github.com/ushercluster/usher/fsm"
)

// IsShortPassword reports whether a new password is easy to guess.
func IsShortPassword(text string) bool {
	return text != "" && utf8.RuneCountInString(text) < password.MinLength
}

// InheritsRole reports whether a new user who was given no role has one from an entry of sign_in.roles that may be a former user's.
func InheritsRole(entry, given string) bool {
	return given == "" && strings.HasPrefix(entry, fsm.LocalRoleKind+":")
}
